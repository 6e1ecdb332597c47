//! A model of k3s: a node is Ready while its k3s runs with a valid certificate, and reaches a quorum of the servers.

use std::net::Ipv4Addr;

use clusteros_init::cluster::k3s::Role;
use clusteros_init::cluster::k3s::condition::Condition;
use clusteros_init::cluster::k3s::removal::quorum::{self, EtcdMember};
use clusteros_init::cluster::k3s::renewal::certificates::{Certificate, Certificates, Validity};
use clusteros_init::cluster::k3s::renewal::lock::{Cluster, Lock};
use clusteros_init::cluster::k3s::renewal::{Facts, Step, Surroundings};
use clusteros_init::rng::Rng;
use clusteros_init::upgrade::pod_evidence::{Observation, Pods};

use crate::calendar::{DAY, HOUR, Quality, START};
use crate::machine::NAMES;
use crate::world::{Timer, World};

/// What the API answers.
struct Api(Option<Cluster>);

impl Surroundings for Api {
    fn is_clock_confirmed(&mut self) -> bool {
        true
    }

    fn cluster(&mut self) -> Result<Cluster, String> {
        self.0.clone().ok_or_else(|| "no answer".to_owned())
    }
}

fn valid_until(not_after: u64) -> Certificates {
    let validity = Validity { not_before: not_after - 365 * DAY, not_after };
    Certificates { leaves: vec![Certificate { file: "agent/client-kubelet.crt", validity }], authorities: Vec::new() }
}

impl World {
    /// Every certificate expires within the year.
    pub fn first_certificates(&mut self, at: usize) -> Certificates {
        let (stuck, expiry) = self.calendar.stuck_certificate;
        valid_until(if at == stuck { expiry } else { START + 100 * DAY + self.rng.next() % (250 * 24) * HOUR })
    }

    pub fn certificate_expiry(&self, at: usize) -> u64 {
        self.machines[at].disk.certificates.leaves[0].validity.not_after
    }

    pub fn is_k3s_up(&self, at: usize) -> bool {
        self.machines[at].system.as_ref().is_some_and(|it| it.is_k3s_started && it.quality != Quality::BreaksK3s)
            && self.now < self.certificate_expiry(at)
    }

    fn serves(&self, server: usize, at: usize) -> bool {
        self.is_k3s_up(server) && self.has_tunnel(at, server)
    }

    pub fn is_ready(&self, at: usize) -> bool {
        self.is_k3s_up(at) && self.calendar.servers.iter().filter(|server| self.serves(**server, at)).count() >= 2
    }

    /// What a machine makes of the answer of kubectl about its Node.
    pub fn condition(&self, at: usize) -> Condition {
        if self.is_ready(at) {
            return Condition::parse("True|KubeletReady: kubelet is posting ready status\t Ready")
                .expect("a condition");
        }

        let lacks_server = !self.calendar.servers.iter().any(|server| self.sees(at, *server));
        let error = "The connection to the server was refused".to_owned();
        Condition { lacks_api: self.lacks_api(at), ..Condition::unanswered(NAMES[at], error, lacks_server) }
    }

    /// Whether it is a running agent that is not Ready, and each server that it sees refuses a connection.
    pub fn lacks_api(&self, at: usize) -> bool {
        let is_down = |server: usize| !self.sees(at, server) || !self.is_k3s_up(server) && self.has_tunnel(at, server);
        let machine = &self.machines[at];
        !machine.is_server
            && machine.system.is_some()
            && self.calendar.servers.into_iter().all(is_down)
            && !self.is_ready(at)
    }

    /// Whether it is not Ready for another cause than a planned restart.
    pub fn is_out_of_service(&self, at: usize) -> bool {
        !self.is_ready(at) && (!self.machines[at].is_restarting || self.now >= self.certificate_expiry(at))
    }

    pub fn is_needed_by_etcd(&self, at: usize) -> bool {
        let address = |at: usize| Ipv4Addr::new(10, 0, 0, at as u8);
        let member = |server| EtcdMember { address: address(server), is_up: self.serves(server, at), votes: true };
        quorum::is_needed(&self.calendar.servers.map(member), address(at))
    }

    pub fn observe_pods(&self, at: usize) -> Observation {
        let pods = Pods { has_probe: self.machines[at].system().quality != Quality::BreaksPods, ..Pods::default() };
        Observation {
            servers: self.calendar.servers.iter().filter(|server| self.sees(at, **server)).count(),
            pods: if self.is_ready(at) { Ok(pods) } else { Err("no answer".to_owned()) },
        }
    }

    pub fn restart_k3s(&mut self, at: usize) {
        self.log(NAMES[at], "restarts k3s");
        self.audit_restart(at);
        self.machines[at].is_restarting |= self.is_k3s_up(at);
        self.machines[at].system.as_mut().expect("a running machine").is_k3s_started = false;
        self.after(at, Timer::K3sStart, 20..90);
    }

    pub fn k3s_started(&mut self, at: usize) {
        self.log(NAMES[at], "k3s has started");
        if at != self.calendar.stuck_certificate.0 && self.certificate_expiry(at) < self.now + 90 * DAY {
            self.machines[at].disk.certificates = valid_until(self.now + 365 * DAY);
        }
        self.machines[at].is_restarting = false;
        self.machines[at].system.as_mut().expect("a running machine").is_k3s_started = true;
    }

    pub fn renew_certificates(&mut self, at: usize) {
        let down = self.calendar.servers.into_iter().filter(|server| !self.serves(*server, at));
        let servers_down = down.map(|server| NAMES[server].to_owned()).collect();
        let mut api = Api(self.is_ready(at).then(|| Cluster { lock: self.renewal_lock.clone(), servers_down }));
        let (now, role) = (self.now, if self.machines[at].is_server { Role::Server } else { Role::Agent });
        let (disk, system, agent) = self.machines[at].parts();
        let (certificates, since_boot) = (&disk.certificates, now - system.booted);
        let facts = Facts { name: NAMES[at], role, certificates, attempt: disk.renewal, now, since_boot };
        match if system.is_k3s_started { agent.renewal.step(&facts, &mut api) } else { Step::Idle } {
            Step::Idle | Step::Wait(_) => {}
            Step::Restart { lock, attempt } => {
                disk.renewal = Some(attempt);
                if lock.is_some() {
                    self.renewal_lock = Lock { holder: Some(NAMES[at].to_owned()), version: Some(now.to_string()) };
                }
                self.restart_k3s(at);
                self.after(at, Timer::Renewal, 90..120);
            }
            Step::Release(_) => self.renewal_lock.holder = None,
            Step::Finish => disk.renewal = None,
        }
        self.after(at, Timer::Renewal, HOUR..HOUR + 1);
    }
}
