//! Resolves the DNS name in `discovery.advertise`, and follows its address.
//!
//! Only `node-agent init` and `node-agent start` ask the resolver. They store the address, so no other command waits for
//! DNS, and a node that boots while DNS is down announces its last address.

use std::net::{IpAddr, ToSocketAddrs};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use log::warn;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::files::json::JsonFile;
use crate::{Paths, underlay};
use base::logging::reason;
use config::{Advertise, Config};
use mesh::Subnet;

/// How long `node-agent init` waits for the resolver. The rest of the boot waits for that command.
const INIT_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval between lookups. The records of dynamic DNS usually live for a minute.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(20);

pub(super) const FILE: JsonFile<Stored> =
    JsonFile::new(Paths::advertised_json, "the advertised name has no address until DNS answers");

/// The content of advertised.json.
#[derive(Deserialize, Serialize)]
pub(super) struct Stored {
    name: String,
    address: IpAddr,
}

/// The address of the name, or why it has none.
type Lookup = base::Result<IpAddr>;

/// Sets the address of the advertised name in `config` to the stored one.
pub(super) fn recall(paths: &Paths, config: &mut Config) {
    let Some(Advertise::Name { name, address }) = &mut config.discovery.advertise else { return };
    *address = FILE.intact(paths).filter(|stored| stored.name == *name).map(|stored| stored.address);
}

/// Resolves the name in `config` once. A failure is only logged.
pub fn resolve(paths: &Paths, config: &mut Config) {
    let Some(name) = config.discovery.advertised_name().map(str::to_owned) else { return };
    let known = config.discovery.advertised_address();
    let subnet = config.networking.subnet;

    // The resolver has no timeout, so it runs in a thread. A thread that cannot be started counts as no answer.
    let (sender, receiver) = mpsc::channel();
    drop(thread::Builder::new().spawn(move || sender.send(look_up(&name, known, subnet))));
    let lookup = receiver.recv_timeout(INIT_TIMEOUT).unwrap_or_else(|_| Err("no answer".into()));

    if let Some(warning) = apply(paths, config, lookup) {
        warn!("{warning}");
    }
    crate::files::writer::flush();
}

/// Resolves the name periodically until it is dropped.
pub struct Follower {
    lookups: watch::Receiver<Option<Lookup>>,
    /// Why the last lookup has failed, with advice.
    pub warning: Option<String>,
}

impl Follower {
    /// Starts the lookups, if `config` has a name.
    pub fn start(config: &Config) -> Follower {
        let (sender, lookups) = watch::channel(None);
        if let Some(name) = config.discovery.advertised_name() {
            let known = config.discovery.advertised_address();
            let subnet = config.networking.subnet;
            tokio::spawn(repeat_lookups(name.to_owned(), known, subnet, sender));
        }
        Follower { lookups, warning: None }
    }

    /// Waits until a lookup has another result than the one before. Cancel-safe.
    pub async fn changed(&mut self) {
        if self.lookups.changed().await.is_err() {
            std::future::pending().await
        }
    }

    /// Applies the last lookup to `config`.
    pub fn apply(&mut self, paths: &Paths, config: &mut Config) {
        let Some(lookup) = self.lookups.borrow().clone() else { return };
        self.warning = apply(paths, config, lookup);
        if let Some(warning) = &self.warning {
            warn!("{warning}");
        }
    }
}

async fn repeat_lookups(
    name: String,
    mut known: Option<IpAddr>,
    subnet: Subnet,
    lookups: watch::Sender<Option<Lookup>>,
) {
    while !lookups.is_closed() {
        let name = name.clone();
        if let Ok(lookup) = spawn_blocking(move || look_up(&name, known, subnet)).await {
            if let Ok(address) = &lookup {
                known = Some(*address);
            }
            lookups.send_if_modified(|last| {
                let has_changed = last.as_ref() != Some(&lookup);
                *last = Some(lookup);
                has_changed
            });
        }
        sleep(LOOKUP_INTERVAL).await;
    }
}

/// Stores a new address, and sets it in `config`. Returns the warning for a failed lookup.
fn apply(paths: &Paths, config: &mut Config, lookup: Lookup) -> Option<String> {
    let Some(Advertise::Name { name, address }) = &mut config.discovery.advertise else { return None };
    let found = match lookup {
        Ok(found) => found,
        Err(cause) => {
            let meanwhile = address.map_or("its host's own address".to_owned(), |last| format!("{last}, as before"));
            return Some(format!(
                "unable to resolve {name} (NODE_ADVERTISE): {cause}; this node announces {meanwhile}, and tries again"
            ));
        }
    };

    if *address != Some(found) {
        *address = Some(found);
        let paths = paths.clone();
        let stored = Stored { name: name.clone(), address: found };
        crate::files::writer::write(paths.advertised_json(), move || {
            FILE.write(&paths, &stored).map_err(|error| {
                let path = paths.advertised_json();
                format!("unable to write {}: {error}; the next start resolves {} again", path.display(), stored.name)
            })
        });
    }
    None
}

fn look_up(name: &str, known: Option<IpAddr>, subnet: Subnet) -> Lookup {
    let found = (name, 0).to_socket_addrs().map_err(|error| reason(&error))?;
    let found: Vec<IpAddr> = found.map(|at| at.ip().to_canonical()).collect();
    choose(&found, known, underlay::has_lan_address(IpAddr::is_ipv4), subnet)
}

/// Chooses among the addresses of a name. Prefers IPv4 if this host has IPv4, and otherwise IPv6. Within a family it
/// prefers the `known` address, since a name server may rotate its answers.
fn choose(found: &[IpAddr], known: Option<IpAddr>, has_ipv4: bool, subnet: Subnet) -> Lookup {
    let usable = found.iter().copied().filter(|address| underlay::reachable(address) && !subnet.contains(*address));
    let best = usable.min_by_key(|address| {
        let is_other_family = address.is_ipv4() != has_ipv4;
        let is_new = Some(*address) != known;
        (is_other_family, is_new, *address)
    });
    best.ok_or_else(|| match found.first() {
        Some(address) => format!("other nodes cannot reach its address {address}").into(),
        None => "it has no address".into(),
    })
}

#[cfg(test)]
mod tests {
    use super::{Subnet, choose};

    #[test]
    fn a_usable_address_is_chosen_and_kept() {
        let chosen = |found: &[&str], known: &str, has_ipv4| {
            let found: Vec<_> = found.iter().map(|address| address.parse().unwrap()).collect();
            choose(&found, known.parse().ok(), has_ipv4, Subnet::DEFAULT).map_or_else(String::from, |at| at.to_string())
        };
        let all = ["127.0.1.1", "10.42.0.1", "2001:db8::1", "192.0.2.2", "192.0.2.1"];
        assert_eq!(chosen(&all, "", true), "192.0.2.1");
        assert_eq!(chosen(&all, "192.0.2.2", true), "192.0.2.2");
        assert_eq!(chosen(&all, "192.0.2.9", true), "192.0.2.1");
        assert_eq!(chosen(&all, "192.0.2.2", false), "2001:db8::1");
        assert_eq!(chosen(&all[..2], "", true), "other nodes cannot reach its address 127.0.1.1");
    }
}
