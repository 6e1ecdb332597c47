//! Performs the [`Adoption`]s of this node: waits until the source is removed, fetches its data, and only then has a
//! server point the PersistentVolumes here. Each step may be interrupted and repeated.

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use log::info;

use super::locate;
use super::peers::{Peer, Peers};
use crate::backup::{Lock, inheritance};
use crate::gossip_client::members;
use crate::removal::census;
use crate::removal::client::Servers;
use base::bail;
use base::logging::reason;
use base::text::printable;
use config::Config;
use k3s_policy::removal::census::Presence;
use k3s_policy::removal::messages::{Answer, Request};
use k3s_policy::removal::rebinding::StrandedVolume;
use k3s_policy::removal::record::Stage;
use node::state::copies::{self, ADOPTIONS};
use node::state::expelled;
use node::{Paths, clock};
use upkeep::backup::volume;
use upkeep::copies::adoption::{self, Adoption};
use upkeep::copies::held::{self, Fate, Held};
use upkeep::copies::messages;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A wait ends after this time, so that the node makes its own copy. The agent then starts another.
const MAX_WAIT: Duration = Duration::from_secs(120);
/// The command records the removal after the adoption. If it has not within this time, it was killed.
const RECORD_TIMEOUT: Duration = Duration::from_secs(5 * 60);

enum Removal {
    Done,
    UnderWay,
    NotRecorded,
}

struct Heir<'a> {
    paths: &'a Paths,
    config: &'a Config,
    adoption: Adoption,
}

/// Advances each adoption until it ends, fails or has waited for long. Returns the last failure.
pub(crate) fn advance(paths: &Paths, config: &Config) -> base::Result<()> {
    let mut result = Ok(());
    for adoption in ADOPTIONS.intact(paths).unwrap_or_default() {
        let mut heir = Heir { paths, config, adoption };
        if let Err(cause) = heir.perform() {
            // An adoption that was cancelled needs no message, and an unwritable disk has its own finding.
            drop(heir.publish(&format!("{cause}; trying again")));
            result = Err(cause);
        }
    }
    result
}

impl Heir<'_> {
    fn perform(&mut self) -> base::Result<()> {
        if self.adoption.fetches_first {
            let peers = Peers::read(self.paths)?;
            self.fetch(&peers, &self.copies(&peers)?)?;
            let now = clock::unix_time();
            self.change(|stored| (stored.fetches_first, stored.accepted) = (false, now))?;
        }

        let began = Instant::now();
        loop {
            match self.removal()? {
                Removal::Done => break,
                Removal::NotRecorded if clock::unix_time().abs_diff(self.adoption.accepted) > RECORD_TIMEOUT => {
                    return self.end("stays where it is, because that node is not being removed");
                }
                _ if began.elapsed() > MAX_WAIT => return Ok(()),
                _ => self.change(|_| ())?,
            }
            sleep(POLL_INTERVAL);
        }

        self.learn_volumes()?;
        let peers = Peers::read(self.paths)?;
        let found = self.copies(&peers)?;

        // One volume that cannot be fetched does not hold up the other apps.
        let fetched = self.fetch(&peers, &found);
        self.rebind(&peers, &found)?;
        fetched?;

        for (holder, _) in found {
            peers.ask(holder, &messages::Request::Release(self.adoption.id.clone()))?;
        }
        self.end("has moved to this node")
    }

    fn ask_server(&self, request: &Request) -> base::Result<Answer> {
        let servers = Servers::find(self.paths, &members(self.paths).unwrap_or_default())?;
        let answer = servers.ask(request, std::slice::from_ref(&self.adoption.id));
        answer.map_err(|cause| format!("no server of k3s can do it ({cause})").into())
    }

    fn removal(&self) -> base::Result<Removal> {
        let id = &self.adoption.id;
        if !self.adoption.has_kubernetes {
            let is_member =
                census::read(self.paths)?.hosts.iter().any(|it| it.id == *id && it.presence != Presence::Expelled);
            return Ok(if is_member { Removal::NotRecorded } else { Removal::Done });
        }

        let Answer::Progress(all) = self.ask_server(&Request::Progress(vec![id.clone()]))? else {
            bail!("the server's answer does not fit the request");
        };
        Ok(match all.first() {
            Some(node) if node.is_gone => Removal::Done,
            Some(node) if node.removal.as_ref().is_some_and(|it| it.stage != Stage::Cancelled) => Removal::UnderWay,
            _ => Removal::NotRecorded,
        })
    }

    /// Stores the PersistentVolumes before any is deleted, so that an interrupted exchange can create it again.
    fn learn_volumes(&mut self) -> base::Result<()> {
        if !self.adoption.has_kubernetes {
            return Ok(());
        }

        let Answer::Stranded(all) = self.ask_server(&Request::Stranded(self.adoption.name.clone()))? else {
            bail!("the server's answer does not fit the request");
        };
        for volume in all {
            if self.adoption.volumes.iter().all(|known| known.name() != volume.name()) {
                self.change(|stored| stored.volumes.push(volume))?;
            }
        }
        Ok(())
    }

    /// Each copy with its holder. Fails while a holder is away: another one may have only an older copy.
    fn copies<'p>(&self, peers: &'p Peers) -> base::Result<Vec<(&'p Peer, Held)>> {
        let offers = peers.offers();
        let expelled = expelled::Reader::new(self.paths).read().unwrap_or_default();
        for holder in self.adoption.holders.iter().filter(|holder| expelled.of(&holder.id).is_none()) {
            if offers.iter().all(|(peer, _)| peer.id != holder.id) {
                bail!("{}, which holds its copy, does not answer", holder.name);
            }
        }

        let own = locate::among(&offers).filter(|(_, held)| held.id == self.adoption.id);
        let found = Vec::from_iter(own.map(|(holder, held)| (holder, held.clone())));
        // The last copy may have gone to a new holder, and the one that the command has seen is released then.
        let is_outdated = |held: &Held| matches!(held.fate, Fate::Released(_)) && !self.adoption.holders.is_empty();
        if found.iter().all(|(_, held)| is_outdated(held)) && self.adoption.arrived.is_empty() {
            bail!("no node that answers has its newest copy");
        }
        Ok(found)
    }

    fn fetch(&mut self, peers: &Peers, found: &[(&Peer, Held)]) -> base::Result<()> {
        let copies = Vec::from_iter(found.iter().map(|(_, held)| held));
        let mut failures = Vec::new();

        for (index, volume) in adoption::newest(&copies) {
            let is_stranded = self.adoption.volumes.iter().any(|it| it.path() == Some(volume.path.as_str()));
            if self.adoption.arrived.contains_key(&volume.path) || !(volume.is_present || is_stranded) {
                continue;
            }

            let name = volume::name(&volume.path);
            let (holder, held) = &found[index];
            if copies::are_sources_locked(self.paths) {
                self.publish("waiting for its own backup")?;
            }
            let lock = Lock::for_copies(self.paths)?;
            self.publish(&format!("fetching {name}"))?;
            let arrival = peers.reading(self.config, holder, held).and_then(|settings| {
                let wanted = inheritance::Wanted { adoption: &self.adoption, path: &volume.path, is_stranded };
                inheritance::fetch(self.paths, self.config, &settings, &lock, &wanted)
            });
            match arrival {
                Ok(place) => {
                    info!("{}", printable(&format!("{name} of {} is in {place} now", self.adoption.name)));
                    self.change(|stored| drop(stored.arrived.insert(volume.path.clone(), place)))?;
                }
                Err(cause) => {
                    failures.push(format!("{name}: {cause}").replace("the server of backup.to", &holder.name));
                }
            }
        }
        if failures.is_empty() { Ok(()) } else { Err(failures.join(", and ").into()) }
    }

    fn rebind(&mut self, peers: &Peers, found: &[(&Peer, Held)]) -> base::Result<()> {
        let places = inheritance::settle(self.paths, &self.adoption.arrived);
        let copies = Vec::from_iter(found.iter().map(|(_, held)| held));
        // A volume whose files have not come stays lost: its pod would get an empty directory, or one of this node.
        let is_copied = |it: &&StrandedVolume| it.path().is_some_and(|path| !held::lacks(&copies, path));
        let is_here = |it: &StrandedVolume| it.path().is_some_and(|path| self.paths.resolve(Path::new(path)).exists());
        let relocated = self.adoption.volumes.iter().filter(is_copied).filter_map(|it| it.relocated(&places));
        let moved = Vec::from_iter(relocated.filter(is_here));
        for volume in moved {
            self.publish(&format!("pointing the volume {} here", volume.name()))?;
            match self.ask_server(&Request::Rebind(volume, peers.own_id().clone()))? {
                Answer::Accepted(_) => {}
                _ => bail!("Kubernetes does not know this node yet"),
            }
        }
        Ok(())
    }

    fn publish(&mut self, step: &str) -> base::Result<()> {
        self.change(|stored| stored.step = printable(step))
    }

    /// Changes the stored adoption, which a repeated command may have changed too. Fails if it was cancelled.
    fn change(&mut self, change: impl FnOnce(&mut Adoption)) -> base::Result<()> {
        let mut is_known = false;
        let change = |all: &mut Vec<Adoption>| {
            let Some(stored) = all.iter_mut().find(|it| it.id == self.adoption.id) else { return };
            is_known = true;
            change(stored);
            self.adoption = stored.clone();
        };
        copies::change_adoptions(self.paths, change).map_err(|error| reason(&error))?;
        if is_known { Ok(()) } else { Err("it is cancelled".into()) }
    }

    fn end(&self, outcome: &str) -> base::Result<()> {
        let change = |all: &mut Vec<Adoption>| all.retain(|it| it.id != self.adoption.id);
        copies::change_adoptions(self.paths, change).map_err(|error| reason(&error))?;
        info!("the data of {} {outcome}", printable(&self.adoption.name));
        Ok(())
    }
}
