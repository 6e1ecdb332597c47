//! Performs the stages of a [restore of a whole node](upkeep::backup::node_restore), once its settings are applied.

use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use log::{info, warn};

use super::download::{self, Download, Failure};
use super::lock::Lock;
use super::restic::Restic;
use super::{manifest, placement, repository, roll_call, sources};
use crate::copies::locate;
use crate::membership::control;
use base::logging::reason;
use base::text::printable;
use base::{Context, Error};
use cluster::membership::Command;
use config::Config;
use config::backup::Destination;
use k3s_policy::Role;
use mesh::NodeId;
use network::report::Document;
use node::Paths;
use node::state::backup::{KEPT, Settings};
use node::state::node_restore::{self, FILE};
use node::state::{copies, local_node};
use upkeep::backup::copy::Snapshot;
use upkeep::backup::node_restore::{FromCopy, Intent, Item, ItemState, Living, Stage};
use upkeep::backup::{line, volume};

/// The wait for the tunnels to the living members, one of which may hold a newer copy.
const TUNNEL_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The outcome of one attempt at a stage.
enum Progress {
    /// The stage has ended, and the given stage follows.
    Next(Stage),
    /// The stage waits for the described condition, which is cheap to poll.
    Waits(String),
    /// Some files are missing, and k3s must not start without them unless the owner says so.
    Lacks(Vec<String>),
}

/// Why an item stays missing.
enum Obstacle {
    /// The cause, such as an unreachable repository, affects all items.
    General(Error),
    /// The item's disk is missing, unwritable or too full.
    Disk(Error),
    /// The item's backup is damaged or too large, and is not tried again.
    Backup(Error),
}

/// This node, while it takes the place of the node whose backup it restores.
struct Successor<'a> {
    paths: &'a Paths,
    config: &'a Config,
    lock: &'a Lock,
    intent: Intent,
}

/// Performs the stages until one waits or fails. `remove` removes a member from the cluster.
pub(crate) fn advance(
    paths: &Paths,
    config: &Config,
    lock: &Lock,
    remove: impl Fn(&NodeId) -> base::Result<()>,
) -> base::Result<()> {
    let Some(intent) = node_restore::unfinished(paths) else { return Ok(()) };
    let mut successor = Successor { paths, config, lock, intent };

    match successor.perform_stages(remove) {
        Ok(Progress::Next(_)) => Ok(()),
        Ok(Progress::Waits(cause)) => successor.store_obstacle(cause),
        Ok(Progress::Lacks(causes)) => {
            let cause = format!("{}; 'node-agent restore --cancel' gives up the missing files", causes.join(", and "));
            successor.store_obstacle(cause.clone())?;
            Err(cause.into())
        }
        Err(cause) => {
            successor.store_obstacle(format!("{cause}; trying again"))?;
            Err(cause)
        }
    }
}

impl Successor<'_> {
    /// Performs the stages until one does not end, and returns the progress of the last one.
    fn perform_stages(&mut self, remove: impl Fn(&NodeId) -> base::Result<()>) -> base::Result<Progress> {
        if node_restore::pending_path(self.paths).exists() {
            return Ok(Progress::Waits("its settings are not applied yet; start this node again".to_owned()));
        }
        let name = local_node::name(self.config)?;
        if name != self.intent.name {
            return Ok(Progress::Waits(format!("this node is named {name}; change NODE_NAME or discovery.node_name")));
        }

        loop {
            let progress = match self.intent.stage {
                Stage::Files => self.restore_files()?,
                Stage::Cluster => self.take_place(&remove)?,
                Stage::Etcd => self.restore_etcd()?,
                Stage::Done => break,
            };
            let Progress::Next(stage) = progress else { return Ok(progress) };

            self.intent.stage = stage;
            self.intent.obstacle = None;
            self.store()?;
        }

        placement::remove_or_warn(&etcd_staging_directory(self.paths));
        info!("this node is the successor of {name}");
        Ok(Progress::Next(Stage::Done))
    }

    /// Logs and stores why the stage has not ended, unless the same obstacle is stored already.
    fn store_obstacle(&mut self, obstacle: String) -> base::Result<()> {
        if self.intent.obstacle.as_ref() == Some(&obstacle) {
            return Ok(());
        }

        info!("the restore waits: {}", printable(&obstacle));
        self.intent.obstacle = Some(obstacle);
        self.store()
    }

    fn require_intent(&self) -> base::Result<()> {
        if !FILE.path(self.paths).exists() {
            return Err("it is cancelled".into());
        }
        Ok(())
    }

    fn store(&self) -> base::Result<()> {
        self.require_intent()?;
        FILE.write(self.paths, &self.intent).map_err(|error| failed(&FILE.path(self.paths), &error))
    }

    /// The settings of the repository that has `snapshot`.
    fn settings(&self, snapshot: &Snapshot) -> base::Result<Settings> {
        if let Some(FromCopy { holder, source, snapshots }) = &self.intent.copy
            && snapshots.contains(&snapshot.id)
        {
            let mut copies =
                locate::predecessor(self.paths, self.config, source.as_str()).into_iter().map(|(_, it)| it);
            let copy = copies.find(|settings| settings.holder() == Some(holder));
            let remedy = format!("start it, or take the backups by 'node-agent restore {}'", self.intent.name);
            return copy.ok_or_else(|| format!("{holder}, which holds the copy, does not answer; {remedy}").into());
        }

        let settings = Settings::of(self.paths, self.config)?;
        settings.ok_or_else(|| "backups are off; set backup.to and backup.password".into())
    }

    /// The other nodes that gossip shows alive.
    fn roll_call(&self) -> Vec<Living> {
        let key = manifest::gossip_key(self.paths).unwrap_or_default();
        roll_call::living(&self.intent.addresses, &key, repository::own_id(self.paths, self.config).as_deref())
    }

    /// Looks for the predecessor's copy once, as soon as a member answers. The command could not: only a member reads it.
    fn seek_copy(&mut self) -> base::Result<()> {
        if self.intent.seeks_after.is_none() || copies::exemption(self.paths, self.config).is_some() {
            return Ok(());
        }

        drop(self.lock.step("looking for a newer copy".to_owned(), 0));
        let living = self.roll_call();
        let has_tunnels = |connected: Vec<Living>| living.iter().all(|it| connected.contains(it));
        let began = Instant::now();
        while !has_tunnels(self.connected()) && began.elapsed() < TUNNEL_TIMEOUT {
            sleep(POLL_INTERVAL);
        }

        if self.connected().is_empty() {
            return Ok(());
        }

        if let Err(cause) = self.take_newer() {
            warn!("unable to read the copy of {}: {cause}; taking its backups", self.intent.name);
        }
        self.intent.seeks_after = None;
        self.store()
    }

    fn take_newer(&mut self) -> base::Result<()> {
        let found = locate::predecessor(self.paths, self.config, &self.intent.series).into_iter().next();
        let Some((held, settings)) = found else { return Ok(()) };
        let all = Restic::new(self.paths, &settings, Some(self.lock))?.snapshots()?;
        let present = held.contents.iter().flat_map(|it| &it.volumes).filter(|it| it.is_present);
        let directories = Vec::from_iter(present.map(|it| it.path.as_str()));

        let snapshots = self.intent.take_newer(&line::last_written(&all).unwrap_or_default(), &directories);
        let holder = settings.holder().unwrap_or_default().to_owned();
        self.intent.copy = Some(FromCopy { holder, source: held.id, snapshots });
        Ok(())
    }

    /// Restores all missing items. One item's failure does not stop the others.
    fn restore_files(&mut self) -> base::Result<Progress> {
        self.seek_copy()?;

        let mut causes = Vec::new();
        let mut last_source = None;
        for index in 0..self.intent.items.len() {
            // Each step works on a copy of the item, which is stored if it has changed. An item may take several steps.
            while self.intent.items[index].is_missing() {
                let mut item = self.intent.items[index].clone();
                let result = self.step(&mut item, &mut last_source);
                let name = volume::name(&item.target);
                let replaces = item.replaces;
                if self.intent.items[index] != item {
                    self.intent.items[index] = item;
                    self.store()?;
                }

                let (cause, remedy) = match result {
                    Ok(()) => continue,
                    Err(Obstacle::General(cause)) => return Err(cause),
                    Err(Obstacle::Disk(cause)) if replaces => {
                        (cause, "remove the earlier restore's files of it".to_owned())
                    }
                    Err(Obstacle::Disk(cause)) => (cause, "attach a disk that has room".to_owned()),
                    Err(Obstacle::Backup(cause)) => {
                        (cause, format!("try 'node-agent restore --volume {name}' with --at"))
                    }
                };
                causes.push(format!("{name} is not restored: {cause}; {remedy}"));
                break;
            }
        }
        Ok(if causes.is_empty() { Progress::Next(Stage::Cluster) } else { Progress::Lacks(causes) })
    }

    /// Performs the next step of an item that is missing. `last_source` is where the last download came from, if that
    /// has succeeded.
    fn step(&self, item: &mut Item, last_source: &mut Option<Destination>) -> Result<(), Obstacle> {
        let target = self.paths.resolve(Path::new(&item.target));
        let unwritable = |error| Obstacle::Disk(failed(&target, &error));
        sources::require_disk(self.paths, self.config, &target).map_err(Obstacle::Disk)?;
        let fetched = placement::fetched(&target, &item.snapshot);
        placement::adopt_former_stage(&fetched).map_err(unwritable)?;

        if item.is_fetched() {
            // The download may be gone, because `restore --volume` uses the same staging directory. Unless its files
            // have reached the target, the item is fetched again.
            if !fetched.exists() && (item.replaces || !placement::has_any_file(&target).map_err(unwritable)?) {
                item.state = ItemState::Wanted;
                return Ok(());
            }
            return put_in_place(item, &fetched, &target).map_err(|error| Obstacle::General(failed(&target, &error)));
        }

        if !item.replaces && item.target != KEPT && placement::has_files(&target).map_err(unwritable)? {
            item.state = ItemState::Skipped;
            item.failure = None;
            return Ok(());
        }
        // A failed item is not retried, because each attempt would download the whole snapshot again.
        if let Some(cause) = &item.failure {
            return Err(Obstacle::Backup(cause.as_str().into()));
        }

        let settings = self.settings(&item.snapshot).map_err(Obstacle::General)?;
        let restic = Restic::new(self.paths, &settings, Some(self.lock)).map_err(Obstacle::General)?;
        // Each start of restic derives its key, which takes as long as the download of a small volume.
        if last_source.take().as_ref() != Some(&settings.backup.to) {
            restic.probe().map_err(|error| Obstacle::General(error.into()))?;
        }
        let download = Download { snapshot: &item.snapshot, inner: "", fetched: &fetched, target: &target };
        let cause = match download.perform(&restic, self.lock, None) {
            Ok(_) if download::is_cut(&item.snapshot, &fetched) => format!(
                "'restic repair' has cut files of its backup short, which is in {}; 'node-agent restore --volume {}' \
                 takes it as it is",
                fetched.display(),
                volume::name(&item.target)
            ),
            Ok(warning) => {
                *last_source = Some(settings.backup.to.clone());
                item.state = ItemState::Fetched;
                item.warning = warning.or(item.warning.take());
                return Ok(());
            }
            Err(Failure::Repository(cause)) => return Err(Obstacle::General(cause)),
            Err(Failure::Disk(cause)) => return Err(Obstacle::Disk(cause)),
            Err(Failure::Damaged(missing)) => download.salvage(&missing),
            Err(failure @ Failure::TooLarge) => Error::from(failure).to_string(),
        };
        item.failure = Some(cause.clone());
        Err(Obstacle::Backup(cause.into()))
    }

    /// Removes the predecessor from the living cluster, or prepares a new cluster.
    fn take_place(&mut self, remove: impl Fn(&NodeId) -> base::Result<()>) -> base::Result<Progress> {
        drop(self.lock.step("looking for the cluster".to_owned(), 0));
        let own_id = repository::own_id(self.paths, self.config);
        let runs_k3s = self.config.is_k3s_enabled();
        let connected = self.connected();
        let mut living = self.roll_call();
        living.extend(connected.clone());

        if let Some(cause) = self.intent.objection(&living).or_else(|| self.intent.wait(&connected, runs_k3s)) {
            return Ok(Progress::Waits(cause));
        }

        // No member may have answered while the files were fetched.
        self.seek_copy()?;
        if self.intent.items.iter().any(Item::is_missing) {
            return Ok(Progress::Next(Stage::Files));
        }

        if self.intent.is_new_cluster || connected.is_empty() {
            if !runs_k3s {
                return Ok(Progress::Next(Stage::Done));
            }
            self.fetch_etcd()?;
            return Ok(Progress::Next(Stage::Etcd));
        }

        let members = match control::ask(self.paths, &Command::Progress) {
            Ok(reply) => reply.progress,
            Err(error) => return Ok(Progress::Waits(format!("node-agent does not answer: {error}"))),
        };

        // A node of a version before the membership ledger never sends the list of members, so it is not waited for.
        let is_older = |peer: &Living| members.nodes.iter().any(|it| it.older && it.name == peer.name);
        if !members.is_synced && !connected.iter().all(is_older) {
            return Ok(Progress::Waits("no member has sent the list of the members yet".to_owned()));
        }

        for member in members.nodes.iter().filter(|member| member.name == self.intent.name) {
            if Some(member.node_id.as_str()) != own_id.as_deref() {
                self.require_intent()?;
                drop(self.lock.step(format!("removing the earlier {}", member.name), 0));
                remove(&member.node_id).with_context(|| format!("'node-agent remove {}'", member.node_id))?;
            }
        }
        Ok(Progress::Next(Stage::Done))
    }

    /// The members whose tunnel is up.
    fn connected(&self) -> Vec<Living> {
        let peers = Document::read(self.paths).ok().flatten().map(|report| report.peers).unwrap_or_default();
        let peers = peers.into_iter().filter(|it| it.connected && it.status == cluster::Status::Alive.word());
        let peers = peers.filter(|it| it.verified);
        peers.map(|it| Living { is_server: it.k3s.as_deref() == Some(Role::Server.word()), name: it.name }).collect()
    }

    /// Fetches the snapshot of etcd, and requests its restore before k3s may start.
    fn fetch_etcd(&self) -> base::Result<()> {
        let snapshot = self.intent.etcd.as_ref().ok_or("its backups have no snapshot of etcd")?;
        let settings = self.settings(snapshot)?;
        let staging = etcd_staging_directory(self.paths);
        let restic = Restic::new(self.paths, &settings, Some(self.lock))?;
        restic.probe()?;

        download::fetch(&restic, self.lock, snapshot, &staging.join("etcd")).map_err(|failure| match failure {
            Failure::Damaged(_) | Failure::TooLarge => {
                let cause = Error::from(failure);
                let name = &self.intent.name;
                format!("etcd: {cause}; 'node-agent restore {name} --new-cluster --at DATE' takes an earlier one")
            }
            failure => format!("etcd: {}", Error::from(failure)),
        })?;
        k3s::etcd::restore_saved(self.paths, &staging.join("etcd"))?;
        Ok(())
    }

    fn restore_etcd(&self) -> base::Result<Progress> {
        let is_restored = k3s::etcd::restore_saved(self.paths, &etcd_staging_directory(self.paths).join("etcd"))?;
        if is_restored {
            Ok(Progress::Next(Stage::Done))
        } else {
            Ok(Progress::Waits("the unit k3s restores etcd; 'initctl status k3s' shows its step".to_owned()))
        }
    }
}

pub(super) fn etcd_staging_directory(paths: &Paths) -> PathBuf {
    node_restore::directory(paths).join(".restoring")
}

/// Performs the next step of an item that is fetched.
fn put_in_place(item: &mut Item, fetched: &Path, target: &Path) -> std::io::Result<()> {
    if item.replaces {
        if let Some(aside) = placement::set_aside(target)? {
            info!("the files of the earlier restore are in {}; remove them when all is well", aside.display());
        }
        item.replaces = false;
        return Ok(());
    }

    placement::move_in(fetched, target)?;
    info!("restored {}", printable(&item.described()));
    item.state = ItemState::Restored;
    Ok(())
}

fn failed(path: &Path, error: &std::io::Error) -> Error {
    format!("{}: {}", path.display(), reason(error)).into()
}
