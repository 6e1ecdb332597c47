//! Loads the driver of Intel's GPUs if `gpu: true` has put its argument on the kernel's command line. New kernel
//! arguments get a trial boot. So if the driver crashes the machine, the trial fails, and the next boot does not load
//! it.

use std::fs;
use std::process::{Command, Stdio};

use config::kernel_arguments::GPU_ARGUMENT;
use findings::{Finding, Kind};

/// The image's list of the modules and the firmware that only the GPU needs.
const FILES: &str = "/usr/share/cluster-os/gpu-files";
/// Arc cards authenticate their firmware through the last three.
const MODULES: [&str; 4] = ["i915", "mei_me", "mei_gsc", "mei_pxp"];

/// Loads the driver, or else deletes its files, which frees their memory.
pub(super) fn prepare() -> Option<Finding> {
    let arguments = upkeep::upgrade::kernel_arguments::added(&fs::read_to_string("/proc/cmdline").unwrap_or_default());
    let files = fs::read_to_string(FILES).unwrap_or_default();
    if !arguments.iter().any(|argument| argument == GPU_ARGUMENT) {
        for file in files.lines() {
            // A file that stays only takes memory.
            drop(fs::remove_file(file));
        }
        return None;
    }
    if files.is_empty() {
        let text = "gpu of node.yaml has no effect: this image has no driver for a GPU";
        return Some(Finding::warning(Kind::KernelArguments, "gpu", text, "remove the key"));
    }

    // The image blacklists these modules, so only a modprobe without -b loads them.
    let loaded = Command::new("/usr/bin/modprobe").args(["-a", "-q"]).args(MODULES).stdin(Stdio::null()).status();
    if loaded.is_ok_and(|status| status.success()) {
        return None;
    }
    let text = "gpu of node.yaml has no effect: the driver does not load";
    Some(Finding::warning(Kind::KernelArguments, "gpu", text, "'dmesg' may say why"))
}
