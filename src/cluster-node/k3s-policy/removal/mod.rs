//! How a node leaves Kubernetes and the mesh: it is drained, deleted from Kubernetes and etcd, and then expelled.
//!
//! All removals are recorded in one ConfigMap, which a server replaces only if it is unchanged. So etcd orders
//! concurrent commands, and a server without a quorum can record nothing. The mesh's own membership ledger guarantees
//! neither: in a partition, two servers would each remove the other.
//!
//! A server decides each step on a fresh [`View`], so any server can continue the work of another. A server that is
//! itself being removed accepts no removal, and so one server always stays.

pub mod census;
mod decision;
pub mod messages;
pub mod quorum;
pub mod rebinding;
pub mod record;
#[cfg(test)]
mod tests;

pub(crate) use decision::is_of_k3s;
pub use decision::{Activity, Refusal, Registration, Step, View, Wait};
