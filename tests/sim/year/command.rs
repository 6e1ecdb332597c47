//! The owner types `node-agent upgrade --channel --now`, as a post has named it.

use clusteros_init::upkeep::lease::{Quorum, Reason, Urgency};
use clusteros_init::upkeep::upgrade::INSTALL_NOW;
use clusteros_init::upkeep::upgrade::manifest::Claim;
use clusteros_init::upkeep::upgrade::rollout::Plan;
use clusteros_init::upkeep::upgrade::turn::Turn;

use crate::calendar::{ARCHITECTURES, MINUTE};
use crate::machine::{NAMES, index};
use crate::world::World;

impl World {
    /// The command in the last line about an upgrade that names the machine `at`.
    pub fn advised_command(&self, at: usize) -> Option<String> {
        let mut lines = self.inbox.told.iter().rev().map(|told| &told.item);
        lines.find_map(|item| {
            let command = item.text.split('\'').find(|part| part.starts_with(INSTALL_NOW))?;
            (item.text.contains(NAMES[at]) || item.node == NAMES[at] && !item.subject.node.is_empty())
                .then(|| command.to_owned())
        })
    }

    /// Runs `command` on the first machine that is on, and waits for its end.
    pub fn type_command(&mut self, command: &str) {
        let at = self.all().find(|at| self.machines[*at].agent.is_some()).expect("a machine");
        self.log(NAMES[at], format_args!("the owner types: {command}"));
        let options = command.strip_prefix(INSTALL_NOW).expect("a known command");
        let without = Vec::from_iter(options.split(" --without ").skip(1).map(str::to_owned));
        let urgency = if without.is_empty() { Urgency::Owner } else { Urgency::Overdue };

        let version = self.releases.keys().next_back().expect("a release").clone();
        let files = ARCHITECTURES.map(|name| Claim { architecture: name.into(), version: version.clone() });
        let members = self.member_states(at, NAMES[at]);
        let (plan, excused) = Plan::insisting(NAMES[at], &members, &files, self.machines[at].is_server, &without)
            .unwrap_or_else(|obstacle| panic!("the command is refused: {}", obstacle.text));

        self.is_attended = true;
        for target in plan.others.into_iter().chain(plan.own) {
            let to = index(&target.name);
            let quorum = Quorum { servers: self.calendar.servers.len(), is_needed: self.is_needed_by_etcd(to) };
            assert!(quorum.allows(urgency), "the command stops at {}", target.name);
            self.take_lease(at, Reason::Image, Urgency::Owner).expect("the lease");

            let now = self.unix_time();
            let attempt = self.machines[at].disk.ledger.begin(&target.name, &version, now);
            attempt.was_healthy = !excused.contains(&target.name);
            let attempt = attempt.clone();
            self.share_with_all(at);
            let plan = match to == at {
                true => Plan { own: Some(target), ..Plan::default() },
                false => Plan { others: vec![target], ..Plan::default() },
            };
            let turn = Turn { attempt, plan, files: files.to_vec(), excused: excused.clone(), witnesses: Vec::new() };
            self.begin_turn(at, format!("{} {}", NAMES[at], self.now), turn);

            while self.machines[at].agent.as_ref().is_some_and(|agent| agent.rollout.is_some()) {
                self.pass(1);
            }
        }
        self.pass(20 * MINUTE);
        self.is_attended = false;
    }
}
