//! Tests the images that `initctl` generates: their content, that they are valid XML, and that texts of units are
//! escaped.

use std::fs;

use crate::ctl::{TempRoot, run};
use kit::golden::{assert_golden, golden};

/// Checks that `text` is well-formed XML, and returns the number of elements. Covers only what the images use: nesting,
/// attributes, escaping, and a single root element.
fn well_formed(text: &str) -> Result<usize, String> {
    let mut open = Vec::new();
    let mut rest = text;
    let mut elements = 0;
    while let Some(at) = rest.find('<') {
        let (before, tag) = rest.split_at(at);
        check_text(before)?;
        if open.is_empty() && elements > 0 && !before.trim().is_empty() {
            return Err(format!("text outside of the root: {before:?}"));
        }

        let end = tag.find('>').ok_or("a tag has no end")?;
        let inside = &tag[1..end];
        let after = &tag[end + 1..];
        rest = after;
        if let Some(name) = inside.strip_prefix('/') {
            let expected = open.pop();
            if expected != Some(name) {
                return Err(format!("</{name}> closes {expected:?}"));
            }
            continue;
        }

        let is_self_closing = inside.ends_with('/');
        let inside = inside.trim_suffix('/');
        let (name, attributes) = inside.split_once(' ').unwrap_or((inside, ""));
        check_attributes(attributes).map_err(|wrong| format!("<{name} {attributes}>: {wrong}"))?;
        if open.is_empty() && elements > 0 {
            return Err(format!("a second root <{name}>"));
        }
        elements += 1;
        if !is_self_closing {
            open.push(name);
        }
    }
    if open.is_empty() && rest.trim().is_empty() { Ok(elements) } else { Err(format!("{open:?} is not closed")) }
}

/// Checks that all attributes are quoted and unique.
fn check_attributes(text: &str) -> Result<(), String> {
    let mut rest = text.trim();
    let mut seen = Vec::new();
    while !rest.is_empty() {
        let (name, more) = rest.split_once("=\"").ok_or("an attribute has no value")?;
        let (value, more) = more.split_once('"').ok_or("a value has no end")?;
        check_text(value)?;
        if name.contains([' ', '<', '"']) || seen.contains(&name) {
            return Err(format!("the attribute {name:?}"));
        }
        seen.push(name);
        rest = more.trim_start();
    }
    Ok(())
}

/// Checks that a text has only valid entities and no control characters.
fn check_text(text: &str) -> Result<(), String> {
    for part in text.split('&').skip(1) {
        let (name, _) = part.split_once(';').ok_or_else(|| format!("a bare & before {part:?}"))?;
        if !["amp", "lt", "gt", "quot", "#39"].contains(&name) {
            return Err(format!("the entity {name:?}"));
        }
    }
    match text.chars().find(|letter| letter.is_control() && *letter != '\n') {
        Some(control) => Err(format!("the control character {control:?}")),
        None => Ok(()),
    }
}

#[test]
fn the_xml_check_rejects_malformed_documents() {
    assert_eq!(well_formed("<a b=\"1\" c=\"&lt;\"><d/>x &amp; y</a>\n"), Ok(2));

    for bad in [
        "<a>",
        "<a></b>",
        "<a b=1/>",
        "<a b=\"1\" b=\"2\"/>",
        "<a>&</a>",
        "<a>&x;</a>",
        "<a/><b/>",
        "<a>\u{7}</a>",
        "<a/>x<b/>",
    ] {
        assert!(well_formed(bad).is_err(), "{bad}");
    }
}

#[test]
fn the_graph_of_a_running_node() {
    let dir = TempRoot::new("graph");
    dir.put(&golden("status-units.json"));
    let (code, dot, err) = run(&["graph", "--root", dir.root()]);
    assert_eq!((code, err.as_str()), (0, ""));
    assert_golden("graph.dot", &dot);
    let (code, svg, err) = run(&["graph", "--svg", "--root", dir.root()]);
    assert_eq!((code, err.as_str()), (0, ""));
    assert!(well_formed(&svg).is_ok_and(|count| count > 30), "{:?}", well_formed(&svg));
    assert_golden("graph.svg", &svg);
}

#[test]
fn the_graph_of_a_table() {
    let table = format!("{}/rootfs/etc/cluster-os/units.toml", env!("CARGO_MANIFEST_DIR"));
    let (code, dot, err) = run(&["graph", &table]);
    assert_eq!((code, err.as_str()), (0, ""));
    assert!(dot.contains("  \"node-agent\" -> \"gossip\";\n"), "{dot}");

    let (code, svg, _) = run(&["graph", "--svg", &table]);
    assert_eq!(code, 0, "{svg}");
    assert!(well_formed(&svg).is_ok(), "{svg}");

    let wrong = format!("{}/tests/data/golden/units-mistakes.toml", env!("CARGO_MANIFEST_DIR"));
    let (code, out, err) = run(&["graph", &wrong]);
    assert_eq!((code, out.as_str()), (78, ""));
    assert!(err.starts_with("initctl: error: unable to draw this table: it has "), "{err}");

    let (code, _, err) = run(&["graph", "/nowhere.toml"]);
    let cause = "unable to read /nowhere.toml: no such file or directory; nothing is drawn";
    assert_eq!((code, err), (78, format!("initctl: error: {cause}\n")));
}

#[test]
fn the_boot_chart_as_svg_and_as_text() {
    let dir = TempRoot::new("chart");
    dir.put(&golden("status-units.json"));
    let (code, svg, err) = run(&["boot-chart", "--root", dir.root()]);
    assert_eq!((code, err.as_str()), (0, ""));
    assert!(well_formed(&svg).is_ok_and(|count| count > 20), "{:?}", well_formed(&svg));
    assert_golden("boot-chart.svg", &svg);
    let (code, text, _) = run(&["boot-chart", "--text", "--root", dir.root()]);
    assert_eq!(code, 0, "{text}");
    assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
    assert_golden("boot-chart.txt", &text);
}

#[test]
fn no_text_of_a_unit_is_markup() {
    let dir = TempRoot::new("markup");
    let evil = "</text><script>alert(1)</script>&amp;\\\"'\\u0000\\u001b[2J";
    let text = golden("status-units.json");

    for original in ["gossip", "this node's identity", "clusteros-init 0.1.0"] {
        dir.put(&text.replace(original, evil));
        for arguments in [&["graph", "--svg"][..], &["boot-chart"]] {
            let (code, svg, err) = run(&[arguments, &["--root", dir.root()]].concat());
            assert_eq!(code, 0, "{original}");
            assert_eq!(well_formed(&svg).err(), None, "{original}");
            assert_eq!(err, "", "{original}");
            assert!(!svg.contains("<script"), "{original}: {svg}");
        }
        for arguments in [&["graph"][..], &["boot-chart", "--text"], &["status"], &["status", "wg0"]] {
            let (_, out, _) = run(&[arguments, &["--root", dir.root()]].concat());
            assert!(!out.contains(|letter: char| letter.is_control() && letter != '\n'), "{original}: {out:?}");
        }
    }

    dir.put(&text.replace("backoff", evil));
    let (code, out, err) = run(&["graph", "--svg", "--root", dir.root()]);
    assert_eq!((code, out.as_str()), (1, ""), "a state that is not known");
    assert!(!err.contains(|letter: char| letter.is_control() && letter != '\n'), "{err:?}");

    drop(fs::remove_dir_all(dir.path("run")));
    assert_eq!(run(&["graph", "--root", dir.root()]).0, 111);
    assert_eq!(run(&["boot-chart", "--root", dir.root()]).0, 111);
}
