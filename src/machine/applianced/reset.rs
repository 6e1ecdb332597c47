//! `node-agent reset`: says what a reset destroys, leaves a marker that orders it, and reboots. The boot wipes the
//! machine before any unit starts, so no broken service can hold the reset up. Only this command writes the order: no
//! peer can ask for it.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Command, Stdio};

use zeroize::Zeroizing;

use crate::drivers::Drivers;
use crate::install::lock;
use crate::power;
use crate::storage::{Display, Storage};
use appliance::action::Action;
use appliance::facts::Marker;
use appliance::power::Urgency;
use appliance::reset::{self, Mode};
use base::duration::format_secs;
use base::logging::reason;
use base::text::printable;
use cluster::Status;
use config::disks::{KEPT_DIRECTORIES, LOCAL_PATH_DIRECTORY};
use mesh::NodeId;
use network::report::Document;
use node::machine::appliance_status;
use node::state::copies;
use node::{Failure, Node, Paths, clock, confirm, files, print_text};
use units::unit::Goal;
use upkeep::machine_status::Disks;
use upkeep::upgrade::UpgradeStatus;

/// A reset that has passed its checks. No install or upgrade starts while this value exists.
struct Prepared {
    node_yaml: String,
    _locks: (File, File),
}

/// Performs the command. Nothing changes without the option `--yes`, unless the owner agrees at a terminal.
pub fn run(paths: &Paths, options: &[&str]) -> Result<(), Failure> {
    let force = options.contains(&"--force");
    let mode = if options.contains(&"--rejoin") {
        Mode::Rejoin
    } else if options.contains(&"--erase") {
        Mode::Erase
    } else {
        Mode::Leave
    };
    let refused = |cause: base::Error| Failure::failed(format!("unable to reset this machine: {cause}"));

    let mut prepared = prepare(paths, mode, force).map_err(refused)?;
    print_text(&consequences(paths, mode))?;
    if !options.contains(&"--yes") {
        // The locks are released, because the answer may take hours, and an upgrade must not wait for it. The checks
        // are repeated after the answer, because another server may have failed meanwhile.
        drop(prepared);
        confirm("Reset this machine?").map_err(refused)?;
        prepared = prepare(paths, mode, force).map_err(refused)?;
    }

    let Prepared { node_yaml, _locks } = prepared;
    let mut storage = Storage::new(Path::new("/var"), Display::Command, Drivers::default());
    if let Err(error) = reset::order(node_yaml, mode).iter().try_for_each(|action| storage.perform(action)) {
        // An order that was reported as failed must not wipe the machine at some later boot.
        let next = match storage.perform(&Action::RemoveMarker(Marker::Reset)) {
            Ok(()) => "free some space there, and repeat the command",
            Err(_) => "reboot, and repeat the command if the machine is not reset by then",
        };
        return Err(refused(format!("/var: {}; {next}", reason(&error)).into()));
    }

    // The reboot follows even if the terminal is gone.
    drop(print_text("The machine reboots now, and resets itself.\n"));
    power::request(Goal::Reboot, Urgency::Orderly)
}

/// Takes the locks, checks that the machine may be wiped, and makes its next node.yaml.
fn prepare(paths: &Paths, mode: Mode, force: bool) -> base::Result<Prepared> {
    let locks = (lock(paths, "install.lock", "an install")?, lock(paths, "esp.lock", "an upgrade")?);
    if !force {
        require_no_need(paths, mode)?;
    }
    Ok(Prepared { node_yaml: next_node_yaml(paths, &disks(paths)?, mode)?, _locks: locks })
}

/// Fails if others need this machine. `--force` overrides all causes, so the error names each.
fn require_no_need(paths: &Paths, mode: Mode) -> base::Result<()> {
    let mut causes = Vec::from_iter(last_copies(paths).iter().map(|name| {
        format!(
            "it holds the last copy of {name}; start {name}, or move that data by 'node-agent remove {name} --move-to \
             NODE'; to lose it, add --force"
        )
    }));
    if let Err(cause) = k3s::removal::check_wipe(paths, mode == Mode::Rejoin) {
        causes.push(format!("{cause}; to wipe it even if Kubernetes is lost, add --force"));
    }
    if causes.is_empty() { Ok(()) } else { Err(causes.join("; also, ").into()) }
}

/// The names of the nodes that are not up, and whose copy this machine holds.
fn last_copies(paths: &Paths) -> Vec<String> {
    let report = Document::read(paths).ok().flatten();
    // The others no longer answer a machine that was removed, and `remove` has asked about its copies.
    if report.as_ref().is_some_and(|report| report.expelled_by.is_some()) {
        return Vec::new();
    }

    let peers = report.map(|report| report.peers).unwrap_or_default();
    let is_living = |id: &NodeId| {
        peers.iter().any(|peer| peer.node_id.as_deref() == Some(id.as_str()) && peer.status == Status::Alive.word())
    };
    copies::last_copies(paths, is_living).iter().map(|name| printable(name)).collect()
}

/// The machine's disks, if the next boot is sure to find and to understand the marker that orders the reset.
fn disks(paths: &Paths) -> base::Result<Disks> {
    let status = appliance_status::read(paths).unwrap_or_default();
    let (Some(disks), None) = (status.disks.clone(), &status.in_memory) else {
        base::bail!("it runs without its data partition; write its disk anew from clusteros.img");
    };
    if disks.boot != disks.node {
        base::bail!("it has booted from the stick {}; take that out, and reboot", disks.boot.display());
    }

    let is_upgrading = match &status.upgrade {
        Some(upgrade) => matches!(upgrade, UpgradeStatus::OnTrial | UpgradeStatus::Pending(_)),
        None => status.is_trial_boot,
    };
    if is_upgrading {
        base::bail!("an upgrade is not complete; see 'node-agent status', and try again after the trial boot");
    }

    let install = Path::new("/var").join(Marker::Prepared.file_name());
    if install.exists() {
        base::bail!("an install is pending; reboot to complete it, or delete {}", install.display());
    }
    Ok(disks)
}

fn next_node_yaml(paths: &Paths, disks: &Disks, mode: Mode) -> base::Result<String> {
    let current = crate::settings::reset::current(paths, &disks.config)?;
    let next = match mode {
        Mode::Rejoin => reset::rejoining(&current, &invitation()?),
        Mode::Leave => reset::leaving(&current),
        Mode::Erase => reset::erased(&current),
    };
    next.map_err(|cause| format!("node.yaml: {cause}; correct it with 'node-agent config edit'").into())
}

/// The output of `node-agent invite`.
fn invitation() -> base::Result<Zeroizing<Vec<u8>>> {
    match Command::new("/usr/bin/node-agent").arg("invite").stderr(Stdio::inherit()).output() {
        Ok(output) if output.status.success() => Ok(Zeroizing::new(output.stdout)),
        _ => Err("it cannot invite itself; reset without --rejoin, and invite it from another node".into()),
    }
}

/// What is lost, what stays, and what the owner has to do afterwards.
fn consequences(paths: &Paths, mode: Mode) -> String {
    let mut text = format!(
        "A reset wipes this node's identity, its SSH host key, and all else on its data partition.\n\
         That includes your files in /root, /home, {}.\n",
        KEPT_DIRECTORIES.join(", ")
    );

    // Only the volumes on the file system of /var are lost.
    let device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
    for volume in files::entries(LOCAL_PATH_DIRECTORY).filter(|it| device(&it.path()) == device(Path::new("/var"))) {
        text += &format!("This local volume is lost: {}\n", printable(&volume.file_name().to_string_lossy()));
    }
    for name in last_copies(paths) {
        text += &format!("The last copy of the data of {name} is lost.\n");
    }

    if k3s::removal::has_only_etcd(paths) {
        text += "This is the only server: etcd and its snapshots are lost, and with them all objects of Kubernetes.\n";
    } else if k3s::has_etcd(paths) {
        text +=
            "This server's copy of etcd and its snapshots are lost. Kubernetes needs more than half of its servers.\n";
    }

    text += match mode {
        Mode::Rejoin => "The settings and further disks stay. The machine joins its cluster as a new node.\n",
        Mode::Leave => {
            "The partition config loses the cluster's key, manifests, images and all other files but units.d and \
             upgrade.pub.\nnode.yaml keeps only login, network, firewall and kernel_arguments. Further disks keep \
             their data.\n"
        }
        Mode::Erase => {
            "The partition config loses the cluster's key, your units and all other files but upgrade.pub.\n\
             node.yaml keeps only your SSH keys, network without its proxy, firewall and kernel_arguments. Further \
             disks keep their data.\n"
        }
    };
    if mode != Mode::Rejoin {
        text += "The machine is unreachable until it has overwritten the data partition: on a hard disk, about two hours \
                 for each TB.\n";
    }

    if let Ok(node) = Node::load(paths) {
        let when = if mode == Mode::Rejoin { "When it has joined" } else { "If this node is still a member" };
        text += &format!("{when}, run this on another node: node-agent remove {}\n", node.identity.node_id());
        if let Some(copy) = copies::SCHEDULE.intact(paths).and_then(|state| state.summary(clock::unix_time())) {
            let age = format_secs(copy.age_seconds);
            text += &printable(&format!("That brings back what its copy on {} has, which is {age} old.", copy.node));
            text.push('\n');
        }
    }
    text
}
