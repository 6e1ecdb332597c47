//! Collects the summary of this node.

use std::{fs, thread};

use nix::unistd::{SysconfVar, sysconf};
use tokio::sync::mpsc::UnboundedSender;

use super::{findings, hardware};
use cluster::summary::{Kubernetes, Summary, Usage};
use node::health::{self, current};
use node::machine::image;
use node::machine::problems::Problems;
use node::report::Document;
use node::state::config_file;
use node::{Failure, Paths, clock, firewall};

/// A summary, and whether it is the last one of its collection.
pub(crate) type Stage = (bool, Summary);

/// Collects in a thread, and sends each stage. A gossip, a disk or a k3s that hangs delays only the stages after it.
pub(crate) fn collect(paths: &Paths, stages: &UnboundedSender<Stage>) {
    let (paths, sender) = (paths.clone(), stages.clone());
    if let Err(error) = thread::Builder::new().spawn(move || drop(run(&paths, true, |stage| drop(sender.send(stage)))))
    {
        let problem = Some(format!("unable to start its health check: {error}"));
        drop(stages.send((true, Summary { problem, ..Summary::default() })));
    }
}

/// The summary without the warnings about Kubernetes, which take several runs of kubectl.
pub(crate) fn health(paths: &Paths) -> Summary {
    run(paths, false, drop)
}

fn run(paths: &Paths, with_warnings: bool, send: impl Fn(Stage)) -> Summary {
    let mut summary = Summary {
        problem: Some("its health check has not finished: 'node-agent status' there waits for it".to_owned()),
        version: Some(image::version(paths)),
        commit: node::commit::own(),
        uptime_seconds: Some(uptime()),
        load: read("/proc/loadavg").split(' ').next().and_then(|load| load.parse().ok()),
        cpus: thread::available_parallelism().ok().map(usize::from),
        memory: memory(),
        ..Summary::default()
    };
    send((false, summary.clone()));
    summary.disk = paths.keyring().parent().and_then(hardware::usage);
    summary.config = Some(crate::shared_config::summary::own(paths));
    let config = config_file::load(paths);
    let config = config.as_ref();
    summary.kubernetes =
        config.ok().and_then(|config| k3s::kubernetes_node(paths, config)).map(|_| Kubernetes::Unknown);
    summary.findings = findings::collect(paths, config.ok());
    send((false, summary.clone()));

    let document = Problems::read(paths).check().and_then(|()| current::current_report(paths, clock::now()));
    let document = document.map(|document| Document { firewall: firewall::Status::present(paths), ..document });
    let problem = |document: &Result<Document, Failure>| match document {
        Ok(document) => health::assess(paths, config, document).err().map(|failure| failure.text),
        Err(failure) => Some(failure.text.clone()),
    };
    summary.problem = problem(&document);
    if summary.kubernetes.is_some() {
        let healthy = summary.problem.as_ref().map(|_| false);
        let waiting = summary.problem.clone().or(Some("Kubernetes has not answered yet".to_owned()));
        send((false, Summary { healthy, problem: waiting, ..summary.clone() }));
        let kubernetes = config.ok().and_then(|config| k3s::condition(paths, config, true));
        summary.kubernetes = kubernetes.as_ref().map(Kubernetes::of).or(summary.kubernetes);
        summary.problem = problem(&document.map(|document| Document { kubernetes, ..document }));
    }
    summary.healthy = Some(summary.problem.is_none());
    if let Some(config) = config.ok().filter(|config| with_warnings && k3s::is_server(paths, config).unwrap_or(false)) {
        send((false, Summary { warnings: k3s::inspection::stored(paths), ..summary.clone() }));
        summary.warnings = k3s::inspection::recent(paths, config);
    }
    send((true, summary.clone()));
    summary
}

fn read(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

/// Seconds since PID 1 started, which in a container is later than the boot.
fn uptime() -> u64 {
    let stat = read("/proc/1/stat");
    // The start time is field 22, and the name in field 2 may contain spaces.
    let ticks = stat.rsplit_once(") ").and_then(|(_, rest)| rest.split(' ').nth(19)?.parse::<u64>().ok());
    let hertz = sysconf(SysconfVar::CLK_TCK).ok().flatten().and_then(|hertz| u64::try_from(hertz).ok());
    clock::since_boot()
        .saturating_sub(ticks.zip(hertz).and_then(|(ticks, hertz)| ticks.checked_div(hertz)).unwrap_or(0))
}

/// The memory of the container if its cgroup v2 has a limit, otherwise that of the host.
fn memory() -> Option<Usage> {
    let field = |text: &str, name| {
        text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse::<u64>().ok()
    };
    let info = read("/proc/meminfo");
    let (total, available) = (field(&info, "MemTotal:")? << 10, field(&info, "MemAvailable:")? << 10);
    let cgroup = |file: &str, name| field(&read(&format!("/sys/fs/cgroup/memory.{file}")), name);
    Some(match cgroup("max", "").filter(|limit| *limit < total).zip(cgroup("current", "")) {
        Some((limit, current)) => {
            let cache = ["active_file ", "inactive_file "].map(|name| cgroup("stat", name).unwrap_or(0));
            Usage { used_bytes: current.saturating_sub(cache.iter().sum()), total_bytes: limit }
        }
        None => Usage { used_bytes: total.saturating_sub(available), total_bytes: total },
    })
}
