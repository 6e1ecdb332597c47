//! The graph of units and their dependencies, from a running node or from a table, and its output in DOT.

use crate::display::health::Health;
use base::text::printable;
use units::control::{Status, UnitStatus};
use units::unit::{Table, Unit, UnitState};

/// The units, in the order of the table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Graph {
    /// One node for each unit.
    pub nodes: Vec<Node>,
}

/// A unit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Node {
    pub name: String,
    /// Its state, if the graph is that of a running node.
    pub state: Option<UnitState>,
    /// The tooltip: its description, and the reason for its state.
    pub note: String,
    /// Its dependencies.
    pub edges: Vec<Edge>,
}

/// A dependency of a unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Edge {
    /// The index of the other node.
    pub to: usize,
    /// The key of the table that declares it.
    pub kind: EdgeKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EdgeKind {
    /// `needs`.
    Needs {
        /// Written with a trailing `?`: a unit that is skipped or disabled also fulfils it.
        optional: bool,
    },
    Binds,
    Wants,
}

impl EdgeKind {
    /// Its name in the table.
    pub const fn name(self) -> &'static str {
        match self {
            EdgeKind::Needs { optional: false } => "needs",
            EdgeKind::Needs { optional: true } => "needs?",
            EdgeKind::Binds => "binds",
            EdgeKind::Wants => "wants",
        }
    }
}

impl Node {
    fn of_status(status: &Status, unit: &UnitStatus) -> Node {
        let index_of = |name: &str| status.units.iter().position(|other| other.name == name);
        let mut edges = Vec::new();
        for need in &unit.needs {
            let name = need.trim_suffix('?');
            let Some(to) = index_of(name) else { continue };
            edges.push(Edge { to, kind: EdgeKind::Needs { optional: need.ends_with('?') } });
        }
        for (names, kind) in [(&unit.binds, EdgeKind::Binds), (&unit.wants, EdgeKind::Wants)] {
            for name in names {
                let Some(to) = index_of(name) else { continue };
                edges.push(Edge { to, kind });
            }
        }

        let parts = [unit.description.as_str(), unit.why.as_deref().unwrap_or_default()];
        let note: Vec<&str> = parts.into_iter().filter(|part| !part.is_empty()).collect();
        Node { name: unit.name.clone(), state: Some(unit.state), note: note.join("; "), edges }
    }

    fn of_unit(unit: &Unit) -> Node {
        let mut edges = Vec::new();
        for need in &unit.needs {
            edges.push(Edge { to: need.unit.index(), kind: EdgeKind::Needs { optional: need.optional } });
        }
        for (ids, kind) in [(&unit.binds, EdgeKind::Binds), (&unit.wants, EdgeKind::Wants)] {
            edges.extend(ids.iter().map(|id| Edge { to: id.index(), kind }));
        }

        let state = if unit.enabled { None } else { Some(UnitState::Off) };
        Node { name: unit.name.clone(), state, note: unit.description.clone(), edges }
    }
}

impl Graph {
    pub fn of_status(status: &Status) -> Graph {
        Graph { nodes: status.units.iter().map(|unit| Node::of_status(status, unit)).collect() }
    }

    pub fn of_table(table: &Table) -> Graph {
        Graph { nodes: table.units.iter().map(Node::of_unit).collect() }
    }

    /// The graph in the language of Graphviz. Each edge leads from a unit to its dependency.
    pub fn dot(&self) -> String {
        let mut text = "digraph units {\n  rankdir=RL;\n  node [shape=box, style=\"rounded,filled\", fillcolor=white, fontname=monospace];\n".to_owned();
        for node in &self.nodes {
            let colour = match node.state.map(Health::of) {
                None => "lightblue",
                Some(Health::Good) => "palegreen",
                Some(Health::Changing) => "khaki",
                Some(Health::Bad) => "lightpink",
                Some(Health::Idle) => "lightgrey",
            };

            let name = quoted(&[&node.name]);
            let note = quoted(&[&node.note]);
            let label = match &node.state {
                Some(state) => quoted(&[&node.name, state.word()]),
                None => name.clone(),
            };
            text.push_str(&format!("  {name} [label={label}, fillcolor={colour}, tooltip={note}];\n"));
        }

        for node in &self.nodes {
            for edge in &node.edges {
                let Some(to) = self.nodes.get(edge.to) else { continue };
                let style = match edge.kind {
                    EdgeKind::Needs { optional: false } => "",
                    EdgeKind::Needs { optional: true } => " [style=dashed, label=\"?\"]",
                    EdgeKind::Binds => " [style=bold, arrowhead=diamond]",
                    EdgeKind::Wants => " [style=dotted]",
                };
                text.push_str(&format!("  {} -> {}{style};\n", quoted(&[&node.name]), quoted(&[&to.name])));
            }
        }

        text + "}\n"
    }
}

/// Joins `lines` to a quoted string of DOT.
fn quoted(lines: &[&str]) -> String {
    let lines: Vec<String> =
        lines.iter().map(|line| printable(line).replace('\\', "\\\\").replace('"', "\\\"")).collect();
    format!("\"{}\"", lines.join("\\n"))
}
