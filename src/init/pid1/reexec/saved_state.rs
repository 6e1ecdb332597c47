//! The state of PID 1 apart from the state machine, as sections of the snapshot from which the next program continues.

use std::collections::BTreeSet;
use std::os::fd::RawFd;

use crate::children::notify_sockets::SavedSocket;
use crate::children::saved_process::SavedProcess;
use crate::common::log_throttle::LogThrottle;
use crate::common::platform::Platform;
use crate::control::manager_notify::Announced;
use crate::logs::SavedPipe;
use crate::table::table_files::TableFiles;
use base::{Signal, Time};
use sys::signal::SignalState;
use units::control::status;
use units::unit::snapshot::codec::{Codec, Record, record};
use units::unit::{Role, Table, UnitId};

/// The name of the section for [`SavedNode`].
pub const NODE_SECTION: &str = "node";
/// The name of the section for [`SocketsAndPipes`], which changes with the unit table.
pub const SOCKETS_AND_PIPES_SECTION: &str = "wires";
/// The name of the section for the files of the unit table, which rarely changes.
pub const FILES_SECTION: &str = "table";

/// The state apart from the state machine and the files of the unit table. Descriptors that the next program opens
/// itself are not saved: the signalfd, the console, `/dev/null`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SavedNode {
    /// The path of the program that a re-exec executes.
    pub path: String,
    pub platform: Platform,
    /// The path of `logd`, if it was found.
    pub logd: Option<String>,
    /// The node's part of the status. If the table was `reading`, the next program starts that reload again.
    pub report: status::Node,
    /// Whether there is a runtime directory.
    pub runtime: bool,
    /// The number of the runtime directory; 0 counts as 1.
    pub directory: u32,
    /// The lock of the runtime directory.
    pub lock: Option<RawFd>,
    /// Set if a request for the status is not answered yet; true if the status is also to be printed.
    pub asked: Option<bool>,
    /// When a request for the status was last answered.
    pub answered: Option<Time>,
    /// The messages already sent to the manager of this node.
    pub announced: Announced,
    /// Removed units that are not down yet, in the order in which they follow the units of the table.
    pub behind: Vec<String>,
    /// The signal mask and the ignored signals with which the first program was started.
    pub signal_state: SignalState,
    /// The soft and hard limit of descriptors with which PID 1 was started, if it has changed them.
    pub limit: Option<(u64, u64)>,
    /// The descriptors that belong to the command.
    pub inherited: Vec<RawFd>,
    pub processes: Vec<SavedProcess>,
    pub sockets_and_pipes: SocketsAndPipes,
    /// The memory file of `logd`.
    pub stage: Option<RawFd>,
    /// The directory of the units' cgroups.
    pub cgroups: Option<String>,
    /// Whether our own log lines go to `logd`.
    pub to_logd: bool,
    /// The number of our own log lines that were lost.
    pub lost: u32,
    /// The signals sent by the last sweep of all children: pid and signal.
    pub swept: BTreeSet<(i32, i32)>,
    /// Processes that outlived a main process and got the stop signal: pid and start time.
    pub stop_signalled: BTreeSet<(i32, u64)>,
    /// The signal of a sweep that is to be repeated.
    pub sweep_again: Option<Signal>,
    /// When each signal was last logged.
    pub log_throttle: LogThrottle,
}

/// The notify sockets and the log pipes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SocketsAndPipes {
    pub sockets: Vec<SavedSocket>,
    pub pipes: Vec<SavedPipe>,
}

record! {
    SavedNode {
        logd: defaulted "logd",
        behind: scalars "behind" "unit",
        path: required "path",
        platform: required "place",
        report: flat,
        runtime: defaulted "runtime",
        directory: defaulted "folder",
        lock: defaulted "lock",
        asked: defaulted "asked",
        answered: defaulted "answered",
        announced: flat,
        signal_state: flat,
        limit: optional "limit",
        inherited: scalars "inherited" "fd",
        processes: skip,
        sockets_and_pipes: skip,
        stage: defaulted "stage",
        cgroups: defaulted "cgroups",
        to_logd: defaulted "to-logd",
        lost: defaulted "lost",
        swept: pairs "swept" "pid" "signal",
        stop_signalled: pairs "rest-asked" "pid" "started",
        sweep_again: defaulted "sweep-again",
        log_throttle: flat,
    }
    SocketsAndPipes { sockets: list "socket", pipes: list "pipe", }
}

impl SavedNode {
    /// All descriptors that the snapshot names.
    pub fn descriptors(&self) -> impl Iterator<Item = RawFd> {
        let of_processes = self.processes.iter().flat_map(|saved_process| {
            saved_process.exec.into_iter().chain(saved_process.ready_fd).chain(saved_process.pidfd)
        });
        let pipes = self.sockets_and_pipes.pipes.iter().flat_map(|pipe| std::iter::once(pipe.read).chain(pipe.write));
        let sockets = self.sockets_and_pipes.sockets.iter().map(|socket| socket.number);
        of_processes
            .chain(pipes)
            .chain(sockets)
            .chain(self.stage)
            .chain(self.lock)
            .chain(self.inherited.iter().copied())
    }
}

pub fn write_section(name: &str, part: &mut impl Record, table: &Table, out: &mut String) {
    out.extend(["[", name, "]\n"]);
    part.visit(&mut Codec::write(out, table));
}

/// The section with the files of the unit table.
pub fn stable(source: &TableFiles) -> String {
    let mut out = String::new();
    write_section(FILES_SECTION, &mut source.clone(), &Table::default(), &mut out);
    out
}

/// Encodes the unit and the role of a process in one number, for [`SnapshotFile`].
pub fn spawn_key_of(unit: UnitId, role: Role) -> u64 {
    u64::from(unit.0) << 8 | role as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::children::saved_process::PROCESS_SECTION;
    use crate::common::platform::Platform;
    use crate::table::table_files::{FileTexts, TableFiles};
    use base::Time;
    use sys::signal::SignalSet;
    use units::control::{Change, ReexecCounts, Reload};
    use units::unit::snapshot::DELTA_MARKER;
    use units::unit::{Pid, ReloadEffect, Role, Snapshot, Unit};

    /// Every section of the saved state survives a round trip through the text of a snapshot.
    #[test]
    fn it_comes_back_as_it_was() {
        let table = Table { units: vec![Unit::new("a", vec!["x".into()]), Unit::new("b.c", vec!["x".into()])] };
        let mut saved_state = SavedNode {
            path: "/init \"1\"".into(),
            platform: Platform::Appliance,
            logd: Some("/logd".into()),
            report: status::Node {
                program: "clusteros-init 0.1.0".into(),
                started: Time::from_nanos(7),
                table: Reload {
                    generation: 3,
                    ended: 3,
                    reading: true,
                    file: Some("/etc/x".into()),
                    mistakes: 2,
                    error: Some("no".into()),
                    changes: vec![Change {
                        unit: "a".into(),
                        fate: ReloadEffect::Added,
                        keys: vec!["exec".into(), "env".into()],
                    }],
                },
                renewals: ReexecCounts { done: 1, refused: 2, refusal: Some("no\n".into()), broken: 4 },
                ..status::Node::default()
            },
            runtime: true,
            directory: 2,
            lock: Some(19),
            asked: Some(false),
            answered: Some(Time::from_nanos(6)),
            announced: Announced { ready: true, stopping: true },
            behind: vec!["old".into(), "older".into()],
            signal_state: SignalState { mask: SignalSet(u64::MAX), ignored: SignalSet(1 << 63) },
            limit: Some((1024, u64::MAX)),
            inherited: vec![3, 9],
            processes: vec![SavedProcess {
                pid: Pid(77),
                unit: UnitId(1),
                role: Role::Stop,
                exec: Some(12),
                ready_fd: Some(17),
                pidfd: Some(18),
                kills: Some(3),
                polled: Some(4242),
            }],
            sockets_and_pipes: SocketsAndPipes {
                sockets: vec![SavedSocket { unit: UnitId(0), path: "@x".into(), number: 13 }],
                pipes: vec![
                    SavedPipe {
                        unit: None,
                        name: "init".into(),
                        size: 1,
                        keep: 2,
                        bare: false,
                        read: 4,
                        write: Some(5),
                    },
                    SavedPipe {
                        unit: Some(UnitId(1)),
                        name: "b.c".into(),
                        size: 9,
                        keep: 0,
                        bare: true,
                        read: 6,
                        write: None,
                    },
                ],
            },
            cgroups: Some("/sys/fs/cgroup".into()),
            stage: Some(8),
            to_logd: true,
            lost: 5,
            swept: [(77, 15)].into(),
            stop_signalled: [(78, 4242)].into(),
            sweep_again: Some(Signal(libc::SIGKILL)),
            log_throttle: LogThrottle([(12, Time::from_nanos(8))].into()),
        };

        let texts: FileTexts = vec![("/a".into(), "[unit.a]\n# \"é\"\n".into())];
        let mut source = TableFiles { chosen: None, former: vec![texts.clone(), FileTexts::default()], texts };

        let mut text = "version = 2\n".to_owned();
        write_section(NODE_SECTION, &mut saved_state, &table, &mut text);
        write_section(SOCKETS_AND_PIPES_SECTION, &mut saved_state.sockets_and_pipes, &table, &mut text);
        for (pid, saved_process) in
            [(77, Some(saved_state.processes[0].clone())), (78, Some(SavedProcess::default())), (78, None)]
        {
            if saved_process.is_none() {
                text.push_str(DELTA_MARKER);
            }
            SavedProcess::write(pid, saved_process, &table, &mut text);
        }
        write_section(FILES_SECTION, &mut source, &table, &mut text);

        let mut read = SavedNode::default();
        let mut again = TableFiles::default();
        let snapshot = Snapshot::parse(&text).unwrap();
        snapshot.section(NODE_SECTION, &table, &mut |codec| read.visit(codec)).unwrap();
        snapshot.section(SOCKETS_AND_PIPES_SECTION, &table, &mut |codec| read.sockets_and_pipes.visit(codec)).unwrap();
        let take = &mut |name: &str, codec: &mut Codec<'_>| read.processes.extend(SavedProcess::read(name, codec));
        snapshot.sections(PROCESS_SECTION, &table, take).unwrap();
        snapshot.section(FILES_SECTION, &table, &mut |codec| again.visit(codec)).unwrap();

        assert_eq!(read, saved_state);
        assert_eq!((again.texts, again.former), (source.texts, source.former));

        let mut open: Vec<RawFd> = saved_state.descriptors().collect();
        open.sort_unstable();
        assert_eq!(open, [3, 4, 5, 6, 8, 9, 12, 13, 17, 18, 19]);
    }
}
