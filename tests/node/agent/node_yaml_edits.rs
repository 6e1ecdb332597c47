//! No program rearranges a valid node.yaml: each changes only the values that it has to, where the owner has written them.

use config::shared_config::{Layer, effective};
use config::{NodeYaml, common_values, tree};
use serde_json::{Value, json};
use upkeep::backup::node_restore::Manifest;
use upkeep::backup::successor_settings::{self, Files};

use crate::{KEY, Node, YAML};

const TOP_LEVEL: &str = "
# Reserved in the router.
virtual_ip: 192.0.2.50 # the API

alerts:
    url: 'http://a.example/b'   # my phone

time_zone: Asia/Tokyo
backup:
  to: /mnt/backups
  password: 007
  # keep_weekly: 8
";

const BELOW_ROLES: &str = "
roles:
  capabilities:
    # Reserved in the router.
    virtual_ip: 192.0.2.50 # the API
    alerts:
      url: 'http://a.example/b'   # my phone
    time_zone: Asia/Tokyo
    backup:
      to: /mnt/backups
      password: 007
      # keep_weekly: 8
";

fn file(settings: &str) -> String {
    format!(
        "# Küche\ndiscovery: {{node_name: n1, advertise: 192.0.2.1, bootstrap_peers: []}}\ncluster:\n  auth_key: {KEY}\n{settings}"
    )
}

/// `text` as various editors save it.
fn encodings(text: &str) -> [Vec<u8>; 7] {
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    [
        text.into(),
        text.replace('\n', "\r\n").into(),
        text.replace('\n', "\r").into(),
        text.chars().map(|letter| u8::try_from(letter).expect("Latin-1")).collect(),
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        windows.into(),
    ]
}

/// Checks that `init` turns `before` into `after` in each encoding, and that a second run changes nothing.
#[track_caller]
fn assert_init(test: &str, before: &str, variables: &[(&str, &str)], after: &str) {
    let node = Node::new(test);
    node.write(YAML, "");
    for (before, after) in encodings(before).into_iter().zip(encodings(after)) {
        std::fs::write(node.path(YAML), before).expect("node.yaml");
        for _ in 0..2 {
            let init = node.run(&["init"], variables);
            assert_eq!(init.code, Some(0), "{}", init.err);
            let written = std::fs::read(node.path(YAML)).expect("node.yaml");
            assert_eq!(written.escape_ascii().to_string(), after.escape_ascii().to_string());
        }
    }
}

#[test]
fn init_leaves_a_file_alone_whose_values_no_variable_changes() {
    for text in [TOP_LEVEL, BELOW_ROLES].map(file) {
        assert_init("edits-none", &text, &[], &text);
        assert_init("edits-none", &text, &[("NODE_VIRTUAL_IP", "192.0.2.50"), ("CLUSTER_AUTH_KEY", KEY)], &text);
    }
}

#[test]
fn a_variable_changes_its_value_where_it_is_written() {
    let variables = [("NODE_VIRTUAL_IP", "192.0.2.60"), ("NODE_ALERT_URL", "http://c.example/d"), ("NODE_NAME", "n2")];

    for text in [TOP_LEVEL, BELOW_ROLES].map(file) {
        let changed = text.replace(".50", ".60").replace("a.example/b", "c.example/d").replace(": n1", ": n2");

        assert_init("edits-changed", &text, &variables, &changed);
    }
}

#[test]
fn a_new_key_joins_its_section_or_goes_to_the_top_level() {
    for (text, indent) in [(file(TOP_LEVEL), "    "), (file(BELOW_ROLES), "      ")] {
        let changed = text.replace("phone\n", &format!("phone\n{indent}after: 2m\n"));
        assert_init("edits-new", &text, &[("NODE_ALERT_AFTER", "2m")], &changed);
    }

    let text = file("roles:\n  capabilities:\n    time_zone: UTC\n    # ephemeral: true\n");
    let changed = format!("{text}\nalerts:\n  after: 2m\n\nvirtual_ip: \"192.0.2.60\"\n");
    assert_init("edits-new", &text, &[("NODE_ALERT_AFTER", "2m"), ("NODE_VIRTUAL_IP", "192.0.2.60")], &changed);
}

#[test]
fn of_two_forms_only_the_one_that_counts_is_changed() {
    let text = file(&format!("{BELOW_ROLES}virtual_ip: 192.0.2.51\nalerts: {{after: 1m}}\n"));
    let variables = [("NODE_VIRTUAL_IP", "192.0.2.60"), ("NODE_ALERT_URL", "http://c.example/d")];

    assert_init("edits-both", &text, &variables, &text.replace(".51", ".60").replace("a.example/b", "c.example/d"));
}

#[test]
fn a_new_file_has_its_settings_at_the_top_level() {
    let node = Node::new("edits-made");
    let variables = [("NODE_VIRTUAL_IP", "192.0.2.60"), ("NODE_ALERT_AFTER", "2m"), ("NODE_ADVERTISE", "192.0.2.1")];

    let init = node.run(&["init"], &[&variables[..], &[("CLUSTER_AUTH_KEY", KEY), ("NODE_NAME", "n1")]].concat());

    assert_eq!(init.code, Some(0), "{}", init.err);
    let values = tree::parse(node.text(YAML).as_bytes()).expect("YAML");
    assert_eq!(values["virtual_ip"], "192.0.2.60");
    assert_eq!(values["alerts"], json!({"after": "2m"}));
    assert_eq!(values["roles"], json!({"enabled": []}));
}

#[test]
fn both_forms_have_the_digests_that_0_4_1_reports() {
    for text in [TOP_LEVEL, BELOW_ROLES].map(file) {
        assert_eq!(common_values::digests(text.as_bytes()), ["b16f8abd", "7e214410", "9198d2aa", "235acc49"]);
    }
}

#[test]
fn a_value_that_moves_to_cluster_yaml_takes_only_its_own_line_along() {
    for text in [TOP_LEVEL, BELOW_ROLES].map(file) {
        let left = common_values::without(text.as_bytes(), b"time_zone: Asia/Tokyo").expect("a change");

        let other_lines: String = text.split_inclusive('\n').filter(|line| !line.contains("time_zone")).collect();
        assert_eq!(String::from_utf8_lossy(&left), other_lines);
    }
}

fn virtual_ip(own: &[u8], shared: &Layer) -> Option<String> {
    NodeYaml::parse(&effective(own, Some(shared))).config.roles.virtual_ip().map(|address| address.to_string())
}

#[test]
fn the_owners_value_overrides_cluster_yaml_in_both_forms() {
    let shared = Layer::new("virtual_ip: 192.0.2.70\nalerts: {url: 'http://shared.example/', after: 3m}");

    for text in [TOP_LEVEL, BELOW_ROLES, &format!("{BELOW_ROLES}alerts: {{heartbeat: ''}}\n")].map(file) {
        let alerts = NodeYaml::parse(&effective(text.as_bytes(), Some(&shared))).config.alerts();

        assert_eq!(shared.mirrored(text.as_bytes()), None);
        assert_eq!(virtual_ip(text.as_bytes(), &shared).as_deref(), Some("192.0.2.50"));
        assert_eq!(alerts.url.as_deref(), Some("http://a.example/b"));
        assert_eq!(alerts.after.as_secs(), 180);
    }
}

#[test]
fn an_inherited_value_goes_below_roles_and_follows_cluster_yaml() {
    let text = file("");

    let first = Layer::new("virtual_ip: 192.0.2.70").mirrored(text.as_bytes()).expect("a copy");
    let second = Layer::new("virtual_ip: 192.0.2.71").mirrored(&first).expect("a new copy");
    let third = Layer::new("").mirrored(&second).expect("no copy");

    assert!(second.starts_with(text.as_bytes()));
    // After a rollback, 0.4.1 would take a copy at the top level for the owner's override.
    let values = tree::parse(&second).expect("YAML");
    assert_eq!(values["virtual_ip"], Value::Null);
    assert_eq!(values["roles"]["capabilities"]["virtual_ip"], "192.0.2.71");
    assert_eq!(String::from_utf8_lossy(&third).trim_end(), text.trim_end());
}

#[test]
fn a_copy_that_0_4_1_has_stored_does_not_outlast_the_owners_override() {
    let shared = Layer::new("virtual_ip: 192.0.2.70");
    let copied = shared.mirrored(file("").as_bytes()).expect("a copy");
    let move_below_roles = |file: &mut serde_json::Map<_, _>| *file = config::forms::stored(file.clone());
    let stored = tree::edit(&copied, move_below_roles).expect("YAML");
    assert_eq!(shared.mirrored(&stored), None);

    let overridden = shared.mirrored(&[&stored[..], b"virtual_ip: 192.0.2.50\n"].concat()).expect("a change");
    let released = tree::edit(&overridden, |file| tree::remove(file, "virtual_ip")).expect("YAML");

    assert_eq!(virtual_ip(&overridden, &shared).as_deref(), Some("192.0.2.50"));
    assert_eq!(virtual_ip(&released, &Layer::new("virtual_ip: 192.0.2.71")).as_deref(), Some("192.0.2.71"));
}

#[test]
fn a_restore_keeps_the_form_of_the_saved_file() {
    let manifest = Manifest { auth_key: Some(KEY.to_owned()), ..Manifest::default() };

    for saved in [TOP_LEVEL, BELOW_ROLES].map(file) {
        for present in [TOP_LEVEL, BELOW_ROLES].map(|form| file(&form.replace("/mnt/backups", "/mnt/new"))) {
            let files =
                Files { saved: saved.as_bytes(), shared: None, manifest: &manifest, present: present.as_bytes() };

            let successor = successor_settings::node_yaml(&files, "n1", false, false).expect("a file");

            assert_eq!(String::from_utf8_lossy(&successor.content), saved.replace("/mnt/backups", "/mnt/new"));
        }
    }
}

#[test]
fn a_restore_reads_the_saved_file_in_every_encoding() {
    let manifest = Manifest { auth_key: Some(KEY.to_owned()), ..Manifest::default() };

    for saved in encodings(&file(TOP_LEVEL)) {
        let files =
            Files { saved: &saved, shared: None, manifest: &manifest, present: b"discovery: {advertise: 192.0.2.1}" };

        let successor = successor_settings::node_yaml(&files, "n1", false, false).expect("a file");

        assert_eq!(tree::parse(&successor.content), tree::parse(&saved));
        kit::assert_contains(String::from_utf8_lossy(&successor.content), "  # keep_weekly: 8");
    }
}

#[test]
fn the_images_file_keeps_its_lines_of_comments_and_their_order() {
    let template = include_str!("../../../images/appliance/disk/config/node.yaml");
    let own = template.replace("  auth_key: ", &format!("  auth_key: {KEY}"));
    let keys = format!("login: {{ssh_authorized_keys: [{} a]}}", kit::node_yaml::SSH_KEY);
    let shared = format!("{keys}\nfirewall: {{allow: [22, 80]}}\nnetwork: {{ntp: a.example}}\nvirtual_ip: 192.0.2.70");
    let comments = |text: &str| Vec::from_iter(text.lines().filter(|it| it.trim().starts_with('#')).map(str::to_owned));

    let copied = Layer::new(&shared).mirrored(own.as_bytes()).expect("copies");

    assert_eq!(NodeYaml::parse(&copied).network.ntp, ["a.example"]);
    assert_eq!(comments(&String::from_utf8_lossy(&copied)), comments(&own));
}

#[test]
fn every_style_of_file_keeps_its_values() {
    for text in ["{\"cluster\": {\"name\": \"007\"}}", "discovery: {node_name: &n 007}\r\ncluster: {name: *n}\r\n"] {
        for name in ["no", "1e3", "12", "null", "a: b\nlogin: x"] {
            let edited = tree::edit(text.as_bytes(), |file| tree::set(file, "discovery.node_name", json!(name)));

            let expected = json!({"cluster": {"name": "007"}, "discovery": {"node_name": name}});
            assert_eq!(tree::parse(&edited.expect("YAML")), Ok(expected), "{text}");
        }
    }
    assert!(tree::edit(b"roles: {", |_| {}).is_err());
}

#[test]
fn a_file_that_loses_an_anchor_keeps_its_values() {
    let edited = tree::edit(b"a: &b 1\nc: *b\n", |file| tree::remove(file, "a")).expect("YAML");

    assert_eq!(tree::parse(&edited), Ok(json!({"c": 1})));
}

#[test]
fn an_edit_changes_only_the_bytes_of_its_value() {
    let cases = [
        ("a: 1 # b", "a", json!(2), "a: 2 # b"),
        ("a: \"x\" # b\n", "a", json!("y"), "a: \"y\" # b\n"),
        ("a: # b\nc: ~\n", "a", json!("x"), "a: x # b\nc: ~\n"),
        ("a:\nc: ~\n", "c", json!("x"), "a:\nc: x\n"),
        ("a: # b\n  # c: 1\nd: 1\n", "a.e", json!(1), "a: # b\n  e: 1\n  # c: 1\nd: 1\n"),
        ("a: false # b\n", "a.c", json!([1]), "a: # b\n  c:\n  - 1\n"),
        ("a: # b\n  # c\n  d: 1\ne: 1\n", "a", json!(false), "a: false # b\n  # c\ne: 1\n"),
        ("a: |\n  x\n  y\n\n# b\nc: 1\n", "a", json!("z"), "a: z\n\n# b\nc: 1\n"),
        ("a:\n    - x # b\n    # c\n    - w # d\n", "a", json!(["w", "z"]), "a:\n    # c\n    - w # d\n    - z\n"),
        ("a:\n- x # b\n- w # d\ne: 1", "a", json!(["x"]), "a:\n- x # b\ne: 1"),
        ("a:\n- b: 1 # c\n  d: 2\n", "a", json!([{"b": 1, "d": 3}]), "a:\n- b: 1 # c\n  d: 3\n"),
        ("a:\n- b: 1\n  d: 2 # c\n", "a", json!([{"d": 2}]), "a:\n- d: 2 # c\n"),
        ("a: [22, 80] # b\n", "a", json!([22, 443]), "a: [22, 443] # b\n"),
        ("a: [] # b\n", "a", json!(["x,w"]), "a: [\"x,w\"] # b\n"),
        ("a: {b: 1, c: 2 } # d\n", "a.e", json!(3), "a: {b: 1, c: 2, e: 3 } # d\n"),
        ("a: {b: 1, c: 2}\n", "a.b", Value::Null, "a: {c: 2}\n"),
        ("{\"a\": {\"b\": \"x\"}}", "a.b", json!("z"), "{\"a\": {\"b\": \"z\"}}"),
        ("a: &b x # c\nd: *b\n", "a", json!("z"), "a: &b z # c\nd: x\n"),
        ("---\n  a: 1\n...\n", "b", json!(2), "---\n  a: 1\n\n  b: 2\n...\n"),
        ("# a", "b", json!(2), "# a\n\nb: 2\n"),
        ("", "b", json!(2), "b: 2\n"),
        ("a: \"ssh-rsa A PC\\me\" # ä\nb: 1\n", "b", json!(2), "a: \"ssh-rsa A PC\\me\" # ä\nb: 2\n"),
    ];

    let mut wrong = Vec::new();
    for (before, key, value, after) in cases {
        let change = |file: &mut _| if value.is_null() { tree::remove(file, key) } else { tree::set(file, key, value) };

        let edited = String::from_utf8(tree::edit(before.as_bytes(), change).expect("YAML")).expect("a text");

        if edited != after {
            wrong.push((before, edited));
        }
    }
    assert_eq!(wrong, []);
}

#[test]
fn a_change_of_a_list_keeps_the_comments_of_its_other_items() {
    let racks = "list:\n  # kitchen\n  - a # rack 1\n  # garage\n  - b # rack 2\n";
    for (before, list, after) in [
        (racks, json!(["c", "a", "b"]), racks.replace("list:\n", "list:\n  - c\n")),
        (racks, json!(["a", "c", "b"]), racks.replace("1\n", "1\n  - c\n")),
        ("list: [a, b] # mine\n", json!(["a", "c", "b"]), "list: [a, c, b] # mine\n".to_owned()),
        ("list: [a,] # mine\n", json!([]), "list: [] # mine\n".to_owned()),
        ("list: &all # mine\n  - a\n", json!([]), "list: &all [] # mine\n".to_owned()),
    ] {
        let edited = tree::edit(before.as_bytes(), |file| tree::set(file, "list", list)).expect("YAML");
        assert_eq!(String::from_utf8_lossy(&edited), after);
    }
}
