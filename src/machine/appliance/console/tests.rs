//! Tests the page against the files in `tests/data/golden/console`, and its size for any facts.

use super::{Access, Address, Facts, Peer, Size, Unit};
use base::Time;
use kit::golden::assert_golden;
use render::columns::width;
use units::unit::UnitState;
use upkeep::machine_status::{InstallProgress, InstallStep};

const VERSION: &str = "0.1.0-20270101.000000";

fn address(interface: &str, ip: &str, prefix: u32) -> Address {
    Address { interface: interface.to_owned(), ip: ip.parse().unwrap(), prefix, is_mesh: interface == "wg0" }
}

fn peer(number: u8) -> Peer {
    Peer {
        name: format!("node-{:06x}", u32::from(number) * 0x07_9b31),
        address: Some([10, 42, number, 7].into()),
        version: Some(VERSION.to_owned()),
        is_connected: true,
        state: "connected",
        why: None,
    }
}

fn lost(number: u8) -> Peer {
    let why = Some("gossip does not hear it either".to_owned());
    Peer { is_connected: false, state: "failed", why, ..peer(number) }
}

fn unit(name: &str, state: UnitState, why: &str) -> Unit {
    Unit { name: name.to_owned(), state, why: Some(why.to_owned()), last_line: None }
}

fn healthy() -> Facts {
    Facts {
        name: "node-131f63".to_owned(),
        version: VERSION.to_owned(),
        uptime: Time::from_secs(30),
        addresses: vec![
            address("wg0", "10.42.235.108", 16),
            address("eth0", "192.168.1.32", 24),
            address("eth0", "2001:db8::32", 64),
        ],
        ssh_fingerprint: Some("SHA256:CkhzdjNtQcJJ1O5kB6Zwa8bm3WCK/4ZvsixTMgH9OtU".to_owned()),
        has_login: true,
        details: vec![("firewall", "the mesh is closed; open ports: 22, gossip, WireGuard".to_owned())],
        peers: Some(vec![peer(1), Peer { version: None, ..peer(2) }, lost(3)]),
        units: vec![unit("gossip", UnitState::Up, ""), unit("k3s", UnitState::Skipped, "")],
        passes_check: true,
        ..Facts::default()
    }
}

fn troubled() -> Facts {
    let error =
        |number| format!("problem {number} has a cause that takes many words; {}", "do this and that ".repeat(3));
    let last_line = Some("web: unable to bind port 80: address in use".to_owned());
    let mut units: Vec<Unit> = (1..9).map(|at| unit(&format!("app{at}"), UnitState::Waiting, "needs web")).collect();
    units.push(Unit { last_line, ..unit("web", UnitState::Failed, "exit 1") });
    Facts {
        peers: Some((1..29).map(peer).chain([lost(29), lost(30)]).collect()),
        units,
        passes_check: false,
        errors: (1..7).map(error).collect(),
        warnings: vec!["this node is on /dev/sda now: take the stick out".to_owned()],
        ..healthy()
    }
}

fn vga(facts: &Facts) -> String {
    facts.page(Some(Size::VGA)).plain()
}

#[test]
fn pages_are_as_recorded() {
    let older = |number| Peer { version: Some("0.1.0-20261201.000000".to_owned()), ..peer(number) };
    let thirty = Some((1..20).map(peer).chain((20..30).map(older)).chain([lost(30)]).collect());
    let starting = Facts {
        addresses: Vec::new(),
        details: Vec::new(),
        peers: None,
        units: vec![unit("wg0", UnitState::Waiting, "needs identity"), unit("identity", UnitState::Starting, "slow")],
        passes_check: false,
        ..healthy()
    };

    assert_golden("console/healthy.txt", &vga(&healthy()));
    assert_golden("console/thirty-peers.txt", &vga(&Facts { peers: thirty, ..healthy() }));
    assert_golden("console/starting.txt", &vga(&starting));
    assert_golden("console/troubled.txt", &vga(&troubled()));
}

#[test]
fn an_install_replaces_the_health() {
    let page = |has_data, step| {
        let disk = "/dev/sda (Samsung SSD 860, 256.1 GB)".to_owned();
        vga(&Facts {
            install: Some(InstallProgress { disk, has_data, step }),
            access: Access::NoLogin,
            lacks_first_server: true,
            ssh_fingerprint: None,
            details: Vec::new(),
            ..healthy()
        })
    };

    let pages = [
        page(true, InstallStep::Countdown { end: Time::from_secs(63) }),
        page(false, InstallStep::Countdown { end: Time::from_secs(37) }),
        page(true, InstallStep::Writing { percent: 40 }),
        page(true, InstallStep::Rebooting { needs_boot_menu: true }),
    ];
    assert_golden("console/install.txt", &pages.join("\n"));
}

#[test]
fn the_first_line_has_the_colour_of_the_health() {
    let failed = vec![unit("web", UnitState::Failed, "exit 1")];
    let down = Facts { passes_check: false, ..healthy() };

    for (facts, start) in [
        (healthy(), "\x1b[30;42mnode-131f63 is healthy  "),
        (Facts { units: failed.clone(), ..healthy() }, "\x1b[30;43mnode-131f63 is healthy, with warnings"),
        (Facts { warnings: vec!["w".to_owned()], ..healthy() }, "\x1b[30;43mnode-131f63 is healthy, with warnings"),
        (down.clone(), "\x1b[30;43mnode-131f63 is starting"),
        (Facts { uptime: Time::from_secs(120), ..down.clone() }, "\x1b[1;37;41mnode-131f63 is NOT healthy"),
        (Facts { waits_for: Some("k3s".to_owned()), ..healthy() }, "\x1b[30;43mnode-131f63 is starting"),
        (
            Facts { uptime: Time::from_secs(900), waits_for: Some("k3s".to_owned()), ..down.clone() },
            "\x1b[30;43mnode-131f63 is starting",
        ),
        (Facts { units: failed, ..down.clone() }, "\x1b[1;37;41mnode-131f63 is NOT healthy"),
        (Facts { errors: vec!["e".to_owned()], ..down }, "\x1b[1;37;41mnode-131f63 is NOT healthy"),
    ] {
        let text = facts.page(None).coloured();
        assert!(text.starts_with(start), "{text:?}");
    }
}

#[test]
fn any_page_fits_any_screen_and_has_no_foreign_escape_sequence() {
    let hostile = format!("\x1b[2J\n{}{}", "界".repeat(70), "x".repeat(200));
    let mut odd = Facts { name: hostile.clone(), errors: vec![hostile.clone(), String::new()], ..troubled() };
    odd.peers = Some(vec![Peer { name: hostile.clone(), version: Some(hostile.clone()), ..lost(1) }]);
    odd.addresses.push(address(&hostile, "10.0.0.1", 8));

    for facts in [healthy(), troubled(), odd] {
        for (columns, rows) in [(80, 25), (100, 37), (240, 67), (40, 10), (5, 3), (1, 1)] {
            let text = facts.page(Some(Size { columns, rows })).plain();

            assert!(text.lines().count() <= rows, "{text}");
            assert!(text.lines().all(|line| width(line) <= columns), "{text}");
            assert!(!text.contains('\x1b'), "{text}");
            assert!(columns < 40 || text.contains(" healthy"), "{text}");
        }
    }
}

#[test]
fn the_log_and_the_serial_port_get_everything_unwrapped() {
    let facts = troubled();
    let text = facts.page(None).plain();
    assert!(facts.errors.iter().all(|error| text.contains(&format!("\nwrong      {}\n", error.trim_end()))), "{text}");
    assert!(facts.peers.iter().flatten().all(|peer| text.contains(&peer.name)), "{text}");
}

#[test]
fn an_ipv6_address_is_shown_and_a_mesh_address_alone_counts_as_none() {
    let addresses = vec![address("wg0", "10.42.0.1", 16), address("eth0", "2001:db8::32", 64)];
    let facts = Facts { addresses, ..healthy() };
    let text = vga(&facts);
    assert!(text.contains("\neth0       2001:db8::32/64\n"), "{text}");
    let text = vga(&Facts { addresses: vec![address("wg0", "10.42.0.1", 16)], ..healthy() });
    assert!(text.contains("no address yet"), "{text}");
}

#[test]
fn news_ignores_durations_and_transient_unit_states() {
    let at = |seconds: u64, state| Facts {
        uptime: Time::from_secs(200 + seconds),
        peers: Some(vec![Peer { why: Some(format!("none for {seconds}s")), ..lost(1) }]),
        units: vec![unit("web", state, "exit 1")],
        pending: Some(format!("gossip has not answered for {seconds}s")),
        passes_check: false,
        ..healthy()
    };

    assert_eq!(at(10, UnitState::Backoff).news(), at(40, UnitState::Starting).news());
    assert_ne!(at(10, UnitState::Backoff).news(), at(10, UnitState::Failed).news());
    assert_ne!(healthy().news(), Facts { peers: Some(vec![peer(1)]), ..healthy() }.news());
}

#[test]
fn a_refused_stick_shows_the_cause_first_and_no_unit_that_waits_for_it() {
    let facts = Facts {
        is_new_stick: true,
        uptime: Time::from_secs(600),
        units: vec![unit("new-stick", UnitState::Starting, "not ready yet"), unit("gossip", UnitState::Waiting, "")],
        warnings: vec!["unable to install: no disk".to_owned(), "this stick joins no cluster".to_owned()],
        peers: None,
        passes_check: false,
        ..healthy()
    };

    let page = vga(&facts);

    let lines = Vec::from_iter(page.lines().filter(|line| !line.trim().is_empty()));
    assert!(lines[0].contains("is not installed"), "{page}");
    assert!(lines[1].ends_with("unable to install: no disk"), "{page}");
    assert!(!page.contains("units"), "{page}");
}
