//! Decides where the data of a machine's owner is: on further disks, in files for k3s, or by mistake in memory.

pub mod disks;
pub mod emptiness;
pub mod k3s_files;
pub mod pod_files;
