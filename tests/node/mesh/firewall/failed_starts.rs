//! Tests a property: for any node.yaml with a valid `allow`, and any failure of the start, the open ports are at most
//! the listed ones, those of the mesh, and 22. `FIREWALL_SEED` repeats a run.

use std::fs;
use std::net::TcpListener;
use std::thread;

use super::{DELIVERY_TIMEOUT, NODE, Site, at, mark_k3s, no_firewall, sh};
use clusteros_init::config::{NodeYaml, Platform};
use kit::need;
use kit::random_source::RandomSource;

const SSH: u16 = 22;
const GOSSIP: u16 = 7946;
/// The ports that a file may list.
const PORTS: [u16; 6] = [SSH, 80, 2222, 5432, 6443, 10250];

/// The other sections of a file.
const SECTIONS: [&str; 6] = [
    "discovery:\n  advertise: 192.0.2.1\n  bootstrap: true\n",
    "roles:\n  k3s: true\n  enabled: [server]\n",
    "k3s:\n  server: {disable: [traefik]}\n",
    "# a comment\nnetwork:\n  ntp: 'pool.ntp.org'\n",
    "identity: {path: \"/var/lib/cluster-os/identity.json\"}\n",
    "alerts:\n  after: 10m\n",
];
/// What a slip inserts into a section.
const SLIPS: [&[u8]; 16] =
    [b"[", b"]", b"{", b"}", b"\"", b"'", b": ", b"\n", b"\t", b"  ", b"|\n", b"*a", b"\n---\n", b"\xff", b"\0", b"x"];

/// Why a start fails.
#[derive(Clone, Copy, Debug)]
enum Fault {
    NoKey,
    InvalidVariable,
    /// This text is a further section.
    Section(&'static str),
    DamagedIdentity,
    Overlap,
    ForeignInterface,
}

const FAULTS: [Fault; 9] = [
    Fault::NoKey,
    Fault::InvalidVariable,
    Fault::Section("networking:\n  mtu: 14OO\n"),
    Fault::Section("cluster: {name: [\n"),
    Fault::Section("clustr:\n  name: a\n"),
    Fault::Section("a stray line\n"),
    Fault::DamagedIdentity,
    Fault::Overlap,
    Fault::ForeignInterface,
];

fn random() -> RandomSource {
    let given = std::env::var("FIREWALL_SEED").ok().and_then(|text| text.parse().ok());
    let seed = given.unwrap_or_else(|| std::process::id().into());
    eprintln!("FIREWALL_SEED={seed}");
    RandomSource::new(seed)
}

/// A node.yaml that has a valid `allow` somewhere between the `others`, and the ports that it lists.
fn file(random: &mut RandomSource, mut others: Vec<Vec<u8>>) -> (Vec<u8>, Vec<u16>) {
    let listed: Vec<u16> = PORTS.into_iter().filter(|_| random.chance(40)).collect();
    let items: String = listed.iter().map(|port| format!("    - {port}/tcp\n")).collect();
    let section = match random.below(3) {
        0 => format!("firewall: {{allow: {listed:?}}}\n"),
        1 if !listed.is_empty() => format!("firewall:\n  allow:\n{items}"),
        _ => format!("firewall:\r\n  allow: {listed:?}  # open\r\n"),
    };
    others.insert(random.below(others.len() as u64 + 1) as usize, section.into_bytes());
    (others.concat(), listed)
}

fn some_sections(random: &mut RandomSource) -> Vec<Vec<u8>> {
    SECTIONS.into_iter().filter(|_| random.chance(60)).map(Vec::from).collect()
}

#[test]
fn no_slip_in_another_section_opens_a_port_or_closes_ssh() {
    let mut random = random();
    for _ in 0..1000 {
        let mut others = some_sections(&mut random);
        for section in &mut others {
            while random.chance(35) {
                // The last line feed stays, so the section `firewall` begins a line.
                let start = random.below(section.len() as u64) as usize;
                let end = (start + random.below(3) as usize).min(section.len() - 1);
                section.splice(start..end, random.pick(&SLIPS).iter().copied());
            }
        }

        let (content, listed) = file(&mut random, others);
        let text = String::from_utf8_lossy(&content);
        let policy = NodeYaml::parse(&content).policy(Platform::Container, false).expect("the firewall is on");
        assert!(policy.allow.is_some() && policy.lists(SSH), "{policy:?} for {text:?}");
        for port in PORTS.into_iter().filter(|port| *port != SSH && !listed.contains(port)) {
            assert!(!policy.lists(port), "{port} is open for {text:?}");
        }
    }
}

/// Runs node-agent with the node's files at their usual paths: with `--root`, `init` leaves the kernel alone. Returns
/// whether it has succeeded, and its standard output.
fn run(site: &Site, variables: &str, arguments: &str) -> (bool, String) {
    let (root, program) = (site.node.root.display(), kit::program("node-agent"));
    let mounts = format!("for path in run var/lib etc; do mount --bind {root}/$path /$path; done");
    let script = format!("{mounts}; exec env -i {variables} {} {arguments}", program.display());
    let mut command = std::process::Command::new("unshare");
    command.args(["--mount", "bash", "-ec", &script]);
    let output =
        kit::seen_output(format_args!("{arguments}"), site.host().enter(|| command.output()).expect("unshare"));
    (output.status.success(), String::from_utf8_lossy_owned(output.stdout))
}

/// Those of the `ports` at which the neighbour gets a connection.
fn open_ports(site: &Site, ports: &[u16]) -> Vec<u16> {
    let connect = |port| std::net::TcpStream::connect_timeout(&at(NODE, port), DELIVERY_TIMEOUT).ok().map(|_| port);
    thread::scope(|scope| {
        let probes =
            Vec::from_iter(ports.iter().map(|port| scope.spawn(move || site.neighbour.enter(|| connect(*port)))));
        probes.into_iter().filter_map(|probe| probe.join().expect("a probe")).collect()
    })
}

#[test]
fn a_neighbour_reaches_only_the_listed_ports_and_ssh_after_any_failure_of_the_start() {
    need!(no_firewall());

    let mut random = random();
    let ports = [PORTS.as_slice(), &[GOSSIP]].concat();
    for fault in FAULTS {
        let site = Site::new();
        let _listeners =
            Vec::from_iter(ports.iter().map(|port| site.host().bind(|| TcpListener::bind(at("::", *port)))));
        if random.chance(50) {
            mark_k3s(&site.node);
        }

        let mut others = some_sections(&mut random);
        let mut variables = format!("CLUSTER_AUTH_KEY={}", site.node.auth_key);
        match fault {
            Fault::NoKey => variables.clear(),
            Fault::InvalidVariable => variables += " WIREGUARD_PORT=none",
            Fault::Section(text) => others.insert(random.below(others.len() as u64 + 1) as usize, text.into()),
            Fault::DamagedIdentity => {
                fs::write(site.node.root.join("var/lib/cluster-os/identity.json"), "{").expect("a file");
            }
            Fault::Overlap => drop(sh(site.host(), "ip route add 10.42.0.0/16 dev lan0")),
            Fault::ForeignInterface => drop(sh(site.host(), "ip link add wg0 type bridge")),
        }
        let (content, listed) = file(&mut random, others);
        fs::write(site.node.root.join("etc/cluster-os/node.yaml"), &content).expect("node.yaml");
        let case = format!("{fault:?} with\n{}", String::from_utf8_lossy(&content));

        assert!(!["init", "wg0"].into_iter().all(|step| run(&site, &variables, step).0), "it has started: {case}");
        let mut expected = ports.clone();
        expected.retain(|port| listed.contains(port) || [SSH, GOSSIP].contains(port));
        assert_eq!(open_ports(&site, &ports), expected, "{case}");

        let (_, status) = run(&site, &variables, "status");
        let line = status.lines().find_map(|line| line.strip_prefix("firewall   there is no mesh; open ports: "));
        let words = line.unwrap_or_else(|| panic!("{status}\n{case}")).split([',', ' ', '/']);
        let mut named: Vec<u16> = words.filter_map(|word| word.parse().ok()).collect();
        named.sort_unstable();
        assert_eq!([named, vec![GOSSIP]].concat(), expected, "{status}\n{case}");
    }
}
