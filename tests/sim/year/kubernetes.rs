//! A model of k3s: a node is Ready while its k3s runs with a valid certificate, and reaches a quorum of the servers.

use std::net::Ipv4Addr;

use base::UnixTime;
use clusteros_init::base::rng::Rng;
use clusteros_init::k3s_policy::condition::Condition;
use clusteros_init::k3s_policy::removal::quorum::{self, EtcdMember};
use clusteros_init::k3s_policy::renewal::certificates::{Certificate, Certificates, Validity};
use clusteros_init::k3s_policy::renewal::{self, Facts, Step, Surroundings};
use clusteros_init::k3s_policy::{Role, api};
use clusteros_init::upkeep::lease::{Reason, Urgency};
use clusteros_init::upkeep::upgrade::pod_evidence::{Observation, Pods};

use crate::audit::Cause;
use crate::binary::Build;
use crate::calendar::{DAY, HOUR, MINUTE, START};
use crate::lease::Reach;
use crate::machine::NAMES;
use crate::release::Flaw;
use crate::world::{Timer, World};

/// The state of the unit `k3s`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Process {
    Starting,
    Up,
    Crashing,
}

impl Surroundings for Reach<'_> {
    fn is_clock_confirmed(&mut self) -> bool {
        true
    }

    fn ask_kubernetes(&mut self) -> base::Result<()> {
        if self.world.is_ready(self.at) { Ok(()) } else { Err("no answer".into()) }
    }

    fn take_lease(&mut self, is_overdue: bool) -> base::Result<()> {
        let urgency = if is_overdue { Urgency::Overdue } else { Urgency::Owner };
        self.world.take_lease(self.at, Reason::Certificates, urgency).map_err(base::Error::new)
    }
}

fn valid_until(not_after: u64) -> Certificates {
    let validity =
        Validity { not_before: UnixTime::from_secs(not_after - 365 * DAY), not_after: UnixTime::from_secs(not_after) };
    Certificates { leaves: vec![Certificate { file: "agent/client-kubelet.crt", validity }], authorities: Vec::new() }
}

impl World {
    /// Every certificate expires within the year.
    pub fn first_certificates(&mut self, at: usize) -> Certificates {
        match self.calendar.stuck_certificate {
            Some((stuck, expiry)) if stuck == at => valid_until(expiry),
            _ => valid_until(START + 100 * DAY + self.rng.next() % (250 * 24) * HOUR),
        }
    }

    pub fn servers(&self) -> impl Iterator<Item = usize> {
        self.calendar.servers.iter().copied()
    }

    /// `None` in a cluster without servers, where no machine runs k3s.
    pub fn role(&self, at: usize) -> Option<Role> {
        if self.calendar.servers.is_empty() {
            return None;
        }
        Some(if self.machines[at].is_server { Role::Server } else { Role::Agent })
    }

    pub fn build(&self, at: usize) -> Build {
        Build::of(self.machines[at].disk.k3s.selected)
    }

    pub fn k3s_option(&self, at: usize) -> i64 {
        let [of_agents, of_servers] = self.machines[at].system().active.values.options;
        if self.machines[at].is_server { of_servers } else { of_agents }
    }

    pub fn is_k3s_crashing(&self, at: usize) -> bool {
        self.shows(at, Flaw::K3s) || self.machines[at].system.as_ref().is_some_and(|it| it.k3s == Process::Crashing)
    }

    pub fn certificate_expiry(&self, at: usize) -> u64 {
        self.machines[at].disk.certificates.leaves[0].validity.not_after.secs()
    }

    pub fn is_k3s_up(&self, at: usize) -> bool {
        self.machines[at].system.as_ref().is_some_and(|it| it.k3s == Process::Up)
            && !self.shows(at, Flaw::K3s)
            && self.now < self.certificate_expiry(at)
    }

    /// Whether the k3s of `server` runs, and the machine `at` has a tunnel to it.
    pub fn serves(&self, server: usize, at: usize) -> bool {
        self.is_k3s_up(server) && self.has_tunnel(at, server)
    }

    pub fn is_ready(&self, at: usize) -> bool {
        self.is_k3s_up(at)
            && 2 * self.servers().filter(|server| self.serves(*server, at)).count() > self.calendar.servers.len()
    }

    /// The condition of a machine's Node, as the machine derives it from the answer of the API.
    pub fn condition(&self, at: usize) -> Condition {
        if self.is_ready(at) {
            return Condition { ready: Some(true), ..Condition::default() };
        }

        let lacks_server = !self.calendar.servers.iter().any(|server| self.sees(at, *server));
        let error = api::Error::NoConnection("unable to reach the API".to_owned());
        Condition { lacks_api: self.lacks_api(at), ..Condition::unanswered(NAMES[at], &error, lacks_server) }
    }

    /// Whether it is a running agent that is not Ready, and each server that it sees refuses a connection.
    pub fn lacks_api(&self, at: usize) -> bool {
        let refuses = |server: usize| !self.is_k3s_up(server) && self.has_tunnel(at, server);
        let is_down = |server: usize| !self.sees(at, server) || refuses(server);
        let machine = &self.machines[at];
        self.role(at) == Some(Role::Agent)
            && machine.system.is_some()
            && self.servers().all(is_down)
            && !self.is_ready(at)
    }

    /// Whether it is not Ready for another cause than a planned restart.
    pub fn is_out_of_service(&self, at: usize) -> bool {
        self.role(at).is_some()
            && !self.is_ready(at)
            && (!self.machines[at].is_restarting || self.now >= self.certificate_expiry(at))
    }

    pub fn is_needed_by_etcd(&self, at: usize) -> bool {
        let address = |at: usize| Ipv4Addr::new(10, 0, 0, at as u8);
        let member = |server| EtcdMember { address: address(server), is_up: self.serves(server, at), votes: true };
        quorum::is_needed(&Vec::from_iter(self.servers().map(member)), address(at))
    }

    pub fn observe_pods(&self, at: usize) -> Observation {
        let pods = Pods { has_probe: !self.shows(at, Flaw::Pods), ..Pods::default() };
        Observation::Enabled {
            servers: self.calendar.servers.iter().filter(|server| self.sees(at, **server)).count(),
            pods: if self.is_ready(at) { Ok(pods) } else { Err("no answer".into()) },
        }
    }

    pub fn restart_k3s(&mut self, at: usize, cause: Cause) {
        self.log(NAMES[at], format_args!("restarts k3s: {cause:?}"));
        self.audit_quorum(at, cause);
        self.audit.machines[at].restarts.push(self.now);
        self.machines[at].is_restarting |= self.is_ready(at);
        self.machines[at].system_mut().k3s = Process::Starting;
        self.after(at, Timer::K3sStart, 20..90);
    }

    pub fn k3s_started(&mut self, at: usize) {
        let build = self.build(at);
        let is_allowed = self.judge_build(at, build).is_ok();
        if is_allowed {
            self.audit_version(at);
            self.machines[at].disk.k3s.last = build;
        } else {
            self.after(at, Timer::K3sStart, MINUTE..2 * MINUTE);
        }

        let works = is_allowed && !build.is_broken && self.k3s_option(at) >= 0;
        let process = if works { Process::Up } else { Process::Crashing };
        self.log(NAMES[at], format_args!("k3s 1.{}.{} is {process:?}", build.minor, build.patch));
        self.machines[at].is_restarting = false;
        self.machines[at].system_mut().k3s = process;

        let is_stuck = self.calendar.stuck_certificate.is_some_and(|(stuck, _)| stuck == at);
        if works && !is_stuck && self.certificate_expiry(at) < self.now + 90 * DAY {
            self.machines[at].disk.certificates = valid_until(self.now + 365 * DAY);
        }
    }

    pub fn renew_certificates(&mut self, at: usize) {
        self.after(at, Timer::Renewal, HOUR..HOUR + 1);
        let Some(role) = self.role(at) else { return };
        if self.machines[at].system().k3s != Process::Up {
            return;
        }
        self.release_lease(at, Reason::Certificates);

        let now = self.now;
        let disk = &self.machines[at].disk;
        let certificates = &disk.certificates.clone();
        let facts = Facts { role, certificates, attempt: disk.renewal, now: UnixTime::from_secs(now) };
        let step = renewal::step(&facts, &mut Reach { world: self, at });

        let (disk, ..) = self.machines[at].parts();
        match step {
            Step::Idle | Step::Wait(_) => {}
            Step::Restart(attempt) => {
                disk.renewal = Some(attempt);
                self.restart_k3s(at, Cause::Renewal);
                self.after(at, Timer::Renewal, 90..120);
            }
            Step::Finish => disk.renewal = None,
        }
    }
}
