//! The Lease of the server that inspects the cluster. Its renewal also shows whether etcd takes writes.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::json;

use crate::api::{self, Request, Status};
use crate::drain::objects::Lease;
use base::Time;
use findings::{Finding, Kind};

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";
const NAME: &str = "clusteros-inspection";

/// What a server has seen of the Lease. The server measures the Lease's age with its own clock instead of reading
/// `renewTime`, because clocks may differ.
#[derive(Debug, Default)]
pub struct Candidate {
    version: String,
    since: Time,
}

impl Candidate {
    /// Whether the server with the mesh address `own` writes `lease` now. `alive` has the mesh addresses of the living
    /// members.
    pub fn claims(&mut self, lease: &Lease, own: &str, alive: &BTreeSet<String>, now: Time) -> bool {
        if self.version != lease.metadata.resource_version {
            *self = Candidate { version: lease.metadata.resource_version.clone(), since: now };
        }

        let holder = &lease.spec.holder_identity;
        let has_expired = now.since(self.since).as_secs() >= lease.spec.lease_duration_seconds;
        holder == own || !alive.contains(holder) || has_expired
    }
}

/// Lists the Lease. The request also succeeds if there is none.
pub fn read() -> Request {
    Request::get(format!("{LEASES}?fieldSelector=metadata.name%3D{NAME}"))
}

/// Takes or renews `lease`, unless it has changed. `stamp` is the present time, with milliseconds.
pub fn write(lease: &Lease, own: &str, stamp: &str, duration: Duration) -> Request {
    let version = &lease.metadata.resource_version;
    // The API requires microseconds.
    let time = stamp.replace('Z', "000Z");
    let object = json!({
        "apiVersion": "coordination.k8s.io/v1",
        "kind": "Lease",
        "metadata": {"name": NAME, "resourceVersion": version},
        "spec": {"holderIdentity": own, "renewTime": time, "leaseDurationSeconds": duration.as_secs()},
    });

    if version.is_empty() { Request::post(LEASES, object) } else { Request::put(format!("{LEASES}/{NAME}"), object) }
}

/// The finding for this error of [`write()`]; `None` if another server was faster.
pub fn refusal(error: &api::Error) -> Option<Finding> {
    match error.status() {
        Some(Status::Conflict | Status::AlreadyExists) => None,
        Some(Status::NoSpace) => {
            let text = "etcd takes no writes: its database is full (NOSPACE)";
            let remedy = "run 'initctl restart k3s --wait' on each server in turn, which defragments it; if it stays \
                          full, raise quota-backend-bytes in k3s.server.etcd-arg";
            Some(Finding::warning(Kind::Etcd, "writes", text, remedy))
        }
        _ => {
            let text = format!("Kubernetes takes no writes: {error}");
            Some(Finding::warning(Kind::Etcd, "writes", text, "see 'initctl logs k3s' on a server"))
        }
    }
}
