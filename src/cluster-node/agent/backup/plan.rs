//! The plan that `node-agent restore NAME` prints before it asks for confirmation.

use std::collections::BTreeMap;
use std::path::Path;

use super::restic::Restic;
use super::{download, mount_table, placement, sources};
use base::text::printable;
use config::{Config, NodeYaml};
use node::state::backup::KEPT;
use node::state::{copies, node_restore};
use node::{Paths, files};
use upkeep::backup::copy::Snapshot;
use upkeep::backup::node_restore::{Intent, Item, ItemState, origin};
use upkeep::backup::successor_settings::Successor;
use upkeep::backup::volume;

pub(super) struct Plan<'a> {
    pub paths: &'a Paths,
    pub restic: &'a Restic<'a>,
    pub intent: &'a Intent,
    /// The snapshot of the settings, and the directory into which it was fetched.
    pub settings: &'a Snapshot,
    pub fetched: &'a Path,
    pub successor: &'a Successor,
    /// What is not restored, and why.
    pub notes: &'a [String],
    /// The items of the restore that this one replaces.
    pub earlier: &'a [Item],
}

impl Plan<'_> {
    pub(super) fn text(&self) -> String {
        let new = NodeYaml::parse(&self.successor.content);
        let mut lines = vec![format!("restores the settings {}", origin(self.settings))];
        if self.intent.is_new_cluster
            && let Some(etcd) = &self.intent.etcd
        {
            lines.push(format!("restores etcd {}", origin(etcd)));
        }

        let mut promised = BTreeMap::new();
        lines.extend(self.intent.items.iter().map(|item| self.outlook(&new.config, item, &mut promised)));
        if self.intent.seeks_after.is_some() && copies::exemption(self.paths, &new.config).is_none() {
            lines.push("takes later files from the node's copy, if another node holds one".to_owned());
        }
        let left_out = self.notes.iter().cloned().chain(self.settings_left_out());
        lines.extend(left_out.map(|it| format!("not restored: {it}")));

        let is_replaced = |item: &&Item| self.intent.items.iter().any(|it| it.target == item.target);
        let stays = self.earlier.iter().filter(|item| item.state == ItemState::Restored && !is_replaced(item));
        lines.extend(stays.map(|item| format!("stays from the earlier restore: {}", volume::name(&item.target))));

        lines.extend(new.login.keys.iter().map(|key| format!("admits {key}")));
        if new.login.password_hash.is_some() {
            lines.push("admits a password at the console".to_owned());
        }
        lines.extend(shared_advice(self.fetched, self.intent).map(str::to_owned));
        lines.iter().map(|line| printable(line) + "\n").collect()
    }

    /// The line that says what the restore will do with `item`. If the item's disk is not mounted yet, its files and
    /// space cannot be checked. `promised` has the bytes that the earlier items will take on each file system.
    fn outlook(&self, config: &Config, item: &Item, promised: &mut BTreeMap<Option<u64>, u64>) -> String {
        let name = volume::name(&item.target);
        let target = self.paths.resolve(Path::new(&item.target));
        if !item.is_missing() || sources::require_disk(self.paths, config, &target).is_err() {
            return format!("restores {}", item.described());
        }
        if !item.replaces && item.target != KEPT && placement::has_files(&target).unwrap_or(false) {
            return format!("not restored: {name} has files here; 'restore --volume' replaces them");
        }

        let fetched = placement::fetched(&target, &item.snapshot);
        let promised_on_disk = promised.entry(mount_table::device(&fetched)).or_default();
        match download::require_space(self.restic, &item.snapshot, &fetched, *promised_on_disk) {
            Ok(needed) => {
                *promised_on_disk += needed;
                format!("restores {}", item.described())
            }
            Err(cause) => format!("not restored until there is room: {name}: {cause}"),
        }
    }

    fn settings_left_out(&self) -> Vec<String> {
        let shown = |name: &str| node_restore::saved(self.paths, name).display().to_string();
        let mut left_out = Vec::new();

        let keys = &self.successor.left_out;
        if !keys.is_empty() {
            left_out.push(format!("{} of {}", keys.join(", "), shown("node.yaml")));
        }

        for name in ["config/units.d", "config/upgrade.pub"] {
            let path = self.fetched.join(name);
            if path.is_file() || files::entries(path).next().is_some() {
                left_out.push(shown(name));
            }
        }
        left_out
    }
}

/// What becomes of the cluster.yaml among the saved `settings`.
pub(super) fn shared_advice(settings: &Path, intent: &Intent) -> Option<&'static str> {
    if !settings.join("cluster.yaml").exists() {
        None
    } else if intent.is_new_cluster || intent.was_alone {
        Some("afterwards, sign the saved cluster.yaml for the new cluster: node-agent config edit --all")
    } else {
        Some("the running cluster's cluster.yaml will replace these keys, and the saved shared settings")
    }
}
