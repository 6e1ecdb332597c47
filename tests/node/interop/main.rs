//! Tests node-agent's client with `gossipd` and with a real `serf agent`.

mod agent;
mod membership;
