//! Collects the summary of this node.

use std::{fs, thread};

use nix::unistd::{SysconfVar, sysconf};
use tokio::sync::mpsc::UnboundedSender;

use cluster::summary::{Kubernetes, Summary, Usage};
use findings::file_system::STATE_DIRECTORY;
use health::{Depth, Survey, disks};
use node::machine::image;
use node::{Host, Paths, clock};

/// The index of the start time among the fields of `/proc/PID/stat` that follow the name.
const START_TIME_FIELD: usize = 19;

/// A summary, and whether it is the last one of its collection.
pub(crate) struct Stage {
    pub is_final: bool,
    pub summary: Summary,
}

/// Collects in a thread, and sends each stage. A gossip, a disk or a k3s that hangs delays only the stages after it.
pub(crate) fn collect(paths: &Paths, stages: &UnboundedSender<Stage>) {
    let paths = paths.clone();
    let sender = stages.clone();
    let send = move |stage: Stage| drop(sender.send(stage));
    if let Err(error) = thread::Builder::new().spawn(move || run(&paths, send)) {
        let problem = Some(format!("unable to start its health check: {error}"));
        drop(stages.send(Stage { is_final: true, summary: Summary { problem, ..Summary::default() } }));
    }
}

fn run(paths: &Paths, send: impl Fn(Stage)) {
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
    send(Stage { is_final: false, summary: summary.clone() });

    let disk = disks::file_system(paths, STATE_DIRECTORY, true);
    summary.disk = disk.map(|disk| Usage { used_bytes: disk.used_bytes, total_bytes: disk.total_bytes });

    let host = &Host::new(paths);
    summary.config = Some(crate::shared_config::summary::own(host));
    // An error is ignored here, because the survey below reports it as a finding.
    if let Ok(config) = host.config() {
        summary.k3s = k3s::k3s_binary::version_report(paths, config);
        if k3s::kubernetes_node(paths, config).is_some() {
            summary.kubernetes = Some(Kubernetes::Unknown);
        }
    }
    send(Stage { is_final: false, summary: summary.clone() });

    let survey = Survey::in_stages(host, Depth::Overview, |survey, is_decided| {
        send(Stage { is_final: false, summary: with_survey(&summary, survey, is_decided) });
    });
    send(Stage { is_final: true, summary: with_survey(&summary, &survey, true) });
}

/// `summary` with the findings of `survey`. The result has a verdict on the health only if `is_decided`.
fn with_survey(summary: &Summary, survey: &Survey, is_decided: bool) -> Summary {
    let kubernetes = survey.kubernetes.as_ref().map(Kubernetes::of).or(summary.kubernetes);
    let stage = Summary { kubernetes, starting: survey.waits_for(), ..summary.clone() }.with_findings(&survey.findings);
    if is_decided {
        return stage;
    }
    Summary { healthy: None, problem: Some("Kubernetes has not answered yet".to_owned()), ..stage }
}

fn read(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

/// Seconds since PID 1 started, which in a container is later than the boot.
fn uptime() -> u64 {
    let stat = read("/proc/1/stat");
    // The name may contain spaces, so the fields are counted from its end.
    let (_, after_name) = stat.rsplit_once(") ").unwrap_or_default();
    let ticks = after_name.split(' ').nth(START_TIME_FIELD).and_then(|field| field.parse::<u64>().ok());
    let hertz = match sysconf(SysconfVar::CLK_TCK) {
        Ok(Some(hertz)) => u64::try_from(hertz).ok(),
        _ => None,
    };

    let started_secs = match (ticks, hertz) {
        (Some(ticks), Some(hertz)) => ticks.checked_div(hertz).unwrap_or(0),
        _ => 0,
    };
    clock::uptime().secs().saturating_sub(started_secs)
}

/// The memory of the container if its cgroup has a limit, otherwise that of the host.
pub(crate) fn memory() -> Option<Usage> {
    let info = read("/proc/meminfo");
    // The file has KiB, which the shifts convert to bytes.
    let total = number_after(&info, "MemTotal:")? << 10;
    let available = number_after(&info, "MemAvailable:")? << 10;

    let limited = cgroup_memory("/sys/fs/cgroup", "max", "current", "")
        .or_else(|| cgroup_memory("/sys/fs/cgroup/memory", "limit_in_bytes", "usage_in_bytes", "total_"));
    let host = Usage { used_bytes: total.saturating_sub(available), total_bytes: total };
    Some(limited.filter(|it| it.total_bytes < total).unwrap_or(host))
}

/// The memory of the cgroup at `directory`, without its page cache. The two versions of cgroups differ in the names of
/// the files, and in the prefix of the statistics that include the children.
fn cgroup_memory(directory: &str, limit: &str, usage: &str, prefix: &str) -> Option<Usage> {
    let file = |name: &str| read(&format!("{directory}/memory.{name}"));
    let total_bytes = number_after(&file(limit), "")?;
    let used = number_after(&file(usage), "")?;

    let stat = file("stat");
    let cache = ["active", "inactive"].map(|list| number_after(&stat, &format!("{prefix}{list}_file ")).unwrap_or(0));
    Some(Usage { used_bytes: used.saturating_sub(cache.iter().sum()), total_bytes })
}

/// The number that follows `prefix` in the first line that begins with `prefix`.
fn number_after(text: &str, prefix: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(prefix))?;
    rest.split_whitespace().next()?.parse().ok()
}
