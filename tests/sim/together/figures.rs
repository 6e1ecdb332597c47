//! Prints the cost of each change to a simulated cluster as a Markdown table.

use super::cluster::Cost;

/// The table of one run.
pub struct Figures {
    nodes: usize,
}

impl Figures {
    /// Prints the header of the table for a cluster of this size.
    pub fn new(seed: u64, nodes: usize, prefix: usize) -> Figures {
        let columns = "converged after, s | peer changes per node | sessions closed | netlink, bytes per node";
        eprintln!("| {nodes} nodes in a /{prefix}, seed {seed} | {columns} | gossip, kB per node |");
        eprintln!("|---|---|---|---|---|---|");
        Figures { nodes }
    }

    /// Prints a row.
    pub fn add(&self, name: &str, cost: Cost) {
        let per_node = |total: f64| total / self.nodes as f64;
        eprintln!(
            "| {name} | {:.1} | {:.0} | {} | {:.0} | {:.0} |",
            cost.took.as_secs_f64(),
            per_node(cost.operations as f64),
            cost.dropped,
            per_node(cost.netlink as f64),
            per_node(cost.sent_bytes as f64) / 1000.0,
        );
    }
}
