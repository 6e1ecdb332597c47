//! Draws the graph: units are boxes in layers, and the dependencies of a unit are on its left.

use super::graph::{EdgeKind, Graph, Node};
use super::graph_layout::{Layout, Route};
use crate::display::health::Health;
use render::columns::truncated;
use render::svg::{FONT_SIZE_PX, Rect, Svg, text_width, to_f64};
use units::unit::UnitState;

/// The space around the picture.
const MARGIN_PX: f64 = 24.0;
const MIN_WIDTH_PX: f64 = 560.0;
const BOX_HEIGHT_PX: f64 = 40.0;
const ROW_HEIGHT_PX: f64 = 58.0;
const LAYER_GAP_PX: f64 = 70.0;
/// The space beside a name in its box.
const PADDING_PX: f64 = 14.0;
const LEGEND_HEIGHT_PX: f64 = 40.0;
/// The maximum width of the title.
const MAX_TITLE_COLUMNS: usize = 90;

impl Graph {
    /// The graph as SVG, with this title.
    pub fn svg(&self, title: &str) -> String {
        let title = &truncated(title, MAX_TITLE_COLUMNS);
        let layout = Layout::new(self);
        let columns = columns(self, &layout);
        let right = columns.last().map_or(MARGIN_PX, |(x, width)| x + width);
        let title_width = text_width(title, FONT_SIZE_PX) + 2.0 * MARGIN_PX;
        let content_width = title_width.max(right + MARGIN_PX);
        let width = content_width.max(MIN_WIDTH_PX);
        let height =
            2.0 * MARGIN_PX + FONT_SIZE_PX + (layout.rows * ROW_HEIGHT_PX).max(ROW_HEIGHT_PX) + LEGEND_HEIGHT_PX;

        let mut svg = Svg::new(width, height, title);
        svg.text("head", MARGIN_PX, MARGIN_PX + 2.0, "font-weight=\"bold\"", title);

        let top = MARGIN_PX + 2.0 * FONT_SIZE_PX;
        let y = |row: f64| top + row * ROW_HEIGHT_PX + BOX_HEIGHT_PX / 2.0;
        for Route { unit, edge, points } in &layout.routes {
            if let Some(edge) = self.nodes.get(*unit).and_then(|node| node.edges.get(*edge)) {
                draw_edge(&mut svg, edge.kind, points, &columns, y);
            }
        }

        for (node, (layer, row)) in self.nodes.iter().zip(&layout.positions) {
            if let Some((x, width)) = columns.get(*layer) {
                draw_box(
                    &mut svg,
                    node,
                    Rect { x: *x, y: y(*row) - BOX_HEIGHT_PX / 2.0, width: *width, height: BOX_HEIGHT_PX },
                );
            }
        }

        draw_legend(&mut svg, height - MARGIN_PX);
        svg.finish()
    }
}

/// The left edge of each layer, and the width of its boxes.
fn columns(graph: &Graph, layout: &Layout) -> Vec<(f64, f64)> {
    let mut x = MARGIN_PX;
    let mut columns = Vec::new();
    for layer in 0..layout.layers {
        let inside = graph.nodes.iter().zip(&layout.positions).filter(|(_, (at, _))| *at == layer);
        let width =
            inside.map(|(node, _)| text_width(&node.name, FONT_SIZE_PX)).fold(60.0, f64::max) + 2.0 * PADDING_PX;
        columns.push((x, width));
        x += width + LAYER_GAP_PX;
    }
    columns
}

/// Draws the box of a unit, with its name and state.
fn draw_box(svg: &mut Svg, node: &Node, bounds: Rect) {
    let class = match node.state.map(Health::of) {
        None => "plain",
        Some(Health::Good) => "good",
        Some(Health::Changing) => "going",
        Some(Health::Bad) => "bad",
        Some(Health::Idle) => "none",
    };

    let state = node.state.map_or("", UnitState::word);
    let parts = [node.name.as_str(), state, &node.note];
    let note: Vec<&str> = parts.into_iter().filter(|part| !part.is_empty()).collect();
    svg.rect(class, bounds, "rx=\"6\"", &note.join(": "));

    let middle = bounds.x + bounds.width / 2.0;
    let centred = "text-anchor=\"middle\" pointer-events=\"none\"";
    if state.is_empty() {
        svg.text("name", middle, bounds.y + BOX_HEIGHT_PX / 2.0 + 4.5, centred, &node.name);
    } else {
        svg.text("name", middle, bounds.y + 17.0, centred, &node.name);
        svg.text("small", middle, bounds.y + 32.0, centred, state);
    }
}

/// The stroke of the line for a dependency of this kind.
const fn stroke(kind: EdgeKind) -> &'static str {
    match kind {
        EdgeKind::Needs { optional: false } => "stroke-width=\"1.5\"",
        EdgeKind::Needs { optional: true } => "stroke-width=\"1.5\" stroke-dasharray=\"7 4\"",
        EdgeKind::Binds => "stroke-width=\"3.5\"",
        EdgeKind::Wants => "stroke-width=\"1.5\" stroke-dasharray=\"2 4\" stroke-linecap=\"round\"",
    }
}

/// Draws a dependency: a line from the unit on the right through all layers to the dependency on the left, with an
/// arrowhead there.
fn draw_edge(svg: &mut Svg, kind: EdgeKind, points: &[(usize, f64)], columns: &[(f64, f64)], y: impl Fn(f64) -> f64) {
    let mut data = String::new();
    let last = points.len().saturating_sub(1);
    let mut here = (0.0, 0.0);

    for (index, (layer, row)) in points.iter().enumerate() {
        let Some((left, width)) = columns.get(*layer) else { return };
        let centre_y = y(*row);
        if index == 0 {
            here = (*left, centre_y);
            data.push_str(&format!("M{:.1} {centre_y:.1}", here.0));
            continue;
        }

        // The arrowhead covers the last pixels.
        let right = left + width + if index == last { ARROWHEAD_PX } else { 0.0 };
        let middle = f64::midpoint(here.0, right);
        data.push_str(&format!(" C{middle:.1} {:.1} {middle:.1} {centre_y:.1} {right:.1} {centre_y:.1}", here.1));
        here = (right, centre_y);
        if index < last {
            data.push_str(&format!(" H{left:.1}"));
            here = (*left, centre_y);
        }
    }

    svg.path("line", &data, stroke(kind));
    let x = here.0 - ARROWHEAD_PX;
    let y = here.1;
    svg.path("tip", &format!("M{x:.1} {y:.1} l{ARROWHEAD_PX:.1} -4.5 v9 z"), "");
}

/// The length of the arrowhead.
const ARROWHEAD_PX: f64 = 9.0;

/// Draws an example of each kind of dependency, with its name.
fn draw_legend(svg: &mut Svg, y: f64) {
    let [needs, optional] = [false, true].map(|optional| EdgeKind::Needs { optional });
    for (index, kind) in [needs, optional, EdgeKind::Binds, EdgeKind::Wants].into_iter().enumerate() {
        let x = MARGIN_PX + to_f64(index) * 130.0;
        svg.path("line", &format!("M{x:.1} {:.1} h40", y - 4.0), stroke(kind));
        svg.text("small", x + 48.0, y, "", kind.name());
    }
}
