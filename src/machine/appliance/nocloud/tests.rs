//! Volumes as Proxmox, virt-install and cloud-localds write them, from their files to the node.yaml that results.

use super::volume::{Attachment, Format, is_unclaimed, recognise};
use super::{Applied, Files, Seed, merge};
use config::network::Settings;
use config::{NodeYaml, joined};

const TEMPLATE: &str = include_str!("../../../../images/appliance/disk/config/node.yaml");
const CLUSTER: &str = "cluster:\n  auth_key: a2tra2tra2tra2tra2tra2tra2tra2tra2tra2tra2s=\n";
const KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIGtQTFVwGzYzXWwGvZdUOyNn5rJqhQc5rCzTRQbSCcbX";
const HASH: &str = "$5$c2FsdHNh$0123456789012345678901234567890123456789012";
const PROXMOX_NETWORK: &str = "version: 1
config:
    - type: physical
      name: eth0
      mac_address: 'bc:24:11:00:00:01'
      subnets:
      - type: static
        address: '192.168.1.10'
        netmask: '255.255.255.0'
        gateway: '192.168.1.1'
      - type: static6
        address: 'fd00::10/64'
        gateway: 'fd00::1'
    - type: physical
      name: eth1
      mac_address: 'bc:24:11:00:00:02'
      subnets:
      - type: dhcp4
      - type: ipv6_slaac
    - type: nameserver
      address:
      - '9.9.9.9'
      search:
      - 'lan'
";

/// The user data that Proxmox writes. `key` is the comment of the SSH key, and `more` has further lines.
fn proxmox(name: &str, key: &str, more: &str) -> String {
    format!(
        "#cloud-config\nhostname: {name}\nmanage_etc_hosts: true\nfqdn: {name}.lan\n{more}ssh_authorized_keys:\n  - {KEY} {key}\n\
         chpasswd:\n  expire: False\nusers:\n  - default\npackage_upgrade: true\n"
    )
}

/// A machine across several boots. `text` is its node.yaml, and `ignored` has the warnings of the last boot.
struct Machine {
    text: String,
    applied: Applied,
    ignored: String,
    has_run_k3s: bool,
}

impl Machine {
    fn new(text: &str) -> Machine {
        Machine { text: text.to_owned(), applied: Applied::default(), ignored: String::new(), has_run_k3s: false }
    }

    /// Boots with `user-data`, `meta-data`, `network-config` and `vendor-data`.
    fn boot(&mut self, files: [&str; 4]) -> NodeYaml {
        let [user_data, meta_data, network_config, vendor_data] = files.map(str::as_bytes);
        let mut seed = Seed::read(Files { user_data, meta_data, network_config, vendor_data });
        if self.has_run_k3s {
            seed.keep_name_of(self.text.as_bytes());
        }
        self.applied.protect(&mut seed);
        let merged = merge(self.text.as_bytes(), &self.applied, &mut seed).unwrap();
        assert_eq!(merge(&merged, &self.applied, &mut seed).unwrap(), merged, "a lost record changes the result");
        self.applied = self.applied.after(&seed);
        self.ignored = seed.ignored.join("\n");
        let file = NodeYaml::parse(&merged);
        self.text = String::from_utf8(merged).unwrap();
        assert_eq!(joined(&file.mistakes), "", "{}", self.text);
        file
    }
}

fn network(section: &str) -> Settings {
    let file = NodeYaml::parse(format!("network: {section}").as_bytes());
    assert_eq!(joined(&file.mistakes), "");
    file.network
}

/// The comments of the SSH keys, by which the tests tell the keys apart.
fn comments(file: &NodeYaml) -> Vec<&str> {
    file.login.keys.iter().map(|key| key.strip_prefix(KEY).unwrap().trim()).collect()
}

#[test]
fn proxmox_gives_name_logins_and_addresses_and_vendor_data_the_key() {
    let user_data = proxmox("007", "me@laptop", &format!("password: {HASH}\n"));
    for (vendor_data, has_key) in [("", false), (&format!("{CLUSTER}discovery: {{node_name: all}}"), true)] {
        let mut machine = Machine::new(TEMPLATE);

        let file = machine.boot([&user_data, "instance-id: 12ab\n", PROXMOX_NETWORK, vendor_data]);

        assert_eq!(machine.ignored.as_str(), "");
        assert_eq!(file.missing_key().is_none(), has_key);
        assert_eq!(file.config.discovery.node_name.as_deref(), Some("007"));
        assert_eq!(comments(&file), vec!["me@laptop"]);
        assert_eq!(file.login.password_hash.as_deref().unwrap(), HASH);

        let links =
            "'bc:24:11:00:00:01': {address: [192.168.1.10/24, 'fd00::10/64'], gateway: [192.168.1.1, 'fd00::1']}";
        // A whole node.yaml replaces the template, which names a time server.
        let ntp = if has_key { "" } else { "pool.ntp.org" };
        let expected = format!("{{dns: 9.9.9.9, ntp: [{ntp}], links: {{{links}, 'bc:24:11:00:00:02': }}}}");
        assert_eq!(file.network, network(&expected));
        assert_eq!(machine.text.starts_with(TEMPLATE.lines().next().unwrap()), !has_key);
    }
}

#[test]
fn a_changed_volume_changes_only_what_differs() {
    let mut machine =
        Machine::new(&format!("{CLUSTER}login: {{ssh_authorized_keys: {KEY} own}}\nnetwork: {{ntp: time}}\n"));
    let first = proxmox("one", "old", &format!("password: {HASH}\n"));
    assert_eq!(comments(&machine.boot([&first, "", PROXMOX_NETWORK, ""])), ["own", "old"]);
    machine.text = machine.text.replace("node_name: one", "node_name: mine");
    let edited = machine.text.clone();
    machine.boot([&first, "instance-id: other", PROXMOX_NETWORK, ""]);
    assert_eq!(machine.text, edited);

    // The key and the password are revoked. A mistake in the addresses leaves those that work.
    let second = proxmox("one", "new", "");
    let file = machine.boot([&second, "", &PROXMOX_NETWORK.replace("192.168.1.1'", "10.0.0.1'"), ""]);
    assert_eq!(comments(&file), vec!["own", "new"]);
    assert!(file.login.password_hash.is_none());
    assert_eq!(file.config.discovery.node_name.as_deref(), Some("mine"));
    assert_eq!(file.network.links.len(), 2);
    assert_eq!(machine.ignored, "network-config is ignored: 10.0.0.1 is not in the network of 192.168.1.10/24");

    let without_interface = "version: 1\nconfig:\n    - type: nameserver\n      address:\n      - '9.9.9.9'\n";
    let file = machine.boot([&proxmox("two", "new", ""), "", without_interface, ""]);
    assert_eq!(file.config.discovery.node_name.as_deref(), Some("two"));
    assert_eq!(&file.network, &network("{ntp: time}"));
    assert!(file.missing_key().is_none());
}

#[test]
fn user_data_may_be_node_yaml() {
    let meta_data = "{\n\"instance-id\": \"iid-local01\",\n\"local-hostname\": \"meta.example.org\"\n}\n";
    let mut machine = Machine::new(TEMPLATE);
    let own = format!("#cloud-config\n{CLUSTER}discovery: {{node_name: own}}\nnetwork: {{address: 10.0.0.7/8}}\n");
    machine.boot([&own, meta_data, "", ""]);
    assert_eq!(machine.text, own);
    machine.text += "roles: {k3s: true}\n";
    assert_eq!(machine.boot([&own, meta_data, "", ""]).config.roles.k3s, Some(true));
    let file = machine.boot([CLUSTER, meta_data, PROXMOX_NETWORK, ""]);
    assert_eq!(file.config.discovery.node_name.as_deref(), Some("meta"));
    assert_eq!(file.config.roles.k3s, None);
    assert_eq!(file.network.links.len(), 2);
}

#[test]
fn vendor_data_that_was_invalid_for_one_boot_is_not_applied_again() {
    let mut machine = Machine::new(TEMPLATE);
    machine.boot(["", "", "", CLUSTER]);
    machine.text += "roles: {k3s: true}\n";
    machine.boot(["", "", "", "cluster: ["]);
    assert_eq!(machine.boot(["", "", "", CLUSTER]).config.roles.k3s, Some(true));
}

#[test]
fn a_node_of_k3s_keeps_its_name() {
    for current in [CLUSTER.to_owned(), format!("{CLUSTER}discovery: {{node_name: old}}")] {
        let mut seed = Seed::read(Files { meta_data: b"local-hostname: new", ..Files::default() });
        seed.keep_name_of(current.as_bytes());
        assert_eq!(merge(current.as_bytes(), &Applied::default(), &mut seed).unwrap(), current.as_bytes());
        assert_eq!(seed.ignored.len(), 1);
    }
}

#[test]
fn a_node_of_k3s_keeps_its_name_when_the_volume_has_none_any_more() {
    let changed = format!("{CLUSTER}roles: {{k3s: true}}");
    let named = format!("{CLUSTER}discovery: {{node_name: new}}");
    // The vendor data of the first boot, that of the later boots, and the expected name.
    for (first, later, name) in
        [("", "", "old"), (CLUSTER, CLUSTER, "old"), (CLUSTER, &changed, "old"), ("", &named, "new")]
    {
        let mut machine = Machine::new(CLUSTER);
        machine.boot([&proxmox("old", "me", ""), "", "", first]);
        machine.has_run_k3s = true;

        for _ in 0..2 {
            let file = machine.boot(["#cloud-config", "", "", later]);
            assert_eq!(file.config.discovery.node_name.as_deref(), Some(name), "{later}");
        }
    }
}

#[test]
fn removed_settings_fall_back_to_the_vendor_data() {
    let vendor = format!("{CLUSTER}login: {{ssh_authorized_keys: {KEY} me}}\nnetwork: {{address: 10.0.0.5/24}}");
    let mut machine = Machine::new(TEMPLATE);
    machine.boot([&proxmox("pve", "me", ""), "", PROXMOX_NETWORK, &vendor]);
    let file = machine.boot(["#cloud-config", "", "", &vendor]);
    let wanted = NodeYaml::parse(vendor.as_bytes());
    assert_eq!(file.login.keys, wanted.login.keys);
    assert_eq!(file.network, wanted.network);
}

#[test]
fn a_locked_password_and_the_name_servers_of_the_host_stay_out() {
    for (lock, has_password) in [("", false), (", lock_passwd: true", false), (", lock_passwd: False", true)] {
        let user_data = format!("#cloud-config\nusers: [{{name: root, passwd: {HASH}{lock}}}]");
        let dhcp = PROXMOX_NETWORK.replace("type: static6", "type: manual").replace("type: static", "type: dhcp4");
        let file = Machine::new(CLUSTER).boot([&user_data, "", &dhcp, ""]);
        assert_eq!(file.login.password_hash.is_some(), has_password, "{lock}");
        assert_eq!(file.network.dns.len(), 0, "{lock}");
    }
}

#[test]
fn only_a_user_that_may_become_root_gets_its_login() {
    let user_data = format!(
        "#cloud-config\nchpasswd:\n  list: |\n    root:hunter2\n  expire: True\nusers:\n  - name: root\n    \
         ssh-authorized-keys:\n      - {KEY} root\n      - {KEY} with: colon\n      - ssh-rsa AAAA\n  - ssh-authorized-keys: {KEY} cloud\n  \
         - {{name: ann, sudo: 'ALL=(ALL) NOPASSWD:ALL', ssh_authorized_keys: [{KEY} ann]}}\n  \
         - {{name: bob, sudo: 'ALL=(ALL) /bin/ls', groups: users, ssh_authorized_keys: [{KEY} bob]}}\nruncmd:\n- echo\n"
    );
    let mut machine = Machine::new(TEMPLATE);

    let file = machine.boot([&user_data, "seedfrom: http://192.0.2.1/", "", ""]);

    assert_eq!(comments(&file), vec!["root", "with", "cloud", "ann"]);
    assert!(file.login.password_hash.is_none());
    let ignored: Vec<_> = machine.ignored.lines().map(|line| line.split_once(" is ignored: ").unwrap().0).collect();
    assert_eq!(
        ignored,
        ["seedfrom", "an SSH key", "the user ann", "the user bob", "the password", "runcmd in user-data"]
    );
    assert!(!machine.ignored.contains("hunter2"), "{}", machine.ignored);
}

#[test]
fn both_versions_of_network_config_are_read() {
    let v2 = |ethernets: &str| format!("network:\n  version: 2\n  ethernets: {{{ethernets}}}");
    let v1 = |subnets: &str| format!("{{version: 1, config: [{{type: physical, name: ens3, subnets: [{subnets}]}}]}}");

    // The file, the expected section `network:`, and the start of the expected warning.
    for (config, expected, ignored) in [
        (
            v2(
                "enp1s0: {addresses: [10.0.0.7/24], routes: [{to: default, via: 10.0.0.1}, {to: 10.7.0.0/16}], mtu: 9000, \
                nameservers: {addresses: [9.9.9.9]}}",
            ),
            "{address: 10.0.0.7/24, gateway: 10.0.0.1, routes: {to: 10.7.0.0/16}, mtu: 9000, dns: 9.9.9.9}",
            "",
        ),
        (
            v2(
                "a: {match: {macaddress: '52:54:00:12:34:56'}, addresses: [10.0.0.7/24], gateway4: 10.0.0.1}, eth1: {dhcp4: yes}",
            ),
            "{links: {'52:54:00:12:34:56': {address: 10.0.0.7/24, gateway: 10.0.0.1}, eth1: }}",
            "",
        ),
        (
            v2("all: {match: {name: 'en*'}, dhcp4: true, wakeonlan: true}"),
            "{}",
            "wakeonlan in network-config is ignored",
        ),
        (
            v2("ens3: {dhcp4: true}, ens4: {dhcp4: true}"),
            "{}",
            "network-config is ignored: this machine has no interface",
        ),
        (
            v2("eth0: {addresses: [10.0.0.7/24]}") + "\n  bonds: {bond0: {}}",
            "{}",
            "network-config is ignored: \"bonds\"",
        ),
        (
            v1(
                "{type: static, address: 10.0.0.7/24, routes: [{network: 0.0.0.0, netmask: 0.0.0.0, gateway: 10.0.0.1}]}",
            ),
            "{address: 10.0.0.7/24, gateway: 10.0.0.1}",
            "",
        ),
        (v1("{type: dhcp4}, {type: static6, address: 'fd00::7/64'}"), "{}", "the IPv6 address in network-config"),
        (v2("eth0: {dhcp4: false}, eth1: {dhcp4: true}"), "{links: {eth0: {address: none}, eth1: }}", ""),
        (v1("{type: manual}"), "{}", "the lack of DHCP in network-config"),
        (v1("{type: dhcp4, dns_search: lan}"), "{}", "dns_search in network-config"),
        (v2("lo: {addresses: [10.7.7.7/32]}"), "{}", "the interface lo in network-config"),
        (
            v2("ens3: {addresses: [10.0.0.7/24], routes: [{to: default, via: 10.9.9.9, on-link: true}]}"),
            "{address: 10.0.0.7/24, gateway: 10.9.9.9, routes: {to: 10.9.9.9}}",
            "",
        ),
        ("config: disabled".to_owned(), "{}", ""),
        ("version: [".to_owned(), "{}", "network-config is ignored: line 1"),
    ] {
        let mut machine = Machine::new(CLUSTER);
        assert_eq!(machine.boot(["", "", &config, ""]).network, network(expected), "{config}");
        let said = machine.ignored;
        assert!(said.starts_with(ignored), "{config}: {said}");
        assert_eq!(said.is_empty(), ignored.is_empty(), "{config}: {said}");
    }
}

#[test]
fn invalid_user_data_is_ignored_and_undoes_no_earlier_setting() {
    for (user_data, cause) in [
        ("#!/bin/sh\necho", "is a script"),
        ("#include\nhttp://192.0.2.1/", "is a script"),
        ("#cloud-config\nusers: [", "has a mistake: line 2"),
        ("hostname: a", "has neither `cluster:` nor the first line #cloud-config"),
        ("cluster:\n  auth_key:\n", "has a mistake: line 2: cluster.auth_key"),
        (&format!("{CLUSTER}logn:\n"), "has a mistake: line 3"),
    ] {
        let mut machine = Machine::new(TEMPLATE);
        for name in ["one", "two"] {
            let file = machine.boot([user_data, &format!("local-hostname: {name}"), PROXMOX_NETWORK, CLUSTER]);
            assert!(file.missing_key().is_none(), "{}", machine.text);
            assert_eq!(file.network.links.len(), 2);
            assert_eq!(file.config.discovery.node_name.as_deref(), Some(name));
            assert!(machine.ignored.starts_with(&format!("user-data is ignored: it {cause}")), "{}", machine.ignored);
        }

        for good in
            [proxmox("own", "me", &format!("password: {HASH}\n")), format!("{CLUSTER}network: {{dns: 10.0.0.1}}")]
        {
            machine.boot([&good, "local-hostname: two", PROXMOX_NETWORK, CLUSTER]);
            let before = machine.text.clone();
            for user_data in [user_data, user_data, &good] {
                machine.boot([user_data, "local-hostname: two", PROXMOX_NETWORK, CLUSTER]);
                assert_eq!(machine.text, before);
            }
        }
    }
}

#[test]
fn a_machine_with_an_owner_trusts_only_its_hypervisor() {
    assert!(is_unclaimed(Some(TEMPLATE.as_bytes()), false));
    assert!(!is_unclaimed(Some(TEMPLATE.as_bytes()), true));
    assert!(!is_unclaimed(None, false));

    for own in [CLUSTER, &format!("login: {{ssh_authorized_keys: {KEY}}}"), &CLUSTER.replace("  ", "\t"), "clustr: {}"]
    {
        assert!(!is_unclaimed(Some(own.as_bytes()), false), "{own}");
    }

    let disk = Attachment { is_virtual: true, is_usb: false, is_optical: false, bytes: 4 << 20 };
    assert!(disk.is_of_hypervisor());
    assert!(Attachment { is_optical: true, bytes: 1 << 30, ..disk }.is_of_hypervisor());
    assert!(!Attachment { is_virtual: false, is_optical: true, ..disk }.is_of_hypervisor());
    assert!(!Attachment { is_usb: true, ..disk }.is_of_hypervisor());
    assert!(!Attachment { bytes: 1 << 30, ..disk }.is_of_hypervisor());
}

#[test]
fn the_label_is_found_in_either_case_and_place() {
    // Recognises a device of zeros that has these bytes at these offsets.
    let format = |parts: &[(usize, &[u8])]| {
        let mut device = vec![0; 64 << 10];
        for (at, bytes) in parts {
            device[*at..at + bytes.len()].copy_from_slice(bytes);
        }
        recognise(|offset, length| Some(device.get(offset as usize..)?.get(..length)?.to_vec()))
    };

    let iso = |label: &'static [u8]| format(&[(32768, b"\x01CD001"), (32808, label)]);
    assert_eq!(
        [iso(b"cidata  "), iso(b"CIDATA"), iso(b"cidata2")],
        [Some(Format::Iso9660), Some(Format::Iso9660), None]
    );

    // Both have sectors of 512 bytes, clusters of one sector, one reserved sector, and two tables of one sector.
    let geometry: (usize, &[u8]) = (11, &[0, 2, 1, 1, 0, 2]);
    assert_eq!(format(&[geometry, (22, &[1]), (43, b"cidata     FAT12")]), Some(Format::Fat));

    let fat32 =
        |entry: &'static [u8]| format(&[geometry, (36, &[1]), (44, &[3]), (71, b"NO NAME    FAT32"), (2048, entry)]);
    assert_eq!([fat32(b"CIDATA     \x08"), fat32(b"CIDATA     \x20"), format(&[])], [Some(Format::Fat), None, None]);
}

/// A `network-config` with one interface, whose MAC address ends with `card`, in the network 10.`net`.0.0/24.
fn one_card(card: u8, net: u8) -> String {
    let subnet = format!("{{type: static, address: 10.{net}.0.7/24, gateway: 10.{net}.0.1}}");
    format!(
        "{{version: 1, config: [{{type: physical, name: eth0, mac_address: 'BC:24:11:00:00:0{card}', subnets: [{subnet}]}}]}}"
    )
}

/// The settings of [`one_card`], with a name server and `more` keys of the interface.
fn with_card(card: u8, net: u8, more: &str) -> Settings {
    let keys = format!("address: 10.{net}.0.7/24, gateway: 10.{net}.0.1, {more}");
    network(&format!("{{dns: 10.0.0.53, links: {{'bc:24:11:00:00:0{card}': {{{keys}}}}}}}"))
}

#[test]
fn the_network_is_merged_key_by_key() {
    let more = "mtu: 9000, routes: [{to: 10.7.0.0/16, via: 10.1.0.2}]";
    for keys in [more, &format!("links: {{eth0: {{{more}}}}}")] {
        let own = &*format!("{CLUSTER}network: {{dns: 10.0.0.53, {keys}}}");
        for (stored, user, vendor) in [(own, "", ""), (TEMPLATE, own, ""), (TEMPLATE, "", own)] {
            let mut machine = Machine::new(stored);
            assert_eq!(machine.boot([user, "", &one_card(1, 1), vendor]).network, with_card(1, 1, more));
            assert_eq!(machine.ignored, "");

            // The route's next hop is not in the new network.
            assert_eq!(machine.boot([user, "", &one_card(1, 2), vendor]).network, with_card(1, 2, "mtu: 9000"));
            assert!(
                machine.ignored.starts_with("routes of bc:24:11:00:00:01 in node.yaml is ignored"),
                "{}",
                machine.ignored
            );

            if stored == TEMPLATE {
                assert_eq!(machine.boot([user, "", &one_card(2, 1), vendor]).network, with_card(2, 1, more));
                assert_eq!(machine.boot([user, "", "", vendor]).network, NodeYaml::parse(own.as_bytes()).network);
            }
        }
    }
}

#[test]
fn a_network_key_that_two_files_set_causes_a_warning() {
    let own = &*format!("{CLUSTER}network: {{dns: 10.0.0.53, address: 10.2.0.7/24, gateway: 10.2.0.1}}");
    // The user data, the vendor data, the 10.`net`.0.0/24 that wins, and the file whose keys are ignored.
    for (user, vendor, net, loser) in [(own, "", 2, "network-config"), ("", own, 1, "vendor-data")] {
        let mut machine = Machine::new(TEMPLATE);
        assert_eq!(machine.boot([user, "", &one_card(1, 1), vendor]).network, with_card(1, net, ""));
        assert_eq!(machine.ignored.matches(&format!(" in {loser} is ignored")).count(), 2, "{}", machine.ignored);
    }
}

#[test]
fn a_record_without_the_keys_of_the_network_still_counts() {
    // The address after the owner's edit, the later `network-config`, and the expected address.
    for (edit, later, expected) in [("10.1.0.8", one_card(1, 1), "10.1.0.8"), ("10.1.0.7", one_card(2, 2), "10.2.0.7")]
    {
        let mut machine = Machine::new(CLUSTER);
        machine.boot(["", "", &one_card(1, 1).to_lowercase(), ""]);
        let mut record = serde_json::to_value(&machine.applied).unwrap();
        record.as_object_mut().unwrap().remove("network").unwrap();
        machine.applied = serde_json::from_value(record).unwrap();
        machine.text = machine.text.replace("10.1.0.7", edit);

        let links = machine.boot(["", "", &later.to_lowercase(), ""]).network.links;
        assert_eq!(links.len(), 1);
        assert_eq!(links[0].addresses[0].0.to_string().as_str(), expected);
    }
}

#[test]
fn an_upgrade_alone_does_not_change_the_network() {
    for settings in [serde_json::json!({}), serde_json::json!({"network": "of another translation"})] {
        let text = format!("{CLUSTER}network: {{dns: 10.0.0.53}}\n");
        let config = one_card(1, 1);
        let mut machine = Machine::new(&text);
        machine.applied = serde_json::from_value(serde_json::json!({"settings": settings})).unwrap();
        let files = Files { user_data: b"", meta_data: b"", network_config: config.as_bytes(), vendor_data: b"" };

        let mut seed = Seed::read(files);
        machine.applied.inherit_network(&mut seed);
        assert_eq!(seed.ignored.len(), 1);

        for _ in 0..2 {
            machine.boot(["", "", &config, ""]);
            assert_eq!(machine.text, text);
            assert_eq!(serde_json::to_value(&machine.applied).unwrap()["settings"], settings);
        }

        assert_eq!(machine.boot(["", "", &one_card(1, 2), ""]).network, with_card(1, 2, ""));
    }
}

#[test]
fn cloud_config_may_have_a_key_twice_and_binary_values() {
    let user_data = proxmox("one", "me", "hostname: two\nwrite_files:\n- content: !!binary |\n    H4sIAP//\n");
    let file = Machine::new(CLUSTER).boot([&user_data, "", "", ""]);
    assert_eq!(file.config.discovery.node_name.as_deref(), Some("two"));
    assert_eq!(comments(&file), vec!["me"]);
}

#[test]
fn a_mistyped_ssh_key_replaces_no_other() {
    let new = proxmox("vm", "new", "");
    for mistyped in [new.replace("AAAAC3", "AAAC3"), new.replace("authorized", "authorised")] {
        let mut machine = Machine::new(CLUSTER);
        machine.boot([&proxmox("vm", "old", ""), "", "", ""]);
        assert_eq!(machine.boot([&mistyped, "", "", ""]).login.keys, [format!("{KEY} old")]);
        assert!(machine.ignored.contains("the removal of an SSH key is ignored"), "{}", machine.ignored);
        assert_eq!(machine.boot([&new, "", "", ""]).login.keys, [format!("{KEY} new")]);
    }
}
