//! What can be wrong with an image, and when that shows.

use clusteros_init::upkeep::upgrade::Version;

use crate::calendar::{Defect, MINUTE};
use crate::machine::NAMES;
use crate::world::World;

/// What does not work with an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// Its kernel panics before any unit starts.
    Panic,
    FailedSsh,
    CrashingSsh,
    /// The unit `ssh` runs, and refuses every key.
    Logins,
    /// The owner's service keeps restarting.
    Service,
    /// It spoils the data of that service, which then keeps restarting with any image.
    SpoiltData,
    /// It disables a unit that the service needs.
    DisabledUnit,
    /// Its boot leaves out the owner's units.
    DroppedUnits,
    /// It does not trust the key that signs the channel.
    OtherKey,
    /// It gets no packet from a peer.
    Mesh,
    /// It cannot read the channel.
    Channel,
    /// Its k3s keeps restarting.
    K3s,
    /// Its node is Ready, and starts no pod.
    Pods,
    /// Its pods start, and get no packet.
    PodTraffic,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quality {
    Good,
    Broken(Flaw),
    /// The flaw shows this many seconds after each boot.
    Late(Flaw, u64),
    /// The agents, which are upgraded first, do not have the flaw.
    OnServers(Flaw),
    /// Only the file for this architecture has the flaw, which shows during the soak.
    OnArchitecture(Flaw, &'static str),
}

pub const BROKEN: [Quality; 18] = [
    Quality::Broken(Flaw::Panic),
    Quality::Broken(Flaw::FailedSsh),
    Quality::Broken(Flaw::CrashingSsh),
    Quality::Broken(Flaw::Logins),
    Quality::Broken(Flaw::Service),
    Quality::Broken(Flaw::DroppedUnits),
    Quality::Broken(Flaw::OtherKey),
    Quality::Broken(Flaw::Mesh),
    Quality::Broken(Flaw::Channel),
    Quality::Broken(Flaw::K3s),
    Quality::Broken(Flaw::Pods),
    Quality::Broken(Flaw::PodTraffic),
    Quality::Late(Flaw::Mesh, 8 * MINUTE),
    Quality::Late(Flaw::Logins, 12 * MINUTE),
    Quality::Late(Flaw::K3s, 16 * MINUTE),
    Quality::Late(Flaw::Service, 25 * MINUTE),
    Quality::OnServers(Flaw::Panic),
    Quality::OnServers(Flaw::Logins),
];

impl Quality {
    /// The variant of this quality whose flaw has the same effect at first, but is easier for a trial to miss.
    pub fn insidious(self) -> Quality {
        match self {
            Quality::Broken(Flaw::Service) => Quality::Broken(Flaw::SpoiltData),
            Quality::Late(Flaw::Service, secs) => Quality::Late(Flaw::SpoiltData, secs),
            Quality::Broken(Flaw::DroppedUnits) => Quality::Broken(Flaw::DisabledUnit),
            other => other,
        }
    }
}

impl World {
    /// The flaw that a release has on a machine, and how long after the boot it shows.
    pub fn flaw_of(&self, at: usize, version: &Version) -> Option<(Flaw, u64)> {
        match self.releases[version].0 {
            Quality::Good => None,
            Quality::Broken(flaw) => Some((flaw, 0)),
            Quality::Late(flaw, secs) => Some((flaw, secs)),
            Quality::OnServers(flaw) => self.machines[at].is_server.then_some((flaw, 0)),
            Quality::OnArchitecture(flaw, name) => {
                (self.calendar.architecture(at) == name.into()).then_some((flaw, 20 * MINUTE))
            }
        }
    }

    pub fn shows(&self, at: usize, flaw: Flaw) -> bool {
        self.machines[at].flaw == Some(flaw)
    }

    pub fn show_flaw(&mut self, at: usize) {
        let flaw = self.flaw_of(at, &self.machines[at].system().version).expect("a flaw").0;
        self.log(NAMES[at], format_args!("shows the flaw {flaw:?}"));
        self.machines[at].flaw = Some(flaw);

        if flaw == Flaw::SpoiltData {
            self.spoil_data(at);
        }
        if flaw == Flaw::Mesh {
            self.audit.disturbed = self.now;
            self.spread_news(8..30);
        }
    }

    /// Gives a release another flaw if an outage would hide its own. A trial only checks what has worked before it.
    pub fn keep_flaw_visible(&mut self, at: usize, version: &Version) {
        // Data that this very release has spoilt does not count as an outage.
        let is_spoilt = self.machines[at].disk.spoilt_by.as_ref().is_some_and(|culprit| culprit != version);
        let is_hidden = match self.flaw_of(at, version) {
            Some((Flaw::Service | Flaw::SpoiltData | Flaw::DisabledUnit | Flaw::DroppedUnits, _)) if is_spoilt => true,
            Some((Flaw::Service | Flaw::SpoiltData | Flaw::DisabledUnit, _)) => self.has(at, Defect::CrashingService),
            Some((Flaw::Mesh, _)) => !self.has_peer(at),
            Some((Flaw::Channel, _)) => !self.is_online(at),
            _ => false,
        };
        if is_hidden {
            self.releases.get_mut(version).expect("a release").0 = Quality::Broken(Flaw::FailedSsh);
        }
    }
}
