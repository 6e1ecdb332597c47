//! Reads `upgrade.pub` of the partition `config`. Each upgrade reads it again, so a removed key is invalid at once.

use std::path::Path;
use std::{fs, io};

use super::partition::{Partition, explain};
use base::text::printable;
use node::machine::appliance_status;
use node::machine::config_state::Lock;
use node::{Paths, files};
use upkeep::upgrade::signers;

const FILE: &str = "upgrade.pub";

/// How to change a file of the partition.
pub const EDIT_ADVICE: &str = "correct it between 'mount -t vfat /dev/config /media' and 'umount /media'";

/// The text of the file, if there is one. The error has cause and remedy.
pub fn upgrade_keys(paths: &Paths) -> base::Result<Option<String>> {
    let disks = appliance_status::read(paths).and_then(|status| status.disks);
    let Some(disks) = disks else { return Err("this machine has not found its disk; see 'node-agent status'".into()) };
    let device = paths.resolve(&disks.config);
    // Below `--root` the partition is a directory, as the ESP is.
    let found = if device.is_dir() {
        read(&device)
    } else {
        Lock::take(paths).and_then(|lock| Partition::open(&lock, &device)).and_then(|it| read(&it.path("")))
    };
    found.map_err(|error| format!("unable to read {FILE} on the partition config: {}", explain(&error)))?
}

/// Reads the file. The outer error is one of I/O, and the inner one says that the file is misnamed.
fn read(directory: &Path) -> io::Result<base::Result<Option<String>>> {
    if let Some(text) = files::read(&directory.join(FILE))? {
        return Ok(Ok(Some(text.to_string())));
    }

    let names = fs::read_dir(directory)?
        .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
        .collect::<io::Result<Vec<_>>>()?;
    let Some(name) = signers::misnamed(names.iter().map(String::as_str)) else { return Ok(Ok(None)) };
    Ok(Err(format!("the partition config has {}, and no {FILE}; {EDIT_ADVICE}", printable(name)).into()))
}
