//! Translates a `supervisord.conf`, a Procfile or a crontab into a unit table. Each setting either keeps its meaning,
//! or gets a note: a warning that says how it differs. Pure: the caller provides the environment and the files, as a
//! [`Host`].
//!
//! Each format adds its programs to one [`Plan`], which becomes the table. `initctl run` stores the plan, because
//! `supervisorctl` needs what a table does not have: supervisord's names, groups and `startsecs`.
#![forbid(unsafe_code)]

mod crontab;
pub mod host;
mod lines;
mod log_file;
pub mod notes;
pub mod plan;
mod procfile;
pub mod s6;
pub mod server;
pub mod supervisor;
pub mod table;
#[cfg(test)]
mod tests;

use host::{Context, Host};
use plan::Plan;

const RARER_SUPERVISOR_SECTIONS: [&str; 5] =
    ["[unix_http_server]", "[inet_http_server]", "[supervisorctl]", "[rpcinterface:", "[fcgi-program:"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// A configuration of supervisord, or a part of one.
    Supervisor,
    /// Lines of `NAME: COMMAND`.
    Procfile,
    /// A crontab, with or without a column of users.
    Crontab,
    /// Any other file. The parser of unit tables says what is wrong with it.
    Table,
}

impl Format {
    /// Recognises a file by its text, or else by its name.
    pub fn of(path: &str, text: &str) -> Format {
        let lines = || text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        let has = |starts: &[&str]| lines().any(|line| starts.iter().any(|start| line.starts_with(start)));
        let name = host::file_name(path).to_ascii_lowercase();
        let has_only_ini_comments = || has(&[";"]) && lines().all(|line| line.starts_with(';'));
        let has_only_processes = || lines().next().is_some() && lines().all(|line| procfile::entry(line).is_some());
        let is_yaml = || [".yaml", ".yml"].iter().any(|end| name.ends_with(end));

        if name.ends_with(".toml") || has(&["[unit.", "[Service]", "[Timer]"]) {
            Format::Table
        } else if has(&["[supervisord]", "[program:", "[include]", "[group:", "[eventlistener:"]) {
            Format::Supervisor
        } else if name.starts_with("procfile") {
            Format::Procfile
        } else if name.contains("crontab") || host::parent(path).ends_with("cron.d") || lines().any(crontab::is_job) {
            Format::Crontab
        } else if has(&RARER_SUPERVISOR_SECTIONS) || has_only_ini_comments() {
            Format::Supervisor
        } else if has_only_processes() && !is_yaml() {
            Format::Procfile
        } else {
            Format::Table
        }
    }
}

/// Translates `files`, each given as its path and its text. Several files of supervisord form one configuration.
///
/// # Errors
/// The first mistake, with its place, its cause and the remedy.
pub fn translate(files: &[(String, String)], host: &Host<'_>) -> base::Result<Plan> {
    let mut plan = Plan::default();
    plan.former_units.clone_from(&host.context.units);

    let files = files.iter().map(|(path, text)| (host::join(&host.context.directory, path), text.as_str()));
    let (configurations, others): (Vec<_>, Vec<_>) =
        files.partition(|(path, text)| Format::of(path, text) == Format::Supervisor);

    // These come first, because `[supervisord]` may change the user of PID 1.
    if !configurations.is_empty() {
        supervisor::configuration::translate(&configurations, host, &mut plan)?;
    }

    // Only `initctl run` changes to the user of `[supervisord]`.
    let changed_user = if host.context.helper.is_some() { plan.process.user } else { None };
    let user = changed_user.unwrap_or(host.context.user);
    let host = &Host { context: &Context { user, ..host.context.clone() }, ..*host };
    for (path, text) in others {
        match Format::of(&path, text) {
            Format::Procfile => procfile::translate(&path, text, host, &mut plan)?,
            Format::Crontab => crontab::translate(&path, text, host, &mut plan)?,
            Format::Table | Format::Supervisor => plan.tables.push((path, text.to_owned())),
        }
    }

    // A program without a priority does not come from supervisord.
    let is_known = |name: &&String| plan.programs.iter().any(|one| one.priority.is_none() && one.group == **name);
    match host.context.only.iter().find(|name| !is_known(name)) {
        Some(name) => Err(format!("--only: no Procfile has a process {name}; write the name before a colon").into()),
        None => Ok(plan),
    }
}
