//! Makes a node without PID 1 count as a machine. This serves the tests that measure its processes, or that decide
//! themselves when the unit `node-yaml` acts.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Stdio;

use clusteros_init::node::machine::config_state::Lock;
use clusteros_init::node::machine::{appliance_status, shared_config};
use clusteros_init::node::paths::Paths;
use clusteros_init::upkeep::machine_status::Disks;
use clusteros_init::upkeep::settings::change::Step;

use super::init::{self, AUTHORIZED_KEYS, write_keys};
use super::laptop::Laptop;
use super::{loader, release, write};
use crate::cluster::Cluster;
use kit::{EVENTUALLY, wait_until};

/// Gives a node an ESP with the version 1, and what it needs to verify an upgrade.
pub fn install(root: &Path) {
    loader::install(&root.join("esp"), "");
    fs::create_dir_all(root.join("usr/bin")).expect("a directory");
    symlink(kit::program("applianced"), root.join("usr/bin/applianced")).expect("the program");
    write(&root.join("etc/cluster-os/upgrade.pub"), release::public_key());
}

/// Does what the boot of a machine does, whose node.yaml has this section `login`.
pub fn boot(root: &Path, login: &str) {
    init::load_configuration(root, login.as_bytes());
    write(&Paths::new(root.to_owned()).appliance_json(), "{}");
}

/// Records that the machine has booted from its disk.
pub fn publish_disks(root: &Path) {
    let disks = Disks { esp: root.join("esp"), ..Disks::default() };
    appliance_status::update(&Paths::new(root.to_owned()), |status| status.disks = Some(disks)).expect("the status");
}

/// Records that a time server has set the clock. The host's own clock may not count as set, if it has only just booted.
pub fn set_clock(root: &Path) {
    write(&root.join("run/cluster-os/clock.json"), init::clock_step(init::host_uptime()));
}

/// Does what the unit `node-yaml` does. Returns the names of the keys that can log in, or `None` during a trial. A name
/// is the one letter that ends the line of its key.
pub fn activate(root: &Path) -> Option<String> {
    let paths = Paths::new(root.to_owned());
    let lock = Lock::take(&paths).expect("the lock");
    let mut state = lock.load().expect("the state");
    if let Step::Activate(content, _) = state.next(base::Time::ZERO) {
        write_keys(root, &content);
        state.activated(Some(0));
        lock.save(&state).expect("the state");
    }
    let keys = kit::read(root.join(AUTHORIZED_KEYS)).expect("the keys");
    let is_on_trial = state.deadline().is_some();
    if is_on_trial {
        return None;
    }
    Some(keys.lines().filter_map(|line| line.chars().last()).collect())
}

/// Runs a command that begins the trial of a cluster.yaml, and confirms the trial. Returns the command's output.
#[track_caller]
pub fn publish(cluster: &Cluster, number: u8, laptop: &Laptop, arguments: &[&str], editor: &str) -> String {
    let node = &cluster[number].node;
    let mut command = node.command(arguments);
    command.env("SSH_AUTH_SOCK", laptop.directory.join("agent")).env("VISUAL", editor).stdin(Stdio::null());
    let mut child = command.stdout(Stdio::piped()).spawn().expect("a process");
    wait_until("the command ends", EVENTUALLY, || {
        activate(&node.root);
        child.try_wait().expect("its status").is_some()
    });
    let said = String::from_utf8_lossy(&child.wait_with_output().expect("its output").stdout).into_owned();
    assert!(said.contains("is applied on this machine, on trial"), "{said}");
    let paths = Paths::new(node.root.clone());
    let lock = Lock::take(&paths).expect("the lock");
    shared_config::confirm(&paths, &lock, &mut lock.load().expect("the state")).expect("confirmed");
    said
}
