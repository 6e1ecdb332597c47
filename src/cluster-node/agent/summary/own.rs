//! Collects the summary of this node.

use std::{fs, thread};

use nix::unistd::{SysconfVar, sysconf};
use tokio::sync::mpsc::UnboundedSender;

use cluster::summary::{Kubernetes, Summary, Usage};
use findings::file_system::STATE_DIRECTORY;
use health::{Depth, Survey, disks};
use node::machine::image;
use node::state::copies;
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
        memory: node::memory::own(),
        ..Summary::default()
    };
    send(Stage { is_final: false, summary: summary.clone() });

    let disk = disks::file_system(paths, STATE_DIRECTORY, true);
    summary.disk = disk.map(|disk| Usage { used_bytes: disk.used_bytes, total_bytes: disk.total_bytes });

    let host = &Host::new(paths);
    summary.config = Some(crate::shared_config::summary::own(host));
    // An error is ignored here, because the survey below reports it as a finding.
    if let Ok(config) = host.config() {
        summary.copy = copies::own(paths, config).and_then(|state| state.summary(clock::unix_time()));
        summary.holds = copies::held_ages(paths);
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
