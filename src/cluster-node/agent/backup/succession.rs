//! Performs the stages of a [restore of a whole node](appliance::backup::succession), once its settings are in force.

use std::fs;
use std::path::Path;

use log::info;

use super::lock::Lock;
use super::restic::Restic;
use super::{manifest, order, placement, restore, roll_call, sources};
use crate::membership::control;
use appliance::backup::succession::{Intent, ItemState, Living, Stage};
use appliance::backup::volume;
use base::logging::reason;
use cluster::membership::Command;
use config::Config;
use k3s_policy::Role;
use mesh::NodeId;
use node::Paths;
use node::report::Document;
use node::state::backup::Settings;
use node::state::local_node;
use node::state::succession::{self, FILE};

/// Why a stage has not ended.
enum Obstacle {
    /// It waits for something that is cheap to look at.
    Wait(String),
    /// It has failed, and is repeated after a pause.
    Failure(String),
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
    let Some(intent) = succession::unfinished(paths) else { return Ok(()) };
    let mut successor = Successor { paths, config, lock, intent };

    let (obstacle, result) = match successor.finish(remove) {
        Ok(()) => return Ok(()),
        Err(Obstacle::Wait(cause)) => (cause, Ok(())),
        Err(Obstacle::Failure(cause)) => (format!("{cause}; trying again"), Err(cause)),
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
        if succession::pending_path(self.paths).exists() {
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

    fn restore_files(&mut self) -> Result<(), String> {
        let settings = self.settings()?;
        let restic = Restic::new(self.paths, &settings, Some(self.lock))?;
        // A saved disk may have volumes on it. Their own copies are the better ones, so they come first.
        self.intent.items.sort_by_key(|item| volume::claim(&item.target).is_none());

        for index in 0..self.intent.items.len() {
            while let Some(state) = self.step(&restic, index)? {
                self.intent.items.get_mut(index).into_iter().for_each(|item| item.state = state);
                self.store()?;
            }
        }
        Ok(())
    }

    /// Performs the next step of an item, and returns its new state; `None` if it needs none.
    fn step(&mut self, restic: &Restic, index: usize) -> Result<Option<ItemState>, String> {
        let Some(item) = self.intent.items.get(index).cloned() else { return Ok(None) };
        let target = self.paths.resolve(Path::new(&item.target));
        let is_kept = item.target == sources::KEPT;
        // A rename does not cross a mount point, and the kept directories are mounted elsewhere.
        let is_mounted = is_kept || self.config.disks.contains_key(&item.target);
        let stage = if is_mounted { target.join(placement::STAGE) } else { target.with_file_name(placement::STAGE) };
        let fetched = stage.join(target.file_name().unwrap_or_default());

        if matches!(item.state, ItemState::Restored | ItemState::Skipped) {
            return Ok(None);
        }
        sources::require_disk(self.paths, self.config, &target)?;
        if item.state == ItemState::Fetched {
            placement::move_in(&fetched, &target).map_err(|error| failed(&target, &error))?;
            info!("restored {}", item.described());
            return Ok(Some(ItemState::Restored));
        }
        if !is_kept && placement::has_files(&target).map_err(|error| failed(&target, &error))? {
            return Ok(Some(ItemState::Skipped));
        }

        if !restic.exists()? {
            return Err("the repository is gone".to_owned());
        }
        if self.intent.obstacle.take().is_some() {
            self.store()?;
        }
        let created = stage.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| restore::create_private(&stage));
        created.map_err(|error| failed(&stage, &error))?;
        let mut progress = self.lock.step(format!("restoring {}", volume::name(&item.target)), item.snapshot.bytes);
        restic.restore(&item.snapshot, &stage, &mut progress)?;
        placement::sync(&stage).map_err(|error| failed(&stage, &error))?;
        Ok(Some(ItemState::Fetched))
    }

    /// Returns the next stage.
    fn take_place(&self, remove: impl Fn(&NodeId) -> Result<(), String>) -> Result<Stage, Obstacle> {
        drop(self.lock.step("looking for the cluster".to_owned(), 0));
        let (own_id, runs_k3s) = (order::own_id(self.paths, self.config), self.config.is_k3s_enabled());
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
        succession::directory(self.paths).join(placement::STAGE)
    }

    /// Fetches the snapshot, and orders its restore before k3s may start.
    fn fetch_etcd(&self) -> Result<(), String> {
        let snapshot = self.intent.etcd.as_ref().ok_or("its backups have no snapshot of etcd")?;
        let (settings, stage) = (self.settings()?, self.etcd_stage());
        let restic = Restic::new(self.paths, &settings, Some(self.lock))?;
        restic.restore(snapshot, &stage, &mut self.lock.step("fetching etcd".to_owned(), snapshot.bytes))?;
        placement::sync(&stage).map_err(|error| failed(&stage, &error))?;
        k3s::etcd::restore_saved(self.paths, &stage.join("etcd")).map(drop)
    }

    fn restore_etcd(&self) -> Result<(), Obstacle> {
        match k3s::etcd::restore_saved(self.paths, &self.etcd_stage().join("etcd"))? {
            true => Ok(()),
            false => Err(Obstacle::Wait("the unit k3s restores etcd; 'initctl status k3s' shows its step".to_owned())),
        }
    }
}

fn failed(path: &Path, error: &std::io::Error) -> String {
    format!("{}: {}", path.display(), reason(error))
}
