//! Judges the voting members of etcd: whether they have a quorum, and a server to spare.

use crate::drain::outcome::names;
use findings::{Finding, Kind};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// Its etcd answers.
    Up,
    /// Gossip shows the node as alive, but its etcd does not answer.
    Silent,
    /// Neither answers.
    Missing,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    pub name: String,
    pub state: State,
}

/// Too few servers are up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostQuorum {
    pub text: String,
    pub remedy: String,
}

const fn quorum(servers: &[Server]) -> usize {
    servers.len() / 2 + 1
}

/// The sorted names of the servers in one of these `states`.
fn named(servers: &[Server], states: &[State]) -> Vec<String> {
    let mut found = Vec::from_iter(servers.iter().filter(|it| states.contains(&it.state)).map(|it| it.name.clone()));
    found.sort();
    found
}

impl LostQuorum {
    /// `None` if the servers have a quorum. Also if none is up: nothing shows then that the others are the cause.
    pub fn of(servers: &[Server]) -> Option<LostQuorum> {
        let up = named(servers, &[State::Up]);
        let silent = named(servers, &[State::Silent]);
        let missing = named(servers, &[State::Missing]);
        let survivor = up.first()?;
        let quorum = quorum(servers);
        if up.len() >= quorum {
            return None;
        }

        let (verb, pronoun) = if missing.len() == 1 { ("is", "it") } else { ("are", "they") };
        let mut causes = Vec::new();
        if !missing.is_empty() {
            causes.push(format!("{} {verb} missing", names(&missing)));
        }
        if !silent.is_empty() {
            causes.push(format!("it does not answer on {}", names(&silent)));
        }
        let text = format!("etcd needs {quorum} of its {} servers: {}", servers.len(), causes.join(", and "));

        // A restore drops the other members, so it is advised only if those that are alive cannot be enough. All nodes
        // name the same server for it.
        let remedy = if up.len() + silent.len() >= quorum {
            format!("see 'initctl status k3s' on {}", names(&silent))
        } else {
            format!(
                "start or reconnect {}; if {pronoun} {verb} gone for good, on {survivor}: node-agent etcd restore \
                 --own-data --yes",
                names(&missing)
            )
        };
        Some(LostQuorum { text, remedy })
    }
}

/// Warns if the failure of one more server would cost etcd its quorum. A single server gets no warning: its owner
/// expects no redundancy.
pub fn lack_of_spare(servers: &[Server]) -> Option<Finding> {
    let down = named(servers, &[State::Silent, State::Missing]);
    let all = servers.len();
    let up = all - down.len();
    if all <= 1 || up != quorum(servers) {
        return None;
    }

    let text = format!("one more failure stops Kubernetes: etcd needs {up} of its {all} servers, and has {up}");
    let remedy = if down.is_empty() {
        "add a third server".to_owned()
    } else {
        format!("bring back or replace {}", names(&down))
    };
    // The key names the servers that are down, so it changes with them. In a rolling reboot some server is always down,
    // but no single finding then lasts long enough for an alert.
    let key = down.iter().fold("spare".to_owned(), |key, name| format!("{key}/{name}"));
    Some(Finding::warning(Kind::Etcd, key, text, remedy))
}

#[cfg(test)]
mod tests {
    use super::{LostQuorum, Server, State, lack_of_spare};

    /// The servers `a`, `b` and so on: `+` is up, `?` is silent, and `-` is missing.
    fn servers(states: &str) -> Vec<Server> {
        let state = |sign| match sign {
            '+' => State::Up,
            '?' => State::Silent,
            _ => State::Missing,
        };
        ('a'..).zip(states.chars()).map(|(name, sign)| Server { name: name.to_string(), state: state(sign) }).collect()
    }

    #[test]
    fn a_lost_quorum_names_the_servers_and_the_command_that_works() {
        let restore = "node-agent etcd restore --own-data --yes";
        for (states, text, remedy) in [
            (
                "+-",
                "etcd needs 2 of its 2 servers: b is missing",
                format!("start or reconnect b; if it is gone for good, on a: {restore}"),
            ),
            (
                "--+-+",
                "etcd needs 3 of its 5 servers: a, b, d are missing",
                format!("start or reconnect a, b, d; if they are gone for good, on c: {restore}"),
            ),
            (
                "+?-",
                "etcd needs 2 of its 3 servers: c is missing, and it does not answer on b",
                "see 'initctl status k3s' on b".to_owned(),
            ),
        ] {
            assert_eq!(LostQuorum::of(&servers(states)), Some(LostQuorum { text: text.to_owned(), remedy }));
        }

        for states in ["", "+", "?", "++", "++-", "??-"] {
            assert_eq!(LostQuorum::of(&servers(states)), None, "{states}");
        }
    }

    #[test]
    fn etcd_needs_a_spare_server() {
        for (states, key, end) in [
            ("++", "spare", "needs 2 of its 2 servers, and has 2; add a third server"),
            ("++-", "spare/c", "needs 2 of its 3 servers, and has 2; bring back or replace c"),
            ("+?+", "spare/b", "replace b"),
            ("+++-", "spare/d", "replace d"),
            ("+++--", "spare/d/e", "replace d, e"),
        ] {
            let finding = lack_of_spare(&servers(states)).unwrap();
            assert_eq!(finding.key, key);
            assert!(finding.to_string().ends_with(end), "{finding}");
        }

        for states in ["", "+", "+++", "++++-", "+--"] {
            assert_eq!(lack_of_spare(&servers(states)), None, "{states}");
        }
    }
}
