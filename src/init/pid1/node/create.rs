//! Creates a new node, and starts its first units.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::time::Duration;

use super::reexec_state::Reexec;
use super::{LoopState, MANAGER_SOCKET_VARIABLE, Node};
use crate::children::Children;
use crate::children::cgroup::Cgroups;
use crate::children::notify_sockets::NotifySockets;
use crate::children::process_table::Processes;
use crate::children::reaping::{self, Reaping};
use crate::children::spawn::{SpawnContext, first_in_path};
use crate::children::sweep::{self, Sweep};
use crate::common::clock::time;
use crate::common::log_throttle::LogThrottle;
use crate::common::platform::Platform;
use crate::common::{exit, fd_limit};
use crate::control::manager_notify::{Announced, Manager};
use crate::control::runtime_directory::RuntimeDirectory;
use crate::control::status::StatusWriter;
use crate::logs::LogPipes;
use crate::reexec::Invocation;
use crate::table::table_files::TableFiles;
use base::text;
use sys::{Errno, Signals};
use units::control::{Reload, status};
use units::unit::{Event, Goal, Machine, Options, Table};

/// What a new node is made of.
pub struct Parts {
    pub table: Table,
    /// By unit: why its `when` does not hold.
    pub skips: BTreeMap<String, String>,
    pub source: TableFiles,
    pub context: SpawnContext,
    pub platform: Platform,
    pub cgroups: Cgroups,
    pub call: Invocation,
    /// The path of `logd`, if it was found.
    pub logd: Option<String>,
    /// The maximum duration of a shutdown.
    pub budget: Option<Duration>,
}

/// Creates the node, and starts its first units. It is not inlined, so that its locals do not stay in the caller's
/// stack frame, which exists as long as the node.
///
/// # Errors
/// The exit status, if nothing was started.
#[inline(never)]
pub fn create(parts: Parts) -> Result<Box<Node>, u8> {
    let mut node = Node::new(parts).map(Box::new).map_err(|errno| {
        log::error!("unable to read signals: {}; nothing was started", errno.desc());
        exit::INTERNAL
    })?;
    node.warn_of_short_budget();
    node.dispatch(Event::Tick);

    // Work for which no unit waits follows after the start of the first units.
    node.publish();
    node.children.cgroups.log_missing_features(node.machine.table());
    if let Some(initctl) = node.reexec.initctl() {
        warn_of_other_initctl(&initctl);
    }
    if sweep::children().is_none() {
        log::warn!(
            "unable to see our children: there is no /proc of ours; at the end orphans are killed without a grace"
        );
    }
    Ok(node)
}

impl Node {
    /// Creates the node, without starting a process.
    ///
    /// # Errors
    /// The descriptor for signals cannot be created. Without it PID 1 receives none.
    fn new(parts: Parts) -> Result<Node, Errno> {
        let Parts { table, mut skips, source, context, platform, cgroups, call, logd, budget } = parts;
        let signals = Signals::open()?;
        let now = time();
        let goal = match platform {
            Platform::Container => Goal::Exit,
            Platform::Appliance => Goal::PowerOff,
        };

        let runtime = RuntimeDirectory::begin(now);
        fd_limit::raise(table.units.len(), platform);
        let notify_sockets = NotifySockets::open(&table, runtime.notify().as_deref());
        let logs = if table.units.iter().any(|unit| unit.last) {
            LogPipes::open(&table).unwrap_or_else(|errno| {
                log::warn!("unable to make the log pipes: {}; units write to our output", errno.desc());
                LogPipes::default()
            })
        } else {
            LogPipes::default()
        };

        let file = source.chosen.as_ref().map(|file| file.display().to_string());
        let first_generation = Reload { generation: 1, file, ..Reload::default() };
        let node_status = status::Node { started: now, table: first_generation, ..status::Node::default() };
        let status_writer = StatusWriter::new(runtime.directory(), node_status);

        let skips = table.units.iter().map(|unit| skips.remove(&unit.name)).collect();
        let options = Options { seed: seed(), budget, goal };
        let manager = Manager::new(context.variable(MANAGER_SOCKET_VARIABLE), Announced::default());
        let children = Children {
            cgroups,
            sweep: Sweep::new(BTreeSet::new(), call.foreign.clone()),
            sweep_again: None,
            processes: Processes::default(),
            reaping: Reaping::begin(reaping::prefers_kernel(), Vec::new(), std::iter::empty()),
            stop_signalled: BTreeSet::new(),
        };
        let machine = Machine::new(table, skips, options, now);

        Ok(Node {
            machine,
            source,
            platform,
            context,
            children,
            signals,
            notify_sockets,
            manager,
            logs,
            status_writer,
            runtime,
            log_throttle: LogThrottle::default(),
            reexec: Reexec { call, logd, ..Reexec::default() },
            state: LoopState::default(),
        })
    }
}

/// The seed for the jitter of backoffs, which differs between nodes.
fn seed() -> u64 {
    text::hash(nix::unistd::gethostname().unwrap_or_default().into_encoded_bytes())
}

/// Warns if `PATH` leads to another `initctl` than `ours`. Base images of Ubuntu have an `initctl` that only exits with
/// 0.
fn warn_of_other_initctl(ours: &str) {
    let Some(first) = first_in_path("initctl").filter(|first| first != Path::new(ours)) else { return };
    // A file of the same length is taken for a copy of our `initctl`, or for a link to it.
    let length = |path: &Path| fs::metadata(path).map(|file| file.len()).ok();
    let Some(own_length) = length(Path::new(ours)) else { return };
    if length(&first) != Some(own_length) {
        log::warn!(
            "{} comes before {ours} in PATH, so a healthcheck with initctl asks another program; delete that file, or \
             install ours in /usr/local/bin",
            first.display()
        );
    }
}
