//! Tests the judgement of workloads, the choice of pods, and the Lease.

use std::time::Duration;

use serde_json::{Value, from_value, json};

use super::focus::{self, Selection};
use super::helm_jobs::HelmJobs;
use super::lease::{self, Candidate};
use super::workloads::{Moment, Workloads};
use crate::api;
use crate::drain::objects::Workload;
use crate::drain::objects::WorkloadKind::{self, CronJob, DaemonSet, StatefulSet};
use crate::warnings::{Members, Objects};
use base::{Time, UnixTime};
use findings::Finding;
use findings::Severity::{Note, Warning};

/// The time of the inspection, in seconds since 1970. It is within the first hour, which keeps [`ago`] simple.
const NOW: u64 = 3599;

fn ago(secs: u64) -> String {
    format!("1970-01-01T00:{:02}:{:02}Z", (NOW - secs) / 60, (NOW - secs) % 60)
}

fn workload(kind: WorkloadKind, spec: &Value, status: &Value) -> Workload {
    let object = json!({"metadata": {"namespace": "d", "name": "w", "uid": "u"}, "spec": spec, "status": status});
    from_value::<Workload>(object).unwrap().of_kind(kind)
}

/// A StatefulSet with `ready` of `wanted` replicas.
fn stateful_set(ready: u32, wanted: u32) -> Workload {
    workload(StatefulSet, &json!({"replicas": wanted}), &json!({"readyReplicas": ready}))
}

/// A pod on `node` that started and became ready `secs` ago.
fn ready_pod(node: &str, secs: u64) -> Value {
    json!({
        "metadata": {"namespace": "d", "name": "p", "ownerReferences": [{"uid": "u", "controller": true}]},
        "spec": {"nodeName": node},
        "status": {
            "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": ago(secs)}],
            "containerStatuses": [{"name": "c", "state": {"running": {"startedAt": ago(secs)}}}],
        },
    })
}

/// The findings about these workloads. Kubernetes shows the nodes `up` and `dead` as Ready, but gossip shows only `up`
/// as alive.
fn judge(all: Vec<Workload>, pods: &[Value], jobs: &[Value]) -> Vec<Finding> {
    let node = |name: &str| {
        let status = json!({"conditions": [{"type": "Ready", "status": "True"}], "addresses": [{"address": name}]});
        from_value(json!({"metadata": {"name": name}, "status": status})).unwrap()
    };
    let objects =
        Objects { nodes: vec![node("up"), node("dead")], pods: from_value(json!(pods)).unwrap(), ..Objects::default() };
    let members =
        Members { names: ["up", "dead"].map(String::from).into(), alive: ["up".into()].into(), ..Members::default() };

    let workloads = Workloads { all, jobs: from_value(json!(jobs)).unwrap(), ..Workloads::default() };
    workloads.judge(&objects, &members, Moment { now: UnixTime::from_secs(NOW), after: Duration::from_secs(300) }).0
}

#[test]
fn a_crash_loop_counts_while_the_pod_is_ready() {
    // The previous run took 20 s, so the container has recovered after 70 s. `count` is the number of findings.
    for (restarts, reason, uptime, count) in
        [(2, "Error", 15, 1), (2, "Error", 80, 0), (1, "Error", 15, 0), (9, "Unknown", 15, 0)]
    {
        let mut pod = ready_pod("up", uptime);
        let container = &mut pod["status"]["containerStatuses"][0];
        container["restartCount"] = json!(restarts);
        container["lastState"] =
            json!({"terminated": {"reason": reason, "startedAt": ago(120), "finishedAt": ago(100)}});

        assert_eq!(judge(vec![stateful_set(1, 1)], &[pod], &[]).len(), count, "{restarts} {reason} {uptime}");
    }
}

#[test]
fn the_log_is_advised_only_for_a_container_that_has_exited_by_itself() {
    for (reason, command) in
        [("Error", "logs p -c c"), ("StartError", "describe pod p"), ("OOMKilled", "describe pod p")]
    {
        let mut pod = ready_pod("up", 1);
        let container = &mut pod["status"]["containerStatuses"][0];
        container["restartCount"] = json!(2);
        container["lastState"] = json!({"terminated": {"reason": reason}});

        let findings = judge(vec![stateful_set(1, 1)], &[pod], &[]);
        assert_eq!(findings[0].remedy, format!("on a server: k3s kubectl -n d {command}"));
    }
}

#[test]
fn the_same_holds_for_the_pods_of_a_cron_job() {
    let spec = json!({"jobTemplate": {"spec": {"template": {"spec": {"restartPolicy": "Never"}}}}});
    let cron_job = workload(CronJob, &spec, &json!({"lastScheduleTime": ago(70)}));
    let jobs = [json!({
        "metadata": {"name": "j", "uid": "u", "ownerReferences": [{"uid": "u"}]},
        "status": {"conditions": [{"type": "Failed", "status": "True", "reason": "BackoffLimitExceeded"}]},
    })];

    for (reason, command) in [("Error", "logs"), ("StartError", "describe pod")] {
        let mut pod = ready_pod("up", 1);
        pod["status"]["containerStatuses"][0]["state"] = json!({"terminated": {"reason": reason}});

        let findings = judge(vec![cron_job.clone()], &[pod], &jobs);
        assert_eq!(findings[0].remedy, format!("on a server: k3s kubectl -n d {command} -l job-name=j"));
    }
}

#[test]
fn a_shortage_is_a_note_while_pods_start() {
    for (secs, severity) in [(100, Note), (200, Warning)] {
        assert_eq!(judge(vec![stateful_set(1, 3)], &[ready_pod("up", secs)], &[])[0].severity, severity);
    }
    assert_eq!(judge(vec![stateful_set(0, 0), stateful_set(2, 2)], &[], &[]), []);
}

#[test]
fn a_pod_on_a_dead_node_counts_as_missing_except_in_a_daemon_set() {
    let pods = [ready_pod("dead", 900)];
    assert_eq!(
        judge(vec![stateful_set(2, 2)], &pods, &[])[0].text,
        "the StatefulSet d/w has 1 of 2 pods ready: its node dead is down"
    );

    let status = json!({"desiredNumberScheduled": 2, "currentNumberScheduled": 2, "numberReady": 1});
    assert_eq!(judge(vec![workload(DaemonSet, &json!({}), &status)], &pods, &[]), []);
}

#[test]
fn a_failed_run_counts_until_the_next_success() {
    let failed = [json!({
        "metadata": {"creationTimestamp": ago(70), "ownerReferences": [{"uid": "u"}]},
        "status": {"conditions": [{"type": "Failed", "status": "True"}]},
    })];

    // The columns: seconds since the last success, running Jobs, failed Jobs (created 70 s ago), and expected findings.
    // Of the two CronJobs, the suspended one is never reported.
    for (success, active, jobs, count) in [(100, 1, 1, 1), (50, 1, 1, 0), (5, 0, 1, 0), (100, 1, 0, 0), (100, 0, 0, 1)]
    {
        let status =
            json!({"lastScheduleTime": ago(10), "lastSuccessfulTime": ago(success), "active": vec![0; active]});
        let both = [false, true].map(|suspend| workload(CronJob, &json!({"suspend": suspend}), &status));
        assert_eq!(judge(both.into(), &[], &failed[..jobs]).len(), count, "{success} {active} {jobs}");
    }
}

#[test]
fn findings_beyond_a_hundred_are_counted() {
    let all = judge(vec![stateful_set(0, 1); 130], &[], &[]);
    assert_eq!(all.len(), 101);
    assert_eq!(all[100].text.as_str(), "30 more workloads have faults");
}

#[test]
fn suspects_share_a_request_by_their_rarest_label() {
    let labels = |name: &str| json!({"all": "x", "app": name});
    let all = ["a", "b"].map(|it| workload(StatefulSet, &json!({"selector": {"matchLabels": labels(it)}}), &json!({})));
    let focus = ["a", "b"].map(|it| Selection::Labelled("d".into(), from_value(labels(it)).unwrap())).into();
    assert_eq!(focus::requests(&focus, &all), [api::Request::get("/api/v1/pods?labelSelector=app+in+(a,b)")]);
}

#[test]
fn the_lease_passes_on_if_its_holder_is_dead_or_idle() {
    let mut candidate = Candidate::default();
    // The server b watches a Lease that a holds for 150 s. The columns: the Lease's version, the living member, the
    // time, and whether b claims the Lease.
    for (version, alive, secs, claims) in
        [("1", "a", 500, false), ("2", "a", 700, false), ("2", "c", 710, true), ("2", "a", 850, true)]
    {
        let spec = json!({"holderIdentity": "a", "leaseDurationSeconds": 150});
        let lease = from_value(json!({"metadata": {"resourceVersion": version}, "spec": spec})).unwrap();
        assert_eq!(candidate.claims(&lease, "b", &[alive.into()].into(), Time::from_secs(secs)), claims, "{secs}");
    }

    let conflict = api::Error::Status(api::Status::Conflict, String::new());
    assert_eq!(lease::refusal(&conflict), None);
}

/// The findings about a Helm Job that is `age` seconds old, whose container has had `restarts`, and whose release has
/// `revisions` with these states, the oldest first.
fn judge_helm(status: &Value, age: u64, restarts: u32, revisions: &[&str]) -> Vec<Finding> {
    let labels = json!({"helmcharts.helm.cattle.io/chart": "web"});
    let metadata =
        json!({"namespace": "d", "name": "helm", "uid": "u", "labels": labels, "creationTimestamp": ago(age)});
    let mut pod = ready_pod("up", 5);
    pod["status"]["containerStatuses"][0]["restartCount"] = json!(restarts);
    let release = |(version, status): (u32, &&str)| {
        let labels = json!({"name": "web", "version": version.to_string(), "status": status});
        json!({"metadata": {"labels": labels}})
    };

    let helm = HelmJobs {
        jobs: from_value(json!([{"metadata": metadata, "status": status}])).unwrap(),
        pods: from_value(json!([pod])).unwrap(),
        releases: from_value((8..).zip(revisions).map(release).collect()).unwrap(),
    };
    let moment = Moment { now: UnixTime::from_secs(NOW), after: Duration::from_secs(300) };
    Workloads { helm, ..Workloads::default() }.judge(&Objects::default(), &Members::default(), moment).0
}

#[test]
fn a_helm_job_that_keeps_failing_is_a_finding() {
    let runs = json!({});
    let [complete, failed] =
        ["Complete", "Failed"].map(|kind| json!({"conditions": [{"type": kind, "status": "True"}]}));

    // Traefik's first Job fails until that of its CRDs is done.
    assert_eq!(judge_helm(&runs, 60, 2, &[]), []);
    assert_eq!(judge_helm(&complete, 3000, 9, &[]), []);
    assert_eq!(judge_helm(&complete, 60, 0, &["failed", "failed", "failed", "deployed"]), []);

    for findings in [
        judge_helm(&runs, 60, 3, &[]),
        judge_helm(&json!({"failed": 3}), 60, 0, &[]),
        judge_helm(&runs, 1000, 0, &[]),
        judge_helm(&failed, 60, 0, &[]),
        judge_helm(&complete, 60, 0, &["deployed", "failed", "failed", "failed"]),
    ] {
        assert!(matches!(&findings[..], [one] if one.text.starts_with("the Helm Job d/helm ")), "{findings:?}");
    }
}
