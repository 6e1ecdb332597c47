//! Pictures of a node as text: the graph of its units, and its boot chart. Nothing here reads or writes files.

pub(super) mod boot_chart;
pub(super) mod graph;
mod graph_layout;
mod graph_svg;
