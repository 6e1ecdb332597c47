//! The state of this node in Kubernetes.

use serde::{Deserialize, Serialize};

use crate::api;
use crate::drain::objects::Node;
use crate::servers::LostQuorum;
use findings::{Finding, Kind};

/// The conditions under which kubelet evicts pods, each with its meaning.
const PRESSURES: [(&str, &str); 3] = [
    ("DiskPressure", "its disk is nearly full"),
    ("MemoryPressure", "its memory is nearly used up"),
    ("PIDPressure", "it has too many processes"),
];
/// The Event of an eviction says what the pod has used.
const SHOW_EVICTIONS: &str = "on a server: k3s kubectl get events -A --field-selector reason=Evicted";

/// The state of this node in Kubernetes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Condition {
    /// Whether the node's condition is `Ready`; `None` if k3s did not answer.
    pub ready: Option<bool>,
    /// Why the node is not ready, or why its readiness is not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// What the last drain has done, as long as the node is cordoned because of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drained: Option<String>,
    /// Whether k3s does not run because it was stopped on request.
    #[serde(default, skip_serializing_if = "is_false")]
    pub off: bool,
    /// Those of the conditions `DiskPressure`, `MemoryPressure` and `PIDPressure` that hold.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pressure: Vec<String>,
    /// Whether the node is cordoned, by a drain or by its owner.
    #[serde(default, skip_serializing_if = "is_false")]
    pub cordoned: bool,
    /// What k3s is waiting for. Set only while k3s is still within its time to start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub starting: Option<String>,
    /// Whether k3s is starting for the first time on this node. The node has no pods yet, and passes its health check
    /// meanwhile.
    #[serde(skip)]
    pub is_first_start: bool,
    /// Whether the node will undo the cordon of its drain as soon as the API answers.
    #[serde(skip)]
    pub is_returning: bool,
    /// Whether this is an agent, and no server runs the API.
    #[serde(skip)]
    pub lacks_api: bool,
    /// Set if the API does not answer because of etcd.
    #[serde(skip)]
    pub lost_quorum: Option<LostQuorum>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde's interface")]
fn is_false(value: &bool) -> bool {
    !value
}

impl Condition {
    /// The state of a node whose k3s was stopped on request.
    pub fn off() -> Condition {
        Condition { off: true, ..Condition::default() }
    }

    /// The state of a node whose k3s has never been up. `waits_for` is what k3s is waiting for.
    pub fn first_start(waits_for: String) -> Condition {
        Condition { starting: Some(waits_for), is_first_start: true, ..Condition::default() }
    }

    /// The state of a node that is not ready for this reason.
    pub fn not_ready(why: String) -> Condition {
        Condition { ready: Some(false), why: Some(why), ..Condition::default() }
    }

    /// The state of `node` if the request for its Node object has failed with `error`. `lacks_server`: whether gossip
    /// shows no living server.
    pub fn unanswered(node: &str, error: &api::Error, lacks_server: bool) -> Condition {
        if error.status() == Some(api::Status::NodeNotFound) {
            // The advice restarts the pods as well as k3s, because a new Node gets another range of pod addresses.
            return Condition::not_ready(format!(
                "Kubernetes has no Node {node}; if it was deleted, 'initctl restart k3s-pods' registers it again"
            ));
        }
        let why = if lacks_server { "every k3s server is off, or out of reach".to_owned() } else { error.to_string() };
        Condition { why: Some(why), ..Condition::default() }
    }

    /// This state, explained by the loss of etcd's quorum. The servers of a cluster do not boot at the same time, so a
    /// k3s that is starting only waits for the others, unless it `has_exited` lately.
    #[must_use]
    pub fn without_quorum(self, lost: LostQuorum, has_exited: bool) -> Condition {
        let starting = if has_exited { None } else { self.starting };
        Condition { ready: None, why: Some(lost.text.clone()), starting, lost_quorum: Some(lost), ..self }
    }

    /// The state that the Node object shows; `None` if it has no condition `Ready` yet.
    pub fn of(node: &Node) -> Option<Condition> {
        let conditions = &node.status.conditions;
        let holds = |kind: &str| conditions.iter().any(|it| it.kind == kind && it.status == "True");
        let ready = conditions.iter().find(|it| it.kind == "Ready")?;
        Some(Condition {
            ready: Some(node.is_ready()),
            why: (!node.is_ready()).then(|| format!("{}: {}", ready.reason, ready.message)),
            pressure: PRESSURES.iter().map(|(name, _)| (*name).to_owned()).filter(|name| holds(name)).collect(),
            cordoned: node.spec.unschedulable,
            ..Condition::default()
        })
    }

    /// The error if the node should run pods, and is not known to be able to.
    pub fn problem(&self) -> Option<String> {
        let runs_pods = self.ready == Some(true) && self.pressure.is_empty();
        if runs_pods || self.off || self.is_first_start {
            return None;
        }
        Some(self.text())
    }

    /// [`Condition::problem`] as a finding. If no server runs the API, the finding is cluster-wide, since all agents
    /// have the same problem.
    pub fn finding(&self) -> Option<Finding> {
        if let Some(LostQuorum { text, remedy }) = &self.lost_quorum
            && self.starting.is_none()
        {
            return Some(Finding::error(Kind::K3s, "quorum", text, remedy).cluster_wide());
        }

        let text = format!("in Kubernetes this node is {}", self.problem()?);
        let is_evicting = self.ready == Some(true);
        let remedy = if is_evicting { SHOW_EVICTIONS } else { "see 'initctl logs k3s'" };
        let error = |key| Finding::error(Kind::K3s, key, &text, remedy);
        let finding = if self.lacks_api { error("servers").cluster_wide() } else { error("") };
        Some(Finding { is_waiting: self.starting.is_some(), ..finding })
    }

    /// The state for `node-agent status`.
    pub fn text(&self) -> String {
        let word = match self.ready {
            _ if self.off => "off: k3s was stopped",
            _ if self.is_first_start => "starting",
            Some(true) if !self.pressure.is_empty() => "evicting pods",
            Some(true) => "Ready",
            Some(false) => "not ready",
            None => "not known",
        };
        let cordon = match self.drained {
            Some(_) if self.is_returning => Some("cordoned until k3s is up"),
            Some(_) => Some("cordoned until its next start, or 'node-agent k3s --uncordon'"),
            None => self.cordoned.then_some("cordoned until 'kubectl uncordon'"),
        };

        let mut parts = vec![word.to_owned()];
        for (name, meaning) in PRESSURES {
            if self.pressure.iter().any(|it| it == name) {
                parts.push(format!("{name}: {meaning}"));
            }
        }
        let details = [self.why.as_deref(), self.starting.as_deref(), self.drained.as_deref(), cordon];
        parts.extend(details.into_iter().flatten().map(str::to_owned));
        parts.join("; ")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::{Condition, LostQuorum};

    fn of(is_cordoned: bool, conditions: &Value) -> Option<Condition> {
        let node = json!({"spec": {"unschedulable": is_cordoned}, "status": {"conditions": conditions}});
        Condition::of(&from_value(node).unwrap())
    }

    #[test]
    fn pressure_is_a_problem_and_a_cordon_is_none() {
        let state = |is_cordoned, pressure: &str| {
            let conditions = json!([{"type": "DiskPressure", "status": pressure}, {"type": "Ready", "status": "True"}]);
            of(is_cordoned, &conditions).expect("a state")
        };

        let text = "evicting pods; DiskPressure: its disk is nearly full";
        assert_eq!(state(false, "True").problem().as_deref(), Some(text));
        assert!(state(false, "True").finding().unwrap().remedy.ends_with("reason=Evicted"));
        assert!(state(true, "False").cordoned);
        assert_eq!(state(true, "False").problem(), None);
        assert!(!state(false, "False").cordoned);
        assert_eq!(state(false, "False").text().as_str(), "Ready");
    }

    #[test]
    fn a_first_start_has_no_finding_and_a_later_one_is_waiting() {
        let first = Condition::first_start("waiting for wg0".to_owned());
        assert_eq!(first.text(), "starting; waiting for wg0");
        assert_eq!(first.finding(), None);

        let later = Condition { starting: Some("waiting for wg0".to_owned()), ..Condition::default() };
        let finding = later.finding().expect("it runs no pods");
        assert!(finding.is_error());
        assert!(finding.is_waiting);
    }

    #[test]
    fn a_lost_quorum_is_wrong_unless_the_cluster_is_starting() {
        let lost = LostQuorum { text: "b is missing".to_owned(), remedy: "restore".to_owned() };
        let starting = Condition { starting: Some("waiting for k3s".to_owned()), ..Condition::default() };

        let waiting = starting.clone().without_quorum(lost.clone(), false).finding().unwrap();
        assert!(waiting.is_waiting);
        assert_eq!(waiting.text, "in Kubernetes this node is not known; b is missing; waiting for k3s");
        assert_eq!(waiting.remedy, "see 'initctl logs k3s'");

        for (condition, has_exited) in [(starting, true), (Condition::default(), false)] {
            let wrong = condition.without_quorum(lost.clone(), has_exited).finding().unwrap();
            assert!(!wrong.is_waiting);
            assert_eq!(wrong.to_string(), "b is missing; restore");
        }
    }

    #[test]
    fn a_node_that_is_not_ready_has_the_reason() {
        let reason = json!([{"type": "Ready", "status": "False", "reason": "KubeletNotReady", "message": "no CNI"}]);
        let text = "not ready; KubeletNotReady: no CNI";
        assert_eq!(of(false, &reason).expect("a state").problem().as_deref(), Some(text));
        assert_eq!(of(false, &json!([])), None);
        assert_eq!(Condition::default().problem().as_deref(), Some("not known"));
        assert_eq!(Condition::off().problem(), None);
        assert_eq!(Condition::off().text().as_str(), "off: k3s was stopped");
    }
}
