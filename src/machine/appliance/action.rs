//! What the boot and the install ask `applianced` to do. Only [`Action::Flush`] and [`Action::Sync`] make a write
//! durable: until then a power cut may keep any part of the writes.

use std::path::PathBuf;

use crate::facts::{Disk, Marker};
use crate::gpt::{self, Copy};
use crate::layout::{Guid, Table};

/// The next step of a state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step<T> {
    /// The caller performs these actions in order, up to the first that fails, and then reads the facts again.
    Perform(Vec<Action>),
    /// The state machine has ended.
    Done(T),
}

/// One operation on the machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Shows a message to the owner.
    Announce(String),
    /// Waits 100 ms, and loads the drivers of the devices that have appeared.
    AwaitDevices,
    /// Writes bytes to a disk, at this offset.
    Write(PathBuf, u64, Vec<u8>),
    /// Copies ranges from the first disk to the second.
    CopyRanges(PathBuf, PathBuf, Vec<Range>),
    /// Makes all writes to a disk durable.
    Flush(PathBuf),
    /// Has the kernel read the partition table of a disk again. No partition of it may be in use.
    RereadPartitions(PathBuf),
    /// Makes a partition all zeros. After an error it still overwrites the rest.
    Overwrite(PathBuf, Blocks),
    /// Creates an ext4 file system on a partition.
    Format(PathBuf),
    /// Checks the file system of a partition, and repairs what needs no decision.
    Check(PathBuf),
    /// Mounts a data partition. Later actions on markers and data refer to this partition.
    Mount(PathBuf),
    /// Mounts a data partition without writing to it, not even its journal.
    MountReadOnly(PathBuf),
    /// Grows the mounted file system to the size of its partition.
    Resize(PathBuf),
    /// Unmounts the data partition.
    Unmount,
    /// Moves the mounted data partition to `/var`.
    MoveToVar,
    /// Copies the node's files from the mounted data partition to the `/var` in memory.
    CopyNodeToMemory,
    /// Copies the mounted data, without the markers, to the empty file system on a partition.
    CopyData(PathBuf),
    WriteMarker(Marker, String),
    RenameMarker(Marker, Marker),
    RemoveMarker(Marker),
    /// Overwrites the files with the node's secrets on the mounted data partition.
    OverwriteSecrets,
    /// Durably writes this node.yaml to a partition `config`. If the file has no cluster key, the other files of the
    /// old cluster are erased. With [`Marker::Erase`], so are the owner's units.
    ResetConfig(PathBuf, String),
    /// Turns `install: erase` into `if-empty` on a partition `config`, durably.
    UseUpErase(PathBuf),
    /// Records on a stick's partition `config` the GUID of the data partition that the stick has installed, or `None`.
    /// This action never fails. If the record is lost, the only harm is that a later correction of the stick's
    /// node.yaml does not reach the installed machine.
    RecordInstall(PathBuf, Option<Guid>),
    /// Deletes all of the mounted data but [`Marker::Installed`] and [`Marker::Machine`].
    DeleteData,
    /// Makes all changes to the mounted data partition durable.
    Sync,
}

/// The blocks to which [`Action::Overwrite`] writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Blocks {
    /// Those that do not read as zeros. This spares flash memory, and does not inflate a sparse disk file.
    Used,
    /// All of them. Flash memory returns zeros for a trimmed block, but keeps its content until it needs the space.
    All,
}

/// Bytes to copy from one disk to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Range {
    /// The offset on the source.
    pub from: u64,
    /// The offset on the target.
    pub to: u64,
    pub bytes: u64,
}

/// The actions that replace the partition table of a disk. A GPT has two copies. The copy that is in use is written
/// last, so that one copy is intact at every moment.
pub fn write_table(disk: &Disk, table: &Table) -> base::Result<Vec<Action>> {
    let order = match disk.gpt {
        Some((_, Copy::Backup)) => [Copy::Primary, Copy::Backup],
        Some((_, Copy::Primary)) | None => [Copy::Backup, Copy::Primary],
    };
    let mut actions = Vec::new();
    for copy in order {
        let writes = gpt::encode(copy, disk.sectors, table)?;
        actions.extend(writes.into_iter().map(|(offset, bytes)| Action::Write(disk.path.clone(), offset, bytes)));
        actions.push(Action::Flush(disk.path.clone()));
    }
    Ok(actions)
}
