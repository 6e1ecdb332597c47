//! `node-agent mesh`: the cluster as this node sees it, as a picture and as JSON. Tunnels between other nodes are
//! missing, since this node does not know them, except those by which a relay forwards this node's packets.

use std::f64::consts::{FRAC_PI_2, TAU};
use std::net::{Ipv4Addr, Ipv6Addr};

use serde::Serialize;

use base::UnixTime;
use base::duration::format_secs;
use network::report::tunnel_state::State;
use network::report::{Document, Peer};
use render::columns::{truncated, width};
use render::svg::{FONT_SIZE_PX, Rect, Svg, text_width, to_f64};

/// In pixels: the margin of the picture, the height of a node's box, its padding, the space between boxes, and the
/// height of the legend.
const MARGIN: f64 = 24.0;
const BOX_HEIGHT: f64 = 62.0;
const PADDING: f64 = 12.0;
const BOX_GAP: f64 = 36.0;
const LEGEND_HEIGHT: f64 = 44.0;
/// The smallest radius of the circle of nodes.
const MIN_RADIUS: f64 = 170.0;
/// The number of columns after which a name is cut. The title has the whole name.
const MAX_NAME_COLUMNS: usize = 28;

/// The box of a node: three lines of text.
struct NodeBox {
    lines: [String; 3],
    title: String,
    state: Option<State>,
    /// The index of the node at which the line to this box begins: its relay, or 0 for this node.
    from: usize,
}

/// The picture as SVG.
pub fn svg(document: &Document, now: UnixTime) -> String {
    let own = &document.own;
    let mut nodes = vec![NodeBox {
        lines: [truncated(&own.name, MAX_NAME_COLUMNS), own.address.to_string(), "this node".to_owned()],
        title: format!("{}, this node: node id {}, WireGuard {}", own.name, own.node_id, own.mode),
        state: None,
        from: 0,
    }];
    nodes.extend(document.peers.iter().map(|peer| peer_box(document, peer, now)));
    let title = format!("The mesh as {} sees it", own.name);

    // The sizes: all boxes are as wide as the longest line, and stand on a circle that has room for all.
    let columns = nodes.iter().flat_map(|node| &node.lines).map(|line| width(line)).max().unwrap_or(0);
    let box_width = to_f64(columns) * text_width("m", FONT_SIZE_PX) + 2.0 * PADDING;
    let circumference = to_f64(nodes.len()) * (box_width.max(BOX_HEIGHT) + BOX_GAP);
    let radius = MIN_RADIUS.max(circumference / TAU);
    let circle_width = 2.0 * (radius + MARGIN) + box_width;
    let circle_height = 2.0 * (radius + MARGIN) + BOX_HEIGHT;
    let legend_texts = State::ALL.map(|state| format!("{} {}", count(document, state), legend(state)));
    let legend_width =
        legend_texts.iter().map(|text| text_width(text, FONT_SIZE_PX) + BOX_GAP + 2.0 * MARGIN).sum::<f64>();
    let title_width = text_width(&title, FONT_SIZE_PX) + 2.0 * MARGIN;
    let drawing_width = circle_width.max(legend_width + MARGIN);
    let total_width = drawing_width.max(title_width);

    let mut svg = Svg::new(total_width, circle_height + 2.0 * FONT_SIZE_PX + LEGEND_HEIGHT, &title);
    svg.describe(&description(document, now));
    svg.text("head", MARGIN, MARGIN + 2.0, "font-weight=\"bold\"", &title);

    let centre_x = total_width / 2.0;
    let centre_y = 2.0 * FONT_SIZE_PX + MARGIN + BOX_HEIGHT / 2.0 + radius;
    let position = |number| on_circle((centre_x, centre_y), radius, number, nodes.len());

    // The tunnels are drawn first, so that the boxes cover their ends.
    for (number, node) in nodes.iter().enumerate() {
        if let Some(state) = node.state {
            let (from_x, from_y) = position(node.from);
            let (to_x, to_y) = position(number);
            let (class, dashes) = line_style(state);
            svg.path(class, &format!("M{from_x:.1} {from_y:.1}L{to_x:.1} {to_y:.1}"), dashes);
        }
    }

    for (number, node) in nodes.iter().enumerate() {
        let (x, y) = position(number);
        let (class, more) = match node.state {
            Some(state) => (line_style(state).0, "rx=\"8\""),
            None => ("plain", "rx=\"8\" stroke-width=\"3\""),
        };
        svg.rect(
            class,
            Rect { x: x - box_width / 2.0, y: y - BOX_HEIGHT / 2.0, width: box_width, height: BOX_HEIGHT },
            more,
            &node.title,
        );
        for (line, (text, class)) in node.lines.iter().zip(["head", "small", "small"]).enumerate() {
            let weight = if line == 0 { " font-weight=\"bold\"" } else { "" };
            svg.text(class, x, y - 14.0 + 18.0 * to_f64(line), &format!("text-anchor=\"middle\"{weight}"), text);
        }
    }

    // The legend, below the circle.
    let mut x = MARGIN;
    let y = circle_height + 2.0 * FONT_SIZE_PX + LEGEND_HEIGHT / 2.0;
    for (state, text) in State::ALL.into_iter().zip(&legend_texts) {
        let (class, dashes) = line_style(state);
        svg.path(class, &format!("M{x:.1} {:.1}L{:.1} {:.1}", y - 4.0, x + BOX_GAP, y - 4.0), dashes);
        svg.text("small", x + BOX_GAP + 8.0, y, "", text);
        x += BOX_GAP + 2.0 * MARGIN + text_width(text, FONT_SIZE_PX);
    }
    svg.finish()
}

/// The position of one of `count` nodes. This node is at the top; the others follow clockwise.
fn on_circle((centre_x, centre_y): (f64, f64), radius: f64, number: usize, count: usize) -> (f64, f64) {
    let angle = to_f64(number) * TAU / to_f64(count) - FRAC_PI_2;
    (centre_x + radius * angle.cos(), centre_y + radius * angle.sin())
}

/// The box of a peer: its name, its address, and its state.
fn peer_box(document: &Document, peer: &Peer, now: UnixTime) -> NodeBox {
    let state = State::of(peer);
    let age = peer.handshake.map(|at| format_secs(now.since(at).as_secs()));
    let via = peer.via.as_ref().map(|via| format!("through {}", truncated(via, MAX_NAME_COLUMNS)));
    let last = match (state, age) {
        (State::Connected, _) if let Some(via) = &via => via.clone(),
        (_, _) if let Some(via) = &via => format!("{}, {via}", state.word()),
        (State::Connected, Some(age)) => format!("handshake {age} ago"),
        (State::Silent | State::Failed, Some(age)) => format!("{}, last {age} ago", state.word()),
        (State::Waiting, _) => "no handshake yet".to_owned(),
        _ => state.word().to_owned(),
    };

    let address = peer.address.map_or_else(|| "-".to_owned(), |address| address.to_string());
    let why = peer.why.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
    let id = peer.node_id.as_ref().map(|id| format!(", node id {id}")).unwrap_or_default();
    let endpoint = peer.endpoint.map(|endpoint| format!(", endpoint {endpoint}")).unwrap_or_default();
    let title = format!("{}, {}{why}{id}{endpoint}, gossip: {}", peer.name, state.word(), peer.status);
    let relay = document.peers.iter().position(|relay| peer.via.as_ref() == Some(&relay.name));
    // The box 0 is this node's, and those of the peers follow.
    let from = relay.map_or(0, |index| index + 1);
    NodeBox { lines: [truncated(&peer.name, MAX_NAME_COLUMNS), address, last], title, state: Some(state), from }
}

/// The description of the picture as text, for people who cannot see it.
fn description(document: &Document, now: UnixTime) -> String {
    if document.peers.is_empty() {
        return "No other node is known.".to_owned();
    }

    let mut all = Vec::new();
    for peer in &document.peers {
        let [_name, _address, state] = peer_box(document, peer, now).lines;
        all.push(format!("{}: {state}", peer.name));
    }
    format!("Tunnels from {} to {}.", document.own.name, all.join("; "))
}

fn count(document: &Document, state: State) -> usize {
    document.peers.iter().filter(|peer| State::of(peer) == state).count()
}

/// The name of a state in the legend.
const fn legend(state: State) -> &'static str {
    match state {
        State::Waiting => "no handshake yet",
        state => state.word(),
    }
}

/// The class of the line for a state, and its dashes, which show the state without colours.
const fn line_style(state: State) -> (&'static str, &'static str) {
    match state {
        State::Connected => ("good", "stroke-width=\"2\""),
        State::Waiting => ("plain", "stroke-width=\"2\" stroke-dasharray=\"10 5\""),
        State::Silent => ("going", "stroke-width=\"2\" stroke-dasharray=\"6 4\""),
        State::Failed => ("bad", "stroke-width=\"2\" stroke-dasharray=\"3 4\""),
        State::Refused => ("none", "stroke-width=\"2\" stroke-dasharray=\"1 6\""),
    }
}

/// The content of the picture as JSON.
#[derive(Debug, Serialize)]
pub struct Mesh<'a> {
    nodes: Vec<Node<'a>>,
    edges: Vec<Edge<'a>>,
}

#[derive(Debug, Serialize)]
struct Node<'a> {
    name: &'a str,
    /// Whether it is this node.
    own: bool,
    node_id: Option<&'a str>,
    address: Option<Ipv4Addr>,
    ula: Option<Ipv6Addr>,
    gossip: &'a str,
}

#[derive(Debug, Serialize)]
struct Edge<'a> {
    from: &'a str,
    to: &'a str,
    state: &'static str,
    why: Option<&'a str>,
    /// The node that forwards; absent if the path is direct.
    #[serde(skip_serializing_if = "Option::is_none")]
    via: Option<&'a str>,
    /// Seconds since the last handshake.
    handshake_age: Option<u64>,
}

impl<'a> Mesh<'a> {
    /// The nodes of `document`, and the tunnels of the node that wrote it.
    pub fn new(document: &'a Document, now: UnixTime) -> Mesh<'a> {
        let own = &document.own;
        let this = Node {
            name: &own.name,
            own: true,
            node_id: Some(&own.node_id),
            address: Some(own.address),
            ula: own.ula,
            gossip: "alive",
        };

        let others = document.peers.iter().map(|peer| Node {
            name: &peer.name,
            own: false,
            node_id: peer.node_id.as_deref(),
            address: peer.address,
            ula: peer.ula,
            gossip: &peer.status,
        });

        let edges = document.peers.iter().map(|peer| Edge {
            from: &own.name,
            to: &peer.name,
            state: State::of(peer).word(),
            why: peer.why.as_deref(),
            via: peer.via.as_deref(),
            handshake_age: peer.handshake.map(|at| now.since(at).as_secs()),
        });

        Mesh { nodes: std::iter::once(this).chain(others).collect(), edges: edges.collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::{Mesh, svg};
    use crate::sample_report::document;
    use base::UnixTime;
    use kit::golden::assert_golden;
    use network::report::Peer;

    /// A document with a peer in every state, and a name that must be escaped in SVG.
    fn document_with_every_state() -> network::report::Document {
        let mut all = document();
        let peer = all.peers[0].clone();
        let more = [
            Peer { name: "node4".to_owned(), handshake: None, connected: false, ..peer.clone() },
            Peer {
                name: "node5".to_owned(),
                handshake: Some(UnixTime::from_secs(100)),
                connected: false,
                ..peer.clone()
            },
            Peer { name: "</title><script>alert('&')</script>".to_owned(), ..peer },
        ];
        all.peers.extend(more);
        for peer in &mut all.peers {
            peer.why = network::report::tunnel_state::why(peer, &all.own, UnixTime::from_secs(1012));
        }
        all
    }

    #[test]
    fn the_picture_is_as_it_was() {
        let text = svg(&document_with_every_state(), UnixTime::from_secs(1012));
        assert_golden("mesh.svg", &text);
    }

    #[test]
    fn node_names_are_escaped_in_the_svg() {
        let text = svg(&document_with_every_state(), UnixTime::from_secs(1012));

        assert!(!text.contains("<script"), "{text}");
        assert!(text.contains("&lt;/title&gt;&lt;script&gt;alert(&#39;&amp;&#39;)&lt;/script&gt;"), "{text}");
        assert!(!text.contains('\u{1b}'), "{text}");
    }

    #[test]
    fn a_node_that_is_alone_and_one_of_thousands_have_a_picture() {
        let mut one = document();
        one.peers.truncate(1);
        let peer = one.peers.remove(0);

        let alone = svg(&one, UnixTime::from_secs(1012));
        assert!(alone.contains("<desc>No other node is known.</desc>"), "{alone}");
        assert!(alone.ends_with("</svg>\n"), "{alone}");

        one.peers = vec![peer; 3000];
        assert_eq!(svg(&one, UnixTime::from_secs(1012)).matches("<rect class=\"good\"").count(), 3000);
    }

    #[test]
    fn the_json_has_the_nodes_and_the_state_of_each_edge() {
        let all = document_with_every_state();
        let json = serde_json::to_value(Mesh::new(&all, UnixTime::from_secs(1012))).unwrap();

        assert_eq!(json["nodes"][0]["own"], true);
        assert_eq!(json["nodes"].as_array().unwrap().len(), 7);
        assert_eq!(
            json["edges"][0],
            serde_json::json!({"from": "node1", "to": "node2", "state": "connected", "why": null, "handshake_age": 12})
        );

        let states: Vec<_> =
            json["edges"].as_array().unwrap().iter().map(|edge| edge["state"].as_str().unwrap()).collect();
        assert_eq!(states, ["connected", "failed", "refused", "waiting", "silent", "connected"]);
    }
}
