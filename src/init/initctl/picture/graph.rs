//! The graph of units and their dependencies, from a running node or from a table, and its output in DOT.

use crate::display::health::Health;
use base::text::printable;
use units::control::{Status, UnitStatus};
use units::unit::{Table, Unit, UnitId, UnitState};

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

impl Graph {
    pub fn of_status(status: &Status) -> Graph {
        let index_of = |name: &str| status.units.iter().position(|unit| unit.name == name);
        let node = |unit: &UnitStatus| {
            let needs = unit.needs.iter().filter_map(|name| {
                let bare = name.strip_suffix('?');
                let kind = EdgeKind::Needs { optional: bare.is_some() };
                Some(Edge { to: index_of(bare.unwrap_or(name))?, kind })
            });

            let of = |names: &[String], kind| -> Vec<Edge> {
                names.iter().filter_map(|name| Some(Edge { to: index_of(name)?, kind })).collect()
            };

            let note = [Some(unit.description.as_str()), unit.why.as_deref()];
            let note: Vec<&str> = note.into_iter().flatten().filter(|part| !part.is_empty()).collect();
            Node {
                name: unit.name.clone(),
                state: Some(unit.state),
                note: note.join("; "),
                edges: needs.chain(of(&unit.binds, EdgeKind::Binds)).chain(of(&unit.wants, EdgeKind::Wants)).collect(),
            }
        };

        Graph { nodes: status.units.iter().map(node).collect() }
    }

    pub fn of_table(table: &Table) -> Graph {
        let node = |unit: &Unit| {
            let needs = unit.needs.iter();
            let needs =
                needs.map(|need| Edge { to: need.unit.index(), kind: EdgeKind::Needs { optional: need.optional } });
            let of =
                |ids: &[UnitId], kind| -> Vec<Edge> { ids.iter().map(|id| Edge { to: id.index(), kind }).collect() };
            Node {
                name: unit.name.clone(),
                state: (!unit.enabled).then_some(UnitState::Off),
                note: unit.description.clone(),
                edges: needs.chain(of(&unit.binds, EdgeKind::Binds)).chain(of(&unit.wants, EdgeKind::Wants)).collect(),
            }
        };
        Graph { nodes: table.units.iter().map(node).collect() }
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
