//! Translates the settings for the stdout and the stderr of a program.

use super::settings::Settings;
use crate::host::{Context, join};
use crate::plan::{LogFile, Plan, Program};

const STREAMS: [&str; 2] = ["stdout", "stderr"];

/// Where a stream goes.
#[derive(Clone, PartialEq, Eq)]
enum Sink {
    /// A file that the supervisor chooses, with the keys of `log` for its rotation.
    Automatic(Vec<String>),
    Nothing,
    /// The stream of the container with this index in [`STREAMS`].
    Container(usize),
    File(LogFile),
}

/// Sets `log` and the log files of `program`. Returns the options of `initctl launch`, if it needs any.
pub fn translate(
    settings: &Settings<'_>,
    context: &Context,
    program: &mut Program,
    plan: &mut Plan,
) -> Result<Vec<String>, String> {
    let [out, errors] = STREAMS.map(|stream| sink(settings, stream, context, plan));
    let (out, errors) = (out?, errors?);
    let sinks = [out.clone(), if settings.flag("redirect_stderr", false)? { out } else { errors }];
    if sinks == [Sink::Nothing, Sink::Nothing] {
        program.set_text("log", "none");
        program.has_no_log = true;
        return Ok(Vec::new());
    }
    let (mut options, mut logged) = (Vec::new(), Vec::new());
    for (index, (stream, sink)) in STREAMS.into_iter().zip(sinks).enumerate() {
        match (sink, &context.helper) {
            (Sink::Nothing, Some(_)) => options.push(format!("--{stream}=/dev/null")),
            (Sink::File(file), Some(helper)) => {
                options.push(format!("--{stream}={}", file.fifo(&helper.directory)));
                program.log_files[index] = Some(file);
            }
            (Sink::Nothing | Sink::File(_), None) => {
                let text = "only initctl run applies stdout_logfile and stderr_logfile; this table logs to /var/log/cluster-os";
                plan.note(&settings.header(), text);
                logged.push((index, Sink::Automatic(Vec::new())));
            }
            (sink, _) => logged.push((index, sink)),
        }
    }
    if logged.iter().all(|(index, sink)| *sink == Sink::Container(*index)) {
        program.set_text("log", "inherit");
        program.has_no_log = true;
    } else if logged.iter().any(|(_, sink)| matches!(sink, Sink::Container(_))) {
        if logged.iter().any(|(_, sink)| *sink == Sink::Container(1)) {
            plan.note(&settings.header(), "the logfile /dev/stderr becomes the container's stdout");
        }
        if logged.iter().any(|(_, sink)| matches!(sink, Sink::Automatic(_))) {
            plan.note(
                &settings.header(),
                "stdout and stderr both go to the container's stdout; name a logfile for each",
            );
        }
        program.set("log", "{ prefix = false }");
    } else if let Some(keys) = logged.iter().find_map(|(_, sink)| match sink {
        Sink::Automatic(keys) if !keys.is_empty() => Some(keys),
        _ => None,
    }) {
        program.set("log", format!("{{ {} }}", keys.join(", ")));
    }
    Ok(options)
}

/// Reads the settings of one `stream`.
fn sink(settings: &Settings<'_>, stream: &str, context: &Context, plan: &mut Plan) -> Result<Sink, String> {
    let [key, size_key, backups_key] = ["", "_maxbytes", "_backups"].map(|end| format!("{stream}_logfile{end}"));
    // Supervisor expands this value twice.
    let path = settings.expand(&key, settings.text(&key)?.as_deref().unwrap_or("auto"))?;
    let (size, backups) = (settings.size(&size_key)?, settings.count(&backups_key, 10)?);
    let word = path.to_lowercase();
    // The events are for a listener, which has its own note. The usual one prints the lines, as `logd` does.
    let has_events = settings.flag(&format!("{stream}_events_enabled"), false)?;
    let has_syslog = settings.flag(&format!("{stream}_syslog"), false)? || word == "syslog";
    if has_syslog {
        plan.note(&settings.header(), &format!("{stream} is not sent to syslog"));
    }
    Ok(match word.as_str() {
        "/dev/stdout" | "/dev/fd/1" | "/proc/self/fd/1" | "/proc/1/fd/1" => Sink::Container(0),
        "/dev/stderr" | "/dev/fd/2" | "/proc/self/fd/2" | "/proc/1/fd/2" => Sink::Container(1),
        "" | "none" | "off" | "/dev/null" if !has_syslog && !has_events => Sink::Nothing,
        "" | "none" | "off" | "/dev/null" | "auto" | "syslog" => {
            let size = size.map(|bytes| if bytes == 0 { u64::MAX } else { bytes >> 10 });
            let possible = size.map(|size| size.clamp(64, 1 << 20));
            if possible != size || backups > 99 {
                plan.note(
                    &settings.header(),
                    &format!("{size_key} is limited to 64KB to 1GB, and {backups_key} to 99"),
                );
            }
            let keep = settings.take(&backups_key).then(|| format!("keep = {}", backups.min(99)));
            Sink::Automatic(possible.map(|size| format!("size = \"{size}K\"")).into_iter().chain(keep).collect())
        }
        _ => {
            let in_home = context.variables.get("HOME").zip(path.strip_prefix("~/"));
            let (directory, path) = in_home.unwrap_or((&context.directory, &path));
            Sink::File(LogFile { path: join(directory, path), max_bytes: size.unwrap_or(50 << 20), backups })
        }
    })
}
