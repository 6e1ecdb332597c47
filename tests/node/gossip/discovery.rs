//! Tests nodes on one network that have the same key but not each other's addresses. Each node has its own namespace.

use std::process::Command;

use crate::cluster::no_serf;
use kit::need;
use kit::no_namespaces;

/// Two hosts on a switch. `$1` and `$2` are their programs, `$3` and `$4` the addresses that these bind. Prints the
/// number of members that the first host has found.
const TWO_HOSTS_SCRIPT: &str = r#"
set -e
mkdir -p /run/netns && mount -t tmpfs tmpfs /run/netns
ip link add name hub type bridge && ip link set hub up
for host in 1 2; do
    ip netns add h$host && ip link add name port$host type veth peer name eth0 netns h$host
    ip link set port$host master hub up && ip -n h$host link set lo up && ip -n h$host link set eth0 up
    ip -n h$host address add 198.18.73.$host/24 dev eth0 && ip -n h$host address add fd00:73::$host/64 dev eth0 nodad
done
run() { ip netns exec "h$1" $2 -node="h$1" -bind="$3" -encrypt=AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8= $4 & }
run 1 "$1" "$3" && first=$!
run 2 "$2" "$4" -retry-join=255.255.255.255 && second=$!
for try in $(seq 200); do
    sleep 0.1
    found=$(ip netns exec h1 serf members -status=alive 2>/dev/null | wc -l)
    [ "$found" != 2 ] || break
done
kill $first $second
wait || true
echo "found $found"
"#;

#[test]
fn a_node_finds_the_others_of_its_network() {
    need!("a_node_finds_the_others_of_its_network", no_namespaces().or(no_serf()));
    let ours = env!("CARGO_BIN_EXE_gossipd");
    let both = &*format!("{ours} -retry-join=255.255.255.255");
    for (other, bound, own) in [
        ("serf agent", "0.0.0.0", "0.0.0.0"),
        (ours, "0.0.0.0", "198.18.73.2"),
        (ours, "[::]", "[::]"),
        // A socket bound to a unicast address receives no broadcasts, so discovery uses a second socket.
        (both, "198.18.73.1", "0.0.0.0"),
        (both, "[fd00:73::1]:7946", "[fd00:73::2]:7946"),
    ] {
        let mut command = Command::new("unshare");
        command.args([
            "--net",
            "--mount",
            "--propagation",
            "private",
            "sh",
            "-c",
            TWO_HOSTS_SCRIPT,
            "sh",
            other,
            ours,
            bound,
            own,
        ]);
        let output = command.output().expect("unshare runs");
        let [out, err] = [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned());
        assert!(out.ends_with("found 2\n"), "{other} at {bound}, and this node at {own}:\n{out}{err}");
    }
}
