//! `node-agent restore NAME`: checks the request, shows what will be restored, and stores the request as an [`Intent`].
//! The next start of the node adopts the settings, and [`super::node_restore`] does the rest.

use std::fs;
use std::path::{Path, PathBuf};

use log::warn;
use zeroize::Zeroizing;

use super::download::{self, Failure};
use super::lock::{Lock, is_this_node};
use super::node_restore::etcd_staging_directory;
use super::plan::{Plan, shared_advice};
use super::repository::{Repository, own_id};
use super::restic::Restic;
use super::{manifest, placement, roll_call, sources};
use base::Context;
use base::bail;
use base::logging::reason;
use config::auth_key::AuthKey;
use config::{Config, NodeYaml, Platform};
use k3s_policy::Role;
use k3s_policy::token::Token;
use network::report::Document;
use node::files::{self, Location};
use node::machine::{appliance_status, config_state};
use node::state::backup::{self, Settings};
use node::state::node_restore::{self, FILE};
use node::state::{seeds, thefts};
use node::supervisor::{self, ActiveState, Request};
use node::{Paths, clock, confirm, print_text};
use upkeep::backup::at::At;
use upkeep::backup::copy::Snapshot;
use upkeep::backup::line::{self, Line};
use upkeep::backup::node_restore::{Backups, FromCopy, Intent, Living, MANIFEST, Manifest, Stage, origin};
use upkeep::backup::state::{REPAIR, State};
use upkeep::backup::successor_settings::{self, Files};

/// The units that read the settings of a node, or wait for its restore.
const UNITS: [&str; 5] = ["identity", "wg0", "gossip", "node-agent", "k3s"];

/// The maximum number of damaged snapshots of the settings that a restore skips. An append-only server has one snapshot
/// for every night.
const MAX_DAMAGED_SETTINGS: usize = 20;

pub(crate) struct RestoreRequest<'a> {
    pub name: &'a str,
    /// The id of the node whose backups are restored.
    pub from: Option<&'a str>,
    pub is_new_cluster: bool,
    pub at: &'a At,
    /// Whether to skip the question at the terminal.
    pub is_confirmed: bool,
}

/// The predecessor's settings.
struct Saved {
    node_yaml: Zeroizing<Vec<u8>>,
    cluster_yaml: Option<Zeroizing<Vec<u8>>>,
    manifest: Manifest,
}

/// Stores the intent, and restarts the node. An earlier intent is replaced, unless its restore of etcd has begun.
pub(crate) fn submit(paths: &Paths, config: &Config, settings: Settings, request: &RestoreRequest) -> base::Result<()> {
    let is_restoring = node_restore::unfinished(paths).is_some_and(|intent| intent.stage < Stage::Etcd);
    let lock = if is_restoring { Lock::take_from_restore(paths)? } else { Lock::take(paths)? };

    let earlier = node_restore::unfinished(paths);
    if let Some(intent) = &earlier {
        let is_same = intent.name == request.name && *request.at == At::Latest && request.from.is_none();
        let keeps_progress = intent.is_new_cluster != request.is_new_cluster || intent.stage == Stage::Etcd;
        if is_same && keeps_progress {
            return amend(paths, config, intent.clone(), request, lock);
        }
        if intent.stage == Stage::Etcd {
            bail!("the etcd of {} is being restored; 'initctl status k3s' shows its step", intent.name);
        }
    }
    require_new_node(paths)?;

    // The fetched settings have the secrets of another node, so the draft is removed whatever the result.
    let prepared = prepare(paths, config, settings, request, earlier.as_ref(), &lock);
    placement::remove_or_warn(&draft(paths));
    prepared?;

    drop(lock);
    restart(paths)
}

/// Where the settings are until the owner has confirmed the restore.
fn draft(paths: &Paths) -> PathBuf {
    node_restore::directory(paths).join("draft")
}

fn open(
    paths: &Paths,
    config: &Config,
    settings: Settings,
    request: &RestoreRequest,
    lock: &Lock,
) -> base::Result<Repository> {
    sources::require_destination(paths, config, &settings.backup)?;
    let repository = Repository::open(paths, Settings { node: request.name.to_owned(), ..settings }, None, Some(lock))?;

    match request.from {
        Some(from) if from != request.name => {
            // `--from` is either `ID` or `NAME/ID`.
            let id = from.trim_prefix(&format!("{}/", request.name));
            repository.choose(id)
        }
        _ => Ok(repository),
    }
}

/// Chooses the backups, shows the plan, asks for confirmation, and stores the intent.
fn prepare(
    paths: &Paths,
    config: &Config,
    settings: Settings,
    request: &RestoreRequest,
    earlier: Option<&Intent>,
    lock: &Lock,
) -> base::Result<()> {
    let own_id = own_id(paths, config);
    let repository = open(paths, config, settings, request, lock)?;
    let restic = Restic::new(paths, &repository.settings, Some(lock))?;

    // A new node with the old name saves its own files in the same repository. Those snapshots are ignored.
    let mut all = repository.require("check the name, and backup.to")?.to_vec();
    all.retain(|it| Some(&it.node_id) != own_id.as_ref());
    let moment = request.at.moment(clock::unix_time());
    let mut backups = match (request.at.snapshot(&all)?, &repository.chosen) {
        (Some(named), _) => Backups::through(&all, named)?,
        (None, Some(node_id)) => Backups::of(&Line::of(&all, node_id, None), moment)?,
        (None, None) => Backups::choose(&all, moment)?,
    };
    if backups.is_joined() {
        warn!("{}", line::JOINED);
    }
    let saved = fetch_settings(paths, &restic, lock, &mut backups)?;

    let report = Document::read(paths).ok().flatten();
    let is_invited = report.as_ref().is_some_and(|report| is_in_cluster(report, &saved.manifest));
    let present = present_node_yaml(paths)?;
    let files = Files {
        saved: &saved.node_yaml,
        shared: saved.cluster_yaml.as_deref().map(Vec::as_slice),
        manifest: &saved.manifest,
        present: &present,
    };
    let successor = successor_settings::node_yaml(&files, request.name, is_invited, request.is_new_cluster)
        .context("its saved settings cannot be used")?;
    let new = NodeYaml::parse(&successor.content);

    let earlier_items = earlier.map(|intent| intent.items.as_slice()).unwrap_or_default();
    let (mut items, notes) = backups.files(&saved.manifest);
    for item in &mut items {
        item.follow(earlier_items);
    }

    let (series, position) = backups.end();
    let Manifest { address, seeds, members, .. } = &saved.manifest;
    let own_seeds = if is_invited { seeds::read(paths) } else { Vec::new() };
    let snapshots = items.iter().map(|item| &item.snapshot).chain(backups.etcd()).map(|it| it.id.clone()).collect();
    let copy = match repository.settings.holder() {
        Some(holder) => {
            Some(FromCopy { holder: holder.to_owned(), source: series.parse().map_err(base::Error::new)?, snapshots })
        }
        None => None,
    };
    let seeks_copy = copy.is_none() && *request.at == At::Latest && !members.is_empty();
    let mut intent = Intent {
        name: request.name.to_owned(),
        series,
        position,
        seeks_after: seeks_copy.then_some(backups.settings.time),
        copy,
        is_new_cluster: request.is_new_cluster,
        was_alone: members.is_empty(),
        addresses: address.iter().chain(seeds).chain(&own_seeds).cloned().collect(),
        etcd: backups.etcd().cloned(),
        k3s: saved.manifest.k3s,
        items,
        stage: Stage::Files,
        obstacle: None,
    };
    if let Some(earlier) = earlier {
        intent.keep_newer(earlier);
    }
    require_etcd(&intent, &new.config)?;

    let key = if is_invited { manifest::gossip_key(paths) } else { new.config.gossip_key() };
    let key = key.unwrap_or_default();
    let mut living = roll_call::living(&intent.addresses, &key, own_id.as_deref());
    if let Some(report) = report
        && report.name_conflict.is_some()
    {
        living.push(Living { name: report.own.name, is_server: false });
    }
    if let Some(objection) = intent.objection(&living) {
        return Err(objection.into());
    }

    let plan = Plan {
        paths,
        restic: &restic,
        intent: &intent,
        settings: backups.settings,
        fetched: &draft(paths).join("settings"),
        successor: &successor,
        notes: &notes,
        earlier: earlier_items,
    };
    print_text(&plan.text())?;
    if saved.manifest.withholds_key && !is_invited {
        warn!(
            "the backup lacks the cluster key, because an expelled node could read it; this node gets a new key; if a \
             member lives, give this node the key of 'node-agent invite' there"
        );
    }
    if let Some(address) = address
        && roll_call::has_stranger(address, &key)
    {
        warn!("a node with another key is at {address}, where {0} was; make sure that {0} is off", request.name);
    }
    if !request.is_confirmed {
        confirm(&format!("Make this node the successor of {}?", request.name))?;
    }

    // The newest backup of each other node is recorded, so that the first run notices a predecessor that still makes
    // backups.
    let state =
        State { others: Some(line::ends(&all)), ..State::default().of(&repository.settings.shown_repository()) };
    store(paths, &intent, &saved, &successor.content, &state)
        .map_err(|error| format!("{}: {}", node_restore::directory(paths).display(), reason(&error)).into())
}

/// Continues the restore that is under way. Only `--new-cluster` changes, and only before the restore of etcd begins.
fn amend(paths: &Paths, config: &Config, mut intent: Intent, request: &RestoreRequest, lock: Lock) -> base::Result<()> {
    if intent.stage < Stage::Etcd {
        intent.is_new_cluster = request.is_new_cluster;
        intent.obstacle = None;
        require_etcd(&intent, config)?;
        FILE.write(paths, &intent).map_err(|error| reason(&error))?;
    }
    if intent.stage < Stage::Etcd && intent.is_new_cluster {
        let mut lines = vec!["waits for no server, and begins a new cluster".to_owned()];
        lines.extend(intent.etcd.iter().map(|etcd| format!("restores etcd {}", origin(etcd))));
        lines.extend(shared_advice(&node_restore::saved(paths, ""), &intent).map(str::to_owned));
        print_text(&(lines.join("\n") + "\n"))?;
    }

    drop(lock);
    if node_restore::pending_path(paths).exists() {
        return restart(paths);
    }
    Ok(print_text("the restore goes on; 'node-agent backup status' shows it\n")?)
}

fn require_new_node(paths: &Paths) -> base::Result<()> {
    sources::require_data_partition(paths)?;
    if k3s::has_joined(paths) {
        bail!(
            "this node is part of a Kubernetes cluster already; use one that has never run k3s, or restore \
                    single volumes with --volume"
        );
    }
    if appliance_status::read(paths).is_some_and(|status| status.may_roll_back()) {
        return Err("the image is on trial; wait until 'node-agent status' no longer says so".into());
    }
    Ok(())
}

fn require_etcd(intent: &Intent, config: &Config) -> base::Result<()> {
    if intent.is_new_cluster && config.is_k3s_enabled() && intent.etcd.is_none() {
        return Err("its backups have no snapshot of etcd; use --new-cluster for a node that was a server".into());
    }
    Ok(())
}

/// Whether an invitation has brought this node into the predecessor's cluster: a peer is a k3s server, or is a member
/// that the manifest lists. Any other peer proves nothing, because new nodes with the same fresh key see each other
/// too.
fn is_in_cluster(report: &Document, manifest: &Manifest) -> bool {
    report.peers.iter().filter(|peer| peer.verified).any(|peer| {
        peer.k3s.as_deref() == Some(Role::Server.word())
            || peer.node_id.as_ref().is_some_and(|id| manifest.members.contains(id))
    })
}

/// Fetches the chosen settings. The key, the addresses and the thefts always come from the latest ones, because an
/// earlier key is superseded, and an expelled node may know it.
fn fetch_settings(paths: &Paths, restic: &Restic, lock: &Lock, backups: &mut Backups) -> base::Result<Saved> {
    let mut saved = fetch_readable(paths, restic, lock, backups, |backups| backups.latest)?;
    if backups.latest != backups.settings {
        let latest = saved.manifest;
        let thefts = fs::read(draft(paths).join("settings").join(thefts::NAME));
        saved = fetch_readable(paths, restic, lock, backups, |backups| backups.settings)?;
        if let Ok(thefts) = thefts {
            let path = draft(paths).join("settings").join(thefts::NAME);
            files::replace_bytes(&path, &thefts, true, Location::State).map_err(|error| reason(&error))?;
        }

        let auth_key = merged_auth_key(&latest, &saved.manifest);
        saved.manifest = Manifest { auth_key, sources: saved.manifest.sources, k3s: saved.manifest.k3s, ..latest };
    }
    Ok(saved)
}

/// The key of the `latest` manifest, with the token of the `chosen` one.
fn merged_auth_key(latest: &Manifest, chosen: &Manifest) -> Option<String> {
    let parse = |manifest: &Manifest| AuthKey::parse(manifest.auth_key.as_deref()?).ok();
    let key = parse(latest)?;
    let token = parse(chosen).and_then(|it| it.token());

    let merged = AuthKey::for_invitation(Some(key.clone()), key.gossip_key(), token);
    Some(merged.text().to_string())
}

/// Fetches the `wanted` settings. If they are damaged, `backups` falls back to the last intact settings.
fn fetch_readable<'a>(
    paths: &Paths,
    restic: &Restic,
    lock: &Lock,
    backups: &mut Backups<'a>,
    wanted: fn(&Backups<'a>) -> &'a Snapshot,
) -> base::Result<Saved> {
    let directory = draft(paths).join("settings");
    let mut passed_over = 0;
    loop {
        let settings = wanted(backups);
        placement::remove_or_warn(&draft(paths));
        let cause = match download::fetch(restic, lock, settings, &directory) {
            Ok(_) if download::is_cut(settings, &directory) => "'restic repair' has cut them short".into(),
            Ok(_) => return read_settings(&directory),
            Err(failure @ Failure::Damaged(_)) => base::Error::from(failure),
            Err(failure) => return Err(failure.into()),
        };

        passed_over += 1;
        if passed_over > MAX_DAMAGED_SETTINGS || !backups.pass_over(settings) {
            let remedy = "or set this node up as a new one, and restore each volume with --volume and --from";
            bail!("its settings: {cause}; {REPAIR}, {remedy}");
        }
        warn!("unable to use the settings {}: {cause}; taking earlier ones", origin(settings));
    }
}

fn read_settings(directory: &Path) -> base::Result<Saved> {
    let read = |name: &str| {
        files::read_bytes(&directory.join(name)).map_err(|error| format!("its {name}: {}", reason(&error)))
    };
    let manifest = read(MANIFEST)?.and_then(|bytes| serde_json::from_slice(&bytes).ok());
    let mut manifest: Manifest = manifest.ok_or_else(|| format!("its backup has no usable {MANIFEST}"))?;
    if manifest.withholds_key {
        manifest.auth_key = Some(new_key(manifest.token.as_deref())?);
    }
    Ok(Saved {
        node_yaml: read("node.yaml")?.ok_or("its backup has no node.yaml")?,
        cluster_yaml: read("cluster.yaml")?,
        manifest,
    })
}

/// Stands in for the key that a backup lacks. Any earlier key would admit the expelled node to a new cluster.
fn new_key(token: Option<&str>) -> base::Result<String> {
    let mut gossip_key = Zeroizing::new(vec![0; 32]);
    getrandom::fill(&mut gossip_key).map_err(base::Error::new)?;
    let token = token.and_then(|token| Token::parse(token).ok());
    Ok(AuthKey::Join { gossip_key, token }.text().to_string())
}

fn present_node_yaml(paths: &Paths) -> base::Result<Zeroizing<Vec<u8>>> {
    let content = match paths.platform() {
        Platform::Machine => config_state::peek(paths).map(|state| Zeroizing::new(state.confirmed().to_vec())),
        Platform::Container => node::state::config_store::read(paths).map(Option::unwrap_or_default),
    };
    content.map_err(|error| format!("this node's node.yaml: {}", reason(&error)).into())
}

/// Writes the files of the restore. The intent is written last, because the other files have no effect without it.
fn store(paths: &Paths, intent: &Intent, saved: &Saved, node_yaml: &[u8], state: &State) -> std::io::Result<()> {
    // Restores k3s's token file. The successor's auth key contains the token, but cluster.yaml may name the file again.
    let token = saved.manifest.auth_key.as_deref().and_then(|key| AuthKey::parse(key).ok()?.token());
    let file = NodeYaml::parse(&saved.node_yaml).config.k3s.token_file.filter(|file| file.starts_with("/var"));
    if let Some(file) = file.map(|file| paths.resolve(&file))
        && !file.exists()
        && let Some(token) = token
    {
        files::replace(&file, token.as_str(), true, Location::State)?;
    }

    files::ignore_missing(fs::remove_dir_all(etcd_staging_directory(paths)))?;
    let settings = node_restore::directory(paths).join("settings");
    files::ignore_missing(fs::remove_dir_all(&settings))?;
    fs::rename(draft(paths).join("settings"), settings)?;

    backup::FILE.write(paths, state)?;
    files::replace_bytes(&node_restore::pending_path(paths), node_yaml, true, Location::State)?;
    nix::unistd::syncfs(fs::File::open(node_restore::directory(paths))?)?;
    FILE.write(paths, intent)
}

fn restart(paths: &Paths) -> base::Result<()> {
    let goes_on = "the restore goes on by itself, and 'node-agent backup status' shows it";
    if !is_this_node(paths) {
        return Ok(print_text(&format!("start the node; {goes_on}\n"))?);
    }

    // The restart follows even if the terminal is gone.
    let requested = if paths.is_machine() {
        drop(print_text(&format!("this machine reboots; {goes_on}\n")));
        supervisor::reboot()
    } else {
        drop(print_text(&format!("{goes_on}\n")));
        let is_k3s_off = matches!(supervisor::state("k3s"), Some(ActiveState::NotFound | ActiveState::Inactive));
        let mut units = UNITS.to_vec();
        if is_k3s_off {
            units.retain(|unit| *unit != "k3s");
        }
        supervisor::request(Request::Restart, &units)
    };
    requested.map_err(|error| format!("{error}; the restore begins at the next start of this node").into())
}
