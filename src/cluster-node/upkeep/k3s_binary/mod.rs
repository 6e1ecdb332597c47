//! Decides how a machine gets the k3s that node.yaml names: where it fetches it, when it switches to it, and which
//! stored binaries it removes. `node-agent k3s --fetch` performs the actions.
//!
//! A binary is stored under its checksum, and only once it is whole and verified. A switch checks the binary against
//! the node's data, takes the lease, records the checks that pass, drains, stores the [`trial::Trial`], selects,
//! restarts and uncordons. It then expects the same checks to pass, or goes back. Once the trial is stored, each step
//! is recorded outside of the process, so the next run of the unit completes an interrupted switch.

pub mod choice;
mod keeper;
pub mod program;
pub mod releases;
pub mod supply;
pub mod trial;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use config::k3s_binary::{Checksum, K3sBinary};
use k3s_policy::transition::Refusal;
pub use keeper::Keeper;

/// The architecture of this program, as node.yaml names it.
pub const ARCHITECTURE: &str = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };

/// The state of the unit `k3s`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Service {
    /// It is skipped, stopped or failed.
    #[default]
    Down,
    /// It starts, or waits to.
    Starting,
    /// It is ready.
    Up,
}

/// The state of the machine at one step of the [`Keeper`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// How long the unit has run. All times of the [`Keeper`] count from that start.
    pub elapsed: Duration,
    /// The binaries on the data partition.
    pub stored: BTreeSet<Checksum>,
    /// The stored binary that is the program `k3s`.
    pub selected: Option<Checksum>,
    /// Whether there is a program `k3s`: a selected one, or that of the image.
    pub has_program: bool,
    /// Whether the image has the tools that k3s needs.
    pub has_tools: bool,
    /// Whether k3s has ever run on this machine.
    pub has_run: bool,
    pub service: Service,
    /// A number that grows with each start of the unit `k3s`.
    pub starts: u32,
    /// Whether the node has a finding that the unit `k3s` keeps restarting.
    pub keeps_restarting: bool,
    /// Whether the owner has confirmed the change that names the wanted binary.
    pub is_confirmed: bool,
    /// Whether k3s has yet to restart after an [`Action::Select`].
    pub must_restart: bool,
    /// Whether an [`Action::Drain`] has yet to be undone.
    pub must_uncordon: bool,
    /// The mesh addresses of the connected peers.
    pub peers: Vec<Ipv4Addr>,
}

/// Where a binary is fetched.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    /// The peer with this mesh address.
    Peer(Ipv4Addr),
    Source,
}

/// The next step. [`Keeper::record`] takes its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Delete a stored binary.
    Remove(Checksum),
    /// Read, verify and store the wanted binary.
    Fetch(Origin),
    /// Judge this binary against the node's data and the servers.
    Judge(Checksum),
    /// Take the maintenance lease.
    TakeLease,
    /// Release it.
    ReleaseLease,
    /// Run all checks, and call [`Keeper::noted`].
    NoteChecks,
    /// Run the checks of the trial, and call [`Keeper::checked`].
    RepeatChecks,
    /// Write [`Keeper::trial`] to the disk.
    StoreTrial,
    /// Check that the binary from before the trial may run on the data, and select it. `None` is the image's binary.
    GoBack(Option<Checksum>),
    Drain,
    /// Set [`Facts::must_restart`], and make this binary the program `k3s`.
    Select(Checksum),
    /// Restart k3s, or start it if it was skipped, and clear [`Facts::must_restart`].
    Restart,
    /// Uncordon the node, and clear [`Facts::must_uncordon`].
    Uncordon,
    /// Sleep.
    Wait(Duration),
    /// There is nothing to fetch or to serve.
    Exit,
}

/// Why an action has failed. Each text has a cause and a remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The origin cannot be read, or another step has failed.
    Unavailable(String),
    /// The content has this other checksum.
    WrongContent(Checksum),
    /// The data partition does not take the binary.
    Unwritable(String),
    /// The content has the right checksum, and is no k3s for this machine.
    Unusable(String),
    /// The judge does not let the binary run on this node's data.
    Refused(Refusal),
}

/// How far a machine is with the binary that its node.yaml names. Each text has a cause and a remedy.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Switch {
    /// The binary is selected, and has passed its trial if a k3s ran before.
    Done,
    /// The machine fetches or tries it.
    Running,
    /// It cannot be tried now, which says nothing against it.
    Postponed(String),
    /// It is refused, or has failed its trial.
    Failed(String),
}

/// The stored binary that a boot selects; `None` leaves the k3s of the image, if any. `last` is the binary that was
/// selected before. The wanted binary is selected only if there is no other k3s, because a boot can neither check it
/// against the data nor try it.
pub fn select_at_boot(
    named: &K3sBinary,
    stored: &BTreeSet<Checksum>,
    last: Option<Checksum>,
    has_image_k3s: bool,
) -> Option<Checksum> {
    if has_image_k3s && *named == K3sBinary::Unnamed {
        return None;
    }
    if last.is_some_and(|binary| stored.contains(&binary)) {
        return last;
    }
    if has_image_k3s {
        return None;
    }

    let wanted = named.of(ARCHITECTURE)?.sha256;
    stored.contains(&wanted).then_some(wanted)
}
