//! Translates the settings for the stdout and the stderr of a program.

use super::settings::Settings;
use super::shared::Shared;
use crate::host::{Helper, join};
use crate::plan::{LogFile, Plan, Program};
use crate::server::Level;
use base::text::hash;

const STREAMS: [&str; 2] = ["stdout", "stderr"];
/// The size of an automatic log in the private directory, which is usually in memory.
const PRIVATE_LOG_BYTES: u64 = 128 << 10;

/// Where a stream goes.
#[derive(Clone, PartialEq, Eq)]
enum Sink {
    /// A file that the supervisor chooses, with the keys of `log` for its rotation.
    Automatic(Vec<String>),
    Nothing,
    /// A path that is no regular file. The program writes to it directly, so no line is lost.
    Stream(String),
    File(LogFile),
}

/// Sets `log` and the log files of `program`. Returns the options of `initctl launch`, if it needs any.
pub fn translate(
    settings: &Settings<'_>,
    shared: &Shared<'_>,
    program: &mut Program,
    plan: &mut Plan,
) -> base::Result<Vec<String>> {
    let [out, errors] = STREAMS.map(|stream| sink(settings, stream, shared, program, plan));
    let out = out?;
    let errors = errors?;
    let is_merged = settings.flag("redirect_stderr", false)?;
    let errors = if is_merged { out.clone() } else { errors };
    let sinks = [if program.pool.is_some() { Sink::Nothing } else { out }, errors];

    if sinks == [Sink::Nothing, Sink::Nothing] {
        program.set_text("log", "none");
        program.has_no_log = true;
        return Ok(Vec::new());
    }

    // A unit has either the pipe to `logd` or the container's output. It gets the latter if a stream is written
    // directly, or if `initctl log-files` handles all of its output.
    let helper = shared.host.context.helper.as_ref();
    let has_stream = sinks.iter().any(|sink| matches!(sink, Sink::Stream(_)));
    let has_automatic_log = sinks.iter().any(|sink| matches!(sink, Sink::Automatic(_)));
    let helper_handles_all = helper.is_some() && (plan.server.level == Level::Debug || !has_automatic_log);
    program.has_no_log = has_stream || helper_handles_all;
    if program.has_no_log {
        program.set_text("log", "inherit");
    } else if let Some(keys) = sinks.iter().find_map(rotation_keys) {
        program.set("log", format!("{{ {} }}", keys.join(", ")));
    }

    let mut options = Vec::new();
    for (index, (stream, sink)) in STREAMS.into_iter().zip(sinks).enumerate() {
        let path = match (sink, helper) {
            (Sink::Stream(path), _) if path == format!("/dev/{stream}") => continue,
            (Sink::Automatic(_), Some(helper)) if program.has_no_log => {
                let file = private_file(helper, program, if is_merged { "stdout" } else { stream });
                program.log_files[index].insert(file).fifo(&helper.directory)
            }
            (Sink::Automatic(_), _) => continue,
            (Sink::Nothing, Some(_)) => "/dev/null".to_owned(),
            (Sink::Stream(path), Some(_)) => path,
            (Sink::File(file), Some(helper)) => program.log_files[index].insert(file).fifo(&helper.directory),
            (_, None) => {
                plan.note(&settings.header(), &format!("only initctl run sends {stream} where the file says"));
                continue;
            }
        };
        options.push(format!("--{stream}={path}"));
    }
    Ok(options)
}

fn rotation_keys(sink: &Sink) -> Option<&[String]> {
    match sink {
        Sink::Automatic(keys) if !keys.is_empty() => Some(keys.as_slice()),
        _ => None,
    }
}

/// An automatic log that `logd` does not write.
fn private_file(helper: &Helper, program: &Program, stream: &str) -> LogFile {
    let name = hash(program.full_name().bytes());
    LogFile::new(format!("{}/{name:016x}.{stream}", helper.directory), PRIVATE_LOG_BYTES, 1)
}

/// Reads the settings of one `stream`.
fn sink(
    settings: &Settings<'_>,
    stream: &str,
    shared: &Shared<'_>,
    program: &Program,
    plan: &mut Plan,
) -> base::Result<Sink> {
    let context = shared.host.context;
    let [key, size_key, backups_key] = ["", "_maxbytes", "_backups"].map(|end| format!("{stream}_logfile{end}"));
    // Supervisor expands this value twice.
    let path = settings.expand(&key, settings.text(&key)?.as_deref().unwrap_or("auto"))?;
    let size = settings.size(&size_key)?;
    let backups = settings.count(&backups_key, 10)?;
    // The value is only validated. It matters to a listener, and the listener gets the note.
    settings.size(&format!("{stream}_capture_maxbytes"))?;

    let word = path.to_lowercase();
    let has_events = settings.flag(&format!("{stream}_events_enabled"), false)?;
    let has_syslog = settings.flag(&format!("{stream}_syslog"), false)? || word == "syslog";
    let is_shown = has_events && shared.prints_log_events;
    let is_copied = has_syslog || has_events || plan.server.level == Level::Debug;

    let sink = match word.as_str() {
        "/dev/stdout" | "/dev/fd/1" | "/proc/self/fd/1" => Sink::Stream("/dev/stdout".to_owned()),
        "/dev/stderr" | "/dev/fd/2" | "/proc/self/fd/2" => Sink::Stream("/dev/stderr".to_owned()),
        "/proc/1/fd/1" | "/proc/1/fd/2" => Sink::Stream(word),
        "" | "none" | "off" | "/dev/null" if !is_copied => Sink::Nothing,
        "" | "none" | "off" | "/dev/null" | "auto" | "syslog" => {
            let mut keys = Vec::new();
            if let Some(bytes) = size {
                // 0 means unlimited, and PID 1 accepts from 64 KiB to 1 GiB.
                let kib = if bytes == 0 { u64::MAX } else { bytes >> 10 };
                keys.push(format!("size = \"{}K\"", kib.clamp(64, 1 << 20)));
            }
            if settings.take(&backups_key) {
                keys.push(format!("keep = {}", backups.min(99)));
            }
            Sink::Automatic(keys)
        }
        _ => {
            let (directory, path) = match (context.variables.get("HOME"), path.strip_prefix("~/")) {
                (Some(home), Some(below_home)) => (home, below_home),
                _ => (&context.directory, path.as_str()),
            };
            match join(directory, path) {
                path if (shared.host.is_stream)(&path) => Sink::Stream(path),
                path => Sink::File(LogFile { is_shown, ..LogFile::new(path, size.unwrap_or(50 << 20), backups) }),
            }
        }
    };
    if !has_syslog {
        return Ok(sink);
    }

    let file = match (sink, &context.helper) {
        (sink, None) => {
            plan.note(&settings.header(), &format!("only initctl run sends {stream} to syslog"));
            return Ok(sink);
        }
        (Sink::File(file), _) => file,
        (Sink::Stream(path), _) => LogFile::new(path, 0, 0),
        (_, Some(helper)) => LogFile { is_shown, ..private_file(helper, program, stream) },
    };
    Ok(Sink::File(LogFile { syslog: Some(format!("{} ", program.name)), ..file }))
}
