//! The owner types the commands that the posts name.

use clusteros_init::base::rng::Rng;
use clusteros_init::cluster::alerts::journal::{Item, News};
use clusteros_init::upkeep::lease::{Quorum, Reason, Urgency};
use clusteros_init::upkeep::upgrade::INSTALL_NOW;
use clusteros_init::upkeep::upgrade::harm::GIVE_UP;
use clusteros_init::upkeep::upgrade::manifest::Claim;
use clusteros_init::upkeep::upgrade::rollout::{Plan, Target};
use clusteros_init::upkeep::upgrade::turn::Turn;

use crate::audit::concerns_all;
use crate::calendar::{ARCHITECTURES, DAY, HOUR, MINUTE, START};
use crate::machine::{NAMES, index};
use crate::world::World;

/// The time in which a command has upgraded all machines.
const COMMAND_SECS: u64 = 4 * HOUR;
/// The owner reads the posts this long after midnight, when the keepers have found the new release.
const READING_OFFSET_SECS: u64 = 2 * HOUR + 30 * MINUTE;

/// What the owner answers if a command asks whether to install a release all the same.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    No,
    Yes,
}

fn command_in(item: &Item) -> Option<&str> {
    item.text.split('\'').find(|part| part.starts_with(INSTALL_NOW) || *part == GIVE_UP)
}

impl World {
    /// Like [`World::pass`], with an owner who follows the posts each day, or in each period if that is shorter.
    pub fn pass_with_owner(&mut self, secs: u64) {
        let end = self.now + secs;
        let interval = self.calendar.period_secs.min(DAY);
        while self.now < end {
            let since_reading = (self.now - START + interval - READING_OFFSET_SECS) % interval;
            let to_next = interval - since_reading;
            self.pass(to_next.min(end - self.now));
            self.audit_last_window();
            self.follow_advice();
        }
    }

    /// Types the command of each new line, unless its fault is over. The owner skips an upgrade command unless the next
    /// hours are quiet, and so waits for a reminder.
    pub fn follow_advice(&mut self) {
        let items = Vec::from_iter(self.inbox.told[self.inbox.read..].iter().map(|told| told.item.clone()));
        self.inbox.read = self.inbox.told.len();

        for (position, item) in items.iter().enumerate() {
            let is_last = items[position + 1..].iter().all(|later| later.subject != item.subject);
            if !is_last || item.news == News::Recovery {
                continue;
            }
            let Some(command) = command_in(item) else { continue };

            if command == GIVE_UP {
                // A fault of one machine can wait.
                let patience = self.calendar.patience;
                if !concerns_all(item) || (patience > 1 && self.rng.below(patience) > 0) {
                    continue;
                }
                self.log(&item.node, format_args!("the owner types: {command}"));
                self.give_up_harm(index(&item.node));
            } else if self.outages.is_empty()
                && self.calendar.is_quiet(self.now, COMMAND_SECS)
                && let Err(cause) = self.try_command(command, Answer::No)
            {
                self.log("owner", format_args!("the command ends: {cause}"));
            }
        }
    }

    /// The command in the last line about an upgrade that names the machine `at`.
    pub fn advised_command(&self, at: usize) -> Option<String> {
        let mut lines = self.inbox.told.iter().rev().map(|told| &told.item);
        lines.find_map(|item| {
            let command = command_in(item).filter(|command| command.starts_with(INSTALL_NOW))?;
            let is_in_text = item.text.contains(NAMES[at]);
            let is_subject = item.node == NAMES[at] && !item.subject.node.is_empty();
            (is_in_text || is_subject).then(|| command.to_owned())
        })
    }

    /// Runs `command` and answers yes to its questions. It must succeed.
    pub fn type_command(&mut self, command: &str) {
        self.try_command(command, Answer::Yes).unwrap_or_else(|cause| panic!("the command ends: {cause}"));
    }

    /// Runs `command` on the first machine that is on and that it does not name, and waits for its end.
    pub fn try_command(&mut self, command: &str, answer: Answer) -> Result<(), String> {
        let words = Vec::from_iter(command.strip_prefix(INSTALL_NOW).expect("a known command").split_whitespace());
        let values = |option| Vec::from_iter(words.chunks(2).filter(|it| it[0] == option).map(|it| it[1].to_owned()));
        let without = values("--without");
        let only = values("--only").pop();

        let can_type = |at: &usize| self.machines[*at].agent.is_some() && only.as_deref() != Some(NAMES[*at]);
        let at = self.all().find(can_type).ok_or("no machine is on")?;
        self.log(NAMES[at], format_args!("the owner types: {command}"));

        let version = self.releases.keys().next_back().expect("a release").clone();
        let files = ARCHITECTURES.map(|name| Claim { architecture: name.into(), version: version.clone() });
        let members = self.member_states(at, NAMES[at]);
        let planned = Plan::insisting(NAMES[at], &members, &files, &without);
        let (mut plan, excused) = planned.map_err(|obstacle| obstacle.text)?;
        if let Some(name) = &only {
            plan = plan.only(name).map_err(|obstacle| obstacle.text)?;
        }
        if answer == Answer::No
            && let Some(doubt) = plan.doubt(&members, &files, &self.machines[at].disk.ledger, only.is_some())
        {
            return Err(doubt);
        }

        self.is_attended = true;
        self.orders_soak = only.is_some();
        let urgency = if without.is_empty() { Urgency::Owner } else { Urgency::Overdue };
        let mut targets = plan.others.into_iter().chain(plan.own);
        let result = targets.try_for_each(|target| self.command_turn(at, target, &files, &excused, urgency));
        self.pass(20 * MINUTE);
        self.is_attended = false;
        result
    }

    /// Upgrades one machine for the command on the machine `at`.
    fn command_turn(
        &mut self,
        at: usize,
        target: Target,
        files: &[Claim],
        excused: &[String],
        urgency: Urgency,
    ) -> Result<(), String> {
        let name = target.name.clone();
        let to = index(&name);
        let quorum = Quorum { servers: self.calendar.servers.len(), is_needed: self.is_needed_by_etcd(to) };
        if !quorum.allows(urgency) {
            return Err(format!("etcd needs {name}"));
        }
        self.take_lease(at, Reason::Image, Urgency::Owner).map_err(|obstacle| obstacle.to_string())?;

        let now = self.unix_time();
        let attempt = self.machines[at].disk.ledger.begin(&name, &files[target.file].version, now);
        attempt.was_healthy = !excused.contains(&name);
        attempt.may_stop_etcd = quorum.is_needed;
        let attempt = attempt.clone();
        self.record_turn(&attempt);
        self.audit.upgrades.has_consent[to] = quorum.is_needed;
        self.share_with_all(at);

        let plan = if to == at {
            Plan { own: Some(target), ..Plan::default() }
        } else {
            Plan { others: vec![target], ..Plan::default() }
        };
        let turn = Turn { attempt, plan, files: files.to_vec(), excused: excused.to_vec(), witnesses: Vec::new() };
        self.has_turn_failed = false;
        self.begin_turn(at, format!("{} {}", NAMES[at], self.now), turn);
        while self.machines[at].agent.as_ref().is_some_and(|agent| agent.rollout.is_some()) {
            self.pass(1);
        }
        if self.has_turn_failed { Err(format!("the turn of {name} has failed")) } else { Ok(()) }
    }
}
