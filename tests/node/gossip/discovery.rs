//! Tests nodes on one network that have the same key but not each other's addresses. Each node has its own namespace.

use std::process::{Child, Command};
use std::time::Duration;

use crate::cluster::no_serf;
use kit::network::{Namespace, no_network};
use kit::{need, wait_until};

const KEY: &str = "-encrypt=AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";

/// A host at 198.18.73.NUMBER and fd00:73::NUMBER, and its agent.
struct Host {
    namespace: Namespace,
    agent: Child,
}

impl Host {
    fn start(switch: &Namespace, number: u8, command_line: &str, bind: &str) -> Host {
        let namespace = Namespace::new();
        switch.plug(&format!("port{number}"), &namespace, &format!("198.18.73.{number}/24"));
        namespace.run(&format!("ip address add fd00:73::{number}/64 dev wire nodad"));

        let mut words = command_line.split(' ');
        let mut command = Command::new(words.next().expect("a program"));
        command.args(words).args([&format!("-node=h{number}"), &format!("-bind={bind}"), KEY]);
        let agent = namespace.enter(|| command.spawn()).expect("the agent starts");
        Host { namespace, agent }
    }

    fn count_members(&self) -> usize {
        let output = self.namespace.enter(|| Command::new("serf").args(["members", "-status=alive"]).output());
        let output = kit::seen_output("serf members", output.expect("serf runs"));
        String::from_utf8_lossy(&output.stdout).lines().count()
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.agent.kill().expect("a process of our own");
        self.agent.wait().expect("a process of our own");
    }
}

#[test]
fn a_node_finds_the_others_of_its_network() {
    need!(no_network().or(no_serf().map(str::to_owned)));
    let ours = env!("CARGO_BIN_EXE_gossipd");
    let searching = &*format!("{ours} -retry-join=255.255.255.255");

    for (other, other_bind, own_bind) in [
        ("serf agent", "0.0.0.0", "0.0.0.0"),
        (ours, "0.0.0.0", "198.18.73.2"),
        (ours, "[::]", "[::]"),
        // A socket bound to a unicast address receives no broadcasts, so discovery uses a second socket.
        (searching, "198.18.73.1", "0.0.0.0"),
        (searching, "[fd00:73::1]:7946", "[fd00:73::2]:7946"),
    ] {
        let switch = Namespace::with_switch();
        let first = Host::start(&switch, 1, other, other_bind);
        let _second = Host::start(&switch, 2, searching, own_bind);

        let what = format!("{other} at {other_bind} is found from {own_bind}");
        // A node that is alone searches again after a minute. With a longer limit, that would hide a lost search.
        wait_until(&what, Duration::from_secs(60), || first.count_members() == 2);
    }
}
