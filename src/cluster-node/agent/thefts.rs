//! The task that adds this node's secrets to the [thefts](mesh::thefts), and shuts or opens the ports of Kubernetes.

use std::time::Duration;

use tokio::time::timeout;

use crate::membership::control;
use cluster::membership::Command;
use mesh::thefts::{Digest, Secrets};
use node::files::watch::FileWatch;
use node::state::{backup, thefts};
use node::task::{self, Task};
use node::{Host, Paths};

/// The interval between checks once there is a theft. k3s writes its CAs some seconds after its start, into
/// directories that need not exist before.
const INTERVAL: Duration = Duration::from_secs(5);
/// The interval without a theft. It only covers a watch that has failed.
const IDLE_INTERVAL: Duration = Duration::from_secs(600);

/// Runs for ever.
pub(crate) async fn run(paths: Paths) {
    let triggers = FileWatch::new(&thefts::triggers(&paths));
    let witness = Witness { triggers, interval: Duration::ZERO, was_shut: None };
    task::repeat(paths, witness).await;
}

struct Witness {
    triggers: FileWatch,
    interval: Duration,
    was_shut: Option<bool>,
}

impl Task for Witness {
    async fn wait(&mut self, paths: &Paths) -> Host {
        drop(timeout(self.interval, self.triggers.changed()).await);
        Host::new(paths)
    }

    fn look(&mut self, host: &Host) {
        let paths = &host.paths;
        let is_shut = thefts::shuts_kubernetes(paths);
        if self.was_shut != Some(is_shut) {
            self.was_shut = Some(is_shut);
            network::firewall::reload();
        }

        let is_imported = k3s::earlier_thefts(paths)
            .into_iter()
            .all(|(node, k3s)| control::ask(paths, &Command::ImportTheft { node, k3s }).is_ok());

        let known = thefts::read(paths);
        let is_at_rest = known.is_empty() && is_imported && !is_shut;
        self.interval = if is_at_rest { IDLE_INTERVAL } else { INTERVAL };
        if known.is_empty() {
            return;
        }

        let secrets = own_secrets(host);
        let mut completed = known.clone();
        completed.testify(&secrets);
        if completed != known {
            // After a failure the next check asks again.
            drop(control::ask(paths, &Command::Testify { secrets }));
        }
    }
}

fn own_secrets(host: &Host) -> Secrets {
    let settings = host.config().ok().and_then(|config| config.backup().ok().flatten());
    Secrets {
        k3s: thefts::credentials(&host.paths),
        password: settings.map(|settings| Digest::of(settings.password.as_str())),
        used_password: backup::FILE.intact(&host.paths).and_then(|state| state.password),
    }
}
