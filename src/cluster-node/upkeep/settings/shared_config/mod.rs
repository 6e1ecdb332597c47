//! The configuration that all machines share, `cluster.yaml`.
//!
//! The owner signs each version with an SSH key. The signed statements form a chain (`link`), and a machine stores that
//! chain and the newest file (`history`). It takes another chain only if a key that may log in there now has signed
//! one of its new links, so other nodes merely carry versions. `authoring` makes a version. `follower` polls the peers,
//! and tries each version when it is this machine's turn. `docs/reference/settings.md` has the rules for users.

pub mod authoring;
pub mod follower;
pub mod history;
pub mod keys;
pub mod link;
pub mod peers;
pub mod stop;
mod turn;
pub mod view;
mod wait;
