//! What `node-agent status` says about alerts.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use findings::{Finding, Kind, Severity, key_of};

/// The state of alerts on one node. It contains no URL.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Status {
    /// The node that sends the alerts, as far as this one knows.
    pub sender: Option<String>,
    /// Whether alerts are waiting on the sender because its posts fail.
    pub is_failing: bool,
    /// Why the last post from this node has failed, with a remedy.
    pub post_failure: Option<String>,
    /// Why the last heartbeat from this node has failed.
    pub heartbeat_failure: Option<String>,
    /// On a node with a URL: the texts of the faults that are not muted, by their ids.
    pub open: BTreeMap<String, String>,
    /// The ids that are muted.
    pub muted: Vec<String>,
}

impl Status {
    /// The findings about alerts. Their severity is only `Note`, because the lack of heartbeats tells the owner when
    /// alerts fail.
    pub fn findings(&self) -> Vec<Finding> {
        let mut notes = Vec::new();
        if let Some(cause) = &self.post_failure {
            let key = "posts-of-alerts-from-this-node-fail";
            let message = format!("alerts from this node fail: {cause}; 'node-agent alerts test' tries one");
            notes.push(Finding::from_message(Severity::Note, Kind::Alerts, key, message));
        } else if let Some(sender) = &self.sender
            && self.is_failing
        {
            let key = key_of(format!("posts-of-alerts-fail-on {sender}"));
            let message = format!("alerts fail on {sender}; 'node-agent status' there says why");
            notes.push(Finding::from_message(Severity::Note, Kind::Alerts, key, message));
        }

        if let Some(cause) = &self.heartbeat_failure {
            let message = format!("heartbeats from this node fail: {cause}");
            notes.push(Finding::from_message(Severity::Note, Kind::Alerts, "heartbeats-from-this-node-fail", message));
        }

        notes
    }
}
