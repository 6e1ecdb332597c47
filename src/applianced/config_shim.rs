//! Temporary: calls the shell that reads the partition config, until `config::load_at_boot` replaces both.

use std::path::PathBuf;
use std::process::Command;

use crate::agent::paths::Paths;
use crate::appliance::status::{Disks, Problem};

pub struct Loaded {
    pub problems: Vec<Problem>,
    pub node_name: Option<String>,
    pub runs_k3s: bool,
}

pub fn load_at_boot(_: &Paths, disks: Option<&Disks>, _: &[PathBuf]) -> Loaded {
    let output = Command::new("/usr/libexec/cluster-os/config-shim").args(disks.map(|disks| &disks.config)).output();
    let text = output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default();
    Loaded {
        problems: Vec::new(),
        node_name: text.lines().nth(1).map(str::to_owned),
        runs_k3s: text.starts_with("true"),
    }
}
