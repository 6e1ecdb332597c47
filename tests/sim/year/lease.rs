//! The requests for the maintenance lease.

use base::Time;
use clusteros_init::upkeep::lease::{self, Answer, Members, Obstacle, Quorum, Reason, Register, Request, Urgency};

use crate::machine::{NAMES, index};
use crate::world::World;

/// The cluster, as the machine `at` reaches it.
pub struct Reach<'a> {
    pub world: &'a mut World,
    pub at: usize,
}

impl Members for Reach<'_> {
    fn own(&self) -> String {
        NAMES[self.at].to_owned()
    }

    fn living(&mut self) -> Vec<String> {
        self.world.others(self.at).filter(|to| self.world.sees(self.at, *to)).map(|to| NAMES[to].to_owned()).collect()
    }

    fn is_removed(&mut self, node: &str) -> bool {
        self.world.machines[index(node)].script.is_removed
    }

    fn with_register<T>(&mut self, change: impl FnOnce(&mut Register, Time) -> T) -> T {
        let uptime = Time::from_secs(self.world.uptime(self.at));
        change(&mut self.world.machines[self.at].system_mut().register, uptime)
    }

    fn ask(&mut self, member: &str, request: &Request) -> Option<Answer> {
        let to = index(member);
        if !self.world.reaches(self.at, to) {
            return None;
        }

        let uptime = Time::from_secs(self.world.uptime(to));
        let is_k3s_down = !self.world.is_k3s_up(to);

        let (_, system, agent) = self.world.machines[to].parts();
        let is_busy = agent.participant.is_busy() || system.trial.is_some();
        Some(Answer { is_busy, is_k3s_down, ..system.register.handle(member, uptime, request) })
    }

    /// The model's etcd is down whenever its k3s is.
    fn quorum(&mut self, _down: &[String]) -> Quorum {
        Quorum { servers: self.world.calendar.servers.len(), is_needed: self.world.is_needed_by_etcd(self.at) }
    }
}

impl World {
    pub fn take_lease(&mut self, at: usize, reason: Reason, urgency: Urgency) -> Result<(), Obstacle> {
        lease::take(&mut Reach { world: self, at }, reason, urgency).map(drop)
    }

    pub fn release_lease(&mut self, at: usize, reason: Reason) {
        lease::release(&mut Reach { world: self, at }, reason);
    }

    /// Whether a machine is in a change other than an upgrade.
    pub fn is_changing(&self, at: usize) -> bool {
        let system = self.machines[at].system();
        system.config.deadline().is_some()
            || system.register.reasons(Time::from_secs(self.uptime(at))).any(|it| it != Reason::Image)
    }
}
