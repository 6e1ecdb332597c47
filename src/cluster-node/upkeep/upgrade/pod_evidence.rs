//! Decides whether Kubernetes works with a new image. `Ready` proves little: a drained node has few pods or none, and
//! the API shows a node as ready for most of a minute after it has gone. So the node must also start a new pod, the
//! *probe*, and the pods that served before the upgrade must serve again. Only what worked before is expected.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::judge::{self, Judge, K3S_STEADY_TIME, Sight};
use base::Time;
pub use k3s_policy::probe::PodState;

/// How long a pod must have served before the upgrade to be expected. One that keeps crashing also serves at times.
pub const SETTLED_TIME: Duration = Duration::from_secs(120);

/// The pods of a node that is `Ready`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pods {
    /// Whether the probe runs.
    pub has_probe: bool,
    /// Whether no further pod fits, so that the probe is neither started nor expected.
    pub is_full: bool,
    /// The other pods.
    pub others: Vec<PodState>,
}

/// Kubernetes on this node, at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Observation {
    /// This image rejects node.yaml. The state of the other servers cannot excuse that.
    Rejected(base::Error),
    /// node.yaml is valid, and enables k3s.
    Enabled {
        /// The number of servers that gossip shows as alive, including this node.
        servers: usize,
        /// The pods, or why the node is not known to be `Ready`.
        pods: base::Result<Pods>,
    },
}

impl Observation {
    /// The pods, or why the node is not known to be `Ready`.
    pub fn pods(&self) -> Result<&Pods, &base::Error> {
        match self {
            Observation::Rejected(cause) => Err(cause),
            Observation::Enabled { pods, .. } => pods.as_ref(),
        }
    }
}

/// What worked before the upgrade.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Expectation {
    /// On a server, what identifies its program `k3s`. An agent has no data that another k3s could convert.
    pub server_program: Option<String>,
    /// The number of servers that were alive.
    pub servers: usize,
    /// The container image of the probe, if that ran.
    pub probe_image: Option<String>,
    /// The workloads that served on this node.
    pub workloads: Vec<String>,
}

/// What an observation says about the image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Everything works as before.
    Working,
    /// No image could work, because too many servers are off.
    Unknown,
    /// This does not work.
    Broken(String),
}

impl Expectation {
    /// What `observation` shows to work; `None` if Kubernetes is broken already.
    pub fn of(observation: &Observation, probe_image: Option<String>, server_program: Option<String>) -> Option<Self> {
        let Observation::Enabled { servers, pods: Ok(pods) } = observation else { return None };
        let workloads = pods.others.iter().filter(|pod| pod.is_settled).map(|pod| pod.workload.clone()).collect();
        let probe_image = if pods.has_probe { probe_image } else { None };
        Some(Expectation { server_program, servers: *servers, probe_image, workloads })
    }

    /// Whether k3s may start while the old image can still return. Another k3s may convert a server's data, which the
    /// old one could not read any more. `program` identifies the k3s of the new image.
    pub fn allows_trial(&self, program: impl FnOnce() -> String) -> bool {
        self.server_program.as_ref().is_none_or(|before| *before == program())
    }

    /// Compares an observation with the time before. It is `None` if the owner has turned k3s off.
    pub fn assess(&self, observation: Option<&Observation>) -> Verdict {
        let Some(observation) = observation else { return Verdict::Working };
        let problem = match observation.pods() {
            Err(cause) => format!("it was not Ready in Kubernetes: {cause}"),
            Ok(pods) if self.probe_image.is_some() && !pods.has_probe && !pods.is_full => {
                "no new pod started on it".to_owned()
            }
            Ok(Pods { others, .. }) => {
                let serves = |workload: &str| others.iter().any(|pod| pod.workload == workload && pod.is_serving);
                match others.iter().find(|pod| self.workloads.contains(&pod.workload) && !serves(&pod.workload)) {
                    Some(pod) => format!("its pod {} was not ready", pod.name),
                    None => return Verdict::Working,
                }
            }
        };
        match observation {
            // With half of the former servers or fewer, etcd has no quorum, whatever the image.
            Observation::Enabled { servers, .. } if self.servers > 0 && servers * 2 <= self.servers => Verdict::Unknown,
            Observation::Enabled { .. } | Observation::Rejected(_) => Verdict::Broken(problem),
        }
    }
}

impl Verdict {
    /// Gives this verdict to `judge`, which watches an image that was marked good before its pods had run. Returns
    /// whether the pods have now worked for long enough.
    pub fn proves(&self, judge: &mut Judge, now: Time) -> bool {
        let sight = if *self == Verdict::Working { Sight::Working } else { Sight::Broken };
        judge.look(now, sight, K3S_STEADY_TIME) == judge::Verdict::Passed
    }
}

#[cfg(test)]
mod tests {
    use super::{Expectation, Observation, PodState, Pods, Verdict};

    fn ready(has_probe: bool, pods: &[(&str, bool)]) -> Observation {
        let pod = |&(workload, is_serving): &(&str, bool)| PodState {
            name: format!("d/{workload}"),
            workload: workload.to_owned(),
            revision: workload.to_owned(),
            is_serving,
            is_settled: is_serving && workload != "crashing",
        };
        let others = pods.iter().map(pod).collect();
        Observation::Enabled { servers: 3, pods: Ok(Pods { has_probe, is_full: false, others }) }
    }

    #[test]
    fn only_what_worked_before_is_expected() {
        let expect = |before: &Observation| Expectation::of(before, Some("pause".to_owned()), None);
        let expectation = expect(&ready(true, &[("web", true), ("broken", false), ("crashing", true)])).unwrap();
        let assess = |after: Observation| expectation.assess(Some(&after));

        assert_eq!(assess(ready(true, &[("broken", false), ("crashing", false), ("new", false)])), Verdict::Working);
        assert_eq!(assess(ready(true, &[("web", false), ("web", true)])), Verdict::Working);
        assert_eq!(assess(ready(false, &[])), Verdict::Broken("no new pod started on it".to_owned()));
        assert_eq!(assess(ready(true, &[("web", false)])), Verdict::Broken("its pod d/web was not ready".to_owned()));

        let full = Pods { is_full: true, ..Pods::default() };
        assert_eq!(assess(Observation::Enabled { servers: 3, pods: Ok(full) }), Verdict::Working);

        let silent = |servers| Observation::Enabled { servers, pods: Err("no answer".into()) };
        let verdicts = [assess(silent(1)), assess(silent(2))];
        assert!(matches!(verdicts, [Verdict::Unknown, Verdict::Broken(_)]), "{verdicts:?}");
        assert_eq!(expect(&silent(3)), None);
        assert_eq!(expect(&ready(false, &[])).unwrap().assess(Some(&ready(false, &[]))), Verdict::Working);
    }
}
