//! A process of a unit as a section of the snapshot.

use std::os::fd::RawFd;

use units::unit::snapshot::codec::{Codec, Record, Scalar as _, push_word, record};
use units::unit::{Pid, Role, Table, UnitId};

/// The first part of the section names for [`SavedProcess`]; the second is the pid.
pub const PROCESS_SECTION: &str = "process";

/// A process of a unit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SavedProcess {
    /// Its pid, which is part of the section's name.
    pub pid: Pid,
    pub unit: UnitId,
    pub role: Role,
    /// Its exec pipe.
    pub exec: Option<RawFd>,
    /// The descriptor on which it reports readiness.
    pub ready_fd: Option<RawFd>,
    /// Its pidfd, if the kernel may reap it.
    pub pidfd: Option<RawFd>,
    /// For a main process: the number of out-of-memory kills in its cgroup at its start.
    pub kills: Option<u64>,
    /// Its start time, if PID 1 polls it.
    pub polled: Option<u64>,
}

record! {
    SavedProcess {
        pid: skip,
        unit: flat,
        role: required "role",
        exec: defaulted "exec",
        ready_fd: defaulted "line",
        pidfd: defaulted "pidfd",
        kills: defaulted "kills",
        polled: defaulted "polled",
    }
}

impl SavedProcess {
    /// Parses the section of a process, whose pid is `name`; `None` if the process is gone.
    pub fn read(name: &str, codec: &mut Codec<'_>) -> Option<SavedProcess> {
        let mut gone = false;
        codec.defaulted("gone", &mut gone);
        if gone {
            return None;
        }
        let Some(pid) = name.parse::<i32>().ok().filter(|pid| *pid > 1) else {
            codec.refuse(|of| format!("{name} is no {of}"));
            return None;
        };

        let mut saved_process = SavedProcess { pid: Pid(pid), ..SavedProcess::default() };
        saved_process.visit(codec);
        Some(saved_process)
    }

    /// Writes the section of the process `pid`; with `None`, the section tells that the process is gone.
    pub fn write(pid: i32, saved_process: Option<SavedProcess>, table: &Table, out: &mut String) {
        push_word("[process.", out);
        pid.write(out);
        push_word("]\n", out);
        let mut codec = Codec::write(out, table);
        match saved_process {
            Some(mut saved_process) => saved_process.visit(&mut codec),
            None => codec.required("gone", &mut true),
        }
    }
}
