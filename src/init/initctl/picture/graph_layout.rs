//! Computes a layered (Sugiyama) layout of the unit graph, dependencies first, so that all edges point in one direction
//! and few of them cross. An edge leads from a unit to a dependency.

use super::graph::Graph;

/// How many passes improve the order within the layers. More passes change little in graphs of a hundred units.
const SWEEPS: usize = 12;
/// The distance between two rows, and between two edges that only pass through a layer.
const UNIT_SPACING_ROWS: f64 = 1.0;
const EDGE_SPACING_ROWS: f64 = 0.5;

/// The layout of a graph. A position is a layer, counted from the left, and a height in rows.
#[derive(Debug, Default)]
pub(super) struct Layout {
    /// The position of each unit.
    pub positions: Vec<(usize, f64)>,
    /// The route of each edge.
    pub routes: Vec<Route>,
    /// How many layers there are.
    pub layers: usize,
    /// The height of the picture in rows.
    pub rows: f64,
}

#[derive(Debug)]
pub(super) struct Route {
    /// The index of the unit that has the edge.
    pub unit: usize,
    /// The index of the edge in this unit.
    pub edge: usize,
    /// The positions that it passes, from the unit to its dependency.
    pub points: Vec<(usize, f64)>,
}

/// A unit, or a dummy vertex where an edge passes through a layer.
struct Vertex {
    layer: usize,
    /// Whether it is a unit, and not a dummy.
    unit: bool,
    /// Neighbours in the layer before, and in the layer after.
    before: Vec<usize>,
    after: Vec<usize>,
    y: f64,
}

impl Layout {
    pub fn new(graph: &Graph) -> Layout {
        let depth = depths(graph);
        let mut vertices: Vec<Vertex> = depth
            .iter()
            .map(|layer| Vertex { layer: *layer, unit: true, before: Vec::new(), after: Vec::new(), y: 0.0 })
            .collect();

        let mut chains = Vec::new();
        for (unit, node) in graph.nodes.iter().enumerate() {
            for (number, edge) in node.edges.iter().enumerate() {
                chains.push((unit, number, chain(&mut vertices, unit, edge.to)));
            }
        }

        let count = depth.iter().max().map_or(0, |deepest| deepest + 1);
        let mut layers: Vec<Vec<usize>> = vec![Vec::new(); count];
        for (index, vertex) in vertices.iter().enumerate() {
            layers[vertex.layer].push(index);
        }

        arrange(&mut vertices, &mut layers);
        let top = vertices.iter().map(|vertex| vertex.y).fold(f64::INFINITY, f64::min);
        let bottom = vertices.iter().map(|vertex| vertex.y).fold(f64::NEG_INFINITY, f64::max);
        let at = |vertex: usize| (vertices[vertex].layer, vertices[vertex].y - top);
        Layout {
            positions: (0..graph.nodes.len()).map(at).collect(),
            routes: chains
                .into_iter()
                .map(|(unit, edge, chain)| Route { unit, edge, points: chain.into_iter().map(at).collect() })
                .collect(),
            layers: count,
            rows: if vertices.is_empty() { 0.0 } else { bottom - top + UNIT_SPACING_ROWS },
        }
    }
}

/// The layer of each unit: 0 without dependencies, otherwise one more than the highest layer of a dependency. A valid
/// table has no cycles, but a damaged document may: they are cut.
fn depths(graph: &Graph) -> Vec<usize> {
    let mut depth = vec![0; graph.nodes.len()];
    for _ in 0..graph.nodes.len() {
        let mut changed = false;
        for (unit, node) in graph.nodes.iter().enumerate() {
            let below = node.edges.iter().filter(|edge| edge.to != unit).filter_map(|edge| depth.get(edge.to)).max();
            let least = below.map_or(0, |below| below + 1).min(graph.nodes.len() - 1);
            if depth[unit] < least {
                depth[unit] = least;
                changed = true;
            }
        }
        if !changed {
            break;
        }
    }
    depth
}

/// Returns the vertices of the edge from `unit` to `to`, both included. Adds a vertex in each layer between them.
fn chain(vertices: &mut Vec<Vertex>, unit: usize, to: usize) -> Vec<usize> {
    let from = vertices[unit].layer;
    let end = vertices.get(to).map_or(0, |vertex| vertex.layer);

    let mut chain = vec![unit];
    for layer in (end + 1..from).rev() {
        vertices.push(Vertex { layer, unit: false, before: Vec::new(), after: Vec::new(), y: 0.0 });
        chain.push(vertices.len() - 1);
    }
    chain.push(to);

    for pair in chain.windows(2) {
        if let [right, left] = *pair
            && left < vertices.len()
        {
            vertices[right].before.push(left);
            vertices[left].after.push(right);
        }
    }

    chain.retain(|vertex| *vertex < vertices.len());
    chain
}

/// Orders the vertices of each layer by the average height of their neighbours, in passes from left to right and back.
/// Then moves them as near to their neighbours as this order allows.
fn arrange(vertices: &mut [Vertex], layers: &mut [Vec<usize>]) {
    for layer in layers.iter() {
        stack(vertices, layer);
    }

    for sweep in 0..SWEEPS * 2 {
        let forward = sweep % 2 == 0;
        let side = if forward { Side::Before } else { Side::After };
        for index in 0..layers.len() {
            let layer = &mut layers[if forward { index } else { layers.len() - 1 - index }];
            let targets: Vec<(usize, f64)> =
                layer.iter().map(|vertex| (*vertex, barycentre(vertices, *vertex, side))).collect();

            if sweep < SWEEPS {
                let mut targets = targets;
                targets.sort_by(|(_, left), (_, right)| left.total_cmp(right));
                *layer = targets.into_iter().map(|(vertex, _)| vertex).collect();
                stack(vertices, layer);
            } else {
                let targets: Vec<f64> = layer.iter().map(|vertex| barycentre(vertices, *vertex, Side::Both)).collect();
                position_near(vertices, layer, &targets);
            }
        }
    }
}

/// The adjacent layers in which the neighbours of a vertex count.
#[derive(Clone, Copy)]
enum Side {
    Before,
    After,
    Both,
}

/// The average height of the neighbours of a vertex on this `side`, or its own height if it has none.
fn barycentre(vertices: &[Vertex], vertex: usize, side: Side) -> f64 {
    let this = &vertices[vertex];
    let near: Vec<usize> = match side {
        Side::Before => this.before.clone(),
        Side::After => this.after.clone(),
        Side::Both => this.before.iter().chain(&this.after).copied().collect(),
    };
    if near.is_empty() { this.y } else { near.iter().map(|near| vertices[*near].y).sum::<f64>() / near.len() as f64 }
}

/// The minimum distance between two adjacent vertices of a layer.
fn min_distance(vertices: &[Vertex], upper: usize, lower: usize) -> f64 {
    if vertices[upper].unit || vertices[lower].unit { UNIT_SPACING_ROWS } else { EDGE_SPACING_ROWS }
}

/// Places the vertices of a layer one below the other, centred at 0.
fn stack(vertices: &mut [Vertex], layer: &[usize]) {
    let targets = vec![0.0; layer.len()];
    position_near(vertices, layer, &targets);
}

/// Adjacent vertices of a layer that would overlap, and so are moved as a whole.
struct Group {
    members: Vec<usize>,
    /// The distance from the first member to the last.
    extent: f64,
    /// The sum of the heights that the members want for the first one.
    wanted_sum: f64,
}

impl Group {
    /// The height of the first member.
    fn top(&self) -> f64 {
        self.wanted_sum / self.members.len() as f64
    }
}

/// Places the vertices of a layer as near to the heights in `targets` as their order and distances allow.
fn position_near(vertices: &mut [Vertex], layer: &[usize], targets: &[f64]) {
    let mut groups: Vec<Group> = Vec::new();
    for (vertex, target) in layer.iter().zip(targets) {
        let mut group = Group { members: vec![*vertex], extent: 0.0, wanted_sum: *target };
        while let Some(mut above) = groups.pop() {
            let lowest_above = above.members[above.members.len() - 1];
            let offset = above.extent + min_distance(vertices, lowest_above, group.members[0]);
            let has_room = above.top() + offset <= group.top();
            if has_room {
                groups.push(above);
                break;
            }

            // The group becomes the lower part of the one above, `offset` below its top.
            above.wanted_sum += group.wanted_sum - offset * group.members.len() as f64;
            above.extent = offset + group.extent;
            above.members.append(&mut group.members);
            group = above;
        }
        groups.push(group);
    }

    for group in groups {
        let mut y = group.top();
        let members = &group.members;
        for (index, vertex) in members.iter().enumerate() {
            if let Some(upper) = index.checked_sub(1).and_then(|upper| members.get(upper)) {
                y += min_distance(vertices, *upper, *vertex);
            }
            vertices[*vertex].y = y;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::picture::graph::{Edge, EdgeKind, Node};

    fn graph(edges: &[&[usize]]) -> Graph {
        let node = |(unit, edges): (usize, &&[usize])| Node {
            name: unit.to_string(),
            edges: edges.iter().map(|to| Edge { to: *to, kind: EdgeKind::Binds }).collect(),
            ..Node::default()
        };
        Graph { nodes: edges.iter().enumerate().map(node).collect() }
    }

    #[test]
    fn dependencies_are_left_and_nothing_overlaps() {
        let many: Vec<Vec<usize>> =
            (0..60_usize).map(|unit| (0..unit).filter(|to| (to * 7 + unit) % 9 == 0).collect()).collect();
        let many: Vec<&[usize]> = many.iter().map(Vec::as_slice).collect();
        for graph in [graph(&[]), graph(&[&[]]), graph(&[&[], &[0], &[0, 1], &[0, 2], &[]]), graph(&many)] {
            let layout = Layout::new(&graph);
            assert_eq!(layout.positions.len(), graph.nodes.len());

            for (unit, node) in graph.nodes.iter().enumerate() {
                let (layer, y) = layout.positions[unit];
                assert!(y >= 0.0, "unit {unit}: layer {layer}, row {y}");
                assert!(y < layout.rows, "unit {unit}: layer {layer}, row {y}");
                assert!(layer < layout.layers, "unit {unit}: layer {layer}, row {y}");
                assert!(node.edges.iter().all(|edge| layout.positions[edge.to].0 < layer));
                for (other, (beside, height)) in layout.positions.iter().enumerate() {
                    assert!(other == unit || *beside != layer || (y - height).abs() > 0.99, "{unit} on {other}");
                }
            }

            for Route { unit, edge, points } in &layout.routes {
                let layers: Vec<usize> = points.iter().map(|(layer, _)| *layer).collect();
                assert_eq!(points.first(), Some(&layout.positions[*unit]));
                assert_eq!(points.last(), Some(&layout.positions[graph.nodes[*unit].edges[*edge].to]));
                assert!(layers.windows(2).all(|pair| pair[0] == pair[1] + 1), "{layers:?}");
            }
        }
    }

    #[test]
    fn a_cycle_terminates() {
        let layout = Layout::new(&graph(&[&[1], &[2], &[0, 2], &[9]]));
        assert_eq!(layout.positions.len(), 4);
    }
}
