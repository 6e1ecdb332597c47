//! A simulated machine, which performs the actions of the real boot and install, and records every state that a power
//! cut could leave on its disks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use clusteros_init::appliance::action::{Action, Step};
use clusteros_init::appliance::boot::{Boot, Loader, Outcome};
use clusteros_init::appliance::facts::{Facts, Marker};
use clusteros_init::appliance::gpt::Copy;
use clusteros_init::appliance::install::{Install, Refusal, Request};
use clusteros_init::appliance::layout::{DATA, ESP, Guid, NewGuids, Partition};
use clusteros_init::appliance::reset;
use clusteros_init::upkeep::settings::stick::without_erase;

use crate::medium::{BOOT_PARTS, DATA_OFFSET, ESP_RANGES, IDENTITY, IMAGE_PARTS, MIB, Medium, Write};

/// The disks of a machine, by device.
pub type Media = BTreeMap<&'static str, Medium>;

/// A defect that a test plants.
#[derive(Clone, Debug, Default)]
pub enum Fault {
    #[default]
    None,
    /// The action with this index fails.
    Fail(usize),
    /// The actions that this function selects fail.
    FailAll(fn(&Action) -> bool),
    /// The actions that this function selects are left out.
    Skip(fn(&Action) -> bool),
}

#[derive(Default)]
pub struct Machine {
    /// What the running machine reads.
    pub media: Media,
    /// What is certainly on the disks: the writes up to the last flush of each.
    durable: Media,
    /// The writes since the last flush of their disk.
    pending: Vec<(&'static str, Write)>,
    /// The data partitions that the kernel knows.
    partitions: BTreeMap<&'static str, Partition>,
    /// The disk whose data partition is mounted.
    mounted: Option<&'static str>,
    /// The identity with which the node runs.
    pub identity: Option<String>,
    /// Every state that a power cut could have left so far. `None` if the states are not recorded.
    pub cuts: Option<BTreeSet<Media>>,
    pub fault: Fault,
    /// Whether the firmware is a BIOS, which does not repair a GPT for GRUB.
    pub has_bios: bool,
    /// The number of actions attempted so far.
    pub actions: usize,
    /// The MAC address that identifies the machine.
    pub id: &'static str,
    /// The problems that the last boot has reported.
    pub problems: Vec<String>,
    seed: u128,
}

impl Machine {
    /// The GUIDs and the identity that this machine creates are derived from `seed`.
    pub fn new(media: Media, seed: u128) -> Machine {
        Machine { durable: media.clone(), media, seed: seed << 16, id: "52:54:00:00:00:01", ..Machine::default() }
    }

    /// Boots from `disk`, and starts the node. Returns `None` if the firmware cannot boot from it.
    pub fn boot(&mut self, disk: &'static str) -> Option<Outcome> {
        self.boot_as(disk, false)
    }

    /// Like [`Machine::boot`]. `is_trial` says whether the boot loader starts an upgrade that is still on trial.
    pub fn boot_as(&mut self, disk: &'static str, is_trial: bool) -> Option<Outcome> {
        self.flush(|_| true);
        let probed = self.media.get(disk)?.probe(disk);
        if !probed.is_bootable {
            return None;
        }

        let mut esp = probed.partition(ESP)?.guid;
        if self.has_bios {
            if self.media[disk].starts_grub() != Ok(true) {
                return None;
            }
            esp = self.media[disk].esp_for_grub()?;
        }
        assert_eq!(self.media[disk].image, IMAGE_PARTS.into(), "the firmware boots a part of an image");

        self.mounted = None;
        self.identity = None;
        self.media.clone().into_keys().for_each(|disk| self.read_partitions(disk));

        let mut boot = Boot::new(Loader { esp: Some(Guid(esp.0)), is_trial }, self.guids());
        let outcome = self.run(|facts, result| boot.next(facts, result));
        self.problems = boot.problems().iter().map(ToString::to_string).collect();

        if outcome == Outcome::OnDisk {
            let disk = self.mounted.expect("a mounted /var");
            // node-agent makes an identity where there is none, and syncs it before it is used.
            if !self.media[disk].files.contains_key(IDENTITY) {
                for media in [&mut self.media, &mut self.durable] {
                    media
                        .get_mut(disk)
                        .expect("a disk")
                        .files
                        .insert(IDENTITY.to_owned(), format!("key {}", self.seed));
                }
            }
            self.identity = Some(self.media[disk].files[IDENTITY].clone());
            self.record_cuts();
        }
        Some(outcome)
    }

    /// The disk with `/var`.
    pub fn node_disk(&self) -> Option<&'static str> {
        self.mounted
    }

    /// Runs `node-agent install`, without the reboot.
    pub fn install(&mut self, target: &'static str, erase: bool) -> Result<(), Refusal> {
        let request = Request {
            source: self.mounted.expect("a mounted /var").into(),
            target: target.into(),
            erase,
            contents: self.media[target].contents(target),
            sector_bytes: 512,
            is_in_use: false,
            data_bytes: 100 * MIB,
            esp_ranges: Some(ESP_RANGES.to_vec()),
        };
        let mut install = Install::new(request, self.guids());
        self.run(|facts, result| install.next(facts, result))
    }

    /// Runs `node-agent reset`, without the reboot.
    pub fn reset(&mut self, node_yaml: &str, mode: reset::Mode) -> Result<(), String> {
        reset::order(node_yaml.to_owned(), mode).iter().try_for_each(|action| self.attempt(action))
    }

    fn guids(&mut self) -> NewGuids {
        self.seed += 5;
        let [disk, esp, config, data, bios] = [0, 1, 2, 3, 4].map(|index| Guid::from_random(self.seed + index));
        NewGuids { disk, esp, config, data, bios }
    }

    /// Performs the actions that the state machine `next` asks for until it is done, as the loop of `applianced` does.
    fn run<T>(&mut self, mut next: impl FnMut(&Facts, base::Result<()>) -> Step<T>) -> T {
        let mut facts = Facts { machine_ids: vec![self.id.to_owned()], ..Facts::default() };
        let mut result: Result<(), String> = Ok(());
        let mut needs_probe = true;
        for _ in 0..1000 {
            if needs_probe {
                facts.disks = self.media.iter().map(|(disk, medium)| medium.probe(disk)).collect();
            }
            let files = self.mounted.map(|disk| self.media[disk].files.clone()).unwrap_or_default();
            let with_text = |marker: Marker| Some((marker, files.get(marker.file_name())?.clone()));
            facts.markers = Marker::ALL.into_iter().filter_map(with_text).collect();
            facts.has_state = files.len() > facts.markers.len();
            let actions = match next(&facts, result.map_err(base::Error::from)) {
                Step::Perform(actions) => actions,
                Step::Done(outcome) => return outcome,
            };
            result = actions.iter().try_for_each(|action| self.attempt(action));
            needs_probe = actions.iter().any(|action| matches!(action, Action::Flush(_)));
        }
        panic!("the state machine does not end");
    }

    /// Performs an action, unless the planted fault makes it fail or skips it.
    fn attempt(&mut self, action: &Action) -> Result<(), String> {
        self.actions += 1;
        match self.fault {
            Fault::Fail(index) if index + 1 == self.actions => Err("I/O error".to_owned()),
            Fault::FailAll(selects) if selects(action) => Err("I/O error".to_owned()),
            Fault::Skip(selects) if selects(action) => Ok(()),
            _ => self.perform(action),
        }
    }

    fn perform(&mut self, action: &Action) -> Result<(), String> {
        let name = |marker: &Marker| marker.file_name().to_owned();
        match action {
            Action::Announce(_) | Action::AwaitDevices | Action::MoveToVar | Action::RecordInstall(..) => {}
            Action::Write(disk, offset, bytes) => {
                let disk = self.device(disk);
                self.write(disk, self.media[disk].writes(*offset, bytes));
            }
            Action::CopyRanges(from, to, ranges) => {
                let source = self.media[self.device(from)].clone();
                let to = self.device(to);
                for range in ranges {
                    let covers = |offset: &u64| (range.from..range.from + range.bytes).contains(offset);
                    self.write(to, source.image.iter().copied().filter(covers).map(Write::ImagePart).collect());
                    for (offset, length) in BOOT_PARTS.into_iter().filter(|(offset, _)| covers(offset)) {
                        let sector = source.read(offset, 512).expect("a sector");
                        let writes = self.media[to].writes(offset, &sector[..length]);
                        self.write(to, writes);
                    }
                }
            }
            Action::Flush(disk) => {
                let disk = self.device(disk);
                self.flush(|other| other == disk);
            }
            Action::RereadPartitions(disk) if self.mounted == Some(self.device(disk)) => return Err("busy".to_owned()),
            Action::RereadPartitions(disk) => self.read_partitions(self.device(disk)),
            Action::Overwrite(device, _) => {
                let (disk, _) = self.partition(device)?;
                self.write(disk, vec![Write::Superblock(None), Write::Discard, Write::Zeros]);
            }
            Action::Format(device) => {
                let (disk, bytes) = self.partition(device)?;
                self.write(disk, vec![Write::Discard, Write::Groups, Write::Superblock(Some(bytes))]);
            }
            Action::Check(device) => drop(self.file_system(device)?),
            Action::Mount(device) | Action::MountReadOnly(device) => {
                // Only one partition can be mounted at a time.
                if self.mounted.is_some() {
                    return Err("busy".to_owned());
                }
                self.mounted = Some(self.file_system(device)?);
            }
            Action::Resize(device) => {
                let (disk, bytes) = self.partition(device)?;
                self.write(disk, vec![Write::Superblock(Some(bytes))]);
            }
            Action::Unmount | Action::Sync => {
                let disk = self.mounted.ok_or("not mounted")?;
                self.flush(|other| other == disk);
                if *action == Action::Unmount {
                    self.mounted = None;
                }
            }
            Action::CopyNodeToMemory => self.identity = self.files().get(IDENTITY).cloned(),
            Action::CopyData(device) => {
                let disk = self.file_system(device)?;
                for (file, text) in self.files().into_iter().filter(|(file, _)| !file.starts_with("install")) {
                    self.write(disk, vec![Write::Create(file.clone()), Write::Content(file, text)]);
                }
            }
            Action::WriteMarker(marker, text) => {
                self.write_data(vec![Write::Create(name(marker)), Write::Content(name(marker), text.clone())]);
            }
            Action::RenameMarker(from, to) => self.write_data(vec![Write::Rename(name(from), name(to))]),
            Action::RemoveMarker(marker) => self.write_data(vec![Write::Delete(name(marker))]),
            Action::OverwriteSecrets => self.write_data(vec![Write::Content(IDENTITY.to_owned(), "\0".to_owned())]),
            Action::ResetConfig(device, node_yaml) => {
                let disk = self.device(device);
                self.write(disk, vec![Write::NodeYaml(String::new()), Write::NodeYaml(node_yaml.clone())]);
                self.flush(|other| other == disk);
            }
            Action::UseUpErase(device) => {
                let disk = self.device(device);
                let edited = without_erase(self.media[disk].node_yaml.as_bytes())?;
                let write = edited.map(|edited| Write::NodeYaml(String::from_utf8(edited).expect("UTF-8")));
                self.write(disk, Vec::from_iter(write));
                self.flush(|other| other == disk);
            }
            Action::DeleteData => {
                let files = self.files().into_keys().filter(|file| !file.starts_with("installed-"));
                self.write_data(files.map(Write::Delete).collect());
            }
        }
        Ok(())
    }

    /// The disk that `path` names, or of which it names a partition.
    fn device(&self, path: &Path) -> &'static str {
        self.media.keys().find(|disk| path.to_string_lossy().starts_with(**disk)).expect("an attached disk")
    }

    /// Updates the data partition that the kernel knows on `disk`. The kernel reads only the primary GPT.
    fn read_partitions(&mut self, disk: &'static str) {
        let gpt = self.media[disk].probe(disk).gpt;
        self.partitions.remove(disk);
        if let Some((table, Copy::Primary)) = gpt
            && let Some(data) = table.get(DATA)
        {
            self.partitions.insert(disk, data.clone());
        }
    }

    /// The disk and the size of a data partition.
    fn partition(&self, device: &Path) -> Result<(&'static str, u64), String> {
        let disk = self.device(device);
        let partition = self.partitions.get(disk).ok_or("no such device")?;
        assert_eq!(partition.offset(), DATA_OFFSET);
        Ok((disk, partition.bytes()))
    }

    /// The disk of the data partition `device`, if that partition has an intact file system.
    fn file_system(&self, device: &Path) -> Result<&'static str, String> {
        let (disk, bytes) = self.partition(device)?;
        let medium = &self.media[disk];
        let is_whole = medium.is_formatted && medium.superblock.is_some_and(|size| size <= bytes);
        if is_whole { Ok(disk) } else { Err("it has errors".to_owned()) }
    }

    fn files(&self) -> BTreeMap<String, String> {
        self.media[self.mounted.expect("a mounted partition")].files.clone()
    }

    fn write_data(&mut self, writes: Vec<Write>) {
        self.write(self.mounted.expect("a mounted partition"), writes);
    }

    fn write(&mut self, disk: &'static str, writes: Vec<Write>) {
        for write in writes {
            self.media.get_mut(disk).expect("a disk").apply(&write);
            self.pending.push((disk, write));
            self.record_cuts();
        }
    }

    /// Makes the pending writes durable on the disks whose names `selects` accepts.
    fn flush(&mut self, selects: impl Fn(&str) -> bool) {
        for (disk, write) in self.pending.extract_if(.., |(disk, _)| selects(disk)) {
            self.durable.get_mut(disk).expect("a disk").apply(&write);
        }
    }

    /// Records the states in which any subset of the pending writes has reached the disks. Of more than 8 writes, the
    /// older ones are kept or lost together.
    fn record_cuts(&mut self) {
        let Some(cuts) = &mut self.cuts else { return };
        let grouped = self.pending.len().saturating_sub(8);
        // Each bit of `subset` says whether a write has reached its disk. The grouped writes share bit 0.
        for subset in 0..1_u32 << (self.pending.len() - grouped) {
            let mut media = self.durable.clone();
            for (index, (disk, write)) in self.pending.iter().enumerate() {
                let bit = 1_u32 << index.saturating_sub(grouped);
                if subset & bit != 0 {
                    media.get_mut(disk).expect("a disk").apply(write);
                }
            }
            cuts.insert(media);
        }
    }
}
