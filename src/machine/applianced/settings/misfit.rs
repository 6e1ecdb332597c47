//! Refuses a valid node.yaml that does not fit this machine: its name in Kubernetes, the data of its k3s, or its image.

use std::fs;
use std::path::Path;

use crate::new_identity::NAME_FILE;
use config::{NodeYaml, Platform};
use node::Paths;
use node::state::time_zone;
use upkeep::settings::change::State;

/// Why `content` must not replace the file of `state`, with the remedy.
pub(super) fn find(paths: &Paths, state: &State, content: &[u8]) -> Option<String> {
    let cause = refused_rename(paths, state, content).or_else(|| refused_settings(paths, state, content))?;
    Some(Platform::Machine.advice(&cause))
}

/// Like [`find`], for a repair file from a stick. A fault that the present file has too is ignored. At the boot no file
/// is applied yet, so that fault would count as new, and would keep a locked-out owner from the repair.
pub(super) fn find_in_repair(paths: &Paths, state: &State, content: &[u8]) -> Option<String> {
    let cause = find(paths, state, content)?;
    if find(paths, state, state.wanted()).as_ref() == Some(&cause) { None } else { Some(cause) }
}

fn refused_settings(paths: &Paths, state: &State, content: &[u8]) -> Option<String> {
    let merged = state.effective_with(content);
    let verdict = k3s::judge_settings(paths, &merged).and_then(|()| time_zone::judge(paths, &merged));
    verdict.err().map(String::from)
}

/// Why this machine cannot take the new name that `content` gives it. A refusal that applies to the present file, too,
/// does not count.
fn refused_rename(paths: &Paths, state: &State, content: &[u8]) -> Option<String> {
    let refusal = refused_name(paths, content)?;
    if refused_name(paths, state.wanted()).as_ref() == Some(&refusal) { None } else { Some(refusal) }
}

fn refused_name(paths: &Paths, content: &[u8]) -> Option<String> {
    let config = NodeYaml::parse(content).config;
    let generated = || fs::read_to_string(paths.resolve(Path::new(NAME_FILE))).ok();
    let name = config.discovery.node_name.clone().or_else(generated)?;
    k3s::refused_name(paths, &config, name.trim())
}
