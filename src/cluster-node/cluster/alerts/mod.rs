//! Decides which node tells the owner what, and when. [`machine::Alerts`] runs on every node.
//!
//! One of the nodes that have a URL is the sender. In each round it polls the living members for their
//! [findings](health). It enters the results into the [journal], which says what is due, and which the other nodes with
//! a URL replicate. One of them takes over when the polls end, or when the sender is unable to post.
//!
//! No decision uses the time of day. The journal has durations, so they outlast a sender and a reboot.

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
