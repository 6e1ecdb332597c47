//! The settings with which k3s is started: its config.yaml and its environment.

pub mod cluster_settings;
mod config_keys;
pub mod config_values;
pub mod configuration;
pub mod disabled_components;
pub mod environment;
pub mod memory;
pub mod options;
pub mod ranges;
