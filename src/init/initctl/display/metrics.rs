//! Formats the status as metrics in Prometheus's text format.

use units::control::{Status, UnitStatus, Usage};
use units::unit::{ExitReason, UnitState, shell_status};

/// A metric with a sample for each unit that has a value.
pub struct Metric {
    /// Its name after the prefix `clusteros_unit_`. That of a counter ends in `_total`.
    pub name: &'static str,
    kind: &'static str,
    help: &'static str,
    value: fn(&UnitStatus) -> Option<String>,
}

/// The metrics of a unit.
pub const METRICS: &[Metric] = &[
    Metric {
        name: "up",
        kind: "gauge",
        help: "Whether the unit is up, done or skipped. A failed job has 0. Switched-off units are not listed.",
        value: |unit| {
            if unit.off() && !unit.settled() {
                return None;
            }
            let is_up = unit.settled() && !is_failing_job(unit);
            Some(u8::from(is_up).to_string())
        },
    },
    Metric {
        name: "restarts_total",
        kind: "counter",
        help: "How often the unit has been restarted. Jobs are not listed.",
        value: |unit| unit.schedule.is_none().then(|| unit.restarts.to_string()),
    },
    Metric {
        name: "failed_probes",
        kind: "gauge",
        help: "Probes of the unit's health that have failed in a row.",
        value: |unit| unit.failed_probes.map(|failed| failed.to_string()),
    },
    Metric {
        name: "start_time_seconds",
        kind: "gauge",
        help: "Unix time of the start of the running process, or of the last run of a job.",
        value: |unit| started(unit).map(seconds),
    },
    Metric {
        name: "last_success_time_seconds",
        kind: "gauge",
        help: "Unix time of the end of a job's last successful run.",
        value: |unit| unit.last_success.map(seconds),
    },
    Metric {
        name: "last_exit_code",
        kind: "gauge",
        help: "Exit code of the last process that ended, 128 + N after signal N.",
        value: |unit| unit.last_exit.and_then(exit_code).map(|code| code.to_string()),
    },
    Metric {
        name: "memory_bytes",
        kind: "gauge",
        help: "Memory of the unit's cgroup, with page cache.",
        value: |unit| usage_field(unit, |usage| usage.memory).map(|bytes| bytes.to_string()),
    },
    Metric {
        name: "cpu_seconds_total",
        kind: "counter",
        help: "Processor time of the unit's cgroup.",
        value: |unit| {
            usage_field(unit, |usage| usage.cpu_us)
                .map(|micros| format!("{}.{:06}", micros / 1_000_000, micros % 1_000_000))
        },
    },
    Metric {
        name: "processes",
        kind: "gauge",
        help: "Processes and threads in the unit's cgroup.",
        value: |unit| usage_field(unit, |usage| usage.pids).map(|pids| pids.to_string()),
    },
    Metric {
        name: "oom_kills_total",
        kind: "counter",
        help: "Processes of the unit that the kernel killed for lack of memory.",
        value: |unit| usage_field(unit, |usage| usage.oom_kills).map(|kills| kills.to_string()),
    },
];

/// All metrics, each with its help and type. A metric without a value is left out.
pub fn metrics(status: &Status) -> String {
    let mut text = String::new();
    let mut node = |name: &str, help: &str, sample: &str| {
        text.push_str(&format!("# HELP clusteros_{name} {help}\n# TYPE clusteros_{name} gauge\n"));
        text.push_str(&format!("clusteros_{name}{sample}\n"));
    };

    node("info", "The program that runs as PID 1.", &format!("{{program=\"{}\"}} 1", escaped(&status.program)));
    node("start_time_seconds", "Unix time of the start of PID 1.", &format!(" {}", seconds(status.started)));

    for Metric { name, kind, help, value } in METRICS {
        let sample = |unit: &UnitStatus| {
            let value = value(unit)?;
            Some(format!("clusteros_unit_{name}{{unit=\"{}\"}} {value}\n", escaped(&unit.name)))
        };
        let samples: String = status.units.iter().filter_map(sample).collect();
        if !samples.is_empty() {
            text.push_str(&format!("# HELP clusteros_unit_{name} {help}\n# TYPE clusteros_unit_{name} {kind}\n"));
            text.push_str(&samples);
        }
    }

    text
}

/// Whether `unit` is a job whose last finished run has failed. It may be running again.
fn is_failing_job(unit: &UnitStatus) -> bool {
    use UnitState::{Backoff, Done, Failed, Skipped};
    let result =
        unit.history.iter().map(|entry| entry.state).rfind(|state| [Backoff, Done, Failed, Skipped].contains(state));
    unit.schedule.is_some() && matches!(result, Some(Backoff | Failed))
}

/// A field of the resource usage of `unit`, if it is known.
fn usage_field(unit: &UnitStatus, field: fn(&Usage) -> Option<u64>) -> Option<u64> {
    unit.usage.as_ref().and_then(field)
}

/// When the running process started, or a job last ran.
fn started(unit: &UnitStatus) -> Option<u64> {
    if unit.last_start.is_some() || unit.pid.is_none() {
        return unit.last_start;
    }
    unit.history.iter().rfind(|entry| entry.state == UnitState::Starting).map(|entry| entry.at)
}

/// The exit code as in a shell, with 128 + N for signal N; `None` if it is not known.
fn exit_code(last_exit: ExitReason) -> Option<u8> {
    (last_exit != ExitReason::Lost).then(|| shell_status(last_exit))
}

fn seconds(millis: u64) -> String {
    format!("{}.{:03}", millis / 1000, millis % 1000)
}

fn escaped(text: &str) -> String {
    text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use units::control::{Status, UnitStatus};

    #[test]
    fn last_exit_becomes_an_exit_code() {
        for (last_exit, expected) in [
            ("exit 0", Some(0)),
            ("exit 78", Some(78)),
            ("signal KILL, out of memory", Some(137)),
            ("signal SEGV, core dumped", Some(139)),
            ("signal RTMIN+3", Some(128 + 37)),
            ("not known", None),
        ] {
            assert_eq!(exit_code(ExitReason::from_notation(last_exit)), expected, "{last_exit}");
        }
    }

    #[test]
    fn a_running_job_is_up_only_if_its_last_run_has_succeeded() {
        use UnitState::{Done, Failed, Starting, Waiting};
        for (states, up) in
            [([Done, Failed, Starting], 0), ([Failed, Done, Starting], 1), ([Waiting, Waiting, Starting], 1)]
        {
            let history =
                states.map(|state| units::control::status::HistoryEntry { state, ..Default::default() }).to_vec();
            let job = UnitStatus { state: Starting, schedule: Some("@daily".into()), history, ..UnitStatus::default() };
            let text = metrics(&Status { units: vec![job], ..Status::default() });
            assert!(text.contains(&format!("\nclusteros_unit_up{{unit=\"\"}} {up}\n")), "{text}");
        }
    }

    #[test]
    fn labels_are_escaped() {
        let unit = UnitStatus { name: "a\\\"\n".into(), restarts: 7, ..UnitStatus::default() };
        let text = metrics(&Status { units: vec![unit], ..Status::default() });
        assert!(text.contains("\nclusteros_unit_restarts_total{unit=\"a\\\\\\\"\\n\"} 7\n"), "{text}");
    }
}
