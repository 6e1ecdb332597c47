//! `node-agent config`, on a node that is no machine.

use super::{KEY, Node, YAML};

#[test]
fn any_file_is_checked_and_needs_a_key() {
    let node = Node::new("config-file");
    let check = |text: &str| {
        node.write("other.yaml", text);
        // The file may be for another node, so the variable does not count.
        let result = node.run(&["config", &node.path("other.yaml").to_string_lossy()], &[("CLUSTER_AUTH_KEY", KEY)]);
        (result.code, result.out + &result.err)
    };

    assert_eq!(check(&format!("cluster:\n  auth_key: {KEY}\n")), (Some(0), "/other.yaml: no mistakes\n".to_owned()));
    let (code, text) = check(&format!("cluster:\n  auth_key: {KEY}\nroles: {{k3s: true, enabled: [server, agent]}}"));
    assert_eq!(code, Some(0), "{text}");
    assert!(text.starts_with("/other.yaml: the node starts with it, but k3s does not\n"), "{text}");

    let tab = "node-agent: error: unable to use /other.yaml: line 2: cluster: the line is indented with a tab; write \
               spaces in its place\n";
    assert_eq!(check(&format!("cluster:\n\tauth_key: {KEY}\n")), (Some(78), tab.to_owned()));

    let (code, text) = check("cluster:\n  auth_key:\n");
    assert_eq!(code, Some(78), "{text}");
    assert!(text.contains("line 2: cluster.auth_key: there is no auth_key"), "{text}");
    assert_eq!(node.run(&["config", "/no/such.yaml"], &[]).code, Some(78));

    node.write(YAML, "cluster:\n  auth_key:\n");
    assert_eq!(node.run(&["config"], &[]).code, Some(78));
    assert_eq!(node.run(&["config"], &[("CLUSTER_AUTH_KEY", KEY)]).code, Some(0));
    assert_eq!(node.run(&["config", "edit"], &[]).code, Some(1));
}

#[test]
fn what_has_no_effect_causes_a_warning() {
    let node = Node::new("config-warnings");
    let text = "networking:\n  wifi: {key: secret}\nlogging:\nroles:\n  enabled: [Worker, sever]\n  capabilities:\n    \
                k3s_binray: {source: k3s}\nk3s:\n  ignore: [dns, kmgs]\n";
    node.write(YAML, &format!("{text}cluster: {{auth_key: {KEY}}}\n"));

    let expected = "\
/etc/cluster-os/node.yaml: the node starts with it, but k3s does not
warning: line 2: networking.wifi: ignored, because a node cannot connect to Wi-Fi by itself; remove it
warning: line 5: roles.enabled: sever is ignored, because it is no role of k3s; write server or agent
warning: line 7: roles.capabilities.k3s_binray: ignored, because only k3s_binary, k3s_version, ephemeral, open_api, alerts, upgrade, backup, copies, time_zone and virtual_ip have an effect here; write k3s_binary if that is meant
warning: line 9: k3s.ignore: k3s will not start, because kmgs is not a requirement; did you mean kmsg?
";

    for result in [node.run(&["config"], &[]), node.run(&["config", &node.path(YAML).to_string_lossy()], &[])] {
        assert_eq!((result.code, result.out.as_str()), (Some(0), expected));
    }
}

#[test]
fn the_options_print_the_valid_values_of_a_file_with_mistakes() {
    let node = Node::new("config-values");
    let hash = format!("\"$6$rounds=1:x\\nother$salt${}\"", "0".repeat(86));
    node.write(
        YAML,
        &format!("discovery: {{node_name: kitchen}}\nroles: {{k3s: true}}\nlogin: {{password_hash: {hash}}}\nk3s: ["),
    );

    // The columns: the option, the value of NODE_NAME, and the expected output.
    for (option, variable, printed) in [
        ("--name", "a b", "kitchen\n"),
        ("--name", "cellar", "cellar\n"),
        ("--k3s", "", "true\n"),
        ("--password-hash", "", ""),
    ] {
        let result = node.run(&["config", option], &[("NODE_NAME", variable)]);
        assert_eq!((result.code, result.out.as_str()), (Some(78), printed), "{option}");
    }
}

#[test]
fn a_section_with_a_syntax_error_neither_stops_the_node_nor_is_lost() {
    let node = Node::new("config-partial");
    let text = "network:\n\tntp: 192.168.1.1\n";
    node.write(YAML, text);
    assert_eq!(node.init(&[]).code, Some(0));
    assert_eq!(node.text(YAML), text);
}

#[test]
fn an_unknown_key_fails_the_check_but_init_succeeds_and_keeps_it() {
    let node = Node::new("config-later");
    let text = format!("cluster: {{auth_key: {KEY}}}\ntelemetry: true\n");
    node.write(YAML, &text);
    let started = node.init(&[]);
    assert_eq!(started.code, Some(0), "{}", started.err);
    assert!(started.err.contains("line 2: telemetry: unknown key"), "{}", started.err);
    assert_eq!((node.run(&["config"], &[]).code, node.text(YAML)), (Some(78), text));
}

#[test]
fn a_purge_of_the_package_deletes_only_the_lines_of_the_mesh() {
    use clusteros_init::mesh::hosts;

    let node = Node::new("config-purge");
    let script = include_str!("../../../images/debian/clusteros-node.postrm");
    // The script deletes no file, and edits the test's own etc/hosts.
    let script = format!("rm() {{ :; }}; rmdir() {{ :; }}\n{}", script.replace("/etc/hosts", "etc/hosts"));

    let line_before = "10.0.0.9\tmine.mesh\n";
    let line_after = "192.168.1.5 nas\n";
    let lines = hosts::lines([("pc-1", [10, 42, 0, 1].into())]);
    let with_block = |file: &str| String::from_utf8(hosts::with_block(file.as_bytes(), &lines).unwrap()).unwrap();
    // The owner has deleted the end marker of the mesh's block.
    let unended = with_block(line_before).replace("# end of the mesh\n", line_after);

    for file in [with_block(line_before) + line_after, with_block(&unended), unended] {
        node.write("etc/hosts", &file);
        let purge =
            std::process::Command::new("sh").args(["-c", &script, "postrm", "purge"]).current_dir(&node.0).status();
        assert!(purge.unwrap().success());
        assert_eq!(node.text("etc/hosts"), format!("{line_before}{line_after}"));
    }
}

#[test]
fn what_k3s_will_refuse_causes_a_warning() {
    let node = Node::new("config-k3s");
    let text = "discovery: {bootstrap: true}\nroles: {enabled: [agent]}\nk3s: {agent: {node-label: [ssd]}}\n";
    node.write(YAML, &format!("{text}cluster: {{auth_key: {KEY}}}\n"));
    let out = node.run(&["config"], &[]).out;
    for place in ["line 2: roles.enabled", "line 3: k3s.agent.node-label"] {
        assert!(out.contains(&format!("warning: {place}: k3s will not start, because ")), "{out}");
    }
}

#[test]
fn only_a_machine_can_be_reset() {
    let result = Node::new("config-reset").run(&["reset", "--yes"], &[]);
    assert_eq!(result.code, Some(1), "{}", result.err);
    assert!(result.err.contains("delete a container with its volumes"), "{}", result.err);
}

#[test]
fn a_machine_without_its_disk_does_not_blame_node_yaml() {
    let node = Node::new("config-no-disk");
    node.write("run/appliance/status.json", r#"{"in_memory": "take one stick out"}"#);
    let result = node.run(&["init"], &[]);
    assert_eq!(result.err, "node-agent: error: unable to start the node: take one stick out\n");
    assert_eq!(result.code, Some(78));
}
