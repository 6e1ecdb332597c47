//! The commands for cluster.yaml. They only record the signed version: the unit `node-yaml` and the agents do the rest.

use std::fmt::Display;
use std::time::Duration;

use super::{source, ssh_agent};
use crate::commands::arguments::SharedConfigRequest;
use crate::commands::nodes;
use config::shared_config::{Layer, effective, mistakes, with_keys};
use config::{NodeYaml, common_values};
use node::files::{self, Location};
use node::machine::config_editor::{self, refusal};
use node::machine::config_state::{self, Lock};
use node::machine::{appliance_status, shared_config};
use node::state::{config_summary, node_restore, time_zone};
use node::{Failure, Host, Paths, clock, print_text, restrict_stdout};
use upkeep::settings::change::{Procedure, State};
use upkeep::settings::origins;
use upkeep::settings::shared_config::authoring::{self, Draft};
use upkeep::settings::shared_config::history::History;
use upkeep::settings::shared_config::link::{Link, NAMESPACE};
use upkeep::settings::way_in::Lockout;
use upkeep::upgrade::ssh_signature::{self, SshSignature};

/// The result of the last `edit --all`, for another try after a failed signature or a missed confirmation.
const LAST_EDIT_FILE: &str = "last-edit.yaml";

pub(super) fn command(host: &Host, request: SharedConfigRequest, is_forced: bool) -> Result<(), Failure> {
    let paths = &host.paths;
    if !host.is_machine() {
        let text =
            "unable to use cluster.yaml: this node did not boot from clusteros.img; type the command on a machine";
        return Err(refusal(text.to_owned()));
    }
    let Stored { history, state } = load(paths)?;
    if !is_forced && !matches!(request, SharedConfigRequest::Statement(_)) && is_lost(paths, &history, &state) {
        let text = "unable to use cluster.yaml: this machine has lost it; use another machine, or wait until one has \
                    passed it on; if none has it, write it anew with 'node-agent config edit --all --force'";
        return Err(refusal(text.to_owned()));
    }

    match request {
        SharedConfigRequest::Export => {
            restrict_stdout();
            print_text(&String::from_utf8_lossy(&current_file(paths, &history, &state)))
        }
        SharedConfigRequest::Statement(file) => {
            let content = source::read(file)?;
            let Stored { history, state } = load(paths)?;
            let (without_signature, _) = split_signature(&content);
            let draft = new_draft(paths, &source::name_of(file), without_signature, &history, &state)?;
            print_text(&draft.statement.text())
        }
        SharedConfigRequest::Apply(file, timeout) => {
            apply(paths, &source::name_of(file), &source::read(file)?, Duration::from_secs(timeout), is_forced)
        }
        SharedConfigRequest::Edit(timeout) => {
            let on_trial = state.shared_trial().map(|trial| trial.layer.file.clone().into_bytes());
            let content = on_trial.unwrap_or_else(|| current_file(paths, &history, &state));
            // An owner without an agent should get this error before editing the file.
            if !ssh_agent::is_forwarded() {
                return Err(unsigned("there is no SSH agent"));
            }

            let edited = config_editor::edit(paths, &content, mistakes)?;
            let copy = config_state::directory(paths).join(LAST_EDIT_FILE);
            files::replace_bytes(&copy, &edited, true, Location::Run).map_err(config_state::failure)?;
            let with_edit_path =
                |Failure { code, text }| Failure { code, text: format!("{text}; your edit is in {}", copy.display()) };

            // If another version has arrived during the edit, the edited copy would undo it. That version may have
            // removed a key.
            if load(paths)?.history.head() != history.head() {
                let text = "unable to use the edited file: another version has arrived meanwhile; edit that one";
                return Err(with_edit_path(refusal(text.to_owned())));
            }
            apply(paths, "the edited file", &edited, Duration::from_secs(timeout), is_forced).map_err(with_edit_path)
        }
    }
}

/// The versions of cluster.yaml, and the state of this machine's settings.
struct Stored {
    history: History,
    state: State,
}

/// Reads the history and the state under the lock, and releases the lock.
fn load(paths: &Paths) -> Result<Stored, Failure> {
    let lock = Lock::take(paths).map_err(config_state::failure)?;
    load_locked(paths, &lock)
}

fn load_locked(paths: &Paths, lock: &Lock) -> Result<Stored, Failure> {
    let state = lock.load().map_err(config_state::failure)?;
    let history = shared_config::try_history(paths).map_err(|error| shared_config::failure(paths, &error))?;
    Ok(Stored { history, state })
}

/// The content of the newest cluster.yaml. If there is none yet, it is a first draft with this machine's SSH keys, and
/// with either the saved file of a restored cluster or the settings that all machines have in common.
fn current_file(paths: &Paths, history: &History, state: &State) -> Vec<u8> {
    let file = authoring::current_file(history, state);
    if history.head().is_some() {
        return file;
    }
    if let Some(restored) = restored_file(paths, state) {
        return restored;
    }

    match nodes::own_values(paths) {
        Ok(others) => common_values::added(&file, state.confirmed(), &others),
        Err(_) => file,
    }
}

/// The cluster.yaml that the restore of this node has brought, with this machine's SSH keys.
fn restored_file(paths: &Paths, state: &State) -> Option<Vec<u8>> {
    node_restore::FILE.intact(paths)?;
    let saved = files::read_bytes(&node_restore::saved(paths, "cluster.yaml")).ok()??;
    with_keys(&saved, &NodeYaml::parse(state.confirmed()).login.keys)
}

/// Whether a new version would begin with an empty file, although the cluster has one.
fn is_lost(paths: &Paths, history: &History, state: &State) -> bool {
    if history.head().is_none() && (state.keys().is_some() || shared_config::is_damaged(paths)) {
        return true;
    }
    shared_config::cluster(paths).is_ok_and(|cluster| history.lost(&cluster, state.confirmed()).is_some())
}

/// Splits a file from the signature that is appended to it.
fn split_signature(content: &[u8]) -> (&[u8], &[u8]) {
    content.split_at(ssh_signature::find(content).unwrap_or(content.len()))
}

fn unusable(name: &str, cause: impl Display) -> Failure {
    Failure::configuration(format!("unable to use {name}: {cause}; nothing was changed"))
}

fn unsigned(cause: impl Display) -> Failure {
    refusal(format!(
        "unable to sign cluster.yaml: {cause}; run 'ssh-add' on your computer and log in with 'ssh -A', or see \
         'node-agent help config' for a signature by ssh-keygen"
    ))
}

fn new_draft(paths: &Paths, name: &str, content: &[u8], history: &History, state: &State) -> Result<Draft, Failure> {
    let view = shared_config::view(paths);
    let cluster = shared_config::cluster(paths)?;
    Draft::new(content, history, state, &view, &cluster).map_err(|cause| unusable(name, cause))
}

/// Why a trial cannot begin now.
fn obstacle(paths: &Paths, draft: &Draft, state: &State) -> Option<String> {
    let status = appliance_status::read(paths).unwrap_or_default();
    match draft.procedure {
        Procedure::Store => None,
        _ if status.may_roll_back() => Some("the image is on trial; try again when it is marked good".to_owned()),
        _ if state.tries_node_yaml() => {
            Some("a change of node.yaml is on trial; confirm it, or wait for its rollback".to_owned())
        }
        Procedure::Try => None,
    }
}

fn require_no_obstacle(paths: &Paths, name: &str, draft: &Draft, state: &State) -> Result<(), Failure> {
    match obstacle(paths, draft, state) {
        Some(cause) => Err(unusable(name, cause)),
        None => Ok(()),
    }
}

fn apply(paths: &Paths, name: &str, content: &[u8], timeout: Duration, is_forced: bool) -> Result<(), Failure> {
    let (content, appended) = split_signature(content);
    // The terminal and the SSH agent may block, so neither is used under the lock, which the rollback of a trial needs.
    let Stored { history, state } = load(paths)?;
    let draft = new_draft(paths, name, content, &history, &state)?;

    if !is_forced && let Some(lockout) = Lockout::by_shared(&draft.file, &history, &state) {
        return Err(unusable(name, format!("{}, or insist with --force", lockout.advice())));
    }
    require_no_obstacle(paths, name, &draft, &state)?;

    let merged = effective(state.confirmed(), Some(&Layer::new(&draft.file)));
    k3s::judge_settings(paths, &merged).map_err(|cause| unusable(name, cause))?;
    time_zone::judge(paths, &merged).map_err(|cause| unusable(name, cause))?;

    print_text(&preview(&draft, &state))?;
    if let Some(text) = k3s::ignored_taints(paths, &merged) {
        print_text(&format!("{text}\n"))?;
    }
    print_text(&consequences(paths, &draft, &history))?;
    // A new alert URL is tested even if this machine's node.yaml overrides it.
    let former = history.layer().map(|layer| layer.file.as_bytes()).unwrap_or_default();
    let tested_urls = health::addresses::try_new(paths, former, draft.file.as_bytes())?;

    let signature = match appended {
        [] => ssh_agent::sign(&draft.signers, &draft.statement.signed_data()).map_err(unsigned)?,
        text => SshSignature::parse(text, NAMESPACE).map_err(|cause| {
            unusable(name, format!("{cause}; sign its statement with 'ssh-keygen -Y sign -n {NAMESPACE} -f KEY'"))
        })?,
    };
    if draft.procedure == Procedure::Try {
        print_text(&format!(
            "This change can cut you off, so only this machine tries it, for {} s.\n\
             To keep it and pass it on, log in anew and type: node-agent config confirm\n",
            timeout.as_secs()
        ))?;
    }

    let link = Link::new(draft.statement.clone(), signature);
    let version = link.name();
    let cluster = shared_config::cluster(paths)?;
    let working = health::traffic::working(paths, &state, &draft.own);

    let lock = Lock::take(paths).map_err(config_state::failure)?;
    let Stored { mut history, mut state } = load_locked(paths, &lock)?;
    require_no_obstacle(paths, name, &draft, &state)?;
    let deadline = clock::uptime() + timeout;
    draft.submit(link.clone(), &mut history, &mut state, &cluster, deadline).map_err(|cause| unusable(name, cause))?;
    if draft.procedure == Procedure::Try {
        state.worked_before = working;
    }

    // If the disk is full, the history is held in memory, so that the owner can still remove a key.
    shared_config::store_or_hold(paths, &lock, &history).map_err(|error| shared_config::failure(paths, &error))?;
    lock.publish(paths, &state).map_err(config_state::failure)?;
    let outlook = shared_config::outlook(paths);
    drop(lock);
    tested_urls.publish(paths);

    if draft.procedure == Procedure::Store {
        return print_text(&format!("version {version} is signed; {outlook}"));
    }
    let activated = config_editor::await_activation(paths)?;
    let is_on_trial = activated.shared_trial().is_some_and(|trial| trial.link == link);
    if !is_on_trial {
        let text = "unable to keep the change: it has timed out, or another one has replaced it; apply it again";
        return Err(refusal(text.to_owned()));
    }
    print_text(&format!("version {version} is applied on this machine, on trial\n"))
}

/// Describes a change before it is made, because the session may not survive it.
fn preview(draft: &Draft, state: &State) -> String {
    let mut lines = draft.shared.lines.clone();
    if lines.is_empty() {
        lines.push("no setting changes".to_owned());
    }
    lines.extend(draft.overridden.iter().map(|key| format!("this machine does not try {key}: its node.yaml sets it")));
    if !draft.statement.ends.is_empty() {
        lines.push("this version also replaces the concurrent ones, with their settings and SSH keys".to_owned());
    }

    let merged = effective(state.confirmed(), Some(&Layer::new(&draft.file)));
    let mut merged = NodeYaml::parse(&merged);
    lines.extend(merged.warnings.drain(..).map(|warning| origins::located(&warning, state.confirmed(), &draft.file)));
    lines.extend(config_summary::warnings(&merged));
    lines.join("\n") + "\n"
}

/// The warnings about what the new version does to an earlier change that has failed, and to the API of Kubernetes.
fn consequences(paths: &Paths, draft: &Draft, history: &History) -> String {
    let mut warnings = Vec::from_iter(draft.warning(history, &shared_config::view(paths)));
    // etcd with one or two servers loses its quorum while a server restarts.
    let stops_api = draft.shared.restarts_k3s() && matches!(k3s::etcd::quorum::count_servers(paths), 1 | 2);
    if stops_api {
        warnings.push(k3s::lease::API_OUTAGE.to_owned());
    }
    warnings.iter().map(|text| format!("warning: {text}\n")).collect()
}
