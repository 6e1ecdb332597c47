//! The commands for cluster.yaml. They only record the signed version: the unit `node-yaml` and the agents do the rest.

use super::{source, ssh_agent};
use crate::commands::arguments::SharedConfigRequest;
use appliance::config::change::{Procedure, State};
use appliance::config::shared_config::authoring::{self, Draft};
use appliance::config::shared_config::history::History;
use appliance::config::shared_config::link::{Link, NAMESPACE};
use appliance::config::shared_config::view::View;
use config::shared_config::{Layer, effective, mistakes};
use config::{NodeYaml, Platform};
use node::files::{self, Location};
use node::machine::config_editor::{self, refusal};
use node::machine::config_state::{self, Lock};
use node::machine::{appliance_status, shared_config, upgrade_state};
use node::state::{config_file, config_summary};
use node::{Failure, Paths, clock, print_text};
use upgrade::ssh_signature::{self, SshSignature};

/// The result of the last `edit --all`, for another try after a failed signature or a missed confirmation.
const LAST_EDIT_FILE: &str = "last-edit.yaml";

/// Performs a request.
pub(super) fn command(paths: &Paths, request: SharedConfigRequest) -> Result<(), Failure> {
    if config_file::platform(paths) != Platform::Machine {
        let text =
            "unable to use cluster.yaml: this node did not boot from clusteros.img; type the command on a machine";
        return Err(refusal(text.to_owned()));
    }
    let (_, history, state) = load(paths)?;
    match request {
        SharedConfigRequest::Export => print_text(&String::from_utf8_lossy(&authoring::current_file(&history, &state))),
        SharedConfigRequest::Statement(file) => {
            let content = source::read(file)?;
            let (_, history, state) = load(paths)?;
            print_text(&draft(paths, &source::name_of(file), split(&content).0, &history, &state)?.statement.text())
        }
        SharedConfigRequest::Apply(file, timeout) => {
            apply(paths, &source::name_of(file), &source::read(file)?, timeout)
        }
        SharedConfigRequest::Edit(timeout) => {
            let on_trial = state.shared_trial().map(|trial| trial.layer.file.clone().into_bytes());
            let content = on_trial.unwrap_or_else(|| authoring::current_file(&history, &state));
            // An owner without an agent should learn that before the work, not after it.
            if std::env::var_os("SSH_AUTH_SOCK").is_none() {
                return Err(unsigned("there is no SSH agent"));
            }
            let edited = config_editor::edit(paths, &content, mistakes)?;
            let copy = config_state::directory(paths).join(LAST_EDIT_FILE);
            files::replace_bytes(&copy, &edited, true, Location::Run).map_err(config_state::failure)?;
            let kept =
                |Failure { code, text }| Failure { code, text: format!("{text}; your edit is in {}", copy.display()) };
            // The edited copy would undo that version, which may have removed a key.
            if load(paths)?.1.head() != history.head() {
                let text = "unable to use the edited file: another version has arrived meanwhile; edit that one";
                return Err(kept(refusal(text.to_owned())));
            }
            apply(paths, "the edited file", &edited, timeout).map_err(kept)
        }
    }
}

fn load(paths: &Paths) -> Result<(Lock, History, State), Failure> {
    let lock = Lock::take(paths).map_err(config_state::failure)?;
    let state = lock.load().map_err(config_state::failure)?;
    let history = shared_config::try_history(paths).map_err(|error| shared_config::failure(paths, &error))?;
    Ok((lock, history, state))
}

/// Splits a file from the signature that is appended to it.
fn split(content: &[u8]) -> (&[u8], &[u8]) {
    content.split_at(ssh_signature::find(content).unwrap_or(content.len()))
}

fn unusable(name: &str, cause: &str) -> Failure {
    Failure::configuration(format!("unable to use {name}: {cause}; nothing was changed"))
}

fn unsigned(cause: &str) -> Failure {
    refusal(format!(
        "unable to sign cluster.yaml: {cause}; run 'ssh-add' on your computer and log in with 'ssh -A', or see \
         'node-agent help config' for a signature by ssh-keygen"
    ))
}

fn draft(paths: &Paths, name: &str, content: &[u8], history: &History, state: &State) -> Result<Draft, Failure> {
    let (view, cluster) = (shared_config::view(paths), shared_config::cluster(paths)?);
    Draft::new(content, history, state, &view, &cluster).map_err(|cause| unusable(name, &cause))
}

/// Why a trial cannot begin now.
fn obstacle(paths: &Paths, draft: &Draft, state: &State, view: &View) -> Option<String> {
    let status = appliance_status::read(paths).unwrap_or_default();
    let restarts_k3s = status.runs_k3s && draft.own.restarts_k3s();
    match &view.busy {
        _ if draft.procedure == Procedure::Store => None,
        _ if status.may_roll_back() => Some("the image is on trial; try again when it is marked good".to_owned()),
        _ if state.deadline().is_some() && state.shared_trial().is_none() => {
            Some("a change of node.yaml is on trial; confirm it, or wait for its rollback".to_owned())
        }
        _ if restarts_k3s && upgrade_state::ledger(paths).ledger.is_turn_running(clock::now()) => {
            Some("it restarts k3s, and a machine is being upgraded; try again in 20 minutes".to_owned())
        }
        Some(name) if restarts_k3s => Some(format!("k3s restarts by turns, and {name} is first; try again")),
        _ => None,
    }
}

fn apply(paths: &Paths, name: &str, content: &[u8], timeout: u64) -> Result<(), Failure> {
    let (content, appended) = split(content);
    // A terminal or an agent may block, so neither is used under the lock: the rollback of a trial needs it.
    let (_, history, state) = load(paths)?;
    let draft = draft(paths, name, content, &history, &state)?;
    let check = |state: &State| {
        obstacle(paths, &draft, state, &shared_config::view(paths)).map_or(Ok(()), |cause| Err(unusable(name, &cause)))
    };
    check(&state)?;
    print_text(&preview(&draft, &state))?;
    let signature = match appended {
        [] => ssh_agent::sign(&draft.signers, &draft.statement.signed_data()).map_err(|cause| unsigned(&cause))?,
        text => SshSignature::parse(text, NAMESPACE).map_err(|cause| {
            unusable(name, &format!("{cause}; sign its statement with 'ssh-keygen -Y sign -n {NAMESPACE} -f KEY'"))
        })?,
    };
    if draft.procedure == Procedure::Try {
        print_text(&format!(
            "This change can cut you off, so only this machine tries it, for {timeout} s.\n\
             To keep it and pass it on, log in anew and type: node-agent config confirm\n"
        ))?;
    }
    let link = Link::new(draft.statement.clone(), signature);
    let (version, cluster) = (link.name(), shared_config::cluster(paths)?);

    let (lock, mut history, mut state) = load(paths)?;
    check(&state)?;
    let deadline = clock::since_boot().saturating_add(timeout);
    draft.submit(link.clone(), &mut history, &mut state, &cluster, deadline).map_err(|cause| unusable(name, &cause))?;
    // A trial that could not be stored must not begin.
    shared_config::store(paths, &lock, &history).map_err(|error| shared_config::failure(paths, &error))?;
    lock.publish(paths, &state).map_err(config_state::failure)?;
    drop(lock);
    if draft.procedure == Procedure::Store {
        return print_text(&format!("version {version} is signed; the machines take it: see 'node-agent nodes'\n"));
    }
    if config_editor::await_activation(paths)?.shared_trial().is_none_or(|trial| trial.link != link) {
        let text = "unable to keep the change: it has timed out, or another one has replaced it; apply it again";
        return Err(refusal(text.to_owned()));
    }
    print_text(&format!("version {version} is in force on this machine, on trial\n"))
}

/// Describes a change before it is made, because the session may not survive it.
fn preview(draft: &Draft, state: &State) -> String {
    let mut lines = draft.shared.lines.clone();
    if lines.is_empty() {
        lines.push("no setting changes".to_owned());
    }
    let is_hidden = |line: &&String| line.starts_with('+') && !draft.own.lines.contains(line);
    let hidden = draft.shared.lines.iter().filter(is_hidden).filter_map(|line| line.get(2..)?.split(':').next());
    lines.extend(hidden.map(|key| format!("this machine does not try {key}: its node.yaml sets it")));
    if !draft.statement.ends.is_empty() {
        lines.push("this version also replaces the concurrent ones, with their settings and SSH keys".to_owned());
    }
    let merged = effective(state.confirmed(), Some(&Layer::new(&draft.file)));
    lines.extend(config_summary::warnings(&NodeYaml::parse(&merged)));
    lines.join("\n") + "\n"
}
