//! The commands of `node-agent` with their options and help texts.

use crate::cli::completions::SHELLS;
use crate::cli::{Command, EMPTY_COMMAND, Flag, Operands, Program, Value, ValueKind};

/// The command line of `node-agent`.
pub(super) const PROGRAM: Program = Program {
    name: "node-agent",
    about: "Manages the identity of a node, its interface wg0, and the peers.",
    commands: COMMANDS,
    default_command: "",
    options: &[Flag::with(
        &["--root"],
        "DIR",
        ValueKind::Directory,
        "use /etc, /var/lib and /run under DIR; processes, cgroups and links remain those of the host",
    )],
    codes: CODES,
};

const JSON: Flag = Flag::new(&["--json"], "as JSON");

/// The actions of `node-agent keys`.
pub(super) const KEYS: &[&str] = &["list", "install", "use", "remove", "rotate"];

const COMMANDS: &[Command] = &[
    Command {
        names: &["init"],
        brief: "create the files of this node from the environment",
        text: "\
Creates identity.json and the keyring if they are missing, updates node.yaml from the environment, and writes serf.json for \
gossip. Existing files are kept. A damaged one is reported, and not replaced.",
        ..EMPTY_COMMAND
    },
    Command {
        names: &["wg0"],
        brief: "bring wg0 up or down",
        text: "\
Brings the WireGuard interface up, and reports that to PID 1. If the kernel has no WireGuard, the command keeps running, and \
carries the packets in user space.",
        options: &[
            Flag::new(&["--down"], "bring it down"),
            Flag::new(&["--userspace"], "use WireGuard in user space even if the kernel has it"),
        ],
        ..EMPTY_COMMAND
    },
    Command {
        names: &["network"],
        brief: "configure lo and the addresses of a machine",
        text: "\
Brings lo up, and gives the interface NODE_INTERFACE the address NODE_ADDRESS and the gateway NODE_GATEWAY. Without NODE_ADDRESS \
it sets what `network:` in node.yaml says.",
        options: &[Flag::new(&["--dhcp"], "also print the links that need an address by DHCP")],
        ..EMPTY_COMMAND
    },
    Command {
        names: &["config"],
        operands: Operands::Files,
        brief: "check node.yaml, or change it on a machine",
        text: "\
Prints every mistake of FILE with its line, and then exits with 78. Shows which logins the file allows, without the hash of the \
password. Without FILE it checks this node's own file: on a machine, the one that the next boot reads. '-' is standard input.

On a machine, `config apply FILE` and `config edit` check a new file, show the difference, and put it in force. A change that can \
cut you off is rolled back after two minutes, or by a reboot, unless you type `config confirm`.",
        options: &[
            Flag::new(&["--name"], "print the name that it gives this node, if any"),
            Flag::new(&["--k3s"], "print whether it says that k3s runs on this node: true or false"),
            Flag::new(&["--ssh-keys"], "print the SSH keys that may log in"),
            Flag::new(&["--password-hash"], "print the hash of the password for a login"),
            Flag::with(&["--timeout"], "SECONDS", ValueKind::Text, "the time to confirm a change; default: 120"),
        ],
        ..EMPTY_COMMAND
    },
    Command {
        names: &["install"],
        operands: Operands::Files,
        brief: "move this node from a stick to a disk",
        text: "\
For a machine that was started from a stick with clusteros.img. FILE is the disk, such as /dev/sda; without it the command lists \
the disks. It restarts the machine and moves the node then. The stick can become another node.",
        options: &[Flag::new(&["--erase"], "also if the disk has data, which is lost")],
        ..EMPTY_COMMAND
    },
    Command {
        names: &["new-identity"],
        brief: "make a copy of a machine's disk a node of its own",
        text: "\
For a cloned virtual machine. Replaces the identity, the SSH host key and the generated name, sets the data of k3s aside, and \
reboots. The cluster's keys stay. The old files are kept in /var/lib/cluster-os/copied-ID.",
        ..EMPTY_COMMAND
    },
    Command {
        names: &["start"],
        brief: "keep the peers of wg0 up to date",
        text: "\
Runs until it is stopped. Makes each member of gossip with a valid record a peer of wg0, follows changes of the keyring, \
keeps the names of the mesh in /etc/hosts, and writes its report to /run/cluster-os/peers.json. The tunnels stay when it ends.",
        ..EMPTY_COMMAND
    },
    Command {
        names: &["k3s"],
        brief: "prepare the host for k3s, then execute k3s",
        text: "\
Checks the requirements of k3s, repairs what it can, writes the configuration of k3s, and executes k3s. \
NODE_K3S_IGNORE=NAME,... overrides requirements.",
        options: &[
            Flag::new(&["--check"], "show the requirements without changing anything; exit 1 if k3s would not start"),
            Flag::new(&["--down"], "when k3s has stopped: end its pods, and remove their mounts, links and cgroups"),
            Flag::new(&["--clear"], "before k3s starts: remove what pods left after a crash, unless a pod still runs"),
            Flag::new(&["--drain"], "on a server: move the pods to other nodes"),
            Flag::new(&["--uncordon"], "on a server: accept pods again"),
            Flag::new(&["--json"], "with --check: as JSON"),
        ],
        ..EMPTY_COMMAND
    },
    Command {
        names: &["leave"],
        brief: "leave the cluster, and end gossip",
        text: "As the stop command of the unit gossip it does so only when the node shuts down.",
        options: &[JSON],
        ..EMPTY_COMMAND
    },
    Command { names: &["info"], brief: "show the identity of this node", text: "It prints no secrets.", options: &[JSON], ..EMPTY_COMMAND },
    Command {
        names: &["peers"],
        brief: "show the peers and their tunnels",
        text: "Prints a line for each member: its addresses, and whether its tunnel is connected, or why not.",
        options: &[JSON],
        ..EMPTY_COMMAND
    },
    Command {
        names: &["status"],
        brief: "show this node, gossip and the peers",
        text: "Shows the last report of `node-agent start`, with the present state of wg0. For a node that is alone it shows the addresses that are tried. On a machine it also shows the problems of its disk, configuration and network.",
        options: &[
            Flag::new(&["--check"], "print in one line whether this node is in the mesh; exit 1 if not"),
            JSON,
        ],
        ..EMPTY_COMMAND
    },
    Command {
        names: &["mesh"],
        brief: "draw the cluster as this node sees it",
        text: "Prints a picture, or nodes and edges as JSON.",
        options: &[JSON, Flag::new(&["--svg"], "as SVG, for a browser")],
        ..EMPTY_COMMAND
    },
    Command {
        names: &["invite"],
        brief: "print the configuration of a new node",
        text: "\
Prints a node.yaml with which a new node joins this cluster now, as an agent if the cluster runs k3s. Its one secret is \
cluster.auth_key: the configured key, or a join key once the cluster's key or the token of k3s has changed. It is valid for \
any number of nodes, until the next such change. Keep it readable by root alone.",
        options: &[Flag::new(&["--env"], "print variables instead, for `docker run --env-file` or a shell")],
        ..EMPTY_COMMAND
    },
    Command {
        names: &["join"],
        operands: Operands::Texts {
            label: "ADDRESS...",
            missing: "the address of a node, such as 10.0.0.1 or node1:7946",
            max: usize::MAX,
        },
        brief: "join the cluster through these nodes",
        text: "An ADDRESS is a host, or host:port. To join at every start, set NODE_JOIN.",
        options: &[JSON],
        ..EMPTY_COMMAND
    },
    Command {
        names: &["keys"],
        operands: Operands::Word { words: KEYS, required: true, second: "[KEY]" },
        brief: "manage the keys of the cluster",
        text: "\
`list` shows the fingerprint of each key, how many nodes have it, and how many use it. `rotate` has every member change to a \
new key, and waits for those that are up. The change goes on if the command ends, and a member that is away fetches the key \
when it is back. No tunnel is lost.

`install`, `use` and `remove` change to a key of your own step by step, on every node that answers. A KEY is 16, 24, 32 or \
more bytes in base64, `-` to read that from standard input, or the fingerprint of a known key. A step is refused if it would \
split the cluster, or if an expelled node could read or has the key.",
        options: &[
            JSON,
            Flag::with(&["--file"], "FILE", ValueKind::File, "read the KEY from FILE"),
            Flag::with(&["--serf-agent"], "NAME", ValueKind::Text, "also give the key to member NAME, a serf agent without node-agent; may be repeated"),
        ],
        ..EMPTY_COMMAND
    },
    Command {
        names: &["expel"],
        operands: Operands::Texts {
            label: "NAME",
            missing: "the name of a node, as 'node-agent peers' shows it",
            max: 1,
        },
        brief: "expel a node that was stolen, lost or sold",
        text: "\
All other nodes refuse the identity of NAME for good, and change to a new key of the cluster, which NAME does not get. NAME is \
the name or the node id of any node that was ever a member. The command lists the nodes that get the key, and waits for those \
that are up. The change goes on if the command ends. On a server of k3s the node is also deleted from Kubernetes; elsewhere the \
command prints what to type there.",
        options: &[JSON],
        ..EMPTY_COMMAND
    },
    Command {
        names: &["upgrade"],
        operands: Operands::File,
        brief: "install a new system on a machine that boots from a disk",
        text: "\
FILE is clusteros.upgrade of images/appliance/build, or its http or https URL. It must be signed with the key of this system, and \
be newer. The next start tries it. If its units are not up in three tries, the system before comes back, and `status` says why.

With `--all` every machine of the cluster installs it and restarts, one after another. The next one begins when the one before \
is healthy again; with k3s its pods are moved first. This node is the last one. The first failure stops the run; the same command \
goes on from there.",
        options: &[
            Flag::new(&["--all"], "upgrade the machines of all nodes, and restart them"),
            Flag::with(&["--without"], "NAME", ValueKind::Text, "with --all: leave node NAME as it is; may be repeated"),
            Flag {
                names: &["--confirm"],
                value: Value::Optional("SECONDS"),
                text: "as a unit: keep a new system once its units are up, or restart the machine after SECONDS; 600 without a number",
            },
        ],
        ..EMPTY_COMMAND
    },
    Command {
        names: &["completions"],
        operands: Operands::Word { words: SHELLS, required: true, second: "" },
        brief: "print a completion script for a shell",
        text: "\
For the running shell: source <(node-agent completions bash), or in fish: node-agent completions fish | source.",
        ..EMPTY_COMMAND
    },
    Command {
        names: &["man"],
        brief: "print the man page",
        text: "It is in roff. To read it: node-agent man | man -l -",
        ..EMPTY_COMMAND
    },
    Command {
        names: &["help"],
        operands: Operands::HelpTopic(&[]),
        brief: "show this page, or that of a command",
        text: "The same as COMMAND --help.",
        ..EMPTY_COMMAND
    },
    Command { names: &["version"], brief: "show the version", text: "The same as --version.", ..EMPTY_COMMAND },
];

/// Exit codes.
const CODES: &[(u8, &str)] = &[
    (0, "done"),
    (1, "not done, or not in the mesh"),
    (super::k3s::EXIT_PODS_TERMINATING, "k3s --drain: the pods were moved, and some still end here"),
    (super::EXIT_USAGE, "the command line is wrong"),
    (super::EXIT_INTERNAL, "an internal fault, or a lack of resources; trying again may help"),
    (super::EXIT_CONFIG, "the configuration is wrong: trying again would not help"),
];
