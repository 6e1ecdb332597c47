//! The clock, the power and the network of the machines.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::Range;

use base::UnixTime;
use clusteros_init::base::rng::{Rng, SplitMix64};
use clusteros_init::cluster::alerts::view::Presence;
use clusteros_init::units::logs::line::stamp;
use clusteros_init::upkeep::upgrade::{BootEntry, Version};

use crate::alerts::Inbox;
use crate::audit::{Audit, Cause};
use crate::calendar::{
    Calendar, DAY, Defect, HOUR, Incident, LATE_WINDOW, MACHINES, Outage, START, includes, version_at,
};
use crate::machine::{Machine, NAMES};
use crate::owner::{FIRST_KEY, Published, node_yaml};
use crate::release::{Flaw, Quality};

const NEVER: u64 = u64::MAX;

/// The timers of a machine. Those from `Alerts` on belong to its agent.
#[derive(Clone, Copy)]
pub enum Timer {
    Boot,
    AgentStart,
    K3sStart,
    Gossip,
    Trial,
    Flaw,
    Soak,
    Binary,
    NodeYaml,
    Alerts,
    Follower,
    Channel,
    Rollout,
    Install,
    Drain,
    Abandon,
    Renewal,
}

/// What each [`Timer`] runs.
const HANDLERS: [fn(&mut World, usize); Timer::Renewal as usize + 1] = [
    World::boot,
    World::start_agent,
    World::k3s_started,
    World::gossip,
    World::poll_trial,
    World::show_flaw,
    World::soak,
    World::keep_binary,
    World::activate_config,
    World::wake_alerts,
    World::follow_config,
    World::follow_channel,
    World::coordinate,
    World::installed,
    World::drained,
    World::abandon_image,
    World::renew_certificates,
];

pub struct World {
    pub seed: u64,
    pub now: u64,
    /// The time of the last event.
    pub changed: u64,
    pub rng: SplitMix64,
    pub calendar: Calendar,
    pub machines: Vec<Machine>,
    /// The quality of each release, and when it was published.
    pub releases: BTreeMap<Version, (Quality, u64)>,
    /// The versions of cluster.yaml that the owner has published.
    pub edits: Vec<Published>,
    pub audit: Audit,
    pub inbox: Inbox,
    /// The names of the guests, by their keys.
    pub guests: BTreeMap<String, String>,
    /// The share of the datagrams of alerts that get lost.
    pub loss_percent: usize,
    pub config_polls: usize,
    /// Whether the owner's command runs a rollout.
    pub is_attended: bool,
    /// Whether that command upgrades only one machine, which must then soak the image.
    pub orders_soak: bool,
    pub has_turn_failed: bool,
    pub outages: Vec<Outage>,
    timers: [[u64; HANDLERS.len()]; MACHINES],
    events: Vec<String>,
}

impl World {
    pub fn new(seed: u64, calendar: Calendar) -> World {
        let version = version_at(START - DAY);
        let mut world = World {
            seed,
            now: START,
            changed: START,
            rng: SplitMix64(!seed),
            calendar,
            machines: Vec::new(),
            releases: BTreeMap::from([(version.clone(), (Quality::Good, START))]),
            edits: Vec::new(),
            audit: Audit::default(),
            inbox: Inbox::default(),
            guests: BTreeMap::new(),
            loss_percent: 1,
            config_polls: 0,
            is_attended: false,
            orders_soak: false,
            has_turn_failed: false,
            outages: Vec::new(),
            timers: [[NEVER; HANDLERS.len()]; MACHINES],
            events: Vec::new(),
        };
        for at in world.all() {
            let mut machine = Machine { is_server: world.calendar.servers.contains(&at), ..Machine::default() };
            machine.own_units = world.own_units(at);
            machine.disk.entries.push(BootEntry { version: version.clone(), tries_left: None });
            machine.disk.certificates = world.first_certificates(at);
            machine.disk.node_yaml = node_yaml(&[FIRST_KEY]);
            if world.calendar.latecomer == Some(at) {
                machine.disk.node_yaml.extend(format!("upgrade: {{window: '{LATE_WINDOW}'}}\n").bytes());
            }
            world.machines.push(machine);
        }
        world.switch_power();
        world
    }

    pub fn all(&self) -> Range<usize> {
        0..self.calendar.size
    }

    pub fn others(&self, at: usize) -> impl Iterator<Item = usize> + use<> {
        self.all().filter(move |other| *other != at)
    }

    pub fn unix_time(&self) -> UnixTime {
        UnixTime::from_secs(self.now)
    }

    pub fn uptime(&self, at: usize) -> u64 {
        self.now - self.machines[at].system().booted
    }

    /// Runs the whole calendar.
    pub fn run(mut self) {
        self.pass_with_owner(self.calendar.end - self.now);
        self.audit_calm();
        self.audit_progress();
        self.audit_end();
    }

    /// Runs the incidents and the timers of the next `secs` seconds, and audits after each event.
    pub fn pass(&mut self, secs: u64) {
        let end = self.now + secs;
        self.audit_faults();

        while self.now < end {
            let timers = self.timers[self.all()].as_flattened();
            let next_timer = timers.iter().copied().min().unwrap_or(NEVER);
            let next_audit_or_end = self.audit.due.min(end);
            let due = next_timer.min(next_audit_or_end);
            let events = self.events.len();
            if let Some((time, incident)) = self.calendar.incidents.pop_if(|(time, _)| *time <= due) {
                self.now = time;
                self.suffer(incident);
            } else {
                self.now = self.now.max(due);
                if let Some(slot) = timers.iter().position(|time| *time == due) {
                    self.timers.as_flattened_mut()[slot] = NEVER;
                    let machine = slot / HANDLERS.len();
                    let handler = HANDLERS[slot % HANDLERS.len()];
                    handler(self, machine);
                }
            }
            if self.events.len() > events || self.now >= self.audit.due {
                self.audit_faults();
            }
        }
    }

    /// Records an event. Every change of a machine's health is one, so that the audit sees it.
    pub fn log(&mut self, source: &str, text: impl Display) {
        self.changed = self.now;
        self.events.push(format!("{} {source}: {text}", stamp(self.now * 1000)));
    }

    pub fn set(&mut self, at: usize, timer: Timer, time: Option<u64>) {
        self.timers[at][timer as usize] = time.unwrap_or(NEVER);
    }

    /// Makes a timer expire after a random number of seconds, unless it is already due earlier.
    pub fn after(&mut self, at: usize, timer: Timer, secs: Range<u64>) {
        let delay = secs.start + self.rng.next() % (secs.end - secs.start);
        let due = &mut self.timers[at][timer as usize];
        *due = (*due).min(self.now + delay);
    }

    pub fn stop_agent(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        machine.disk.boots.stop(&machine.system().boot(self.now));
        machine.agent = None;
        self.timers[at][Timer::Alerts as usize..].fill(NEVER);
    }

    pub fn reboot(&mut self, at: usize, cause: Cause) {
        self.log(NAMES[at], "reboots");
        self.audit_quorum(at, cause);
        self.halt(at, true);
    }

    /// Stops a machine. It boots again if it has power.
    pub fn halt(&mut self, at: usize, is_orderly: bool) {
        if is_orderly {
            self.stop_agent(at);
        }
        self.audit_interruption(at);
        self.audit.machines[at].has_crashed |= self.machines[at].agent.is_some();

        let machine = &mut self.machines[at];
        machine.system = None;
        machine.agent = None;
        machine.has_left = is_orderly;
        machine.is_restarting = false;
        // Without a working mesh, no other machine hears that this one leaves.
        if machine.flaw.take() == Some(Flaw::Mesh) {
            machine.has_left = false;
            self.audit.disturbed = self.now;
        }
        self.timers[at].fill(NEVER);
        if machine.has_power {
            self.after(at, Timer::Boot, 30..120);
        }
        self.spread_news(if is_orderly { 1..3 } else { 8..30 });
    }

    /// Lets an incident happen now.
    pub fn suffer(&mut self, incident: Incident) {
        self.log("calendar", format_args!("{incident:?}"));
        match incident {
            Incident::Release(quality) => drop(self.releases.insert(version_at(self.now), (quality, self.now))),
            Incident::Begins(outage) => self.outages.push(outage),
            Incident::Ends(outage) => {
                self.outages.remove(self.outages.iter().position(|it| *it == outage).expect("its start"));
            }
            Incident::Breaks(at, defect) => self.machines[at].defects[defect as usize] += 1,
            Incident::Repaired(at, defect) => self.machines[at].defects[defect as usize] -= 1,
            Incident::Restored(at) => self.machines[at].disk.spoilt_by = None,
            Incident::Mute(at, is_muted) => self.mute_full_disk(at, is_muted),
            Incident::DiskFails(at) => self.machines[at].disk.is_failing = true,
            // A machine that dies in its turn holds up all releases until the owner removes it. A scene shows that.
            Incident::DiskDies(at)
                if self.machines[at].disk.ledger.open_attempt().is_some_and(|it| it.node == NAMES[at]) =>
            {
                self.calendar.schedule(self.now + HOUR, incident);
            }
            Incident::DiskDies(at) => {
                self.machines[at].disk.is_dead = true;
                self.audit.upgrades.death = self.now;
            }
            Incident::Edit(edit) => self.edit_config(edit),
            Incident::Chore(chore) => self.do_chore(chore),
        }
        if !matches!(incident, Incident::Release(_)) {
            self.audit.progress.mishap.record(true, self.now);
        }
        if matches!(incident, Incident::Begins(_) | Incident::Ends(_) | Incident::Breaks(_, Defect::BlockedPort)) {
            self.audit.disturbed = self.now;
        }

        self.switch_power();
        // tests/sim/together shows that gossip needs up to a minute after a partition.
        self.spread_news(if matches!(incident, Incident::Ends(_)) { 8..60 } else { 8..30 });
    }

    fn switch_power(&mut self) {
        for (at, name) in self.all().zip(NAMES) {
            let is_cut = self.outages.iter().any(|it| matches!(it, Outage::Power(machines) if includes(*machines, at)));
            let has_power = !is_cut && !self.machines[at].disk.is_dead;
            if self.machines[at].has_power != has_power {
                self.machines[at].has_power = has_power;
                self.log(name, if has_power { "on" } else { "off" });
                // For a machine that was off, this schedules the boot.
                self.halt(at, false);
            }
        }
    }

    pub fn has(&self, at: usize, defect: Defect) -> bool {
        self.machines[at].defects[defect as usize] > 0
    }

    /// Whether a firewall drops the tunnel between two machines.
    pub fn is_blocked(&self, a: usize, b: usize) -> bool {
        a != b && (self.has(a, Defect::BlockedPort) || self.has(b, Defect::BlockedPort))
    }

    pub fn has_tunnel(&self, a: usize, b: usize) -> bool {
        self.is_linked(a, b) && !self.is_blocked(a, b)
    }

    /// Whether no partition is between two machines.
    pub fn is_linked(&self, a: usize, b: usize) -> bool {
        let separates = |outage: &Outage| match outage {
            Outage::Partition { machines, .. } => includes(*machines, a) != includes(*machines, b),
            Outage::Power(_) | Outage::Internet => false,
        };
        if a == b {
            return true;
        }
        !self.outages.iter().any(separates) && !self.shows(a, Flaw::Mesh) && !self.shows(b, Flaw::Mesh)
    }

    /// Whether a machine reaches the channel and the service for alerts.
    pub fn is_online(&self, at: usize) -> bool {
        self.outages.iter().all(|outage| match outage {
            Outage::Power(_) => true,
            Outage::Partition { machines, is_online } => *is_online || !includes(*machines, at),
            Outage::Internet => false,
        })
    }

    /// Whether the gossip of `from` shows `to` as alive.
    pub fn sees(&self, from: usize, to: usize) -> bool {
        self.machines[from].system().members[to] == Presence::Alive
    }

    /// Whether the agent of `to` gets a request of `from`.
    pub fn reaches(&self, from: usize, to: usize) -> bool {
        self.machines[to].agent.is_some() && self.has_tunnel(from, to) && self.sees(from, to)
    }

    /// Lets the gossip of each machine notice the present state, after a delay of its own.
    pub fn spread_news(&mut self, secs: Range<u64>) {
        self.all().for_each(|at| self.after(at, Timer::Gossip, secs.clone()));
    }

    fn gossip(&mut self, at: usize) {
        let members = std::array::from_fn(|other| match self.machines.get(other) {
            Some(_) if !self.is_linked(at, other) => Presence::Lost,
            Some(Machine { system: Some(_), .. }) => Presence::Alive,
            Some(Machine { has_left: true, .. }) => Presence::Left,
            _ => Presence::Lost,
        });
        let Machine { system: Some(system), agent, .. } = &mut self.machines[at] else { return };
        let has_changed = system.members != members;
        system.members = members;
        if has_changed && agent.is_some() {
            self.audit_faults();
            self.show_members(at);
            self.after(at, Timer::Follower, 0..2);
        }
    }
}

impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let shown = crate::number("YEAR_EVENTS").unwrap_or(120) as usize;
            eprintln!("{}", self.events[self.events.len().saturating_sub(shown)..].join("\n"));
            eprintln!(
                "{} YEAR_SEED={} has failed; {} machines, servers: {:?}",
                stamp(self.now * 1000),
                self.seed,
                self.calendar.size,
                self.calendar.servers
            );
        }
    }
}
