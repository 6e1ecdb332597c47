//! Withholds the URLs of alerts that belong to a cluster which this node has left.

use super::{membership_file, serf_config};
use crate::Paths;
use crate::files::json::JsonFile;
use crate::files::{self, FileStamp};
use crate::machine::shared_config;
use base::logging::reason;
use cluster::alerts::url_owners::{Owner, UrlOwners};
use cluster::membership::{Secret, Stored};
use config::alerts::Alerts;
use config::{Config, NodeYaml};
use findings::{Finding, Kind};

pub(super) const FILE: JsonFile<UrlOwners> =
    JsonFile::new(|paths| paths.state("alert-urls.json"), "the URLs of a former cluster may get alerts").secret();

/// The stored membership. `None` if no alert URL is set. Also `None` if the file is unreadable or damaged, so that no
/// URL is withheld.
fn membership(paths: &Paths, alerts: &Alerts) -> Option<Stored> {
    let has_url = alerts.urls().next().is_some();
    if !has_url {
        return None;
    }
    membership_file::read(&paths.membership()).ok()?.filter(|stored| !stored.damaged)
}

/// Describes this node's cluster, by its keys and its permanent members, as the owner of a URL.
fn owner(stored: &Stored) -> Owner {
    let ledger = stored.ledger();
    let members = ledger.members().filter(|join| !stored.is_ephemeral(&join.node));
    Owner { keys: stored.lineage().1, members: members.map(|join| join.node.to_string()).collect() }
}

/// The settings without the URLs of a former cluster, and the finding if there is such a URL.
pub fn usable(paths: &Paths, config: &Config) -> (Alerts, Option<Finding>) {
    let (alerts, finding) = of_this_cluster(paths, config.alerts());
    if finding.is_some() || !config.has_placeholder_for_alerts() {
        return (alerts, finding);
    }

    let key = "no-alert-is-sent-because-alerts.url-has-the-placeholder-of-the-example";
    let text = "no alert is sent, because alerts.url has the placeholder of the example";
    (alerts, Some(Finding::warning(Kind::Alerts, key, text, "write your own URL")))
}

/// Removes the URLs of a former cluster from `alerts`, and returns a finding if there was one.
fn of_this_cluster(paths: &Paths, mut alerts: Alerts) -> (Alerts, Option<Finding>) {
    let Some(present) = membership(paths, &alerts).as_ref().map(owner) else { return (alerts, None) };
    let owners = FILE.intact(paths).unwrap_or_default();

    // The URLs of cluster.yaml belong to the cluster for which that file was signed.
    let history = shared_config::history(paths);
    let shared_alerts = history.layer().map(|layer| NodeYaml::parse(layer.file.as_bytes()).config.alerts());
    let has_moved = history.layer_version().is_some_and(|link| !present.keys.contains(&link.statement.cluster));

    let mut withheld_settings = Vec::new();
    let mut remedy = None;
    for (setting, url) in [("alerts.url", &mut alerts.url), ("alerts.heartbeat", &mut alerts.heartbeat)] {
        let Some(found) = url.as_ref() else { continue };
        let is_shared = shared_alerts.iter().flat_map(Alerts::urls).any(|shared_url| shared_url == found);
        if is_shared && has_moved {
            remedy = Some("set this cluster's URLs with 'node-agent config edit --all'".to_owned());
        } else if !is_shared && owners.is_foreign(found, &present) {
            let file = FILE.path(paths);
            remedy = Some(format!("set this cluster's URLs, or keep the present ones with: rm {}", file.display()));
        } else {
            continue;
        }

        withheld_settings.push(setting);
        *url = None;
    }

    let text = format!("this node sends nothing to {} of its former cluster", withheld_settings.join(" and "));
    (alerts, remedy.map(|remedy| Finding::warning(Kind::Alerts, "former-cluster", text, remedy)))
}

/// Records that the configured URLs belong to this node's present cluster.
fn record(paths: &Paths, config: &Config) {
    let alerts = config.alerts();
    let key = serf_config::gossip_key(config).ok().and_then(|key| Secret::new(&key));
    let (Some(stored), Some(key)) = (membership(paths, &alerts), key) else { return };
    // If node.yaml has a key that this cluster never had, its URLs are already meant for the next cluster.
    if !stored.has_had(&key) {
        return;
    }

    let paths = paths.clone();
    files::writer::write(FILE.path(&paths), move || {
        FILE.update(&paths, |owners| owners.record(alerts.urls(), &owner(&stored))).map(drop).map_err(|error| {
            let path = FILE.path(&paths);
            let cause = reason(&error);
            format!("unable to write {}: {cause}; remove the URLs of alerts before you move this node", path.display())
        })
    });
}

/// Caches [`usable`] for the agent, and reads the files again only after a change. Also records the cluster of each
/// URL.
pub struct Follower {
    paths: Paths,
    inputs: Option<(Alerts, [Option<FileStamp>; 3])>,
    usable: Alerts,
}

impl Follower {
    /// A follower that has seen no configuration.
    pub fn new(paths: &Paths) -> Follower {
        Follower { paths: paths.clone(), inputs: None, usable: Config::default().alerts() }
    }

    /// The usable settings. Without a configuration they are the last ones.
    pub fn usable(&mut self, config: Option<&Config>) -> Alerts {
        let paths = &self.paths;
        let Some(config) = config else { return self.usable.clone() };

        let watched = [paths.membership(), shared_config::history_path(paths), FILE.path(paths)];
        let inputs = Some((config.alerts(), watched.map(|file| files::stamp(&file))));
        if inputs != self.inputs {
            record(paths, config);
            self.inputs = inputs;
            self.usable = usable(paths, config).0;
        }
        self.usable.clone()
    }
}
