//! Stands in for `/init`, which needs disks and a kernel of its own.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use clusteros_init::config::NodeYaml;
use clusteros_init::node::machine::config_state::Lock;
use clusteros_init::node::machine::{appliance_status, shared_config};
use clusteros_init::node::paths::Paths;
use clusteros_init::upkeep::machine_status::Disks;
use clusteros_init::upkeep::settings::change::State;
use nix::time::{ClockId, clock_gettime};
use serde_json::json;

use super::loader::Choice;
use super::{Plan, write};
use crate::namespaces::now;

/// The keys that can log in.
pub const AUTHORIZED_KEYS: &str = "etc/dropbear/authorized_keys";
/// This file exists once the root is complete.
pub const BOOTED: &str = "/run/test-machine-booted";
/// With this option of setpriv, a machine cannot set the host's clock or load modules.
pub const CONFINED: &str = "--bounding-set=-sys_time,-sys_module";

/// The files of the disk image.
const SHIPPED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/images/appliance/disk/root");
const UNITS: &str = "etc/cluster-os/units.d";
const STAND_IN_UNITS: &str = r#"
[unit.ssh]
exec = ["env", "PATH=/compat:/usr/bin", "applianced", "ssh"]

[unit.time]
type = "oneshot"
exec = ["mv", "/run/clock.json", "/run/cluster-os/"]
"#;

/// The first process of the new namespaces enters the root with this script.
const ENTER: &str = r#"
mount -t proc proc proc
cat proc/sys/kernel/random/uuid >run/boot_id
mount --bind run/boot_id proc/sys/kernel/random/boot_id
pivot_root . mnt
exec /usr/bin/busybox env -i PATH=/usr/bin container=test /bin/sh -ec "$@"
"#;

/// The script that [`ENTER`] runs inside the root. Its arguments are the host name, the plan's script, the script
/// that stands for the image, and [`BOOTED`].
const START: &str = r#"
cd /
umount -l /mnt
hostname "$1"
sh -ec "$2"
sh -ec "$3"

# The unit node-yaml finds edits by comparing the files with these copies.
if [ -d run/appliance/config ]; then
    cp -r etc/cluster-os run/appliance/config/image-settings
    cp -r etc/cluster-os/units.d run/appliance/config/image-units
    cp -r config/units.d run/appliance/config/copied-units
fi
cp -r config/units.d etc/cluster-os/
: >"$4"
exec clusteros-init --budget 90s
"#;

/// Prepares a mounted root, and returns the command whose child becomes PID 1 in it.
pub fn prepare(root: &Path, plan: &Plan, choice: &Choice) -> Command {
    let mut content = fs::read(root.join("config/node.yaml")).expect("node.yaml");
    if !plan.is_container {
        content = load_configuration(root, &content).effective().to_vec();
        prepare_machine(root, choice, &NodeYaml::parse(&content));
    }
    write_private(&Paths::new(root.to_owned()).node_yaml(), &content);

    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig=KILL", "unshare", "--kill-child", "--pid", "--mount", "--uts", "--time"]);
    command.arg(format!("--boottime=-{}", host_uptime().as_secs())).current_dir(root);
    command.args(["setpriv", CONFINED]);
    command.args(["sh", "-ec", ENTER, "sh", START, "init", &plan.name, &plan.boot_script, &choice.image, BOOTED]);
    command
}

/// Adds the files that a machine has and a container lacks.
fn prepare_machine(root: &Path, choice: &Choice, file: &NodeYaml) {
    write(&root.join("etc/os-release"), format!("ID=clusteros\nVERSION_ID={}\n", choice.version));
    write(&root.join("run/clock.json"), clock_step(Duration::ZERO));

    let units = root.join(UNITS);
    for name in ["15-node-yaml.toml", "35-ssh.toml", "40-upgrade.toml"] {
        fs::copy(format!("{SHIPPED}/{UNITS}/{name}"), units.join(name)).expect("a unit");
    }
    if choice.is_trial {
        fs::copy(format!("{SHIPPED}/usr/libexec/cluster-os/trial.toml"), units.join("99-trial.toml")).expect("a unit");
    }
    write(&units.join("60-stand-ins.toml"), STAND_IN_UNITS);

    let published = appliance_status::update(&Paths::new(root.to_owned()), |status| {
        status.disks = Some(Disks { esp: "/esp".into(), config: "/config".into(), ..Disks::default() });
        status.is_trial_boot = choice.is_trial;
        status.runs_k3s = file.config.is_k3s_enabled();
    });
    published.expect("the status");
}

/// Merges a node.yaml with the stored cluster.yaml, publishes that state, and writes its SSH keys.
pub fn load_configuration(root: &Path, content: &[u8]) -> State {
    let paths = Paths::new(root.to_owned());
    let lock = Lock::take(&paths).expect("the lock");
    let state = shared_config::boot(&paths, &lock, content);
    lock.publish(&paths, &state).expect("the state");
    write_keys(root, state.effective());
    state
}

/// Lets the keys of a node.yaml log in.
pub fn write_keys(root: &Path, content: &[u8]) {
    let keys = NodeYaml::parse(content).login.keys.join("\n") + "\n";
    write_private(&root.join(AUTHORIZED_KEYS), keys.as_bytes());
}

fn write_private(path: &Path, content: &[u8]) {
    write(path, content);
    fs::set_permissions(path, Permissions::from_mode(0o600)).expect("a mode");
}

/// The contents of `clock.json` when a time server has just set the clock of a machine with this uptime.
pub fn clock_step(uptime: Duration) -> String {
    json!({"source": "server", "boot_time": now() - uptime.as_secs(), "to": now(), "lead_secs": 0}).to_string()
}

/// The time since the host's boot.
pub fn host_uptime() -> Duration {
    clock_gettime(ClockId::CLOCK_BOOTTIME).expect("the uptime").into()
}
