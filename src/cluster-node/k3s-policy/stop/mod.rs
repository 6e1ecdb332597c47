//! How the pods are stopped after k3s has exited, and what is removed afterwards.

mod bolt;
pub mod containers;
pub mod killed_pods;
pub mod leftovers;
pub mod stop_budget;
