//! Decides which node tells the owner what, and when. [`machine::Alerts`] runs on every node.
//!
//! One of the nodes that have a URL is the sender. In each round it polls the living members for their
//! [findings](health). It enters the results into the [journal], which says what is due, and which the other nodes with
//! a URL replicate. One of those nodes takes over when the polls end, or when the sender is unable to post.
//!
//! A *post* is one message to the owner. `after` is the configured time for which a fault must last before it is
//! posted. A fault is *open* from its post until the post of its recovery.
//!
//! No decision uses the time of day. The journal stores durations, which stay valid when the sender changes or a node
//! reboots.

mod due;
pub mod health;
pub mod journal;
pub mod machine;
pub mod message;
mod observation;
pub mod post;
mod requests;
pub mod smart;
mod spans;
pub mod status;
pub mod url_owners;
pub mod view;
