//! `node-agent new-identity`: turns a copy of a booted disk into a node of its own. The cluster's keys stay, so the new
//! node joins like any other.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use zeroize::Zeroizing;

use crate::{power, ssh};
use appliance::power::Urgency;
use base::logging::reason;
use mesh::Identity;
use node::files::{self, Location};
use node::machine::{appliance_status, disk_facts};
use node::state::local_node;
use node::supervisor::{self, Request};
use node::{Failure, Host, Paths, print_text, random};
use units::unit::Goal;

/// k3s stops first, and then the pods get their grace periods.
const STOP_TIMEOUT_SECS: u32 = 25 * 60;

/// The generated host name. The boot generates another if the file is missing.
pub const NAME_FILE: &str = "/var/lib/cluster-os/name";

/// The data of k3s, with the original's certificates and its member of etcd.
const K3S_DIR: &str = "/var/lib/rancher/k3s";

/// The start of the name of the directory with the original's files, which is in the state directory.
pub const BACKUP_PREFIX: &str = "copied-";

/// Replaces the identity, and reboots.
pub fn run(host: &Host) -> Result<(), Failure> {
    let paths = &host.paths;
    let refused = |cause: String| Failure::failed(format!("unable to make a new identity: {cause}"));
    if let Some(trouble) = disk_facts::trouble(paths) {
        return Err(refused(trouble));
    }

    let config = host.config()?;
    let path = paths.resolve(&config.identity.path);
    let old = local_node::identity(&path)?.ok_or_else(|| {
        refused(format!("there is no {} to replace; 'initctl status identity' says why", path.display()))
    })?;

    let mut seed = Zeroizing::new([0; 32]);
    random(&mut seed)?;
    let new = Identity::from_seed(&seed);

    // A running k3s would write its files again. PID 1 stops k3s before its pods.
    if appliance_status::read(paths).is_some_and(|status| status.runs_k3s)
        && supervisor::request(Request::StopAndWait(STOP_TIMEOUT_SECS), &["k3s", "k3s-pods"]).is_err()
    {
        return Err(refused("k3s does not stop; see 'initctl status k3s-pods', and repeat the command".to_owned()));
    }

    let backup = replace(paths, &path, &old, &new)
        .map_err(|error| refused(format!("{}; this node keeps its identity: repeat the command", reason(&error))))?;

    let advice = match &config.discovery.node_name {
        Some(name) => format!(
            "node.yaml names it {name}. If the original has that name, too, change discovery.node_name with \
             'node-agent config edit'."
        ),
        None => "It gets a new name. To choose one, set discovery.node_name with 'node-agent config edit'.".to_owned(),
    };
    // The reboot follows even if the terminal is gone.
    drop(print_text(&format!(
        "This machine reboots as the new node {}, with a new SSH host key.\n{advice}\nThe old files are in {}.\n",
        new.node_id(),
        backup.display()
    )));
    power::request(Goal::Reboot, Urgency::Orderly)
}

/// Moves the files that belong to the original into a directory, which it returns, and then replaces the identity at
/// `path` in one step. After an interruption the node is therefore still a copy, whose status asks for the command again.
fn replace(paths: &Paths, path: &Path, old: &Identity, new: &Identity) -> io::Result<PathBuf> {
    let id: String = old.node_id().as_str().chars().take(8).collect();
    let backup = paths.address_json().with_file_name(format!("{BACKUP_PREFIX}{id}"));
    DirBuilder::new().recursive(true).mode(0o700).create(&backup)?;
    let of_machine = [ssh::HOST_KEY, NAME_FILE, K3S_DIR].map(|file| paths.resolve(Path::new(file)));
    let of_k3s = [
        paths.k3s_server(),
        paths.k3s_vote(),
        paths.k3s_tag(),
        paths.k3s_address(),
        paths.k3s_drained(),
        paths.k3s_restore(),
        paths.k3s_etcd(),
    ];
    for file in of_machine.iter().chain(&of_k3s) {
        set_aside(file, &backup)?;
    }
    files::replace(&backup.join("identity.json"), &old.text(), true, Location::State)?;
    nix::unistd::syncfs(File::open(&backup)?)?;
    files::replace(path, &new.text(), true, Location::State)?;
    Ok(backup)
}

/// Moves `file` into `backup`, if it exists. What an interrupted run has put there is not overwritten.
fn set_aside(file: &Path, backup: &Path) -> io::Result<()> {
    let first = backup.join(file.file_name().unwrap_or_default());
    let numbered = (2..u32::MAX).map(|number| first.with_extension(number.to_string()));
    let mut names = std::iter::once(first.clone()).chain(numbered);
    let free = names.find(|name| !name.exists()).ok_or(ErrorKind::AlreadyExists)?;
    files::ignore_missing(fs::rename(file, free))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_run_can_be_repeated_and_loses_no_file() {
        let scratch = tempfile::tempdir().unwrap();
        let root = scratch.path().to_owned();
        let paths = Paths::new(root.clone());
        let state = root.join("var/lib/cluster-os");
        let old = Identity::from_seed(&[1; 32]);
        let new = Identity::from_seed(&[2; 32]);
        let path = state.join("identity.json");
        files::create(&path, &old.text()).unwrap();
        fs::create_dir_all(root.join("var/lib/rancher/k3s/server")).unwrap();
        for file in ["ssh_host_key", "name", "k3s-vote", "keyring"] {
            fs::write(state.join(file), "original").unwrap();
        }
        let read = |path: PathBuf| fs::read_to_string(path).unwrap();

        // The last step fails, and the next boot generates another host key.
        assert!(replace(&paths, &state.join("keyring/identity.json"), &old, &new).is_err());
        assert_eq!(read(path.clone()), *old.text());
        fs::write(state.join("ssh_host_key"), "second").unwrap();

        let backup = replace(&paths, &path, &old, &new).unwrap();

        assert_eq!(read(path), *new.text());
        assert_eq!(read(backup.join("identity.json")), *old.text());
        for file in ["ssh_host_key", "name", "k3s-vote"] {
            assert!(!state.join(file).exists(), "{file}");
            assert_eq!(read(backup.join(file)), "original", "{file}");
        }
        assert!(backup.join("k3s/server").exists());
        assert!(state.join("keyring").exists());
    }
}
