//! Tests the WireGuard interface with real nodes in network namespaces that are connected by veth pairs. Needs root.
//!
//! If the kernel has WireGuard, the tests use it. Otherwise those that need it are skipped.

#[path = "../kit/mod.rs"]
#[expect(dead_code, reason = "the rest is for the tests of PID 1")]
mod kit;

mod advice;
mod alerts;
mod churn;
mod clock;
mod cluster;
mod collision;
mod damage;
mod departures;
mod duplicate_identity;
mod endpoints;
mod ephemeral_cost;
mod expel;
mod figures;
mod findings;
mod findings_sources;
mod firewall;
mod first_evening;
mod guests;
mod history;
mod homes;
mod insider;
mod internet;
mod invite;
mod k3s_changes;
mod kernel;
mod key_change_time;
mod keys;
mod lan;
mod laptop;
mod lease;
mod link;
mod logins;
mod machine;
mod membership;
mod missing;
mod namespaces;
mod network;
mod overview;
mod places;
mod refusals;
mod released;
mod repair;
mod rest;
mod roaming;
mod router;
mod running_node;
mod seen;
mod shared_config;
mod slow_links;
mod stream;
mod trial;
mod tunnels;
mod unattended;
mod underlay;
mod upgrade;
mod virtual_ip;
