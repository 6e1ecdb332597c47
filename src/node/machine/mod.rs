//! What a node knows of the machine that it runs on, if that has booted from the disk image.

pub mod appliance_status;
pub mod disk_facts;
pub mod image;
pub mod problems;
