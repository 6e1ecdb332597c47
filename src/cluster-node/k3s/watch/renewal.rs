//! Reads the certificates of k3s, and performs the steps of [`renewal::step`].

use std::fmt::Display;
use std::fs;
use std::path::Path;
use std::time::Duration;

use log::{info, warn};

use super::clock;
use crate::installation::enabled_role;
use crate::kubernetes::{Api, deadline};
use crate::{RunChecks, lease, restart};
use base::Context;
use config::Config;
use findings::Finding;
use k3s_policy::Role;
use k3s_policy::certificates::Certificates;
use k3s_policy::drain::requests;
use k3s_policy::facts::DATA_DIR;
use k3s_policy::renewal::{self, Attempt, Facts, Step, Surroundings};
use node::state::stored::K3S_RENEWAL;
use node::{Paths, files};
use upkeep::lease::{Reason, Urgency};

/// The interval between checks of an obstacle that may last for days.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// The findings about the certificates of k3s. Only root can read those.
pub fn certificate_findings(paths: &Paths, config: Option<&Config>) -> Vec<Finding> {
    let Some(role) = config.and_then(enabled_role) else { return Vec::new() };
    certificates(paths, role).findings(node::clock::unix_time(), K3S_RENEWAL.intact(paths).is_some())
}

fn certificates(paths: &Paths, role: Role) -> Certificates {
    let directory = paths.resolve(Path::new(DATA_DIR));
    Certificates::collect(role, |file| Some(files::read(&directory.join(file)).ok()??.to_string()))
}

/// Performs the next step, while k3s is up. Returns the time until the next call, and a warning if the renewal waits.
pub(super) fn advance(paths: &Paths, config: &Config, role: Role, checks: RunChecks) -> (Duration, Option<String>) {
    let api = if role == Role::Server { Api::of_admin(paths, config) } else { Api::of_kubelet(paths, config) };
    let Ok(Some(api)) = api else { return (LONG_INTERVAL, None) };

    let certificates = certificates(paths, role);
    let now = node::clock::unix_time();
    let attempt = K3S_RENEWAL.intact(paths);
    let facts = Facts { role, certificates: &certificates, attempt, now };
    // Any trial of an earlier restart is over or has failed. So a lease that this node still holds for the certificates
    // is no longer needed.
    lease::release(paths, Reason::Certificates);

    let mut performer = Performer { paths, config, api: &api, checks };
    let unable =
        |cause: &dyn Display| Some(format!("unable to renew the certificates of k3s yet: {cause}; trying again"));
    match renewal::step(&facts, &mut performer) {
        Step::Idle => (LONG_INTERVAL, None),
        Step::Wait(obstacle) => (RETRY_INTERVAL, unable(&obstacle)),
        Step::Restart(attempt) => match performer.restart(attempt) {
            Ok(()) => {
                let expiry = certificates.oldest(now).map(|leaf| leaf.expiry(now)).unwrap_or_default();
                info!("restarting k3s to renew its certificates: {expiry}; pods keep running");
                (SHORT_INTERVAL, None)
            }
            Err(cause) => (RETRY_INTERVAL, unable(&cause)),
        },
        Step::Finish => {
            info!("the certificates of k3s are renewed");
            if let Err(error) = fs::remove_file(paths.k3s_renewal()) {
                warn!("unable to remove {}: {error}; trying again", paths.k3s_renewal().display());
            }
            (LONG_INTERVAL, None)
        }
    }
}

/// Makes the requests of a renewal.
struct Performer<'a> {
    paths: &'a Paths,
    config: &'a Config,
    api: &'a Api,
    checks: RunChecks,
}

impl Performer<'_> {
    fn restart(&self, attempt: Attempt) -> base::Result<()> {
        let path = self.paths.k3s_renewal();
        K3S_RENEWAL.write(self.paths, &attempt).context(path.display())?;
        restart::begin(self.paths, self.config, Reason::Certificates, self.checks).map(drop)
    }
}

impl Surroundings for Performer<'_> {
    fn is_clock_confirmed(&mut self) -> bool {
        clock::is_confirmed(self.paths)
    }

    fn take_lease(&mut self, is_overdue: bool) -> base::Result<()> {
        // With `Urgency::Owner`, a cluster of one or two servers does not wait for a spare server, which it never has.
        let urgency = if is_overdue { Urgency::Overdue } else { Urgency::Owner };
        lease::take(self.paths, self.config, Reason::Certificates, urgency).map(drop).map_err(base::Error::new)
    }

    fn ask_kubernetes(&mut self) -> base::Result<()> {
        match self.api.send(&requests::read_node(&self.api.node), deadline()) {
            // A server with `disable-agent` has no Node.
            Err(error) if !error.is_not_found() => Err(error.into()),
            _ => Ok(()),
        }
    }
}

/// The interval between checks while k3s starts. It also precedes the first check.
pub(super) const SHORT_INTERVAL: Duration = Duration::from_secs(10);

/// The interval between checks at rest.
pub(super) const LONG_INTERVAL: Duration = Duration::from_secs(3600);
