//! Reads the settings that an `[eventlistener:x]` has besides those of a program.

use super::events::is_kind_of;
use super::settings::Settings;
use crate::plan::Plan;
use crate::server::Pool;

/// The types of events that listeners get.
const SENT: &str = "PROCESS_STATE PROCESS_STATE_STOPPED PROCESS_STATE_STARTING PROCESS_STATE_RUNNING PROCESS_STATE_BACKOFF \
    PROCESS_STATE_STOPPING PROCESS_STATE_EXITED PROCESS_STATE_FATAL PROCESS_STATE_UNKNOWN TICK TICK_5 TICK_60 TICK_3600 \
    PROCESS_GROUP PROCESS_GROUP_ADDED PROCESS_GROUP_REMOVED SUPERVISOR_STATE_CHANGE SUPERVISOR_STATE_CHANGE_RUNNING \
    SUPERVISOR_STATE_CHANGE_STOPPING REMOTE_COMMUNICATION EVENT";
/// The types that would carry the output of programs.
const NOT_SENT: [&str; 2] = ["PROCESS_LOG", "PROCESS_COMMUNICATION"];

/// Whether this is the listener of the package `supervisor-stdout`, whose work `initctl log-files` does.
pub fn prints_log_events(settings: &Settings<'_>) -> bool {
    settings.text("result_handler").is_ok_and(|name| name.as_deref() == Some("supervisor_stdout:event_handler"))
}

/// Reads `events` and `buffer_size`. Returns `None` if the listener would never get an event.
pub fn pool(settings: &Settings<'_>, plan: &mut Plan) -> base::Result<Option<Pool>> {
    let mut events = Vec::new();
    for name in settings.required("events")?.to_uppercase().split_terminator(',').map(str::trim) {
        if SENT.split(' ').any(|known| known == name) {
            events.push(name.to_owned());
        } else if NOT_SENT.iter().any(|kind| is_kind_of(name, kind)) {
            plan.note(&settings.header(), &format!("gets no {name}: that output goes to the program's log"));
        } else {
            let text = format!("there is no event {name:?}; write types such as PROCESS_STATE_FATAL,TICK_60");
            return Err(settings.mistake("events", text));
        }
    }

    if settings.flag("redirect_stderr", false)? {
        return Err(settings.mistake("redirect_stderr", "the stdout of a listener is for the protocol; remove it"));
    }
    if settings.text("result_handler")?.is_some_and(|name| name != "supervisor.dispatchers:default_handler") {
        plan.note(&settings.header(), "result_handler is ignored: any result but OK rejects the event");
    }

    let capacity = settings.count("buffer_size", 10)?.max(1);
    Ok((!events.is_empty()).then_some(Pool { events, capacity }))
}
