//! The main files that the packages of Supervisor bring, for an image that no longer has the package.

use super::ini::Ini;
use crate::host::{Host, parent};
use crate::plan::Plan;

/// For Debian and Alpine: the main file, the files that it includes, and its settings.
const PACKAGES: [(&str, &str, &str); 2] = [
    (
        "/etc/supervisor/supervisord.conf",
        "/etc/supervisor/conf.d/*.conf",
        "[unix_http_server]\nfile=/var/run/supervisor.sock\n[include]\nfiles=/etc/supervisor/conf.d/*.conf\n\
         [supervisord]\nlogfile=/var/log/supervisor/supervisord.log\npidfile=/var/run/supervisord.pid\n\
         [supervisorctl]\nserverurl=unix:///var/run/supervisor.sock\n",
    ),
    (
        "/etc/supervisord.conf",
        "/etc/supervisor.d/*.ini",
        "[unix_http_server]\nfile=/run/supervisord.sock\n[include]\nfiles=/etc/supervisor.d/*.ini\n\
         [supervisord]\nlogfile=/var/log/supervisord.log\n[supervisorctl]\nserverurl=unix:///run/supervisord.sock\n",
    ),
];

/// The text that stands for the missing main file at `path`, if the directory that it includes exists.
pub fn packaged_file(path: &str, host: &Host<'_>) -> Option<&'static str> {
    let (_, pattern, text) = PACKAGES.iter().find(|(file, ..)| *file == path)?;
    (!(host.exists)(path) && (host.exists)(parent(pattern))).then_some(text)
}

/// The default settings to read before `text`, which is the main file at `path`.
///
/// A script may append to the package's main file. Without the package, the file then has only the appended part: it
/// lacks `[supervisord]`, which Supervisor would refuse, or has nothing to run. In both cases the package's settings
/// are read first.
pub(super) fn preceding(path: &str, text: &str, host: &Host<'_>, plan: &mut Plan) -> base::Result<Ini> {
    let mut main_file = Ini::default();
    let mut before = Ini::default();
    let package = PACKAGES.iter().find(|(file, pattern, _)| *file == path && (host.exists)(parent(pattern)));
    let Some((_, pattern, packaged)) = package else { return Ok(before) };

    main_file.read(path, text)?;
    let has = |start: &str| main_file.sections.iter().any(|section| section.name.starts_with(start));
    let omits_files = !has("include") && !host.glob(pattern).is_empty();
    if !has("supervisord") || (omits_files && !has("program:")) {
        before.read(path, packaged)?;
    } else if omits_files {
        plan.note(path, &format!("{pattern} is not read; to run those programs, add [include] with files={pattern}"));
    }
    Ok(before)
}
