//! Holds the virtual IP, as [`k3s_policy::virtual_ip`] decides.
//!
//! The ports of ServiceLB are hostPorts, which answer at every address of a node, and so does the API of a server. Only
//! an agent needs more than the address: it forwards the API's port to a server.

mod api_proxy;
mod fitness;
pub mod handover;
mod lan;
pub mod report;
mod task;

pub use task::Task;
