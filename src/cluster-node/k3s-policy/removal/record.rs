//! The removals, as they are stored in Kubernetes.
//!
//! The right to write a ConfigMap must not suffice to expel a node. So each server signs what it writes, and the
//! removals count as cancelled unless a present member has signed them.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::census::Census;
use crate::api::Request;
use crate::restore::Epoch;
use base::text::{from_hex, to_hex};
use mesh::{Identity, NodeId};

const CONFIG_MAPS: &str = "/api/v1/namespaces/kube-system/configmaps";
const NAME: &str = "clusteros-removals";
const KEY: &str = "removals.json";
/// Precedes the signed text, so that the signature is valid for nothing else.
const SIGNATURE_LABEL: &str = "clusteros removals 1\n";

/// How far a removal is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stage {
    /// The pods are to be moved.
    Draining,
    /// The node has stopped answering before its pods have moved. It may only be rebooting.
    Silent,
    /// No further pod can be moved.
    Drained,
    /// The Node may have been deleted, so the removal cannot be cancelled.
    Deleting,
    /// The node is deleted and expelled. The entry stays until the next removal, for the command that waits for it.
    Done,
    /// The node is to be uncordoned.
    Cancelled,
}

/// The removal of one identity.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Removal {
    pub id: NodeId,
    /// Its name in gossip.
    pub name: String,
    pub stage: Stage,
    /// The outcome of the last drain, for people.
    pub drain: Option<String>,
    /// Whether its data moves, so that the drain ends with a last copy.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_last_copy: bool,
}

/// The content of the ConfigMap.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Record {
    /// The `resourceVersion` at which it was read; `None` if the ConfigMap does not exist.
    #[serde(skip)]
    pub version: Option<String>,
    /// The identity whose valid signature it had when it was read.
    #[serde(skip)]
    pub signer: Option<NodeId>,
    /// Grows with each write, so that a server recognises a copy of an earlier record.
    #[serde(default)]
    pub serial: u64,
    /// The server that does the work. Two performers would be safe, but might change the cluster key twice.
    pub performer: Option<NodeId>,
    /// The last restore of etcd before this record was written.
    pub restore: Option<Epoch>,
    pub removals: Vec<Removal>,
}

impl Record {
    /// Reads the ConfigMap. The request also succeeds if there is none.
    pub fn read_request() -> Request {
        Request::get(format!("{CONFIG_MAPS}?fieldSelector=metadata.name%3D{NAME}"))
    }

    /// Parses the answer to [`Record::read_request`]. `latest` is the highest serial that this server knew before it
    /// sent the request. A record with a lower serial is a replayed copy, and counts as unsigned.
    pub fn parse(list: &Value, latest: u64) -> base::Result<Record> {
        let Some(map) = list["items"].get(0) else { return Ok(Record::default()) };
        let field = |key: &str| map["data"][key].as_str().unwrap_or_default();
        let record: Record = serde_json::from_str(field(KEY)).map_err(|error| {
            format!(
                "the record of the removals is not valid: {error}; on a server, type 'k3s kubectl -n kube-system delete \
                 configmap {NAME}', and repeat each 'node-agent remove'"
            )
        })?;

        let text = [SIGNATURE_LABEL, field(KEY)].concat();
        let has_signed =
            |id: &NodeId| from_hex(field("signature")).is_some_and(|it| id.has_signed(text.as_bytes(), &it));
        let is_replay = record.serial < latest;
        let signer = match field("signer").parse::<NodeId>() {
            Ok(id) if !is_replay && has_signed(&id) => Some(id),
            _ => None,
        };
        let version = map["metadata"]["resourceVersion"].as_str().map(str::to_owned);
        Ok(Record { signer, version, ..record })
    }

    /// Stores this record. The request fails if the ConfigMap has changed since it was read.
    pub fn write_request(&self, signer: &Identity) -> Request {
        let text = json!(self).to_string();
        let signature = to_hex(&signer.sign([SIGNATURE_LABEL, &text].concat().as_bytes()));
        let map = json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"name": NAME, "resourceVersion": self.version},
            "data": {KEY: text, "signer": signer.node_id(), "signature": signature},
        });
        match self.version {
            Some(_) => Request::put(format!("{CONFIG_MAPS}/{NAME}"), map),
            None => Request::post(CONFIG_MAPS, map),
        }
    }

    /// Returns this record unchanged if a member has signed it. Otherwise returns it with its removals cancelled, which
    /// uncordons their nodes.
    pub fn authenticated(self, census: &Census) -> Record {
        if self.signer.as_ref().is_some_and(|signer| census.is_member(signer)) {
            return self;
        }
        let cancelled = |removal: &Removal| Removal { stage: Stage::Cancelled, drain: None, ..removal.clone() };
        Record { removals: self.open().map(cancelled).collect(), version: self.version, ..Record::default() }
    }

    /// Cancels the open removals if this record is older than `last`, the last restore of etcd. The record then comes
    /// from a snapshot, and may have removals that the owner has cancelled since.
    pub fn after_restore(mut self, last: Option<Epoch>) -> Record {
        if self.restore < last {
            self.restore = last;
            for removal in self.removals.iter_mut().filter(|removal| removal.stage != Stage::Done) {
                removal.stage = Stage::Cancelled;
            }
        }
        self
    }

    pub fn of(&self, id: &NodeId) -> Option<&Removal> {
        self.removals.iter().find(|removal| removal.id == *id)
    }

    /// Whether `id` is being removed, or was.
    pub fn removes(&self, id: &NodeId) -> bool {
        self.of(id).is_some_and(|removal| removal.stage != Stage::Cancelled)
    }

    /// The removals that need further steps.
    pub fn open(&self) -> impl Iterator<Item = &Removal> {
        self.removals.iter().filter(|removal| removal.stage != Stage::Done)
    }

    /// This record after a drain for `removal`. A drain that has not succeeded is repeated after the drains of the
    /// other nodes.
    pub fn after_drain(&self, removal: &Removal, has_succeeded: bool, outcome: String) -> Record {
        let stage = if has_succeeded { Stage::Drained } else { removal.stage };
        self.with(&Removal { drain: Some(outcome), ..removal.clone() }, stage)
    }

    /// This record, in which the drains of `ids` end with a last copy.
    #[must_use]
    pub fn with_last_copy(mut self, ids: &[NodeId]) -> Record {
        self.removals.iter_mut().filter(|it| ids.contains(&it.id)).for_each(|it| it.needs_last_copy = true);
        self
    }

    /// This record with `removal` at `stage`, as its last entry.
    pub(super) fn with(&self, removal: &Removal, stage: Stage) -> Record {
        let mut record = self.without(&removal.id);
        record.removals.push(Removal { stage, ..removal.clone() });
        record
    }

    pub(super) fn without(&self, id: &NodeId) -> Record {
        let mut record = self.clone();
        record.removals.retain(|removal| removal.id != *id);
        record
    }
}
