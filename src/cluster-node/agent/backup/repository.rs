//! Opens, for reading, the repository that `--from` selects.

use log::warn;

use super::lock::Lock;
use super::restic::{Error, Restic};
pub(crate) use crate::copies::locate::ID_CHARS;
use crate::copies::locate::{self, is_id_or_prefix};
use config::Config;
use network::report::Document;
use node::Paths;
use node::state::backup::Settings;
use node::state::{expelled, local_node, node_restore};
use upkeep::backup::copy::Snapshot;
use upkeep::backup::line::{self, Line};
use upkeep::backup::record::Predecessor;
use upkeep::backup::state::{Fork, State};

/// A repository and its snapshots.
pub(crate) struct Repository {
    pub settings: Settings,
    /// `None` if the repository does not exist.
    pub snapshots: Option<Vec<Snapshot>>,
    /// The id of the node whose backups `--from` has chosen.
    pub chosen: Option<String>,
}

/// Why a command finds no repository.
pub(crate) const NONE: &str =
    "backups are off; set backup.to and backup.password, or wait until a new cluster.yaml is applied here";

impl Repository {
    /// Opens what `from` selects at `backup.to` and among the copies on other nodes. It returns at least one. A place
    /// that cannot be read is passed over if another can.
    pub(crate) fn everywhere(
        paths: &Paths,
        config: &Config,
        from: Option<&str>,
        lock: Option<&Lock>,
    ) -> base::Result<Vec<Self>> {
        let backups =
            Settings::of(paths, config).transpose().map(|settings| Repository::open(paths, settings?, from, lock));
        let copies = locate::settings(paths, config, from).into_iter().map(|it| Repository::read(paths, it, lock));

        let mut all = Vec::new();
        let mut failures = Vec::new();
        for opened in backups.into_iter().chain(copies) {
            match opened {
                Ok(repository) => all.push(repository),
                Err(cause) => failures.push(cause),
            }
        }

        if all.is_empty() {
            let cause = match from {
                _ if !paths.is_machine() && !config.is_k3s_enabled() => NONE.to_owned(),
                Some(name) => format!("no node that answers has a copy of {name}, and {NONE}"),
                None => format!("no node that answers has a copy of this one, and {NONE}"),
            };
            return Err(failures.into_iter().next().unwrap_or_else(|| cause.into()));
        }
        failures.iter().for_each(|cause| warn!("unable to read all backups: {cause}; going on with the others"));
        Ok(all)
    }

    /// Opens the repository that `from` selects: a node's name, its id, or `NAME/ID`. A bare id is looked up among the
    /// members, and then in the repository of `settings`.
    pub(crate) fn open(
        paths: &Paths,
        settings: Settings,
        from: Option<&str>,
        lock: Option<&Lock>,
    ) -> base::Result<Self> {
        let Some(from) = from else { return Repository::read(paths, settings, lock) };

        if let Some((name, id)) = from.split_once('/') {
            return Repository::read_of_node(paths, &settings, name, from, lock)?.choose(id);
        }
        if let Some(name) = member_name(paths, from) {
            return Repository::read_of_node(paths, &settings, &name, from, lock)?.choose(from);
        }
        if from.len() >= ID_CHARS
            && let Ok(own) = Repository::read_of_node(paths, &settings, &settings.node, from, lock)
            && let Ok(chosen) = own.choose(from)
        {
            return Ok(chosen);
        }

        let other = Repository::read_of_node(paths, &settings, from, from, lock)?;
        other.require("check backup.to, and if that is an id, write --from NAME/ID")?;
        Ok(other)
    }

    /// Reads the repository of the node `name`. `from` is the option as it was typed, for the error.
    fn read_of_node(
        paths: &Paths,
        settings: &Settings,
        name: &str,
        from: &str,
        lock: Option<&Lock>,
    ) -> base::Result<Repository> {
        let node = config::value::name(name).map_err(|invalid| format!("--from {from}: {invalid}"))?;
        Repository::read(paths, Settings { backup: settings.backup.clone(), node, place: settings.place.clone() }, lock)
    }

    fn read(paths: &Paths, mut settings: Settings, lock: Option<&Lock>) -> base::Result<Repository> {
        let mut listed = Restic::new(paths, &settings, lock)?.snapshots();

        // The repository may have the placeholder password of the template. Any client with write access can create
        // such a repository, so it is accepted only if this node has used it under version 0.3.0.
        if listed == Err(Error::Placeholder) && settings.state(paths).is_of_0_3_0() {
            warn!("{}", Error::Placeholder);
            config::placeholders::PASSWORD.clone_into(&mut settings.backup.password);
            listed = Restic::new(paths, &settings, lock)?.snapshots();
        }

        let snapshots = match listed {
            Err(Error::NoRepository) => None,
            listed => Some(listed?),
        };
        Ok(Repository { settings, snapshots, chosen: None })
    }

    /// Chooses the backups of the node whose id begins with `id`.
    pub(super) fn choose(self, id: &str) -> base::Result<Repository> {
        let all = self.require("check the name")?;
        let mut node_ids = all.iter().map(|snapshot| &snapshot.node_id);
        let Some(chosen) = node_ids.find(|node_id| is_id_or_prefix(id, node_id)).cloned() else {
            let name = &self.settings.node;
            let remedy = format!("'node-agent backup list --from {name}' shows the ids");
            return Err(format!("{name} has no backup by a node with the id {id}; {remedy}").into());
        };
        Ok(Repository { chosen: Some(chosen), ..self })
    }

    /// The snapshots. Fails with `remedy` if the repository does not exist.
    pub(super) fn require(&self, remedy: &str) -> base::Result<&[Snapshot]> {
        let missing = || format!("there is no repository {}; {remedy}", self.settings.shown_repository());
        self.snapshots.as_deref().ok_or_else(|| missing().into())
    }

    /// The start of the `--from` option that selects a node in this repository. The caller appends the node's id.
    pub(super) fn option_start(&self, config: &Config) -> String {
        match local_node::name(config) {
            Ok(own) if own == self.settings.node => "--from ".to_owned(),
            _ => format!("--from {}/", self.settings.node),
        }
    }

    /// The history of backups (the [`Line`]) that `--from` has chosen.
    pub(crate) fn chosen_line(&self) -> Option<Line<'_>> {
        Some(Line::of(self.snapshots.as_deref()?, self.chosen.as_deref()?, None))
    }
}

/// The name of the present or former member with this id.
fn member_name(paths: &Paths, id: &str) -> Option<String> {
    let mut members = Vec::new();
    if let Ok(Some(report)) = Document::read(paths) {
        members.extend(report.peers.into_iter().filter_map(|peer| Some((peer.node_id?, peer.name))));
        members.extend(report.missing.into_iter().map(|member| (member.node_id.to_string(), member.name)));
    }
    let expelled = expelled::Reader::new(paths).read().unwrap_or_default();
    members.extend(expelled.iter().map(|one| (one.node_id.to_string(), one.name.clone())));

    members.into_iter().find(|(node_id, _)| is_id_or_prefix(id, node_id)).map(|(_, name)| name)
}

/// The id of this node; `None` before its first start.
pub(super) fn own_id(paths: &Paths, config: &Config) -> Option<String> {
    let identity = local_node::identity(&paths.resolve(&config.identity.path)).ok()??;
    Some(identity.node_id().to_string())
}

/// The id with which a node tags its snapshots, and the earlier node whose backups it continues.
pub(super) struct Writer {
    pub node_id: String,
    /// `None` if the node continues no other node's backups.
    pub predecessor: Option<Predecessor>,
    /// Whether the predecessor is certainly another computer.
    pub is_branch: bool,
}

impl Writer {
    /// Determines the writer for this node. `all` are the snapshots in the repository of `settings`.
    pub(super) fn of(paths: &Paths, settings: &Settings, state: &State, all: &[Snapshot], own_id: String) -> Writer {
        if let Some(Fork { node_id, predecessor, is_certain }) = state.fork.clone() {
            return Writer { node_id, predecessor: Some(predecessor), is_branch: is_certain };
        }
        let restore =
            node_restore::FILE.intact(paths).filter(|intent| intent.name == settings.node && !settings.is_copy());
        let restored = restore.and_then(|intent| intent.predecessor(all, &own_id));

        // An older copy of the repository may have no record of this node.
        let recorded = line::recorded_predecessor(all, &own_id).or_else(|| state.predecessor.clone());
        Writer { predecessor: restored.or(recorded), node_id: own_id, is_branch: true }
    }

    pub(super) fn line<'a>(&'a self, all: &'a [Snapshot]) -> Line<'a> {
        Line::of_writer(all, &self.node_id, self.predecessor.clone(), self.is_branch)
    }
}
