//! The owner's apps: one Deployment on each machine. Only a planned restart moves its pod to another one.

use std::time::Duration;

use base::UnixTime;
use clusteros_init::findings::{Finding, Kind};
use clusteros_init::k3s_policy::inspection::workloads::{Moment, Workloads};
use clusteros_init::k3s_policy::warnings::{Members, Objects};
use serde_json::{from_value, json};

use crate::calendar::Defect;
use crate::machine::NAMES;
use crate::world::World;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum App {
    Runs,
    Crashes,
    LacksNode,
}

/// What a server has last read, and its findings about that.
pub struct Look {
    apps: Vec<App>,
    pub findings: Vec<Finding>,
}

impl World {
    pub fn app(&self, at: usize) -> App {
        if self.is_out_of_service(at) {
            App::LacksNode
        } else if self.has(at, Defect::BrokenWorkload) {
            App::Crashes
        } else {
            App::Runs
        }
    }

    /// Lets the first working server check the workloads. Returns the kinds of findings that this machine has checked.
    pub fn look_at_workloads(&mut self, at: usize) -> Vec<Kind> {
        if self.servers().find(|server| self.is_ready(*server)) != Some(at) {
            self.machines[at].agent_mut().look = None;
            return Vec::new();
        }

        let apps = Vec::from_iter(self.all().map(|of| self.app(of)));
        let look = &mut self.machines[at].agent_mut().look;
        if look.as_ref().is_none_or(|look| look.apps != apps) {
            *look = Some(Look { findings: judge(&apps, self.now).expect("the objects of the API"), apps });
        }
        vec![Kind::Kubernetes, Kind::Workload]
    }
}

fn judge(apps: &[App], now: u64) -> serde_json::Result<Vec<Finding>> {
    let ready = |is_ready| json!([{"type": "Ready", "status": if is_ready { "True" } else { "False" }}]);
    let mut workloads = Workloads::default();
    let mut objects = Objects::default();

    for (node, &app) in NAMES.into_iter().zip(apps) {
        let name = format!("app-{node}");
        let status = json!({"conditions": ready(app != App::LacksNode)});
        objects.nodes.push(from_value(json!({"metadata": {"name": node}, "status": status}))?);

        // The pod of a dead node keeps the state that its kubelet has last reported.
        let is_ready = app != App::Crashes;
        workloads.all.push(from_value(json!({
            "metadata": {"name": name, "namespace": "default"},
            "spec": {"replicas": 1, "selector": {"matchLabels": {"app": name}}},
            "status": {"readyReplicas": u8::from(is_ready)},
        }))?);

        let container = if is_ready {
            json!({"name": "app", "ready": true, "state": {"running": {}}})
        } else {
            json!({
                "name": "app", "restartCount": 5, "state": {"waiting": {"reason": "CrashLoopBackOff"}},
                "lastState": {"terminated": {"reason": "Error", "exitCode": 1}},
            })
        };
        objects.pods.push(from_value(json!({
            "metadata": {
                "name": format!("{name}-5d4f-x"), "namespace": "default", "labels": {"app": name},
                "ownerReferences": [{"kind": "ReplicaSet", "name": format!("{name}-5d4f"), "controller": true}],
            },
            "spec": {"nodeName": node},
            "status": {"phase": "Running", "conditions": ready(is_ready), "containerStatuses": [container]},
        }))?);
    }
    let moment = Moment { now: UnixTime::from_secs(now), after: Duration::from_secs(300) };
    Ok(workloads.judge(&objects, &Members::default(), moment).0)
}
