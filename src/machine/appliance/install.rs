//! `node-agent install` as a state machine: it gives another disk the partitions of this one, and copies the boot loader,
//! the ESP and `config`. The next boot moves the node there. Until then the disk lacks the boot sector of its ESP, so UEFI
//! skips it, and under a BIOS its GRUB boots the stick.
//!
//! `install: erase` permits one erase. It is turned into `if-empty` before the first write to the disk, so that it
//! cannot erase a second disk after a power cut. That first write marks the disk as claimed by this install. An
//! interrupted install resumes on a claimed disk without a new permission.

use std::fmt::{self, Display, Formatter};
use std::ops;
use std::path::PathBuf;

use crate::action::{Action, Range, Step, write_table};
use crate::disk_contents::Contents;
pub use crate::facts::SKIP_DISK;
use crate::facts::{Disk, Facts, Marker};
use crate::layout::{
    BIOS, BOOT_CODE_BYTES, CONFIG, DATA, DATA_NAME, ESP, Guid, NewGuids, SECTOR_BYTES, Table, partition_path,
};

/// The data partition must hold twice the present data, and this much more.
const SPARE_BYTES: u64 = 64 << 20;
/// Signatures of file systems, RAID and LVM are within this distance of the ends of a disk or partition.
const SIGNATURE_BYTES: u64 = 1 << 20;

/// An install that the owner has asked for, with what only the install needs to know.
#[derive(Clone, Debug)]
pub struct Request {
    /// The disk that has the node.
    pub source: PathBuf,
    /// The disk to install on.
    pub target: PathBuf,
    /// Whether the owner allows its data to be overwritten.
    pub erase: bool,
    /// What is on the target.
    pub contents: Contents,
    /// The size of the target's logical sectors.
    pub sector_bytes: u64,
    /// Whether the target or one of its partitions is mounted, or is a part of another device.
    pub is_in_use: bool,
    /// The bytes in use on `/var`.
    pub data_bytes: u64,
    /// The used byte ranges of the source's ESP; `None` if all of it must be copied.
    pub esp_ranges: Option<Vec<ops::Range<u64>>>,
}

/// Why the node stays where it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The source has no valid partition table any more.
    SourceDamaged(PathBuf),
    /// The target has vanished.
    NoDisk(PathBuf),
    /// The target has sectors of this size.
    SectorSize(PathBuf, u64),
    /// The target is read-only.
    ReadOnly(PathBuf),
    /// The target is in use.
    InUse(PathBuf),
    /// The target has these contents, and the owner has not allowed their loss.
    HasData(PathBuf, Contents),
    /// The target is smaller than this number of bytes.
    TooSmall(PathBuf, u64),
    /// An earlier move to the target has failed.
    FailedBefore(PathBuf),
    /// The target is prepared, but the last boot did not find it.
    AlreadyPrepared(PathBuf),
    /// A write to this disk or directory has failed.
    Unwritable(PathBuf, String),
}

/// The advice for an owner who wants a new node on the `disk` of an existing one.
pub(crate) fn start_over(disk: impl Display) -> String {
    format!("To lose that node: node-agent install {disk} --erase")
}

impl Display for Refusal {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::SourceDamaged(disk) => write!(f, "the GPT of {} cannot be read; reboot", disk.display()),
            Refusal::NoDisk(disk) => write!(f, "{} has vanished; check its cable", disk.display()),
            Refusal::SectorSize(disk, bytes) => {
                write!(
                    f,
                    "{} has sectors of {bytes} bytes, and only 512 are supported; use another disk. Many NVMe disks \
                     can also be formatted with 512, by 'nvme format' on another system",
                    disk.display()
                )
            }
            Refusal::ReadOnly(disk) => write!(f, "{} is read-only", disk.display()),
            Refusal::InUse(disk) => write!(f, "{} is in use; unmount it", disk.display()),
            Refusal::HasData(disk, Contents::Node) => write!(
                f,
                "{} has a node already; take the stick out, and reboot. {}",
                disk.display(),
                start_over(disk.display())
            ),
            Refusal::HasData(disk, contents) => {
                write!(f, "{0} has {contents}; to overwrite it: node-agent install {0} --erase", disk.display())
            }
            Refusal::TooSmall(disk, bytes) => {
                write!(f, "{} is too small: {} GB are needed", disk.display(), bytes.div_ceil(1_000_000_000))
            }
            Refusal::FailedBefore(disk) => write!(
                f,
                "the last move to {0} has failed, and 'initctl logs kernel-events' may say why; name another disk, \
                 or try again: rm /var/{1}; node-agent install {0} --erase",
                disk.display(),
                Marker::Failed.file_name()
            ),
            Refusal::AlreadyPrepared(disk) => {
                write!(
                    f,
                    "{} is prepared already; 'reboot' moves this node there, if the boot finds it",
                    disk.display()
                )
            }
            Refusal::Unwritable(path, cause) => {
                write!(f, "{} cannot be written: {cause}; this node stays where it is", path.display())
            }
        }
    }
}

/// The step whose result the state machine expects.
#[derive(Clone, Debug)]
enum Phase {
    Start,
    Mark(Table),
    UseUpErase(Table),
    Copy(Table),
    Commit,
}

#[derive(Clone, Debug)]
pub struct Install {
    request: Request,
    guids: NewGuids,
    phase: Phase,
}

impl Install {
    pub const fn new(request: Request, guids: NewGuids) -> Install {
        Install { request, guids, phase: Phase::Start }
    }

    /// Checks, without a write, that the install can begin.
    ///
    /// # Errors
    /// The refusal with which it would end.
    pub fn check(&self, facts: &Facts) -> Result<(), Refusal> {
        self.advance(facts, Ok(())).map(drop)
    }

    /// Takes the result of the previous step, which is `Ok` at first, and returns the next step. After `Done(Ok(()))`
    /// the caller reboots the machine.
    pub fn next(&mut self, facts: &Facts, result: base::Result<()>) -> Step<Result<(), Refusal>> {
        match self.advance(facts, result) {
            Ok(Some((phase, actions))) => {
                self.phase = phase;
                Step::Perform(actions)
            }
            Ok(None) => Step::Done(Ok(())),
            Err(refusal) => Step::Done(Err(refusal)),
        }
    }

    fn advance(&self, facts: &Facts, result: base::Result<()>) -> Result<Option<(Phase, Vec<Action>)>, Refusal> {
        let Request { source, target, .. } = &self.request;
        let unwritable = |cause: base::Error| Refusal::Unwritable(target.clone(), cause.into());
        let config = partition_path(source, CONFIG);

        result.map_err(|cause| match self.phase {
            Phase::UseUpErase(_) => Refusal::Unwritable(config.clone(), cause.into()),
            Phase::Copy(_) => unwritable(cause),
            Phase::Start | Phase::Mark(_) | Phase::Commit => Refusal::Unwritable("/var".into(), cause.into()),
        })?;
        let disk = facts.disk(target).ok_or_else(|| Refusal::NoDisk(target.clone()))?;

        Ok(match &self.phase {
            Phase::Start => {
                let Some(source_table) = facts.disk(source).and_then(Disk::table) else {
                    return Err(Refusal::SourceDamaged(source.clone()));
                };
                let table = self.table(facts, disk, source_table)?;
                // A resumed install keeps its marker. A power cut during a rewrite could leave the marker empty, and
                // the disk would then no longer be recognised as claimed.
                let mark = if is_resumed(facts, disk) {
                    Vec::new()
                } else {
                    vec![Action::WriteMarker(Marker::Preparing, format!("{}\n", self.guids.data)), Action::Sync]
                };
                Some((Phase::Mark(table), mark))
            }
            // This precedes the copy, so the target gets neither `install: erase` nor the record of an earlier install.
            Phase::Mark(table) => {
                let actions = vec![Action::UseUpErase(config.clone()), Action::RecordInstall(config, None)];
                Some((Phase::UseUpErase(table.clone()), actions))
            }
            Phase::UseUpErase(table) => {
                Some((Phase::Copy(table.clone()), self.copy(facts, disk, table).map_err(unwritable)?))
            }
            // The disk has lost the table. The boot would not find it, and an installing unit would install again after
            // each reboot.
            Phase::Copy(table) if disk.table() != Some(table) => {
                return Err(unwritable("it does not keep what is written to it".into()));
            }
            Phase::Copy(table) => {
                let record = Action::RecordInstall(config, table.get(DATA).map(|data| data.guid));
                let commit = Action::RenameMarker(Marker::Preparing, Marker::Prepared);
                Some((Phase::Commit, vec![record, commit, Action::Sync]))
            }
            Phase::Commit => None,
        })
    }

    /// The partition table for the target, if the node can be installed there.
    fn table(&self, facts: &Facts, disk: &Disk, source_table: &Table) -> Result<Table, Refusal> {
        let request = &self.request;
        let path = || disk.path.clone();
        let resumes = is_resumed(facts, disk);

        if request.sector_bytes != SECTOR_BYTES {
            return Err(Refusal::SectorSize(path(), request.sector_bytes));
        }
        if disk.is_read_only {
            return Err(Refusal::ReadOnly(path()));
        }
        if request.is_in_use {
            return Err(Refusal::InUse(path()));
        }
        if is_named(facts, Marker::Failed, disk) {
            return Err(Refusal::FailedBefore(path()));
        }
        if is_named(facts, Marker::Prepared, disk) {
            return Err(Refusal::AlreadyPrepared(path()));
        }
        if request.contents.has_data() && !request.erase && !resumes {
            return Err(Refusal::HasData(path(), request.contents.clone()));
        }

        let mut table = source_table.with_guids(&self.guids);
        let copied: &[u32] = if source_table.bios().is_some() { &[ESP, CONFIG, BIOS] } else { &[ESP, CONFIG] };
        table.partitions.retain(|number, _| copied.contains(number));
        let resumed_guid: Option<Guid> = if resumes { facts.named_by(Marker::Preparing) } else { None };
        let guid = resumed_guid.unwrap_or(self.guids.data);

        let start = table.data_start().ok_or_else(|| Refusal::SourceDamaged(request.source.clone()))?;
        let needed = request.data_bytes.saturating_mul(2).saturating_add(SPARE_BYTES);
        let fits = |table: &Table| table.get(DATA).is_some_and(|data| data.bytes() >= needed);
        match table.with_data(disk.sectors, guid, DATA_NAME) {
            Some(table) if fits(&table) => Ok(table),
            _ => Err(Refusal::TooSmall(path(), start.saturating_mul(SECTOR_BYTES).saturating_add(needed))),
        }
    }

    /// The actions that partition the target and copy the image and the configuration to it.
    fn copy(&self, facts: &Facts, disk: &Disk, table: &Table) -> base::Result<Vec<Action>> {
        let (Some(esp), Some(config), Some(data)) = (table.get(ESP), table.get(CONFIG), table.get(DATA)) else {
            base::bail!("this machine's own disk lacks a partition");
        };
        let zero = |offset: u64, bytes: u64| Action::Write(disk.path.clone(), offset, vec![0; bytes as usize]);
        let flush = || Action::Flush(disk.path.clone());

        // First the disk is claimed, and the boot sector of its ESP is zeroed: an older image on the target must stop
        // booting before any of it is overwritten.
        let mut claim = [SKIP_DISK.as_slice(), &data.guid.to_disk()].concat();
        // An interrupted install may have written its partition table already. That table is not wiped.
        let is_partitioned = is_named(facts, Marker::Preparing, disk);
        if !is_partitioned {
            claim.resize(SECTOR_BYTES as usize, 0);
        }
        let claim_bytes = claim.len() as u64;
        let mut actions =
            vec![Action::Write(disk.path.clone(), 0, claim), flush(), zero(esp.offset(), SECTOR_BYTES), flush()];

        if is_partitioned {
            actions.extend(write_table(disk, table)?);
        } else {
            let end = disk.sectors.saturating_mul(SECTOR_BYTES).saturating_sub(SIGNATURE_BYTES);
            actions.push(zero(claim_bytes, SIGNATURE_BYTES - claim_bytes));
            actions.extend([zero(data.offset(), SIGNATURE_BYTES), zero(end, SIGNATURE_BYTES), flush()]);
            actions.extend(write_table(&Disk { gpt: None, ..disk.clone() }, table)?);
        }

        // The used parts of the ESP are copied without its boot sector, and then all of `config`.
        let used = self.request.esp_ranges.clone().unwrap_or_else(|| vec![ops::Range { start: 0, end: esp.bytes() }]);
        let mut ranges = Vec::new();
        for range in used {
            let start = range.start.max(SECTOR_BYTES);
            let end = range.end.min(esp.bytes());
            let offset = esp.offset().saturating_add(start);
            ranges.push(Range { from: offset, to: offset, bytes: end.saturating_sub(start) });
        }
        ranges.push(Range { from: config.offset(), to: config.offset(), bytes: config.bytes() });
        let copy = |ranges| Action::CopyRanges(self.request.source.clone(), disk.path.clone(), ranges);

        actions.push(Action::RereadPartitions(disk.path.clone()));
        // The boot code in sector 0 is written after GRUB's core image, which it loads.
        if let Some(bios) = table.bios() {
            for (offset, bytes) in [(bios.offset(), bios.bytes()), (0, BOOT_CODE_BYTES)] {
                actions.extend([copy(vec![Range { from: offset, to: offset, bytes }]), flush()]);
            }
        }
        actions.extend([
            Action::Announce(format!("copying the image to {}", disk.path.display())),
            copy(ranges),
            flush(),
        ]);

        Ok(actions)
    }
}

/// Whether an interrupted install has begun to write to `disk`.
fn is_resumed(facts: &Facts, disk: &Disk) -> bool {
    let is_claimed = disk.claim.is_some() && disk.claim == facts.named_by(Marker::Preparing);
    is_claimed || is_named(facts, Marker::Preparing, disk)
}

/// Whether a marker names the data partition of `disk`.
fn is_named(facts: &Facts, marker: Marker, disk: &Disk) -> bool {
    disk.partition(DATA).is_some_and(|data| Some(data.guid) == facts.named_by(marker))
}
