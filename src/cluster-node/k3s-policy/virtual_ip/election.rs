//! Decides whether this node holds the virtual IP.
//!
//! The holder announces itself each second, and the other nodes are silent. When the announcements end, the other nodes
//! bid for the address. A node takes the address after several bids in a row that neither a better bidder nor a host
//! with the address has opposed. The holder stays until a fitter node bids, because a move breaks all connections.
//!
//! The address has a lifetime in the kernel, so a holder that hangs loses it without doing anything.

use std::time::Duration;

use super::frame::{Claim, Fitness, Frame, Intent, Mac};
use base::Time;

/// The interval at which the caller must call [`Election::tick`].
pub const TICK: Duration = Duration::from_millis(250);
/// The lifetime of the address, as the kernel takes it.
pub const LIFETIME_SECS: u32 = 3;

/// The minimum interval of announcements. It is a little below four ticks, which are never exactly on time.
const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(900);
/// A holder that has been silent for this long counts as gone.
const SILENCE_TIMEOUT: Duration = Duration::from_millis(2200);
/// The number of unopposed bids after which a node takes the address.
const BIDS: u8 = 3;
/// A host that uses the address for this long without announcing it counts as foreign, which means outside of the
/// election. A hung holder would have lost the address by then.
const FOREIGN_AFTER: Duration = Duration::from_millis(5000);
/// Another host is forgotten after this long without a frame from it.
const MEMORY_TIME: Duration = Duration::from_millis(3000);

/// What the caller must do, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Add the address for [`LIFETIME_SECS`], or renew it.
    Assign,
    /// Remove the address.
    Remove,
    /// Broadcast a claim.
    Send(Intent),
}

/// The host that has the address, as far as this node knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner<'a> {
    /// This node.
    Own,
    /// The node with this name.
    Member(&'a str),
    /// A host outside of the election.
    Foreign(Mac),
}

/// A run of ARP packets from a host that has the address without a claim.
#[derive(Clone, Copy, Debug)]
struct Usage {
    mac: Mac,
    first: Time,
    last: Time,
}

/// The state of one node on one LAN.
#[derive(Clone, Debug)]
pub struct Election {
    mac: Mac,
    fitness: Fitness,
    /// When this node last assigned the address; `None` unless it is the holder.
    assigned: Option<Time>,
    /// The name of another holder, and the time of its last announcement.
    holder: Option<(String, Time)>,
    usage: Option<Usage>,
    unopposed_bids: u8,
    last_bid: Option<Time>,
    /// When a node with another cluster key last bid.
    last_strange_bid: Option<Time>,
}

impl Election {
    /// The state of a node that does not have the address. Of two equally fit nodes, the greater `mac` wins.
    pub fn new(mac: Mac) -> Election {
        Election {
            mac,
            fitness: Fitness::Leaving,
            assigned: None,
            holder: None,
            usage: None,
            unopposed_bids: 0,
            last_bid: None,
            last_strange_bid: None,
        }
    }

    /// The fitness that the claims of this node carry.
    pub fn fitness(&self) -> Fitness {
        self.fitness
    }

    /// The host that has the address; `None` during an election.
    pub fn owner(&self) -> Option<Owner<'_>> {
        if self.assigned.is_some() {
            return Some(Owner::Own);
        }
        match &self.holder {
            Some((name, _)) => Some(Owner::Member(name)),
            None => self.foreign().map(Owner::Foreign),
        }
    }

    fn foreign(&self) -> Option<Mac> {
        self.usage.filter(|usage| usage.last >= usage.first + FOREIGN_AFTER).map(|usage| usage.mac)
    }

    /// Advances the time.
    pub fn tick(&mut self, now: Time, fitness: Fitness) -> Vec<Action> {
        let mut actions = self.expire(now);
        let has_changed = self.fitness != fitness;
        self.fitness = fitness;

        // An expelled node has an old key, and may not know it. It must not keep the address from its former cluster.
        let is_outsider = fitness == Fitness::Isolated && self.last_strange_bid.is_some();
        let abstains = fitness == Fitness::Leaving || is_outsider;

        actions.extend(match self.assigned {
            // The holder announces its new fitness at once. A node that is now fitter answers with a bid.
            Some(_) if has_changed => self.hold(now),
            Some(_) if abstains || self.foreign().is_some() => self.release(),
            Some(at) if now >= at + ANNOUNCE_INTERVAL => [self.hold(now), vec![Action::Send(Intent::Check)]].concat(),
            Some(_) => Vec::new(),
            None if abstains || self.holder.is_some() => Vec::new(),
            // While a foreign host has the address, a bid only checks whether it is still there. So the next one waits
            // until `expire` has cleared `last_bid`.
            None if self.foreign().is_some() && self.last_bid.is_some() => Vec::new(),
            None if self.unopposed_bids >= BIDS => self.take(now),
            None => {
                self.unopposed_bids += 1;
                self.bid(now)
            }
        });
        actions
    }

    /// Handles a frame of another host.
    pub fn receive(&mut self, now: Time, frame: Frame) -> Vec<Action> {
        let mut actions = self.expire(now);
        match frame {
            Frame::Claim(claim) => actions.extend(self.answer(now, claim)),
            // An unfit bidder with another key is ignored: that bidder, rather than this node, may be the expelled one.
            Frame::StrangeBid(fitness) if fitness <= Fitness::K3sDown => {}
            Frame::StrangeBid(_) => self.last_strange_bid = Some(now),
            Frame::InUse(mac) => {
                self.unopposed_bids = 0;
                self.usage = Some(Usage { mac, first: self.usage.map_or(now, |usage| usage.first), last: now });
            }
        }
        actions
    }

    fn answer(&mut self, now: Time, Claim { mac, name, fitness, intent }: Claim) -> Vec<Action> {
        let holds = self.assigned.is_some();
        let is_sender_better = (fitness, mac) > (self.fitness, self.mac);
        match intent {
            // There are two holders, as after a partition, and this node is the better one. Its announcement makes the
            // other holder release the address, and updates the ARP caches of that holder's clients.
            Intent::Hold if holds && !is_sender_better => self.hold(now),
            Intent::Hold => {
                self.holder = Some((name, now));
                self.usage = None;
                self.unopposed_bids = 0;
                if self.fitness > fitness { self.bid(now) } else { self.release() }
            }
            Intent::Bid if holds && fitness > self.fitness => {
                self.holder = Some((name, now));
                [self.release(), vec![Action::Send(Intent::Pass(mac))]].concat()
            }
            Intent::Bid if is_sender_better => {
                self.unopposed_bids = 0;
                Vec::new()
            }
            Intent::Pass(to) if to == self.mac && self.last_bid.is_some() => self.take(now),
            Intent::Bid | Intent::Check | Intent::Pass(_) => Vec::new(),
        }
    }

    /// Forgets what is too old. A node that resumes after a hang must not act on what it knew before.
    fn expire(&mut self, now: Time) -> Vec<Action> {
        if self.holder.as_ref().is_some_and(|(_, at)| now >= *at + SILENCE_TIMEOUT) {
            self.holder = None;
        }
        if self.usage.is_some_and(|usage| now >= usage.last + MEMORY_TIME) {
            self.usage = None;
        }
        if self.last_strange_bid.is_some_and(|at| now >= at + MEMORY_TIME) {
            self.last_strange_bid = None;
        }
        if self.last_bid.is_some_and(|at| now >= at + TICK.saturating_mul(BIDS.into())) {
            self.last_bid = None;
            self.unopposed_bids = 0;
        }

        let has_lapsed = self.assigned.is_some_and(|at| now >= at + Duration::from_secs(LIFETIME_SECS.into()));
        if has_lapsed { self.release() } else { Vec::new() }
    }

    fn bid(&mut self, now: Time) -> Vec<Action> {
        self.last_bid = Some(now);
        vec![Action::Send(Intent::Bid)]
    }

    fn take(&mut self, now: Time) -> Vec<Action> {
        self.holder = None;
        self.usage = None;
        self.last_bid = None;
        self.unopposed_bids = 0;
        self.hold(now)
    }

    fn hold(&mut self, now: Time) -> Vec<Action> {
        self.assigned = Some(now);
        vec![Action::Assign, Action::Send(Intent::Hold)]
    }

    fn release(&mut self) -> Vec<Action> {
        if self.assigned.is_none() {
            return Vec::new();
        }
        self.assigned = None;
        vec![Action::Remove]
    }
}
