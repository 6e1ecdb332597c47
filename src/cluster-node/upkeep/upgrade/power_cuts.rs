//! Simulates a power cut after every write of an install, a trial boot, a mark-good and a rollback.
//!
//! The plans are those that ship. The models are a FAT file system, on which any subset of the writes since the last
//! sync survives a cut, and each boot loader. A sector is written whole or not at all, except that a cut may destroy the
//! one that GRUB overwrites. The firmware's rename for systemd-boot removes the old name before it adds the new one.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

use crate::upgrade::boot_loader::{BootLoader, Part};
use crate::upgrade::esp::{ENTRY_DIRECTORY, EspAction, EspFacts, IMAGE_DIRECTORY};
use crate::upgrade::trial::tests::health;
use crate::upgrade::trial::{Boot, BootFacts, TrialAction};
use crate::upgrade::{Baseline, BootEntry, UpgradeStatus, Version};
use units::unit::UnitState;

/// The owner installs these versions in turn. Of them, 2 and 6 panic, and the units of 3 fail.
const FIRST_VERSION: u8 = 1;
const LAST_VERSION: u8 = 6;
const PANICKING: [u8; 2] = [2, 6];
const UNHEALTHY: u8 = 3;
/// During the trial boot of this version, the owner already installs the next one, and does so twice.
const HURRIED: u8 = 4;
/// Without a cut, the story ends within this number of boots.
const MAX_BOOTS: usize = 30;

const GRUB_SCRIPT: &str = "EFI/clusteros/grub.cfg";

type Cluster = u8;

/// A write of one sector.
#[derive(Clone, Debug)]
enum Write {
    /// The directory entry of a path: first cluster and length in bytes. `None` removes it.
    Directory(String, Option<(Cluster, usize)>),
    /// The FAT entry of a cluster: the next one, or itself at the end of a chain. `None` frees it.
    Fat(Cluster, Option<Cluster>),
    Data(Cluster, String),
}

/// What survives a reboot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Disk {
    directory: BTreeMap<String, (Cluster, usize)>,
    fat: BTreeMap<Cluster, Cluster>,
    /// Freed clusters keep their data.
    data: BTreeMap<Cluster, String>,
    /// The baseline as JSON. It is on ext4, and replaced atomically.
    baseline: String,
    /// The newest version that the machine has reported as good.
    reported_good: u8,
}

/// An entry in the menu of a boot loader.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct MenuEntry {
    /// The version of the image that it boots.
    version: u8,
    /// Its remaining attempts; `None` if it is marked good.
    left: Option<u8>,
    /// The name of its file.
    name: String,
}

/// The clusters of one file of an image.
fn image(version: u8, part: Part) -> Vec<String> {
    let clusters = if part == Part::Uki { 2 } else { 1 };
    (0..clusters).map(|cluster| format!("cluster {cluster} of {part:?} {version}")).collect()
}

fn version(number: u8) -> Version {
    number.to_string().parse().unwrap()
}

impl Disk {
    fn apply(&mut self, write: &Write) {
        match write.clone() {
            Write::Directory(path, Some(file)) => drop(self.directory.insert(path, file)),
            Write::Directory(path, None) => drop(self.directory.remove(&path)),
            Write::Fat(cluster, Some(next)) => drop(self.fat.insert(cluster, next)),
            Write::Fat(cluster, None) => drop(self.fat.remove(&cluster)),
            Write::Data(cluster, data) => drop(self.data.insert(cluster, data)),
        }
    }

    /// The allocated clusters of the chain that begins at `first`.
    fn chain(&self, first: Cluster) -> Vec<Cluster> {
        let mut chain = Vec::new();
        let mut at = first;
        while let Some(next) = self.fat.get(&at)
            && !chain.contains(&at)
        {
            chain.push(at);
            at = *next;
        }
        chain
    }

    /// The names and contents of the files in a directory. A driver reads a file's first cluster without the FAT.
    fn files(&self, directory: &str) -> Vec<(String, String)> {
        let read = |(path, (first, length)): (&String, &(Cluster, usize))| {
            let name = path.strip_prefix(directory)?.strip_prefix('/')?;
            let data = self.data.get(first).map_or("", String::as_str);
            Some((name.to_owned(), data[..data.len().min(*length)].to_owned()))
        };
        self.directory.iter().filter_map(read).collect()
    }

    fn facts(&self) -> EspFacts {
        EspFacts {
            entry_files: self.files(ENTRY_DIRECTORY).into_iter().map(|(name, text)| (name, text.into())).collect(),
            image_files: self.files(IMAGE_DIRECTORY).into_iter().map(|(name, _)| name).collect(),
            ..EspFacts::default()
        }
    }

    fn loader(&self) -> BootLoader {
        if self.directory.contains_key(GRUB_SCRIPT) { BootLoader::Grub } else { BootLoader::SystemdBoot }
    }

    fn has_whole_image(&self, number: u8) -> bool {
        let files = self.loader().image_files(&version(number));
        files.iter().all(|(name, part)| self.has_whole_file(&format!("{IMAGE_DIRECTORY}/{name}"), number, *part))
    }

    fn has_whole_file(&self, path: &str, version: u8, part: Part) -> bool {
        let Some((first, length)) = self.directory.get(path) else { return false };
        let data = self.chain(*first).into_iter().filter_map(|cluster| self.data.get(&cluster));
        *length > 0 && data.eq(&image(version, part))
    }

    /// The entries that `grub.cfg` reads, in the form of [`Disk::menu`].
    fn grub_menu(&self) -> Vec<MenuEntry> {
        let entry = |(name, text): (String, String)| {
            let text = text.strip_prefix("# GRUB Environment Block\n")?;
            let value = |key: &str| text.lines().find_map(|line| line.strip_prefix(key));
            let left = value("tries=")?.parse().ok();
            let rank = (left != Some(0), value("order=")?.to_owned());
            Some((rank, MenuEntry { version: value("version=")?.parse().ok()?, left, name }))
        };
        let mut menu: Vec<_> = self.files(ENTRY_DIRECTORY).into_iter().filter_map(entry).collect();
        menu.sort();
        menu.into_iter().map(|(_, entry)| entry).collect()
    }

    /// The menu of the boot loader, the default entry last: the entries whose `efi` file exists.
    fn menu(&self) -> Vec<MenuEntry> {
        if self.loader() == BootLoader::Grub {
            return self.grub_menu();
        }
        let entry = |(name, text): (String, String)| {
            let path = text.lines().find_map(|line| line.strip_prefix("efi /"))?;
            self.directory.get(path)?;
            let version = path.rsplit('/').next()?.strip_suffix(".efi")?.parse().ok()?;
            let left = name.split_once('+').and_then(|(_, counter)| counter[..1].parse().ok());
            let listed = text.lines().find_map(|line| line.strip_prefix("version "))?;
            // A version with a tilde ranks just below the same one without.
            let rank = (left != Some(0), listed.trim_end_matches('~').to_owned(), !listed.ends_with('~'));
            Some((rank, MenuEntry { version, left, name }))
        };
        let mut menu: Vec<_> = self.files(ENTRY_DIRECTORY).into_iter().filter_map(entry).collect();
        menu.sort();
        menu.into_iter().map(|(_, entry)| entry).collect()
    }
}

/// A planted bug, which changes each plan before it is performed.
type Bug = fn(&mut Vec<EspAction>);

/// A machine during one boot.
struct Machine {
    synced: Disk,
    /// The disk as the kernel sees it.
    cached: Disk,
    unsynced: Vec<Write>,
    /// The first clusters of the files that are unlinked, but still open.
    unlinked: Vec<Cluster>,
    /// Every state that a cut in this boot may leave, if they are wanted.
    after_cuts: Option<HashSet<Disk>>,
    /// The image that Linux runs; `None` in the firmware.
    running: Option<u8>,
    bug: Bug,
}

impl Machine {
    fn new(disk: Disk, with_cuts: bool, bug: Bug) -> Machine {
        let after_cuts = with_cuts.then(HashSet::new);
        Machine {
            synced: disk.clone(),
            cached: disk,
            unsynced: Vec::new(),
            unlinked: Vec::new(),
            after_cuts,
            running: None,
            bug,
        }
    }

    fn write(&mut self, write: Write) {
        self.cached.apply(&write);
        self.unsynced.push(write);
    }

    /// Syncs, after recording the result of each subset of the writes. That covers a cut after each of them.
    fn sync(&mut self) -> Result<(), String> {
        if let Some(after_cuts) = &mut self.after_cuts {
            // The bits of `subset` select the writes that survive.
            for subset in 0..1_u32 << self.unsynced.len() {
                let mut disk = self.synced.clone();
                let survivors = self.unsynced.iter().enumerate().filter(|(at, _)| subset >> at & 1 == 1);
                for (_, write) in survivors {
                    disk.apply(write);
                }
                if self.running.is_some_and(|running| !disk.menu().iter().any(|entry| entry.version == running)) {
                    return Err("a cut leaves the running image without an entry".to_owned());
                }
                after_cuts.insert(disk);
            }
        }
        self.unsynced.clear();
        self.synced = self.cached.clone();
        Ok(())
    }

    /// Creates a file in the lowest free clusters, to which a stale directory entry is most likely to point.
    fn create(&mut self, path: &str, data: &[String]) -> Result<(), String> {
        if self.cached.directory.contains_key(path) {
            return Err(format!("{path} exists"));
        }
        let free: Vec<_> = (0..).filter(|cluster| !self.cached.fat.contains_key(cluster)).take(data.len()).collect();
        for (at, (cluster, data)) in free.iter().zip(data).enumerate() {
            let next = free.get(at + 1).unwrap_or(cluster);
            self.write(Write::Fat(*cluster, Some(*next)));
            self.write(Write::Data(*cluster, data.clone()));
        }
        self.write(Write::Directory(path.to_owned(), Some((free[0], data.concat().len()))));
        Ok(())
    }

    fn store_baseline(&mut self, baseline: &Baseline) {
        self.cached.baseline = serde_json::to_string(baseline).unwrap();
        self.synced.baseline = self.cached.baseline.clone();
    }

    /// Performs a plan, whose image is `new`, and unmounts the ESP.
    fn perform(&mut self, mut plan: Vec<EspAction>, new: u8) -> Result<(), String> {
        (self.bug)(&mut plan);
        for action in plan {
            let file = |path: &String| self.cached.directory.get(path).copied().ok_or(format!("{path} is missing"));
            match action {
                EspAction::Unlink(path) => {
                    self.unlinked.push(file(&path)?.0);
                    self.write(Write::Directory(path, None));
                }
                EspAction::FreeUnlinked => {
                    for first in std::mem::take(&mut self.unlinked) {
                        for cluster in self.cached.chain(first) {
                            self.write(Write::Fat(cluster, None));
                        }
                    }
                }
                EspAction::WriteImage(path, part) => self.create(&path, &image(new, part))?,
                EspAction::VerifyImage(path, part) if self.cached.has_whole_file(&path, new, part) => {}
                EspAction::VerifyImage(path, _) => return Err(format!("{path} differs")),
                EspAction::CreateEntry(path) => self.create(&path, &["\n".to_owned()])?,
                EspAction::FillEntry(path, text) => {
                    let (first, _) = file(&path)?;
                    self.write(Write::Directory(path, Some((first, text.len()))));
                    self.write(Write::Data(first, text));
                }
                EspAction::StoreBaseline => {
                    self.store_baseline(&Baseline::new(new.to_string(), health(UnitState::Up).checks.passed(), 1));
                }
                EspAction::Sync => self.sync()?,
            }
        }

        self.sync()
    }

    /// Does what the boot loader does, and returns the version that it boots.
    fn load(&mut self) -> Result<u8, String> {
        let menu = self.cached.menu();
        if let Some(MenuEntry { version, .. }) = menu.iter().find(|entry| !self.cached.has_whole_image(entry.version)) {
            return Err(format!("an entry names the damaged image {version}"));
        }
        if !menu.iter().any(|entry| entry.left.is_none() && entry.version >= self.cached.reported_good) {
            return Err("the good image has no entry".to_owned());
        }

        let MenuEntry { version, left, name } = menu.last().unwrap();
        if let (Some(left), BootLoader::Grub) = (left, self.cached.loader()) {
            let (cluster, _) = self.cached.directory[&format!("{ENTRY_DIRECTORY}/{name}")];
            // GRUB overwrites the entry in place, and a cut may tear that write.
            let counted = self.cached.data[&cluster].replace(&format!("tries={left}"), &format!("tries={}", left - 1));
            for data in ["torn".to_owned(), counted] {
                self.write(Write::Data(cluster, data));
                self.sync()?;
            }
        } else if let Some(left) = left {
            // systemd-boot renames the entry to `+LEFT-DONE`. Of three attempts, `4 - left` are then done.
            let old = format!("{ENTRY_DIRECTORY}/{name}");
            let new = format!("{ENTRY_DIRECTORY}/clusteros-{version}+{}-{}.conf", left - 1, 4 - left);
            let file = self.cached.directory[&old];
            for write in [Write::Directory(old, None), Write::Directory(new, Some(file))] {
                self.write(write);
                self.sync()?;
            }
        }

        Ok(*version)
    }

    /// Runs the unit `upgrade`. Returns the status, or `None` if the machine reboots.
    fn confirm(&mut self, running: u8) -> Result<Option<UpgradeStatus>, String> {
        let facts = BootFacts {
            running: version(running),
            entries: self.cached.facts().entries(),
            baseline: serde_json::from_str(&self.cached.baseline).ok(),
            is_in_memory: false,
            has_loader_seen: true,
        };

        let mut trial = match facts.classify(Duration::from_secs(5)) {
            Boot::Ordinary(status) => {
                self.perform(self.cached.facts().remove_leftovers(&version(running)), 0)?;
                return Ok(Some(status));
            }
            Boot::Uncounted => unreachable!(),
            Boot::Trial(trial) => trial,
        };

        if running == HURRIED {
            self.install(running, running + 1)?;
            self.install(running, running + 1)?;
        }

        let health = health(if running == UNHEALTHY { UnitState::Failed } else { UnitState::Up });
        for action in (0..10).flat_map(|second| trial.poll(Duration::from_secs(second), &health)) {
            match action {
                TrialAction::StoreBaseline(baseline) => self.store_baseline(&baseline),
                TrialAction::Reboot(_) => return Ok(None),
                TrialAction::MarkGood => {
                    self.perform(self.cached.facts().mark_good(&version(running)), 0)?;
                    return Ok(Some(UpgradeStatus::of(&self.cached.facts().entries(), &version(running), None)));
                }
            }
        }
        Err("the trial does not end".to_owned())
    }

    /// Runs one boot, in which the owner installs the next version. Returns whether the story is over.
    fn boot(&mut self) -> Result<bool, String> {
        let running = self.load()?;
        if PANICKING.contains(&running) {
            return Ok(false);
        }

        self.running = Some(running);
        let next = match self.confirm(running)? {
            None | Some(UpgradeStatus::Pending(_)) => return Ok(false),
            Some(UpgradeStatus::Good) => running + 1,
            Some(UpgradeStatus::RolledBack(failed, _)) => match failed.parse().unwrap() {
                failed if failed == UNHEALTHY || PANICKING.contains(&failed) => failed + 1,
                // Power cuts have used up the attempts of a good image.
                failed => failed,
            },
            Some(other) => return Err(format!("{running} ends its boot as {other:?}")),
        };

        if running == UNHEALTHY {
            return Err("an unhealthy image is marked good".to_owned());
        }
        self.cached.reported_good = running;
        self.synced.reported_good = running;

        if next > LAST_VERSION {
            // Version 5 is the good image, and version 6 the failed one. Each has its entry. GRUB has three files for
            // an image, and `grub.cfg`.
            let files = self.cached.directory.len();
            let expected = if self.cached.loader() == BootLoader::Grub { 9 } else { 4 };
            return if running == 5 && files == expected {
                Ok(true)
            } else {
                Err(format!("{running} ends with {files} files"))
            };
        }

        self.install(running, next)?;
        Ok(false)
    }

    fn install(&mut self, running: u8, new: u8) -> Result<(), String> {
        let plan = self.cached.facts().install(&version(running), &version(new));
        self.perform(plan.map_err(|_| format!("{new} is refused"))?, new)
    }
}

/// A machine with its first image.
fn new_machine(loader: BootLoader, bug: Bug) -> Result<Machine, String> {
    let mut new = Machine::new(Disk::default(), false, bug);
    let entry = BootEntry { version: version(FIRST_VERSION), tries_left: None };
    if loader == BootLoader::Grub {
        new.create(GRUB_SCRIPT, &["script".to_owned()])?;
    }
    for (name, part) in loader.image_files(&entry.version) {
        new.create(&format!("{IMAGE_DIRECTORY}/{name}"), &image(FIRST_VERSION, part))?;
    }
    let (name, text) = loader.entry_file(&entry, "");
    new.create(&format!("{ENTRY_DIRECTORY}/{name}"), &[text])?;
    Ok(new)
}

/// Runs the story with every combination of up to `max_cuts` cuts. Returns the number of disks that were booted.
fn simulate(loader: BootLoader, max_cuts: usize, bug: Bug) -> Result<usize, String> {
    let new = new_machine(loader, bug)?;
    // For each disk that was booted, the number of boots until the story is over.
    let mut remaining: HashMap<Disk, usize> = HashMap::new();
    let mut starts = HashSet::from([new.cached]);

    // Each round boots the disks that the cuts of the previous round have left, until the story is over.
    for cuts in 0..=max_cuts {
        for mut disk in std::mem::take(&mut starts) {
            let mut booted = Vec::new();
            let boots_left = loop {
                if let Some(known) = remaining.get(&disk) {
                    break *known;
                }
                let mut machine = Machine::new(disk.clone(), cuts < max_cuts, bug);
                let is_over = machine.boot().map_err(|fault| format!("{fault}, after {cuts} cuts, from {disk:?}"))?;
                starts.extend(machine.after_cuts.into_iter().flatten());
                booted.push(std::mem::replace(&mut disk, machine.cached));
                if is_over || booted.len() > MAX_BOOTS {
                    break 0;
                }
            };

            if booted.len() + boots_left > MAX_BOOTS {
                return Err(format!("the machine does not converge, after {cuts} cuts, from {:?}", booted.first()));
            }
            for (later_boots, disk) in booted.into_iter().rev().enumerate() {
                remaining.insert(disk, 1 + later_boots + boots_left);
            }
        }
    }

    Ok(remaining.len())
}

#[test]
fn after_any_two_power_cuts_a_whole_image_boots_and_the_upgrades_complete() {
    let disks = simulate(BootLoader::SystemdBoot, 2, |_| {}).unwrap();
    assert!(disks > 1000, "{disks}");
}

/// An image has three files under GRUB, so a second cut would make this test slow.
#[test]
fn after_any_power_cut_grub_boots_a_whole_image_and_the_upgrades_complete() {
    let disks = simulate(BootLoader::Grub, 1, |_| {}).unwrap();
    assert!(disks > 100, "{disks}");
}

/// An image, and the arguments that its entry adds.
type Booted = (u8, Vec<String>);

impl Machine {
    /// Performs a plan of the running image, on a disk of 0.1.0c if it has GRUB.
    fn change(&mut self, booted: &Booted, plan: impl Fn(&EspFacts, &Version) -> Vec<EspAction>) {
        let facts = EspFacts {
            arguments: booted.1.clone(),
            command_lines: [1, 2].map(|number| (version(number), "quiet".to_owned())).into(),
            has_old_script: self.cached.loader() == BootLoader::Grub,
            ..self.cached.facts()
        };
        self.perform(plan(&facts, &version(booted.0)), 0).unwrap();
    }

    /// Boots until something other than `broken` runs, and ends that boot as the unit `upgrade` does. Returns what
    /// runs.
    fn settle(&mut self, broken: Option<&Booted>) -> Booted {
        loop {
            let MenuEntry { left, name, .. } = self.cached.menu().pop().unwrap();
            let (_, text) = self.cached.files(ENTRY_DIRECTORY).into_iter().find(|file| file.0 == name).unwrap();
            let booted =
                (self.load().unwrap(), crate::upgrade::kernel_arguments::added(&text.replace("\narguments=", " ")));
            if Some(&booted) == broken {
                assert!(left.is_some(), "{booted:?} boots without a trial from {:?}", self.cached);
                continue;
            }
            self.change(&booted, if left.is_some() { EspFacts::mark_good } else { EspFacts::restore_fallback });
            self.change(&booted, EspFacts::remove_leftovers);
            self.change(&booted, EspFacts::extend_loader);
            return booted;
        }
    }
}

#[test]
fn after_any_power_cut_a_rollback_or_new_arguments_are_kept_only_if_they_work() {
    let before: Booted = (2, vec!["old".into()]);
    // A rollback to version 1, and new arguments for version 2. Each is tried once working, and once broken.
    let trials: [Booted; 2] = [(1, vec![]), (2, vec!["new".into()])];
    for loader in [BootLoader::SystemdBoot, BootLoader::Grub] {
        let mut upgraded = new_machine(loader, |_| {}).unwrap();
        upgraded.install(1, 2).unwrap();
        upgraded.change(&before, EspFacts::mark_good);

        for (tried, broken) in trials.iter().flat_map(|tried| [(tried, None), (tried, Some(tried))]) {
            let mut machine = Machine::new(upgraded.cached.clone(), true, |_| {});
            assert_eq!(machine.settle(broken), before);
            // The owner repeats a trial that has failed.
            let tries = if broken.is_some() { 2 } else { 1 };
            for _ in 0..tries {
                machine.change(&before, |esp, running| esp.try_again(running, &version(tried.0), &tried.1).unwrap());
                assert_eq!(&machine.settle(broken), if broken.is_some() { &before } else { tried });
            }

            for disk in machine.after_cuts.unwrap() {
                let mut machine = Machine::new(disk.clone(), false, |_| {});
                for booted in [machine.settle(broken), machine.settle(broken)] {
                    assert!(booted == before || booted == *tried, "{booted:?} from {disk:?}");
                }
                assert!(machine.cached.menu().iter().all(|entry| entry.name != loader.fallback_name()), "{disk:?}");
            }
        }
    }
}

/// Removes the sync after each action that `is_before` selects.
fn drop_sync(plan: &mut Vec<EspAction>, is_before: fn(&EspAction) -> bool) {
    plan.dedup_by(|action, before| *action == EspAction::Sync && is_before(before));
}

/// Moves the actions from the first one that `is_first` selects to the start of the plan.
fn begin_with(plan: &mut [EspAction], is_first: fn(&EspAction) -> bool) {
    plan.rotate_left(plan.iter().position(is_first).unwrap_or(0));
}

#[test]
fn planted_bugs_are_found() {
    use EspAction::{CreateEntry, FillEntry, Unlink, WriteImage};
    let bugs: [(&str, Bug); 7] = [
        ("no sync between an image and its entry", |plan| {
            drop_sync(plan, |action| matches!(action, WriteImage(..) | CreateEntry(_)));
        }),
        ("an entry is written at once", |plan| drop_sync(plan, |action| matches!(action, CreateEntry(_)))),
        ("the good entry is not synced", |plan| drop_sync(plan, |action| matches!(action, FillEntry(..)))),
        ("clusters are freed with the unlink", |plan| drop_sync(plan, |action| matches!(action, Unlink(_)))),
        ("the entry is written before the image", |plan| {
            if let Some(image) = plan.iter().position(|action| matches!(action, WriteImage(..))) {
                begin_with(&mut plan[image..], |action| matches!(action, CreateEntry(_)));
            }
        }),
        ("the counted entry is removed before the good one is written", |plan| {
            if let Some(entry) = plan.iter().position(|action| matches!(action, CreateEntry(_))) {
                begin_with(&mut plan[entry..], |action| matches!(action, Unlink(_)));
            }
        }),
        ("the image of an interrupted install stays", |plan| {
            plan.retain(|action| *action != Unlink(format!("{IMAGE_DIRECTORY}/{LAST_VERSION}.efi")));
        }),
    ];

    for (name, bug) in bugs {
        assert!(simulate(BootLoader::SystemdBoot, 0, bug).is_ok(), "it shows without a cut: {name}");
        assert!(simulate(BootLoader::SystemdBoot, 2, bug).is_err(), "it is not found: {name}");
    }
    // These three bugs also show under GRUB with one cut.
    for (name, bug) in [bugs[2], bugs[4], bugs[5]] {
        assert!(simulate(BootLoader::Grub, 1, bug).is_err(), "it is not found under GRUB: {name}");
    }
}
