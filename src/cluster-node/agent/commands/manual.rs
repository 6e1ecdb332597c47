//! The man page of `node-agent`.

use clap::CommandFactory;

use super::arguments::{CommandLine, EXIT_CODES};
use cli::help;
use config::environment::VARIABLES;
use render::roff::Roff;

/// Environment variables without a corresponding key in node.yaml.
const OTHERS: [(&str, &str); 3] = [
    ("NODE_INTERFACE, NODE_ADDRESS, NODE_GATEWAY", "The address that `network` configures on a machine."),
    ("NODE_K3S_IGNORE", "Requirements of k3s to ignore, by the names that `k3s --check` shows."),
    ("NOTIFY_SOCKET", "The socket for the message of sd_notify that `wg0`, `start` or `k3s` is ready."),
];

const FILES: [(&str, &str); 14] = [
    ("/etc/cluster-os/node.yaml", "The configuration."),
    ("/var/lib/cluster-os/identity.json", "The identity of the node: its private key."),
    ("/var/lib/cluster-os/keyring", "The keys of the cluster, the one in use first. Gossip keeps it."),
    ("/var/lib/cluster-os/membership.json", "The signed statements on the members and the key of the cluster."),
    ("/var/lib/cluster-os/address.json", "The node's address in the mesh, and the generation of its record."),
    (
        "/var/lib/cluster-os/clock",
        "The last time at which the node was running, in seconds since 1970. A clock that is behind is set forward to it.",
    ),
    ("/var/lib/cluster-os/joined", "The addresses and names that were given to join."),
    ("/var/lib/cluster-os/left", "Exists from leave until a join succeeds."),
    ("/var/lib/cluster-os/last-seen.json", "When and where each member was last seen."),
    ("/var/lib/cluster-os/alerts.json", "The faults that were seen, and which of them were reported."),
    ("/var/lib/cluster-os/seeds", "Addresses at which the gossip of other nodes was last reached."),
    (
        "/var/lib/cluster-os/k3s-vote",
        "The server that the node has voted for to begin the cluster of k3s (NODE_EXPECT).",
    ),
    ("/run/cluster-os/serf.json", "The configuration of gossip, with the password of its RPC."),
    ("/run/cluster-os/peers.json", "The last report of `start`."),
];

/// Generates the man page in roff.
pub(super) fn page() -> String {
    let mut roff = Roff::new("node-agent", 8, "identity, WireGuard interface and peers of a node");
    roff.heading("SYNOPSIS");
    roff.line("\\fBnode\\-agent\\fR COMMAND [OPTION...] [ARGUMENT...]");

    roff.heading("DESCRIPTION");
    roff.paragraph(
        "Manages a node of a cluster: its identity, its WireGuard interface, the peers, and the requirements of k3s. `clusteros-init` runs \
         `init`, `wg0`, `start` and `k3s` as units. The other commands are for operators.",
    );
    help::append_commands(&mut roff, CommandLine::command(), |_| &[]);
    help::append_options(&mut roff, CommandLine::command());

    roff.heading("EXIT STATUS");
    roff.codes(EXIT_CODES);

    roff.heading("ENVIRONMENT");
    for (variable, key) in VARIABLES {
        roff.tagged(variable, &format!("Sets `{key}` of node.yaml."));
    }
    OTHERS.iter().for_each(|(variable, text)| roff.tagged(variable, text));

    roff.heading("FILES");
    FILES.iter().for_each(|(file, text)| roff.tagged(file, text));

    roff.heading("EXAMPLES");
    roff.example(
        "node-agent peers\nnode-agent status --check\nnode-agent mesh --svg >mesh.svg\nnode-agent keys rotate\n\
         (umask 077; node-agent invite >node.yaml)",
    );

    roff.see_also([("clusteros-init", 8), ("gossipd", 8), ("initctl", 1), ("units", 5)].into_iter())
}

#[cfg(test)]
mod tests {
    use kit::golden::assert_golden;

    #[test]
    fn the_page_is_as_it_was() {
        assert_golden("man/node-agent.roff", &super::page());
    }
}
