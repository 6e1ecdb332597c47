//! Performs the stages of a [restore of a whole node](upkeep::backup::node_restore), once its settings are in force.

use std::fs;
use std::path::Path;

use log::info;

use super::download::{self, Failure};
use super::lock::Lock;
use super::restic::Restic;
use super::{manifest, placement, repository, roll_call, sources};
use crate::membership::control;
use base::logging::reason;
use cluster::membership::Command;
use config::Config;
use k3s_policy::Role;
use mesh::NodeId;
use node::Paths;
use node::report::Document;
use node::state::backup::{KEPT, Settings};
use node::state::local_node;
use node::state::node_restore::{self, FILE};
use upkeep::backup::node_restore::{Intent, Item, ItemState, Living, Stage};
use upkeep::backup::volume;

/// Why a stage has not ended.
enum Obstacle {
    /// It waits for something that is cheap to look at.
    Wait(String),
    /// It has failed, and is repeated after a pause.
    Failure(String),
    /// Some files are missing, and k3s must not start without them unless the owner says so.
    Missing(Vec<String>),
}

impl From<String> for Obstacle {
    fn from(cause: String) -> Obstacle {
        Obstacle::Failure(cause)
    }
}

struct Successor<'a> {
    paths: &'a Paths,
    config: &'a Config,
    lock: &'a Lock,
    intent: Intent,
}

/// Goes on as far as it can. `remove` removes a member. The error is that of a stage which has failed.
pub(crate) fn advance(
    paths: &Paths,
    config: &Config,
    lock: &Lock,
    remove: impl Fn(&NodeId) -> Result<(), String>,
) -> Result<(), String> {
    let Some(intent) = node_restore::unfinished(paths) else { return Ok(()) };
    let mut successor = Successor { paths, config, lock, intent };

    let (obstacle, result) = match successor.finish(remove) {
        Ok(()) => return Ok(()),
        Err(Obstacle::Wait(cause)) => (cause, Ok(())),
        Err(Obstacle::Failure(cause)) => (format!("{cause}; trying again"), Err(cause)),
        Err(Obstacle::Missing(causes)) => {
            let cause = format!("{}; 'node-agent restore --cancel' gives up the missing files", causes.join(", and "));
            (cause.clone(), Err(cause))
        }
    };
    if successor.intent.obstacle.as_ref() != Some(&obstacle) {
        info!("the restore waits: {obstacle}");
        successor.intent.obstacle = Some(obstacle);
        successor.store()?;
    }
    result
}

impl Successor<'_> {
    fn finish(&mut self, remove: impl Fn(&NodeId) -> Result<(), String>) -> Result<(), Obstacle> {
        if node_restore::pending_path(self.paths).exists() {
            return Err(Obstacle::Wait("its settings are not in force yet; start this node again".to_owned()));
        }
        let name = local_node::name(self.config).map_err(|failure| failure.text)?;
        if name != self.intent.name {
            return Err(Obstacle::Wait(format!("this node is named {name}; change NODE_NAME or discovery.node_name")));
        }

        loop {
            self.intent.stage = match self.intent.stage {
                Stage::Files => self.restore_files().map(|()| Stage::Cluster)?,
                Stage::Cluster => self.take_place(&remove)?,
                Stage::Etcd => self.restore_etcd().map(|()| Stage::Done)?,
                Stage::Done => break,
            };
            self.intent.obstacle = None;
            self.store()?;
        }
        drop(fs::remove_dir_all(self.etcd_stage()));
        info!("this node is the successor of {name}");
        Ok(())
    }

    fn require_intent(&self) -> Result<(), String> {
        FILE.path(self.paths).exists().then_some(()).ok_or_else(|| "it is cancelled".to_owned())
    }

    fn store(&self) -> Result<(), String> {
        self.require_intent()?;
        FILE.write(self.paths, &self.intent).map_err(|error| failed(&FILE.path(self.paths), &error))
    }

    fn settings(&self) -> Result<Settings, String> {
        let settings = Settings::of(self.paths, self.config)?;
        settings.ok_or_else(|| "backups are off; set backup.to and backup.password".to_owned())
    }

    /// One item's failure does not stop the others.
    fn restore_files(&mut self) -> Result<(), Obstacle> {
        let settings = self.settings()?;
        let restic = Restic::new(self.paths, &settings, Some(self.lock))?;

        let mut causes = Vec::new();
        for index in 0..self.intent.items.len() {
            while let Some(mut item) = self.intent.items.get(index).filter(|item| item.is_missing()).cloned() {
                let result = self.step(&restic, &mut item);
                let name = volume::name(&item.target);
                let replaces = item.replaces;
                if let Some(stored) = self.intent.items.get_mut(index).filter(|stored| **stored != item) {
                    *stored = item;
                    self.store()?;
                }

                let (cause, remedy) = match result {
                    Ok(()) => continue,
                    Err(Failure::Repository(cause)) => return Err(Obstacle::Failure(cause)),
                    Err(Failure::Disk(cause)) if replaces => {
                        (cause, "remove the earlier restore's files of it".to_owned())
                    }
                    Err(Failure::Disk(cause)) => (cause, "attach a disk that has room".to_owned()),
                    Err(Failure::Backup(cause)) => {
                        (cause, format!("try 'node-agent restore --volume {name}' with --at"))
                    }
                };
                causes.push(format!("{name} is not restored: {cause}; {remedy}"));
                break;
            }
        }
        if causes.is_empty() { Ok(()) } else { Err(Obstacle::Missing(causes)) }
    }

    /// Performs the next step of an item that is missing.
    fn step(&self, restic: &Restic, item: &mut Item) -> Result<(), Failure> {
        let target = self.paths.resolve(Path::new(&item.target));
        let unwritable = |error| Failure::Disk(failed(&target, &error));
        sources::require_disk(self.paths, self.config, &target).map_err(Failure::Disk)?;
        let fetched = placement::fetched(&target, &item.snapshot.path);

        if item.is_fetched() {
            // `restore --volume` uses the same stage.
            if !fetched.exists() && (item.replaces || !placement::has_any_file(&target).map_err(unwritable)?) {
                item.state = ItemState::Wanted;
                return Ok(());
            }
            // The next item would empty the stage, so a failure here holds up all.
            return put_in_place(item, &fetched, &target).map_err(|error| Failure::Repository(failed(&target, &error)));
        }
        if !item.replaces && item.target != KEPT && placement::has_files(&target).map_err(unwritable)? {
            item.state = ItemState::Skipped;
            item.failure = None;
            return Ok(());
        }
        // Each attempt would download all of it again.
        if let Some(cause) = &item.failure {
            return Err(Failure::Backup(cause.clone()));
        }

        restic.probe().map_err(|error| Failure::Repository(error.into()))?;
        let result = download::fetch(restic, self.lock, &item.snapshot, &fetched);
        match &result {
            Ok(()) => {
                item.snapshot = download::judged(&item.snapshot, &fetched);
                item.state = ItemState::Fetched;
            }
            Err(Failure::Backup(cause)) => item.failure = Some(cause.clone()),
            Err(_) => {}
        }
        result
    }

    /// Returns the next stage.
    fn take_place(&self, remove: impl Fn(&NodeId) -> Result<(), String>) -> Result<Stage, Obstacle> {
        drop(self.lock.step("looking for the cluster".to_owned(), 0));
        let own_id = repository::own_id(self.paths, self.config);
        let runs_k3s = self.config.is_k3s_enabled();
        let key = manifest::gossip_key(self.paths).unwrap_or_default();
        let connected = self.connected();
        let mut living = roll_call::living(&self.intent.addresses, &key, own_id.as_deref());
        living.extend(connected.clone());
        if let Some(cause) = self.intent.objection(&living).or_else(|| self.intent.wait(&connected, runs_k3s)) {
            return Err(Obstacle::Wait(cause));
        }

        if self.intent.is_new_cluster || connected.is_empty() {
            return Ok(if runs_k3s { self.fetch_etcd().map(|()| Stage::Etcd)? } else { Stage::Done });
        }
        let reply = control::ask(self.paths, &Command::Progress);
        let members = reply.map_err(|error| Obstacle::Wait(format!("node-agent does not answer: {error}")))?;
        // A node of a version before the ledger never sends one.
        let is_older = |peer: &Living| members.progress.nodes.iter().any(|it| it.older && it.name == peer.name);
        if !members.progress.is_synced && !connected.iter().all(is_older) {
            return Err(Obstacle::Wait("no member has sent the list of the members yet".to_owned()));
        }

        for member in members.progress.nodes.iter().filter(|member| member.name == self.intent.name) {
            if Some(member.node_id.as_str()) != own_id.as_deref() {
                self.require_intent()?;
                drop(self.lock.step(format!("removing the earlier {}", member.name), 0));
                remove(&member.node_id).map_err(|cause| format!("'node-agent remove {}': {cause}", member.node_id))?;
            }
        }
        Ok(Stage::Done)
    }

    /// The members whose tunnel is up.
    fn connected(&self) -> Vec<Living> {
        let peers = Document::read(self.paths).ok().flatten().map(|report| report.peers).unwrap_or_default();
        let peers = peers.into_iter().filter(|it| it.connected && it.status == cluster::Status::Alive.word());
        let peers = peers.filter(|it| it.verified);
        peers.map(|it| Living { is_server: it.k3s.as_deref() == Some(Role::Server.word()), name: it.name }).collect()
    }

    fn etcd_stage(&self) -> std::path::PathBuf {
        node_restore::directory(self.paths).join(".restoring")
    }

    /// Fetches the snapshot, and orders its restore before k3s may start.
    fn fetch_etcd(&self) -> Result<(), String> {
        let snapshot = self.intent.etcd.as_ref().ok_or("its backups have no snapshot of etcd")?;
        let settings = self.settings()?;
        let stage = self.etcd_stage();
        let restic = Restic::new(self.paths, &settings, Some(self.lock))?;
        restic.probe()?;
        download::fetch(&restic, self.lock, snapshot, &stage.join("etcd")).map_err(|failure| match failure {
            Failure::Backup(cause) => {
                let name = &self.intent.name;
                format!("etcd: {cause}; 'node-agent restore {name} --new-cluster --at DATE' takes an earlier one")
            }
            failure => format!("etcd: {}", String::from(failure)),
        })?;
        k3s::etcd::restore_saved(self.paths, &stage.join("etcd"))?;
        Ok(())
    }

    fn restore_etcd(&self) -> Result<(), Obstacle> {
        match k3s::etcd::restore_saved(self.paths, &self.etcd_stage().join("etcd")).map_err(String::from)? {
            true => Ok(()),
            false => Err(Obstacle::Wait("the unit k3s restores etcd; 'initctl status k3s' shows its step".to_owned())),
        }
    }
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
    info!("restored {}", item.described());
    item.state = ItemState::Restored;
    Ok(())
}

fn failed(path: &Path, error: &std::io::Error) -> String {
    format!("{}: {}", path.display(), reason(error))
}
