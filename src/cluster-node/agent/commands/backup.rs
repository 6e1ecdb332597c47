//! `node-agent backup` and `node-agent restore`.

use clap::ValueEnum;
use serde_json::json;

use crate::backup::restic::Restic;
use crate::backup::{Lock, described, frozen, restore, run, sources, task};
use appliance::backup::copy::Snapshot;
use appliance::backup::{date, volume};
use base::render::columns::table;
use base::render::size;
use base::text::printable;
use config::Config;
use node::state::backup::{self, PROGRESS, Settings};
use node::state::config_file;
use node::{EXIT_USAGE, Failure, Paths, clock, print_json, print_text};

/// The operand of `node-agent backup`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Action {
    Now,
    List,
    Status,
    // The agent's child: it makes a backup if one is due.
    #[value(hide = true)]
    Scheduled,
}

pub(super) fn command(paths: &Paths, action: Action, json: bool) -> Result<(), Failure> {
    let config = config_file::load(paths)?;
    let failed = |cause: String| failure(if action == Action::List { "list the backups" } else { "back up" }, &cause);

    match action {
        Action::Status => status(paths, &config, json),
        Action::List => {
            let all = settings(paths, &config).and_then(|settings| snapshots(paths, &settings)).map_err(failed)?;
            if json { print_json(&json!({"version": 1, "backups": all})) } else { print_text(&listed(&all)) }
        }
        _ if json => {
            let text = "unable to use --json: only 'list' and 'status' print a document; leave it out".to_owned();
            Err(Failure { code: EXIT_USAGE, text })
        }
        Action::Now | Action::Scheduled => {
            let settings = settings(paths, &config).map_err(failed)?;
            let lock = Lock::take(paths).map_err(failed)?;
            frozen::release(&lock);
            if action == Action::Scheduled && !task::is_due(paths, &settings) {
                return Ok(());
            }
            run::run(paths, &config, &settings, &lock).map_err(failed)
        }
    }
}

/// Performs `node-agent restore --volume`.
pub(super) fn restore_volume(paths: &Paths, claim: &str, until: Option<u64>) -> Result<(), Failure> {
    let config = config_file::load(paths)?;
    let restore = |settings| restore::volume(paths, &config, &settings, claim, until.unwrap_or(u64::MAX));
    let report =
        settings(paths, &config).and_then(restore).map_err(|cause| failure(&format!("restore {claim}"), &cause))?;
    print_text(&report)
}

/// Parses the value of `--volume`.
pub(super) fn claim(text: &str) -> Result<String, &'static str> {
    let is_name = |name: &str| !name.is_empty() && !name.contains(['/', '_']);
    let is_claim = text.split_once('/').is_some_and(|(namespace, claim)| is_name(namespace) && is_name(claim));
    is_claim.then(|| text.to_owned()).ok_or("NAMESPACE/CLAIM, such as default/photos")
}

/// Parses the value of `--at`.
pub(super) fn time(text: &str) -> Result<u64, &'static str> {
    date::parse_end(text).ok_or("a date or a time in UTC, such as 2026-03-01 or 2026-03-01T14:30")
}

fn failure(verb: &str, cause: &str) -> Failure {
    Failure { code: 1, text: printable(&format!("unable to {verb}: {cause}")) }
}

fn settings(paths: &Paths, config: &Config) -> Result<Settings, String> {
    Settings::of(paths, config)?.ok_or_else(|| "backups are off; set backup.to and backup.password".to_owned())
}

fn snapshots(paths: &Paths, settings: &Settings) -> Result<Vec<Snapshot>, String> {
    let restic = Restic::new(paths, settings, None)?;
    if restic.exists()? { restic.snapshots() } else { Ok(Vec::new()) }
}

fn listed(all: &[Snapshot]) -> String {
    let row = |it: &Snapshot| {
        let (id, name) = (it.id.chars().take(8).collect(), printable(&volume::name(&it.path)));
        [date::format(it.time), id, it.kind.word().to_owned(), size::format(it.bytes), name]
    };
    let heading = ["TIME (UTC)", "ID", "KIND", "SIZE", "SOURCE"].map(str::to_owned);
    table(&Vec::from_iter([heading].into_iter().chain(all.iter().map(row))))
}

/// Shows what this node has stored. It asks no server.
fn status(paths: &Paths, config: &Config, json: bool) -> Result<(), Failure> {
    let findings = backup::findings(paths, Some(config));
    let warnings = findings.iter().map(|finding| ("warning", finding.to_string()));
    let print = |rows: Vec<(&str, String)>| {
        print_text(&table(&Vec::from_iter(rows.into_iter().map(|(name, text)| [name.to_owned(), printable(&text)]))))
    };
    let Ok(Some(settings)) = Settings::of(paths, config) else {
        return match json {
            true => print_json(&json!({"version": 1, "repository": null, "findings": findings})),
            false => print([("repository", "none".to_owned())].into_iter().chain(warnings).collect()),
        };
    };

    let state = settings.state(paths);
    let progress = PROGRESS.intact(paths).filter(|_| backup::is_running(paths));
    let due = state.due(&settings.backup.schedule, clock::now());
    let saved = sources::all(paths, config, &settings.backup);
    let saved = Vec::from_iter(saved.iter().map(|source| volume::name(&source.path.to_string_lossy())));
    let left_out = sources::left_out(config, &settings.backup);
    let ssh_key = Restic::new(paths, &settings, None).ok().and_then(|restic| restic.public_key());
    if json {
        return print_json(&json!({
            "version": 1, "repository": state.repository, "succeeded": state.succeeded, "checked": state.checked,
            "due": due, "progress": progress, "sources": saved, "left_out": left_out, "ssh_key": ssh_key,
            "findings": findings,
        }));
    }

    let when = |time: Option<u64>| time.map_or_else(|| "never".to_owned(), |time| date::format(time) + " UTC");
    let mut rows = vec![
        ("repository", state.repository),
        ("last backup", when(state.succeeded)),
        ("last check", when(state.checked)),
        progress.map_or_else(|| ("next backup", when(due)), |progress| ("running", described(&progress))),
    ];
    rows.extend(saved.into_iter().map(|name| ("saves", name)));
    rows.extend(left_out.into_iter().map(|point| ("leaves out", format!("{point}; add it to backup.disks"))));
    rows.extend(ssh_key.map(|key| ("SSH key", key)));
    rows.push(("keep", "backup.to, backup.password and backup.env, outside of this house".to_owned()));
    rows.extend(warnings);
    print(rows)
}
