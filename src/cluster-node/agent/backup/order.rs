//! `node-agent restore NAME`: checks the request, shows what it takes, and stores it as an intent. The next start of
//! the node adopts the settings, and [`super::succession`] does the rest.

use std::fs;
use std::path::Path;

use log::warn;
use zeroize::Zeroizing;

use super::lock::Lock;
use super::placement::STAGE;
use super::restic::Restic;
use super::{manifest, placement, roll_call, sources};
use appliance::backup::copy::Snapshot;
use appliance::backup::succession::{Backups, Intent, Item, Living, MANIFEST, Manifest, Stage, origin};
use appliance::backup::successor_settings::{self, Files, Successor};
use appliance::backup::volume;
use base::logging::reason;
use base::text::printable;
use config::auth_key::AuthKey;
use config::{Config, NodeYaml, Platform};
use k3s_policy::Role;
use node::files::{self, Location};
use node::machine::{appliance_status, config_state};
use node::report::Document;
use node::state::backup::{self, Settings};
use node::state::succession::{self, FILE};
use node::state::{config_file, local_node, seeds};
use node::supervisor::{self, Request};
use node::{Failure, Paths, confirm, print_text};

/// What the owner has asked for.
pub(crate) struct Order<'a> {
    pub name: &'a str,
    pub is_new_cluster: bool,
    /// No later backup is taken.
    pub until: Option<u64>,
    /// Whether a terminal gets no question.
    pub is_confirmed: bool,
}

/// The predecessor's settings.
struct Saved {
    node_yaml: Zeroizing<Vec<u8>>,
    cluster_yaml: Option<Zeroizing<Vec<u8>>>,
    manifest: Manifest,
}

fn cause(failure: Failure) -> String {
    failure.text
}

/// Stores the intent, and starts the node again.
pub(crate) fn place(paths: &Paths, config: &Config, settings: Settings, order: &Order) -> Result<(), String> {
    if let Some(intent) = succession::unfinished(paths) {
        return amend(paths, config, intent, order);
    }
    require_new_node(paths)?;
    let lock = Lock::take(paths)?;
    // Another command may have had the lock, and a failure below would delete its settings.
    if let Some(intent) = succession::unfinished(paths) {
        drop(lock);
        return amend(paths, config, intent, order);
    }

    // The fetched settings have the secrets of another node.
    prepare(paths, config, settings, order, &lock)
        .inspect_err(|_| drop(fs::remove_dir_all(succession::directory(paths))))?;
    drop(lock);
    restart(paths)
}

fn prepare(paths: &Paths, config: &Config, settings: Settings, order: &Order, lock: &Lock) -> Result<(), String> {
    let own_id = own_id(paths, config);

    let settings = Settings { node: order.name.to_owned(), ..settings };
    sources::require_destination(paths, config, &settings.backup)?;
    let restic = Restic::new(paths, &settings, Some(lock))?;
    if !restic.exists()? {
        return Err(format!("there is no repository {}; check the name, and backup.to", settings.shown_repository()));
    }
    let all = restic.snapshots()?;
    let backups = Backups::of(&all, own_id.as_deref(), order.until)?;
    let saved = fetch_settings(paths, &restic, &backups)?;

    let report = Document::read(paths).ok().flatten();
    let is_invited = report.as_ref().is_some_and(|report| is_in_cluster(report, &saved.manifest));
    let present = present_node_yaml(paths)?;
    let files = Files {
        saved: &saved.node_yaml,
        shared: saved.cluster_yaml.as_deref().map(Vec::as_slice),
        manifest: &saved.manifest,
        present: &present,
    };
    let successor = successor_settings::node_yaml(&files, order.name, is_invited, order.is_new_cluster)
        .map_err(|cause| format!("its saved settings cannot be used: {cause}"))?;
    let new = NodeYaml::parse(&successor.content);

    let (items, notes) = backups.files(&saved.manifest);
    let Manifest { address, seeds, members, .. } = &saved.manifest;
    let known = if is_invited { seeds::read(paths) } else { Vec::new() };
    let intent = Intent {
        name: order.name.to_owned(),
        series: backups.settings.node_id.clone(),
        is_new_cluster: order.is_new_cluster,
        was_alone: members.is_empty(),
        addresses: address.iter().chain(seeds).chain(&known).cloned().collect(),
        etcd: backups.etcd().cloned(),
        k3s: saved.manifest.k3s,
        items,
        stage: Stage::Files,
        obstacle: None,
    };
    require_etcd(&intent, &new.config)?;
    let key = if is_invited { manifest::gossip_key(paths) } else { new.config.gossip_key() };
    let key = key.unwrap_or_default();
    let mut living = roll_call::living(&intent.addresses, &key, own_id.as_deref());
    let rival = report.filter(|report| report.name_conflict.is_some());
    living.extend(rival.map(|report| Living { name: report.own.name, is_server: false }));
    intent.objection(&living).map_or(Ok(()), Err)?;

    print_text(&plan(paths, &intent, &backups, &successor, &notes)).map_err(cause)?;
    if let Some(address) = address.as_ref().filter(|address| roll_call::has_stranger(address, &key)) {
        warn!("a node with another key is at {address}, where {0} was; make sure that {0} is off", order.name);
    }
    if !order.is_confirmed && confirm(&format!("Make this node the successor of {}?", order.name)) == Some(false) {
        return Err("it is not confirmed".to_owned());
    }
    store(paths, &intent, &saved, &successor.content)
        .map_err(|error| format!("{}: {}", succession::directory(paths).display(), reason(&error)))
}

/// Ends a restore where it is. The settings and the files that it has put in place stay.
pub(crate) fn cancel(paths: &Paths) -> Result<(), String> {
    let items = match FILE.read(paths) {
        Ok(None | Some(Intent { stage: Stage::Done, .. })) => return Err("none is under way".to_owned()),
        read => read.ok().flatten().map(|intent| intent.items).unwrap_or_default(),
    };
    fs::remove_file(FILE.path(paths)).map_err(|error| reason(&error))?;
    // A download may take days. It is a child of the agent, and ends with that.
    if backup::is_running(paths) && is_this_node(paths) {
        drop(supervisor::try_restart("node-agent"));
    }

    let _lock = Lock::take(paths)?;
    for target in items.iter().map(|item| paths.resolve(Path::new(&item.target))) {
        drop(fs::remove_dir_all(target.join(STAGE)));
        drop(fs::remove_dir_all(target.with_file_name(STAGE)));
    }
    Ok(())
}

/// With `--root`, the user does not mean the node that runs the command.
fn is_this_node(paths: &Paths) -> bool {
    paths.resolve(Path::new("/")) == Path::new("/")
}

/// A second command may only say whether a server is left.
fn amend(paths: &Paths, config: &Config, intent: Intent, order: &Order) -> Result<(), String> {
    if intent.name != order.name || order.until.is_some() {
        return Err(format!("the restore of {} is under way; end it with 'node-agent restore --cancel'", intent.name));
    }
    let _lock = Lock::take(paths)?;
    if let Some(intent) = succession::unfinished(paths).filter(|intent| intent.stage < Stage::Etcd) {
        let intent = Intent { is_new_cluster: order.is_new_cluster, obstacle: None, ..intent };
        require_etcd(&intent, config)?;
        FILE.write(paths, &intent).map_err(|error| reason(&error))?;

        let etcd = intent.etcd.iter().map(|etcd| format!("restores etcd {}\n", origin(etcd)));
        let lines = ["waits for no server, and begins a new cluster\n".to_owned()].into_iter().chain(etcd);
        let lines = lines.chain(shared_advice(paths, &intent).map(|advice| format!("{advice}\n")));
        print_text(&lines.filter(|_| intent.is_new_cluster).collect::<String>()).map_err(cause)?;
    }

    match succession::pending_path(paths).exists() {
        true => restart(paths),
        false => print_text("the restore goes on; 'node-agent backup status' shows it\n").map_err(cause),
    }
}

fn require_new_node(paths: &Paths) -> Result<(), String> {
    sources::require_data_partition(paths)?;
    if k3s::has_joined(paths) {
        return Err("this node is part of a Kubernetes cluster already; use one that has never run k3s, or restore \
                    single volumes with --volume"
            .to_owned());
    }
    match appliance_status::read(paths).is_some_and(|status| status.may_roll_back()) {
        true => Err("the image is on trial; wait until 'node-agent status' no longer says so".to_owned()),
        false => Ok(()),
    }
}

fn require_etcd(intent: &Intent, config: &Config) -> Result<(), String> {
    match intent.is_new_cluster && config.is_k3s_enabled() && intent.etcd.is_none() {
        true => Err("its backups have no snapshot of etcd; use --new-cluster for a node that was a server".to_owned()),
        false => Ok(()),
    }
}

pub(super) fn own_id(paths: &Paths, config: &Config) -> Option<String> {
    Some(local_node::identity(&paths.resolve(&config.identity.path)).ok()??.node_id().to_string())
}

/// Whether an invitation has brought this node into the predecessor's cluster. New nodes that have the same fresh key
/// see each other too, so another member alone shows nothing.
fn is_in_cluster(report: &Document, manifest: &Manifest) -> bool {
    report.peers.iter().filter(|peer| peer.verified).any(|peer| {
        peer.k3s.as_deref() == Some(Role::Server.word())
            || peer.node_id.as_ref().is_some_and(|id| manifest.members.contains(id))
    })
}

/// The cluster is reached by the latest manifest: an earlier key is superseded, and an expelled node may know it.
fn fetch_settings(paths: &Paths, restic: &Restic, backups: &Backups) -> Result<Saved, String> {
    let mut saved = fetch(paths, restic, backups.latest)?;
    if backups.latest != backups.settings {
        let latest = saved.manifest;
        saved = fetch(paths, restic, backups.settings)?;

        let [new, old] = [&latest, &saved.manifest].map(|it| AuthKey::parse(it.auth_key.as_deref()?).ok());
        let key =
            new.map(|new| AuthKey::for_invitation(Some(new.clone()), new.gossip_key(), old.and_then(|it| it.token())));
        let auth_key = key.map(|key| key.text().to_string());
        saved.manifest = Manifest { auth_key, sources: saved.manifest.sources, k3s: saved.manifest.k3s, ..latest };
    }
    Ok(saved)
}

fn fetch(paths: &Paths, restic: &Restic, settings: &Snapshot) -> Result<Saved, String> {
    let directory = succession::directory(paths);
    super::restore::create_private(&directory)
        .map_err(|error| format!("{}: {}", directory.display(), reason(&error)))?;
    restic.restore(settings, &directory, &mut |_| ())?;

    let read = |name: &str| {
        files::read_bytes(&succession::saved(paths, name)).map_err(|error| format!("its {name}: {}", reason(&error)))
    };
    let manifest = read(MANIFEST)?.and_then(|bytes| serde_json::from_slice(&bytes).ok());
    Ok(Saved {
        node_yaml: read("node.yaml")?.ok_or("its backup has no node.yaml")?,
        cluster_yaml: read("cluster.yaml")?,
        manifest: manifest.ok_or_else(|| format!("its backup has no usable {MANIFEST}"))?,
    })
}

fn present_node_yaml(paths: &Paths) -> Result<Zeroizing<Vec<u8>>, String> {
    let content = match config_file::platform(paths) {
        Platform::Machine => config_state::peek(paths).map(|state| Zeroizing::new(state.confirmed().to_vec())),
        Platform::Container => files::read_bytes(&paths.node_yaml()).map(Option::unwrap_or_default),
    };
    content.map_err(|error| format!("this node's node.yaml: {}", reason(&error)))
}

fn plan(paths: &Paths, intent: &Intent, backups: &Backups, new: &Successor, notes: &[String]) -> String {
    let mut lines = vec![format!("restores the settings {}", origin(backups.settings))];
    let etcd = intent.etcd.iter().filter(|_| intent.is_new_cluster);
    lines.extend(etcd.map(|etcd| format!("restores etcd {}", origin(etcd))));
    lines.extend(intent.items.iter().map(|item| outlook(paths, item)));
    lines.extend(notes.iter().map(|note| format!("not restored: {note}")));

    let place = |name: &str| succession::saved(paths, name);
    if !new.left_out.is_empty() {
        lines.push(format!("not restored: {} of {}", new.left_out.join(", "), place("node.yaml").display()));
    }
    let others = ["config/units.d", "config/upgrade.pub"].map(place).into_iter();
    let others = others.filter(|path| path.is_file() || files::entries(path).next().is_some());
    lines.extend(others.map(|path| format!("not restored: {}", path.display())));

    let login = NodeYaml::parse(&new.content).login;
    lines.extend(login.keys.iter().map(|key| format!("admits {key}")));
    lines.extend(login.password_hash.map(|_| "admits a password at the console".to_owned()));
    lines.extend(shared_advice(paths, intent).map(str::to_owned));
    lines.iter().map(|line| printable(line) + "\n").collect()
}

/// What the restore will do with an item, as far as that shows before its disk is mounted.
fn outlook(paths: &Paths, item: &Item) -> String {
    let has_files = placement::has_files(&paths.resolve(Path::new(&item.target))).unwrap_or(false);
    match has_files && item.target != sources::KEPT {
        true => format!(
            "not restored: {} has files here; 'restore --volume' replaces those of a volume",
            volume::name(&item.target)
        ),
        false => format!("restores {}", item.described()),
    }
}

fn shared_advice(paths: &Paths, intent: &Intent) -> Option<&'static str> {
    succession::saved(paths, "cluster.yaml").exists().then_some(match intent.is_new_cluster {
        true => "afterwards, sign the saved cluster.yaml for the new cluster: node-agent config edit --all",
        false => "the living cluster's cluster.yaml will replace these keys, and the saved shared settings",
    })
}

/// The intent comes last, because nothing counts without it.
fn store(paths: &Paths, intent: &Intent, saved: &Saved, node_yaml: &[u8]) -> std::io::Result<()> {
    // The successor's key has the token, but cluster.yaml may name the file again.
    let token = saved.manifest.auth_key.as_deref().and_then(|key| AuthKey::parse(key).ok()?.token());
    let file = NodeYaml::parse(&saved.node_yaml).config.k3s.token_file.filter(|file| file.starts_with("/var"));
    if let Some((file, token)) = file.map(|file| paths.resolve(&file)).filter(|file| !file.exists()).zip(token) {
        files::replace(&file, token.as_str(), true, Location::State)?;
    }

    // With this file the next boot maps the data partition, so that backups read a snapshot from the start.
    backup::FILE.write(paths, &Default::default())?;
    files::replace_bytes(&succession::pending_path(paths), node_yaml, true, Location::State)?;
    nix::unistd::syncfs(fs::File::open(succession::directory(paths))?)?;
    FILE.write(paths, intent)
}

fn restart(paths: &Paths) -> Result<(), String> {
    let goes_on = "the restore goes on by itself, and 'node-agent backup status' shows it";
    if !is_this_node(paths) {
        return print_text(&format!("start the node; {goes_on}\n")).map_err(cause);
    }

    // The restart follows even if the terminal is gone.
    let requested = if config_file::platform(paths) == Platform::Machine {
        drop(print_text(&format!("this machine reboots; {goes_on}\n")));
        supervisor::reboot()
    } else {
        drop(print_text(&format!("{goes_on}\n")));
        supervisor::request(Request::Restart, &["identity", "wg0", "gossip", "node-agent", "k3s"])
    };
    requested.map_err(|error| format!("{error}; the restore begins at the next start of this node"))
}
