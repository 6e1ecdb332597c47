//! The restore of a whole node on a new one, its *successor*: which snapshots it takes, and how far it has come.
//!
//! The successor gets the name, the settings and the files of its predecessor, and keeps its own identity. The command
//! only stores an [`Intent`]. Each stage can be repeated, so a node that loses its power continues from that file.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::copy::{Kind, Snapshot};
use super::{date, volume};
use base::render::size;
use k3s_policy::version::Version;

/// The directory of the saved settings.
pub const SETTINGS: &str = "/var/lib/cluster-os/backup/settings";
/// The directory of the saved etcd.
pub const ETCD: &str = "/var/lib/cluster-os/backup/etcd";
/// The name of the [`Manifest`] among the saved settings.
pub const MANIFEST: &str = "node.json";

/// What a successor needs besides node.yaml. It has no `Debug`, because of the key.
#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Manifest {
    /// The key of an invitation. That of node.yaml is outdated after the first removal of a node.
    pub auth_key: Option<String>,
    /// The gossip address of the node.
    pub address: Option<String>,
    /// Those of the other members.
    pub seeds: Vec<String>,
    /// The ids of the other members.
    pub members: Vec<String>,
    /// The directories with the owner's files; `None` if a missing disk may have hidden some.
    pub sources: Option<Vec<String>>,
    /// The k3s that its data last ran with.
    pub k3s: Option<Version>,
}

/// The snapshots of one node that a restore takes.
pub struct Backups<'a> {
    /// Its last settings until the wanted time.
    pub settings: &'a Snapshot,
    /// Its last settings of all, which have the latest key of the cluster.
    pub latest: &'a Snapshot,
    all: Vec<&'a Snapshot>,
}

impl<'a> Backups<'a> {
    /// Those until the time `until`. `all` has the oldest first.
    ///
    /// A new machine with the old name saves its own files in the same repository. So the snapshots of `own_id` do not
    /// count, nor those of a node without volumes and etcd if another has some. Among the rest, only the owner knows
    /// which one has the data.
    ///
    /// # Errors
    /// There are none, or those of several nodes and no `until`.
    pub fn of(all: &'a [Snapshot], own_id: Option<&str>, until: Option<u64>) -> Result<Backups<'a>, String> {
        let whole = || all.iter().filter(|it| it.kind.has_data() && Some(it.node_id.as_str()) != own_id);
        let is_early = |it: &&Snapshot| until.is_none_or(|until| it.time <= until);
        let owned = whole().filter(is_early).filter(|it| it.path.ends_with(ETCD) || volume::claim(&it.path).is_some());
        let owners = BTreeSet::from_iter(owned.map(|it| &it.node_id));
        let settings =
            || whole().filter(|it| it.path.ends_with(SETTINGS) && (owners.is_empty() || owners.contains(&it.node_id)));

        let chosen = settings().rfind(is_early).ok_or_else(|| match settings().next() {
            Some(first) => format!("its first backup is of {} UTC; name a later time", date::format(first.time)),
            None => "its repository has no settings of another node".to_owned(),
        })?;
        let of_node = |node: &'a str| all.iter().filter(move |it| it.node_id == node);
        let nodes = BTreeSet::from_iter(settings().map(|it| it.node_id.as_str()));
        if until.is_none() && nodes.len() > 1 {
            let mut ends = Vec::from_iter(nodes.iter().filter_map(|node| Some(of_node(node).next_back()?.time)));
            ends.sort_unstable();
            let options = Vec::from_iter(ends.into_iter().map(|end| format!("--at {}", date::format(end))));
            return Err(format!(
                "several nodes had this name; choose the last backup of one: {}",
                options.join(" or ")
            ));
        }

        let latest = settings().rfind(|it| it.node_id == chosen.node_id).unwrap_or(chosen);
        Ok(Backups { settings: chosen, latest, all: of_node(&chosen.node_id).filter(is_early).collect() })
    }

    /// The last snapshot of etcd; `None` if the node was no server.
    pub fn etcd(&self) -> Option<&'a Snapshot> {
        self.all.iter().copied().rfind(|it| it.path.ends_with(ETCD) && it.kind.has_data())
    }

    /// The directories to restore, and the notes about those that are not.
    pub fn files(&self, manifest: &Manifest) -> (Vec<Item>, Vec<String>) {
        let saved = self.all.iter().map(|it| it.path.as_str());
        let mut saved = Vec::from_iter(saved.filter(|path| !path.ends_with(SETTINGS) && !path.ends_with(ETCD)));
        saved.sort_unstable();
        saved.dedup();
        let wanted =
            manifest.sources.as_ref().map_or_else(|| saved.clone(), |all| all.iter().map(String::as_str).collect());

        // A node with `--root` has saved its paths with that prefix.
        let root = self.settings.path.strip_suffix(SETTINGS).unwrap_or_default();
        let (mut items, mut notes) = (Vec::new(), Vec::new());
        for path in &wanted {
            let of_path = || self.all.iter().copied().filter(|it| it.path == *path);
            let best = of_path().rfind(|it| it.kind.has_data()).or_else(|| of_path().rev().min_by_key(|it| it.kind));
            let target = path.strip_prefix(root).filter(|it| it.starts_with('/') && !it.contains("/.."));
            match best.zip(target) {
                Some((snapshot, target)) => {
                    items.push(Item {
                        snapshot: snapshot.clone(),
                        target: target.to_owned(),
                        state: ItemState::Wanted,
                    });
                }
                None => notes.push(format!("{} has no backup", volume::name(path))),
            }
        }

        let gone = saved.iter().filter(|path| !wanted.contains(path)).map(|path| volume::name(path));
        notes.extend(gone.map(|name| format!("{name} was gone before the last backup; an earlier --at has it")));
        (items, notes)
    }
}

/// A directory of the owner's files.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Item {
    /// The copy that is taken.
    pub snapshot: Snapshot,
    /// Where it belongs.
    pub target: String,
    /// How far it has come.
    pub state: ItemState,
}

/// How far an [`Item`] has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ItemState {
    /// It is not fetched yet.
    Wanted,
    /// It is on the disk, and some of it may be in its place.
    Fetched,
    /// It is in its place.
    Restored,
    /// Its place had files, as on a data disk that has survived. They stay.
    Skipped,
}

impl Item {
    /// A line for the owner.
    pub fn described(&self) -> String {
        let name = volume::name(&self.target);
        match self.state {
            ItemState::Skipped => format!("{name}: not restored, because it had files here"),
            _ => format!("{name}: {}, {}", size::format(self.snapshot.bytes), origin(&self.snapshot)),
        }
    }
}

/// Which backup a snapshot is, and its flaw.
pub fn origin(snapshot: &Snapshot) -> String {
    let flaw = match snapshot.kind {
        Kind::Complete | Kind::Empty => "",
        Kind::Live => "; files changed while it was made, so check a database in it",
        Kind::Partial => "; it may lack files",
    };
    format!("from the {} backup of {} UTC{flaw}", snapshot.kind.word(), date::format(snapshot.time))
}

/// The stages after the settings are in force, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// The files are fetched.
    Files,
    /// The node finds its cluster, and removes its predecessor.
    Cluster,
    /// The unit k3s restores etcd.
    Etcd,
    /// Nothing is left to do.
    Done,
}

/// The content of `restore.json`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Intent {
    /// The name of the predecessor.
    pub name: String,
    /// The id with which it has tagged its snapshots. The successor goes on with that.
    pub series: String,
    /// Whether the owner has said that no server is left.
    pub is_new_cluster: bool,
    /// Whether the predecessor was the only member.
    pub was_alone: bool,
    /// The gossip addresses at which the predecessor or its cluster may live.
    pub addresses: Vec<String>,
    /// The last snapshot of etcd, if the predecessor was a server.
    pub etcd: Option<Snapshot>,
    /// The k3s that the predecessor last ran.
    #[serde(default)]
    pub k3s: Option<Version>,
    /// The owner's files.
    pub items: Vec<Item>,
    /// How far it has come.
    pub stage: Stage,
    /// Why that stage has not ended at the last attempt.
    pub obstacle: Option<String>,
}

/// Another node that the cluster's gossip shows alive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Living {
    /// Its name.
    pub name: String,
    /// Whether it is a server of an existing Kubernetes.
    pub is_server: bool,
}

impl Intent {
    /// Why the restore must not go on beside these nodes.
    pub fn objection(&self, living: &[Living]) -> Option<String> {
        if living.iter().any(|node| node.name.eq_ignore_ascii_case(&self.name)) {
            return Some(format!("{} is alive; switch it off, or name the node that is lost", self.name));
        }
        let server = living.iter().find(|node| node.is_server && self.is_new_cluster)?;
        Some(format!(
            "the server {} is alive, and --new-cluster would replace its Kubernetes; run 'node-agent restore {}' \
             without that option",
            server.name, self.name
        ))
    }

    /// Why the node cannot take its place yet. `connected` are the nodes to which it has a tunnel.
    ///
    /// A dead server and an unreachable one look alike, so this waits without a limit.
    pub fn wait(&self, connected: &[Living], runs_k3s: bool) -> Option<String> {
        let has_server = connected.iter().any(|node| node.is_server);
        let lack = match connected {
            _ if self.is_new_cluster || self.was_alone && !runs_k3s => return None,
            [] if !self.was_alone => {
                "no member answers; if the cluster lives, give this node the address and the key of 'node-agent invite'"
            }
            _ if runs_k3s && !has_server => "no server of k3s is alive; start one",
            _ => return None,
        };
        Some(match self.etcd.is_some() || !runs_k3s {
            true => format!("{lack}; if all servers are lost, run 'node-agent restore {} --new-cluster'", self.name),
            false => format!("{lack}; if all servers are lost, restore one of them with --new-cluster"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{Backups, ETCD, Intent, Kind, Living, Manifest, SETTINGS, Snapshot, Stage};

    const DB: &str = "/storage/pvc-1_a_db";
    const OLD: &str = "/storage/pvc-2_a_old";

    fn snapshots(rows: &[(&str, &str, Kind)]) -> Vec<Snapshot> {
        let snapshot = |(time, (node, path, kind)): (u64, &(&str, &str, Kind))| Snapshot {
            id: String::new(),
            time,
            path: (*path).to_owned(),
            node_id: (*node).to_owned(),
            kind: *kind,
            bytes: 0,
        };
        (0..).zip(rows).map(snapshot).collect()
    }

    #[test]
    fn a_new_machine_with_the_old_name_displaces_nothing() {
        let all = snapshots(&[
            ("old", SETTINGS, Kind::Complete),
            ("old", ETCD, Kind::Complete),
            ("old", "/var/kept", Kind::Complete),
            ("blank", SETTINGS, Kind::Complete),
            ("blank", "/var/kept", Kind::Complete),
            ("fresh", SETTINGS, Kind::Complete),
            ("fresh", ETCD, Kind::Complete),
        ]);
        let taken = |own_id, until| {
            let backups = Backups::of(&all, own_id, until)?;
            let files = backups.files(&Manifest::default()).0.into_iter().map(|item| item.snapshot.time);
            Ok::<_, String>(Vec::from_iter(
                [backups.settings.time, backups.etcd().unwrap().time].into_iter().chain(files),
            ))
        };

        assert_eq!(taken(Some("fresh"), None).unwrap(), [0, 1, 2]);
        assert!(taken(None, None).unwrap_err().ends_with("--at 1970-01-01T00:00:02 or --at 1970-01-01T00:00:06"));
        assert_eq!([2, 4, 6].map(|until| taken(None, Some(until)).unwrap()[0]), [0, 0, 5]);
    }

    #[test]
    fn a_deleted_volume_is_named_and_an_empty_copy_comes_last() {
        let all = snapshots(&[
            ("n", OLD, Kind::Complete),
            ("n", DB, Kind::Partial),
            ("n", SETTINGS, Kind::Complete),
            ("n", DB, Kind::Complete),
            ("n", DB, Kind::Empty),
        ]);
        let taken = |sources: Option<&[&str]>, until| {
            let sources = sources.map(|all| all.iter().map(|it| (*it).to_owned()).collect());
            let (items, notes) =
                Backups::of(&all, None, Some(until)).unwrap().files(&Manifest { sources, ..Manifest::default() });
            (Vec::from_iter(items.iter().map(|it| it.snapshot.time)), notes.join("|"))
        };

        let (times, notes) = taken(Some(&[DB, "/new"]), 9);
        assert!(times == [3] && notes.starts_with("/new has no backup|a/old was gone"), "{times:?} {notes}");
        assert_eq!(taken(Some(&[DB]), 2).0, [1]);
        assert_eq!(taken(None, 9), (vec![3, 0], String::new()));
    }

    #[test]
    fn only_the_owner_says_that_the_servers_are_lost() {
        let joining = Intent {
            name: "n1".to_owned(),
            series: String::new(),
            is_new_cluster: false,
            was_alone: false,
            addresses: Vec::new(),
            etcd: None,
            k3s: None,
            items: Vec::new(),
            stage: Stage::Cluster,
            obstacle: None,
        };
        let founding = Intent { is_new_cluster: true, ..joining.clone() };
        let node = |name: &str, is_server| [Living { name: name.to_owned(), is_server }];

        assert!(joining.wait(&[], false).is_some() && joining.wait(&node("n2", false), true).is_some());
        assert!(joining.wait(&node("n2", true), true).is_none() && founding.wait(&[], true).is_none());
        assert!(Intent { was_alone: true, ..joining.clone() }.wait(&[], true).is_some());

        assert!(joining.objection(&node("N1", false)).is_some() && joining.objection(&node("n2", true)).is_none());
        assert!(founding.objection(&node("n2", true)).is_some() && founding.objection(&node("n2", false)).is_none());
    }
}
