//! The loop of `node-agent start` as a state machine. The program and `tests/sim/together` both run it.
//!
//! ```text
//! Event -> handle(now, event) -> drain next() -> perform each Action, and handle its answer -> wait until deadline()
//! ```
//!
//! An event only records a fact and asks for a turn. A turn always has the same steps, and compares whole states: it
//! reads the keys and the host, updates the roster, updates this node's record, joins other nodes, reconciles the
//! device, and reports. [`Membership`] runs before each step, and decides the keys and the excluded identities.

mod device;
mod discovery;
mod event;
mod guests;
mod history;
mod joins;
mod notice;
mod own;
mod paths;
mod record;
mod roaming;
mod schedule;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;

use crate::membership::{self, Membership};
pub use crate::now::Now;
use crate::pathfinder::Pathfinder;
use crate::sightings::Sightings;
use crate::{DuplicateTracker, LocalNode, Member, Peering, Roster};
use base::Time;
use device::Device;
pub use discovery::{Discovery, socket};
pub use event::{Action, DeviceFailure, Event, Host, Probe};
use guests::GuestPeers;
pub use history::{History, Lost};
use joins::Joins;
use mesh::peers::Observed;
use mesh::record::Tags;
pub use notice::Notice;
pub use own::{OwnRecord, endpoints};
pub use roaming::CLOCK_STEP_SECS;
use roaming::Roaming;

/// Keeps this node's record, its seeds and the peers of its device consistent with the membership.
#[derive(Debug)]
pub struct Reconciler {
    /// The time of the last event.
    now: Now,
    discovery: Discovery,
    host: Host,
    own: OwnRecord,
    /// The field `own` in the form that the roster uses. It is cached, because deriving the WireGuard key takes as long
    /// as a handshake.
    local: LocalNode,
    k3s_tag: k3s_policy::TagValues,
    tags: Tags,
    gossip_connected: bool,
    /// The last membership; `None` until gossip has answered.
    members: Option<Vec<Member>>,
    membership: Membership,
    /// The status of `membership` in the last report.
    reported: membership::Status,
    roster: Roster,
    copies: DuplicateTracker,
    joins: Joins,
    roaming: Roaming,
    device: Device,
    guests: GuestPeers,
    pathfinder: Pathfinder,
    history: History,
    pending: Pending,
    /// The step that runs when `actions` is empty.
    step: Step,
    turn: Turn,
    actions: VecDeque<Action>,
}

/// The steps of a turn, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// No turn runs.
    Idle,
    Roster,
    Record,
    Join,
    Check,
    Compare,
    /// The device was read for this comparison.
    CompareAgain,
    Report,
    Schedule,
    /// This node has lost its mesh address, and no further turn runs.
    Finished,
}

/// The changes that no turn has handled yet.
#[derive(Debug, Default)]
struct Pending {
    turn: bool,
    members: bool,
    keys: bool,
    files: bool,
    /// Whether `membership` has had an input since its results were last applied.
    membership: bool,
}

/// The facts of the running turn.
#[derive(Debug, Default)]
struct Turn {
    new_members: bool,
    /// When the check of the device began; `None` if this turn has none.
    check_started: Option<Time>,
    device_failed: bool,
}

impl Reconciler {
    /// Creates the reconciler of a node whose record is stored. The caller drains [`Reconciler::next`] before it passes
    /// the first membership: the first turn finds the existing peers of the device, and a gossip that has just started
    /// may show only a few members.
    pub fn new(
        now: Now,
        own: OwnRecord,
        k3s_tag: k3s_policy::TagValues,
        discovery: Discovery,
        setup: membership::Setup,
    ) -> Reconciler {
        let mut membership = Membership::new(now, setup);
        membership.set_keyring(now, &own.keyring);
        membership.set_expelled_file(now, own.expelled.clone());

        let local = own.local();
        let mut reconciler = Reconciler {
            now,
            pathfinder: Pathfinder::new(own.identity.clone(), local.record.address, !discovery.is_bound),
            discovery,
            host: Host::default(),
            tags: Tags::new(),
            own,
            roster: Roster::new(local.clone()),
            local,
            k3s_tag,
            gossip_connected: false,
            members: None,
            membership,
            reported: membership::Status::default(),
            copies: DuplicateTracker::default(),
            joins: Joins::default(),
            roaming: Roaming::default(),
            device: Device::new(now.boot()),
            guests: GuestPeers::default(),
            history: History::default(),
            pending: Pending { turn: true, membership: true, ..Pending::default() },
            step: Step::Idle,
            turn: Turn::default(),
            actions: VecDeque::new(),
        };

        reconciler.tags = reconciler.signed_tags();
        reconciler
    }

    /// Records an event.
    pub fn handle(&mut self, now: Now, event: Event) {
        self.now = now;
        self.pending.membership |= matches!(
            event,
            Event::Wake
                | Event::GossipLost
                | Event::Members(_)
                | Event::Keys { .. }
                | Event::Seeds(_)
                | Event::Membership(_)
        );

        match event {
            Event::Membership(event) => {
                if matches!(event, membership::Event::Command(..)) {
                    self.membership.set_unreached(self.pathfinder.unreached(now.boot()));
                }
                self.membership.handle(now, event);
            }
            Event::Wake => self.pending.turn = true,
            Event::GossipConnected => {
                self.gossip_connected = true;
                self.joins.restart();
            }
            Event::GossipLost => {
                self.gossip_connected = false;
                self.pending.turn = true;
                self.membership.set_members(now, None);
                self.history.silent_since.get_or_insert(now.whole_seconds().boot());
            }
            Event::Members(members) => {
                self.membership.set_members(now, Some(&members));
                self.members = Some(members);
                self.pending.members = true;
                self.pending.turn = true;
            }
            Event::JoinRefused(target) => self.join_refused(&target),
            Event::Joined(targets) => self.joins.joined = targets,
            Event::Sightings(sightings) => self.joins.sightings = sightings,
            Event::LookedUp(name, found) => self.joins.looked_up(name, &found, now, &mut self.actions),
            Event::FilesChanged => {
                self.pending.files = true;
                self.pending.turn = true;
            }
            Event::LinkChanged => {
                self.device.schedule.check_soon(now.boot(), self.device.is_open);
                self.pending.turn = true;
            }
            Event::ProbeAnswered(key, endpoint) => {
                if !self.pathfinder.probe_answered(now.boot(), key, endpoint) {
                    self.device.peering.record_answer(key, endpoint, self.pathfinder.is_scanning(key));
                }
                self.pending.turn = true;
            }
            Event::PathTimer => self.pathfinder.tick(now),
            Event::PathMessage(from, message) => self.pathfinder.receive(now, from, message),
            Event::JoinAddresses(addresses) => self.pathfinder.set_join_addresses(addresses),
            Event::Keys { keyring, expelled } => {
                if let Some(keyring) = keyring {
                    self.membership.set_keyring(now, &keyring);
                }
                if let Some(expelled) = expelled {
                    self.membership.set_expelled_file(now, expelled);
                }
            }
            Event::Host(host) => self.set_host(host),
            Event::Seeds(seeds) => {
                self.joins.set_seeds(seeds, &self.discovery, &self.host.addresses);
                self.membership.set_targets(&self.joins.targets);
            }
            Event::K3sTag(tag) => {
                let has_changed = self.k3s_tag != tag;
                self.k3s_tag = tag;
                if has_changed {
                    self.announce();
                }
            }
            Event::DeviceChecked { observed, userspace } => {
                let observed = self.without_guests(observed);
                self.device_checked(observed, userspace);
            }
            Event::DeviceRead(observed) => {
                let observed = self.without_guests(observed);
                self.pathfinder.observe(now, &observed);
                self.device.set_state(observed);
            }
            Event::GuestsFiltered(result) => self.guests.failure = result.err().map(String::from),
            Event::DeviceWritten => self.device_written(),
            Event::DeviceFailed(failure) => self.device_failed(failure),
            // This event only advances `now`, so that the time of the report counts as part of the check.
            Event::Reported => {}
        }
    }

    /// The next action; `None` when nothing is left to do before the next event or the deadline.
    #[expect(
        clippy::should_implement_trait,
        reason = "events come between the calls, as with every state machine here"
    )]
    pub fn next(&mut self) -> Option<Action> {
        loop {
            if let Some(action) = self.actions.pop_front() {
                return Some(action);
            }

            if self.pending.membership && self.step != Step::Finished {
                match self.membership.next(self.now) {
                    Some(action) => return Some(Action::Membership(action)),
                    None => self.apply_membership(),
                }
                continue;
            }

            if let Some(output) = self.pathfinder.pop() {
                self.apply_path_output(output);
                continue;
            }

            self.step = match self.step {
                Step::Idle if self.pending.turn => self.begin_turn(),
                Step::Idle | Step::Finished => return None,
                Step::Roster => self.apply_gossip_members(),
                Step::Record => {
                    self.settle();
                    self.roam();
                    self.announce_other_addresses();
                    Step::Join
                }
                Step::Join => {
                    self.join();
                    Step::Check
                }
                Step::Check => {
                    self.check_device();
                    Step::Compare
                }
                // Only the first comparison may ask for another read of the device.
                Step::Compare => self.compare_device(true),
                Step::CompareAgain => self.compare_device(false),
                Step::Report => {
                    if self.queue_guest_action() {
                        continue;
                    }
                    let Turn { device_failed, new_members, .. } = self.turn;
                    self.actions.push_back(Action::Report { device_failed, new_members });
                    Step::Schedule
                }
                Step::Schedule => {
                    self.schedule_check();
                    Step::Idle
                }
            };
        }
    }

    /// When the caller passes [`Event::Wake`] at the latest.
    pub fn deadline(&self) -> Time {
        let mut deadline = self.device.schedule.due;
        if self.gossip_connected
            && let Some(due) = self.joins.due
        {
            deadline = deadline.min(due);
        }
        if let Some(due) = self.membership.deadline() {
            deadline = deadline.min(due);
        }
        deadline
    }

    /// The state from which this node makes its record.
    pub fn own(&self) -> &OwnRecord {
        &self.own
    }

    /// The record of this node, and the values against which those of other members are checked.
    pub fn local(&self) -> &LocalNode {
        &self.local
    }

    /// The tags that gossip has to show for this node.
    pub fn tags(&self) -> &Tags {
        &self.tags
    }

    pub fn is_gossip_connected(&self) -> bool {
        self.gossip_connected
    }

    /// The last membership; `None` until gossip has answered.
    pub fn members(&self) -> Option<&[Member]> {
        self.members.as_deref()
    }

    /// The members and the key of the cluster.
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// The peers, and the members that are refused.
    pub fn roster(&self) -> &Roster {
        &self.roster
    }

    /// The addresses at which this node searches for others.
    pub fn targets(&self) -> &[String] {
        &self.joins.targets
    }

    /// When and where the other members were last seen.
    pub fn sightings(&self) -> &Sightings {
        &self.joins.sightings
    }

    /// The state of the comparison between the roster and the device.
    pub fn peering(&self) -> &Peering {
        &self.device.peering
    }

    /// The last known state of the device; `None` while it is closed.
    pub fn observed(&self) -> Option<&Observed> {
        if self.device.is_open { self.last_observed() } else { None }
    }

    /// The last known state of the device, even if the device has failed since.
    pub fn last_observed(&self) -> Option<&Observed> {
        self.device.known.as_ref()
    }

    /// The times that the report shows.
    pub fn history(&self) -> &History {
        &self.history
    }

    /// Queues the actions that read the inputs of a turn.
    fn begin_turn(&mut self) -> Step {
        let Pending { members, files, keys, .. } = self.pending;
        // `keys` stays pending for a later step.
        self.pending = Pending { keys, ..Pending::default() };
        self.turn = Turn { new_members: members, ..Turn::default() };

        if files {
            self.actions.push_back(Action::ReadK3sTag);
        }
        // The keys come before the members: other nodes may have changed theirs, and this node's gossip its own.
        self.actions.extend([Action::ReadKeys, Action::InspectHost]);
        if members {
            self.actions.push_back(Action::ReadSeeds);
        }
        Step::Roster
    }

    /// Records the missing members, and queues the joins that are due because of them, a new membership or a timer.
    fn join(&mut self) {
        if self.host.has_left {
            return self.joins.restart();
        }
        if !self.gossip_connected {
            return;
        }
        let Some(members) = &self.members else { return };

        let own = self.own.identity.node_id();
        let sightings = &mut self.joins.sightings;
        let missing_before = sightings.missing().len();
        let now = self.now.whole_seconds().unix();
        if sightings.update(own, self.own.subnet, &self.membership, &self.roster, members, now) {
            self.actions.push_back(Action::StoreSightings);
        }
        let has_changed = self.turn.new_members || sightings.missing().len() != missing_before;
        if has_changed || self.joins.due.is_some_and(|due| due <= self.now.boot()) {
            self.joins.translated = self.pathfinder.translated_addresses().collect();
            self.joins.plan(&self.own.name, self.own.subnet, members, self.discovery.port, self.now, &mut self.actions);
        }
    }

    /// Handles a refused join: the node at `target` has another key. It may be a member that has missed a change of the
    /// key, and that cannot ask for the key through NAT. So an exchange is tried at that address.
    fn join_refused(&mut self, target: &str) {
        self.joins.search.refuse(target, self.now.whole_seconds().boot());
        let Some(address) = socket(target, self.discovery.port) else { return };
        for member in self.joins.expected_at(address) {
            self.membership.try_at(&member.node_id, address);
            self.pending.membership = true;
        }
    }

    fn log(&mut self, notice: Notice) {
        self.actions.push_back(Action::Log(notice));
    }
}
