//! Finds a volume `cidata` at boot, and stores the node.yaml that [`appliance::nocloud`] makes of it.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use log::info;
use zeroize::Zeroizing;

use super::partition::{Partition, explain};
use super::rollback;
use crate::drivers::{entries, modprobe};
use crate::storage::block;
use appliance::layout::SECTOR_BYTES;
use appliance::nocloud::volume::{self, Attachment, Format, Volume};
use appliance::nocloud::{self, Applied, Files, Seed};
use base::Context;
use base::logging::reason;
use base::text::printable;
use findings::{Finding, Kind, Severity, key_of};
use node::Paths;
use node::machine::config_state::Lock;
use node::machine::last_good;
use upkeep::settings::source;
use upkeep::settings::store::Write;

/// The files with the record of the last volume. They are beside node.yaml, and not in `/var`, so that a boot without
/// `/var` does not apply the volume again and undo the owner's edits. The two names are written alternately, so that a
/// power cut leaves one record intact.
const RECORDS: [&str; 2] = ["cidata.json", "cidata-2.json"];
/// The name under which the replaced node.yaml is kept.
const REPLACED: &str = "before-cidata.yaml";
/// Proxmox has this limit, too.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// Applies a volume to `config_device`, the machine's partition `config`. Returns what the owner should know.
pub fn apply(paths: &Paths, lock: &Lock, config_device: &Path, has_key_variable: bool) -> Vec<Finding> {
    let last_good = last_good::read(paths);
    let has_had_key = last_good.is_some() || has_key_variable;
    let volumes = find(config_device, has_had_key);
    if volumes.is_empty() {
        return Vec::new();
    }

    let stored = Partition::open(lock, config_device).ok().and_then(|partition| partition.node_yaml().content.ok());
    let stored = stored.as_deref().map(Vec::as_slice);
    // Only the content is used here, so the error of a missing file needs no text.
    let current = source::choose(stored.ok_or(""), last_good.as_deref().map(Vec::as_slice), has_key_variable).content;

    let mut problems = Vec::new();
    for (volume, verdict) in volume::choose(volumes, stored, has_had_key) {
        let device = volume.device.display();
        let result = match verdict {
            Ok(()) => apply_volume(paths, lock, config_device, current, &volume),
            Err(cause) => Err(base::Error::from(cause)),
        };

        let mut warn = |key: &str, message: String| {
            problems.push(Finding::from_message(Severity::Warning, Kind::Config, key, printable(&message)));
        };
        match result {
            Ok(ignored) => {
                let key = key_of(format!("the-volume-cidata-on {device}"));
                for text in ignored {
                    warn(&key, format!("the volume cidata on {device}: {text}"));
                }
            }
            Err(cause) => {
                let key = key_of(format!("unable-to-use-the-volume-cidata-on {device}"));
                warn(&key, format!("unable to use the volume cidata on {device}: {cause}"));
            }
        }
    }
    problems
}

/// Merges a volume into the node.yaml `current`, and stores the result. Returns what it has ignored of the volume.
fn apply_volume(
    paths: &Paths,
    lock: &Lock,
    config_device: &Path,
    current: &[u8],
    volume: &Volume,
) -> base::Result<Vec<String>> {
    let mut seed = read(lock, volume)?;
    if paths.k3s_address().exists() {
        seed.keep_name_of(current);
    }
    store(paths, lock, config_device, current, &mut seed)?;
    Ok(seed.ignored)
}

/// Whether this is a virtual machine. x86 has a CPU flag for every hypervisor. On arm64, QEMU is recognised by its
/// virtio devices.
fn is_virtual() -> bool {
    entries(Path::new("/sys/bus/virtio/devices")).next().is_some()
        || fs::read_to_string("/proc/cpuinfo")
            .is_ok_and(|text| text.split_whitespace().any(|word| word == "hypervisor"))
}

/// The volumes on the drives that the kernel has found by now. The boot waits for no other.
fn find(config_device: &Path, has_had_key: bool) -> Vec<Volume> {
    let name_of = |path: &Path| Some(path.file_name()?.to_str()?.to_owned());
    let optical = entries(Path::new("/sys/block")).filter_map(|path| name_of(&path));
    // The optical drive of a physical machine that has an owner is skipped. It takes seconds to spin up, and its disc
    // would be refused anyway.
    let optical = optical.filter(|name| name.starts_with("sr") && (!has_had_key || is_virtual()));

    let mut volumes = Vec::new();
    for name in block::names().into_iter().chain(optical) {
        let directory = Path::new("/sys/block").join(&name);
        let partitions = entries(&directory).filter(|path| path.join("partition").exists());
        let names = partitions.filter_map(|path| name_of(&path)).chain([name.clone()]);
        let devices: Vec<PathBuf> = names.map(|name| Path::new("/dev").join(name)).collect();
        if devices.iter().any(|device| device == config_device) {
            continue;
        }

        for device in devices {
            let Some(format) = block::reader(&device).ok().and_then(volume::recognise) else { continue };
            let attachment = Attachment {
                is_virtual: is_virtual(),
                is_usb: fs::canonicalize(&directory).map_or(true, |path| path.to_string_lossy().contains("/usb")),
                is_optical: name.starts_with("sr"),
                bytes: block::number(&name, "size").saturating_mul(SECTOR_BYTES),
            };
            volumes.push(Volume { device, format, attachment });
        }
    }
    volumes
}

fn read(lock: &Lock, volume: &Volume) -> base::Result<Seed> {
    let mounted = match volume.format {
        Format::Fat => Partition::open(lock, &volume.device),
        Format::Iso9660 => {
            modprobe(&["isofs"]);
            Partition::open_iso9660(lock, &volume.device)
        }
    };
    let mounted = mounted.map_err(|error| format!("{}; create it anew", reason(&error)))?;

    let file = |name: &str| read_file(&mounted, name);

    // `user-data` is required. A volume whose file names are cut to 8.3 would otherwise look empty, and revoke all
    // logins.
    let user_data =
        file("user-data")?.ok_or("it has no file user-data; add one, with Rock Ridge or Joliet names on a CD")?;
    let optional = |name: &str| file(name).map(|content| content.unwrap_or_else(|| Zeroizing::new(Vec::new())));
    Ok(Seed::read(Files {
        user_data: &user_data,
        meta_data: &optional("meta-data")?,
        network_config: &optional("network-config")?,
        vendor_data: &optional("vendor-data")?,
    }))
}

/// A file of the volume; `None` if it is missing. The error has cause and remedy.
fn read_file(mounted: &Partition, name: &str) -> Result<Option<Zeroizing<Vec<u8>>>, String> {
    let content = match fs::symlink_metadata(mounted.path(name)) {
        Ok(file) if file.is_file() && file.len() <= MAX_FILE_BYTES => mounted.read(name),
        Ok(_) => Err(io::Error::other("it is no regular file of at most 1 MiB")),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    };
    content.map_err(|error| format!("{name}: {}; create the volume anew", reason(&error)))
}

/// Stores node.yaml, and then the record. An unchanged volume causes no write.
fn store(paths: &Paths, lock: &Lock, config_device: &Path, current: &[u8], seed: &mut Seed) -> base::Result<()> {
    let unwritable = |error: io::Error| base::Error::from(format!("the partition config: {}", explain(&error)));
    let read_only = Partition::open(lock, config_device).map_err(unwritable)?;
    let parsed = |name: &str| serde_json::from_slice::<Applied>(&read_only.read(name).ok()??).ok();
    let [first, second] = RECORDS;
    let (record, old_name, new_name) = match parsed(first) {
        Some(record) => (Some(record), first, second),
        None => (parsed(second), second, first),
    };
    drop(read_only);

    let recorded = record.clone().unwrap_or_default();
    recorded.protect(seed);
    let mut before = recorded.clone();
    if record.is_some() && rollback::may_roll_back(paths) {
        before.inherit_network(seed);
    }
    let after = before.after(seed);
    if after == recorded {
        return Ok(());
    }

    // The image before an upgrade may have ignored this volume, and so left no record. The volume is then only
    // recorded: the upgrade must not rename the node, or change its addresses.
    let is_inherited = record.is_none() && rollback::may_roll_back(paths);
    let merged = if is_inherited {
        current.to_vec()
    } else {
        nocloud::merge(current, &before, seed).context("node.yaml on the partition config has a mistake")?
    };
    if merged != current && rollback::may_roll_back(paths) {
        base::bail!("it would change node.yaml during the trial boot of an image; reboot to apply it");
    }

    let partition = Partition::open_writable(lock, config_device).map_err(unwritable)?;
    if merged != current {
        let replaced = partition.node_yaml().content.unwrap_or_default();
        // A full partition must not prevent the change.
        drop(partition.perform(&[Write::Remove(REPLACED), Write::Create(REPLACED, replaced.to_vec())]));
        partition.store(&Zeroizing::new(merged)).map_err(unwritable)?;
        info!("the volume cidata has changed node.yaml; the former file is {REPLACED} on the partition config");
    }

    let new_record = serde_json::to_vec(&after).unwrap_or_default();
    partition
        .perform(&[Write::Remove(new_name), Write::Create(new_name, new_record), Write::Remove(old_name)])
        .map_err(unwritable)
}
