//! Cluster membership, compatible with Serf on the wire and in its RPC. The crate is pure: it uses no clock, socket or
//! file, so `tests/sim/swim` and `tests/sim/gossip_node` run it in simulated networks. It knows nothing of the mesh.
//!
//! | module | layer |
//! |---|---|
//! | [`wire`] | the encoding, compression and encryption of packets and streams |
//! | [`swim`] | memberlist's failure detection: probes, suspicion and dissemination |
//! | [`serf`] | Serf on top of memberlist: intents, user events, queries, tags and key operations |
//! | [`rpc`] | the sessions of local clients, such as `serf members` and `node-agent` |
//! | [`problem`] | typed reasons why nodes cannot communicate, which `node-agent status` explains |
//! | [`node`] | one state machine that combines these layers, and that `gossipd` drives |
//!
//! Every table and queue is bounded, whatever other nodes send. `src/design/cluster.md` lists the
//! differences from Serf, and the added RPC requests.
#![forbid(unsafe_code)]

mod detours;
mod go_regex;
mod level;
mod name;
pub mod node;
pub mod problem;
mod rate_limit;
pub mod rpc;
pub mod serf;
pub mod swim;
pub mod wire;

pub use detours::Detours;
pub use level::Level;
pub use name::Name;
