//! `node-agent k3s`: prepares this host, chooses the server to join, and executes k3s in the same process.

pub(crate) mod command;
pub(crate) mod election;
mod exec;
mod founding;
mod log_link;
pub(crate) mod server_choice;
