//! Files and directories: locks, mounts, and the files that the kernel generates.

pub mod dnotify;
pub mod file_error;
pub mod kernel_files;
pub mod lock;
pub mod mount;
pub mod safe_directory;
