//! Finds the changes after which the owner could not log in. They need `--force`.
//!
//! A confirmation of the trial does not rule out a lockout: it may come through the mesh, from a machine that closes
//! its own SSH port next.

use super::change::State;
use super::shared_config::history::History;
use config::NodeYaml;
use config::shared_config::{Layer, effective};

/// How a file keeps the owner out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lockout {
    /// It has neither an SSH key nor a password.
    NoLogin,
    /// It has SSH keys, and its firewall closes their port.
    ClosedPort,
    /// It removes the password while that port is closed.
    LastPassword,
}

impl Lockout {
    fn of(content: &[u8]) -> Option<Lockout> {
        let file = NodeYaml::parse(content);
        if file.login.keys.is_empty() {
            file.login.password_hash.is_none().then_some(Lockout::NoLogin)
        } else {
            file.firewall.closes_ssh().then_some(Lockout::ClosedPort)
        }
    }

    /// The lockout that `new` adds. The owner has accepted any lockout of `old`, and a machine without a login has
    /// nothing to lose.
    fn between(old: &[u8], new: &[u8]) -> Option<Lockout> {
        let has_password = |content| NodeYaml::parse(content).login.password_hash.is_some();
        match (Lockout::of(old), Lockout::of(new)?) {
            (Some(Lockout::NoLogin), _) => None,
            (Some(Lockout::ClosedPort), Lockout::ClosedPort) => {
                if has_password(old) && !has_password(new) {
                    Some(Lockout::LastPassword)
                } else {
                    None
                }
            }
            (_, lockout) => Some(lockout),
        }
    }

    /// The lockout that a new node.yaml causes.
    pub fn by_own(content: &[u8], state: &State) -> Option<Lockout> {
        Lockout::between(&state.effective_with(state.confirmed()), &state.effective_with(content))
    }

    /// The lockout that a new cluster.yaml causes, on this machine or on those that override nothing.
    pub fn by_shared(file: &str, history: &History, state: &State) -> Option<Lockout> {
        let merged = effective(state.confirmed(), Some(&Layer::new(file)));
        let here = Lockout::between(&state.effective_with(state.confirmed()), &merged);
        let elsewhere = match history.head() {
            Some(_) => Lockout::between(history.chain().file.as_bytes(), file.as_bytes()),
            None => Lockout::of(file.as_bytes()),
        };
        here.or(elsewhere)
    }

    /// The lockout that a cluster.yaml causes only together with this machine's node.yaml, which gives `merged`. The
    /// author of `file` could not see it, and so has not accepted it with `--force`.
    pub(super) fn by_merge(file: &str, effective: &[u8], merged: &[u8]) -> Option<Lockout> {
        let lockout = Lockout::between(effective, merged)?;
        if Lockout::of(file.as_bytes()).is_none() { Some(lockout) } else { None }
    }

    /// The cause, and how to correct the file.
    pub fn advice(self) -> &'static str {
        match self {
            Lockout::NoLogin => "it leaves no SSH key and no password; add a key to login.ssh_authorized_keys",
            Lockout::ClosedPort => "it closes port 22, which can lock you out; add 22 to firewall.allow",
            Lockout::LastPassword => "it removes the password while port 22 is closed; add 22 to firewall.allow",
        }
    }
}
