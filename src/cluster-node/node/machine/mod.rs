//! What a node knows of the machine that it runs on, if that has booted from the disk image.

pub mod appliance_status;
pub mod config_editor;
pub mod config_state;
pub mod data_mapping;
pub mod disk_facts;
pub mod image;
pub mod last_good;
pub mod own_units;
pub mod pstore;
pub mod shared_config;
pub mod soak_state;
pub mod upgrade_state;
