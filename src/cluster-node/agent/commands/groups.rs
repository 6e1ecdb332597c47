//! The commands in `node-agent --help`, by the owner's tasks.

use cli::help::Groups;

/// The heading and the commands of each group. A row is a command, or an action of a command with its description. The
/// commands that only units run come last.
pub(super) const GROUPS: Groups = &[
    (
        "See how the cluster is",
        &[
            ("status", None),
            ("nodes", None),
            ("peers", None),
            ("info", None),
            ("alerts", None),
            ("mesh", None),
            ("metrics", None),
            ("support", None),
        ],
    ),
    (
        "Change settings",
        &[
            ("config", None),
            ("config edit", Some("Edit node.yaml; with --all, the shared cluster.yaml")),
            ("config apply", Some("Replace one of those with a file")),
            ("config confirm", Some("Keep a change that is on trial")),
            ("config show", Some("Show each setting, and where it comes from")),
            ("config export", Some("Print cluster.yaml")),
            ("config statement", Some("Print what ssh-keygen signs for a cluster.yaml")),
        ],
    ),
    (
        "Add and remove nodes",
        &[("invite", None), ("join", None), ("remove", None), ("expel", None), ("keys", None), ("guest", None)],
    ),
    (
        "Look after a machine",
        &[("install", None), ("upgrade", None), ("rollback", None), ("reset", None), ("new-identity", None)],
    ),
    ("Use Kubernetes, and keep its data", &[("kubeconfig", None), ("backup", None), ("restore", None), ("etcd", None)]),
    ("Get help", &[("help", None), ("man", None), ("completions", None), ("version", None)]),
    ("Run by the units of a node", OF_UNITS),
];

/// The commands that the units run. Typed by mistake, they disturb a running node.
pub(super) const OF_UNITS: &[(&str, Option<&str>)] =
    &[("init", None), ("network", None), ("wg0", None), ("start", None), ("k3s", None), ("leave", None)];
