//! Loads the drivers of the devices that the kernel has found.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use appliance::aliases::Aliases;

/// Device classes whose members have an alias, but no bus.
const CLASSES: [&str; 2] = ["/sys/class/dmi", "/sys/class/input"];

/// The devices whose drivers have been looked for.
#[derive(Default)]
pub struct Drivers {
    tried: BTreeSet<String>,
}

impl Drivers {
    /// Loads the drivers of all devices that are new since the last call. A device behind a controller appears only
    /// once the controller has its driver, so this repeats until no device is new.
    pub fn load(&mut self) {
        let mut new = self.new_aliases();
        if new.is_empty() {
            return;
        }

        let release = nix::sys::utsname::uname().map(|name| name.release().to_owned()).unwrap_or_default();
        let text = fs::read(Path::new("/lib/modules").join(release).join("modules.alias")).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let aliases = Aliases::parse(&text);

        loop {
            let mut seen = BTreeSet::new();
            let mut modules: Vec<&str> = new.iter().flat_map(|alias| aliases.modules(alias)).collect();
            modules.retain(|module| seen.insert(*module) && !Path::new("/sys/module").join(module).exists());
            if modules.is_empty() {
                return;
            }
            modprobe(&modules);
            new = self.new_aliases();
        }
    }

    /// The aliases that have appeared, sorted, so that the interfaces have the same names at each boot.
    fn new_aliases(&mut self) -> BTreeSet<String> {
        present_aliases().filter(|alias| self.tried.insert(alias.clone())).collect()
    }
}

pub fn load_for_present_devices() {
    Drivers::default().load();
}

/// Loads modules. A module refuses to load if its hardware is not there after all, so a failure is no error.
pub fn modprobe(modules: &[impl AsRef<std::ffi::OsStr>]) {
    let mut command = Command::new("/usr/bin/modprobe");
    drop(command.args(["-a", "-b", "-q", "--"]).args(modules).stdin(Stdio::null()).stderr(Stdio::null()).status());
}

/// The alias of each device.
fn present_aliases() -> impl Iterator<Item = String> {
    let buses = entries(Path::new("/sys/bus")).map(|bus| bus.join("devices"));
    let directories = buses.chain(CLASSES.map(PathBuf::from));
    directories.flat_map(|directory| entries(&directory)).filter_map(|device| alias_of(&device))
}

/// Reads the alias from `uevent`, because an SD card has no file `modalias`.
fn alias_of(device: &Path) -> Option<String> {
    let uevent = fs::read(device.join("uevent")).ok()?;
    String::from_utf8_lossy(&uevent).lines().find_map(|line| line.strip_prefix("MODALIAS=")).map(str::to_owned)
}

/// The paths in a directory; none if it cannot be read.
pub fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}
