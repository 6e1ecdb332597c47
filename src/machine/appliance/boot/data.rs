//! The part of the boot that creates, repairs, grows and mounts the data partition of one disk.

use std::fmt::Display;

use super::state::{Boot, DataPhase, Outcome};
use crate::action::{Action, Blocks, Step, write_table};
use crate::facts::{DataArea, Disk, Facts};
use crate::gpt::Copy;
use crate::layout::{CLEARING_NAME, DATA, DATA_NAME, ERASING_NAME, ESP, Table, UNFORMATTED_NAME};
use findings::{Finding, Kind, Severity, key_of};

/// The partition grows if more than this number of sectors is unused behind it.
const MIN_GROWTH_SECTORS: u64 = 4096;
/// The file system grows if its partition is larger by more than this. ext4 leaves a smaller last block group unused.
const MIN_GROWTH_BYTES: u64 = 8 << 20;

impl Boot {
    /// Begins to prepare the data partition of `disk`. The node is assumed to be on this disk, unless the markers there
    /// say that it has moved.
    pub(super) fn prepare_data(&mut self, disk: &Disk) -> Step<Outcome> {
        self.node_disk = Some(disk.path.clone());
        let name = disk.path.display();
        if let Some(cause) = self.read_only_cause.clone() {
            return self.run_from_memory(disk, cause);
        }
        if disk.is_read_only {
            let advice = "slide its switch; if it has none, it is worn out: copy it to a new one";
            return self.run_from_memory(disk, format!("{name} is read-only: {advice}"));
        }

        match &disk.gpt {
            // The primary GPT is damaged. The kernel reads only that copy, so it has found no partitions.
            Some((table, Copy::Backup)) => {
                let announcement = format!("restoring the GPT of {name} from its backup");
                self.change_table(disk, Some(table.clone()), DataPhase::RestoreTable, announcement)
            }
            _ => self.find_partition(disk),
        }
    }

    /// Takes the result of the step `phase`, and returns the next step.
    pub(super) fn advance_data(&mut self, facts: &Facts, phase: DataPhase, result: base::Result<()>) -> Step<Outcome> {
        let disk = match self.node_disk(facts) {
            Ok(disk) => disk,
            Err(end) => return end,
        };

        let data = disk.partition_path(DATA);
        let name = disk.path.display();
        let data_name = data.display();
        match (phase, result) {
            (DataPhase::RestoreTable, Ok(())) => self.find_partition(disk),
            (DataPhase::AddPartition, Ok(())) if disk.partition(DATA).is_some() => self.find_partition(disk),
            (DataPhase::RestoreTable | DataPhase::AddPartition | DataPhase::Format, Err(cause)) => {
                self.fail_partitioning(disk, cause)
            }
            (DataPhase::AddPartition, Ok(())) => self.fail_partitioning(disk, "it does not keep what is written to it"),
            (DataPhase::Overwrite, result) => {
                if let Err(cause) = result {
                    let advice = "destroy the disk rather than give it away";
                    let text = format!("the reset could not overwrite all of {data_name}: {cause}; {advice}");
                    self.warn("the-reset-could-not-overwrite-the-data", text);
                }
                self.format(disk)
            }
            (DataPhase::Format, Ok(())) => self.step(DataPhase::Check, vec![Action::Check(data)]),
            (DataPhase::Check, Ok(())) => self.grow(disk),
            (DataPhase::Check, Err(cause)) => {
                let advice = format!("'e2fsck -f {data_name}' may repair it, in a shell here or on another machine");
                self.run_from_memory(disk, format!("the data on {data_name} is damaged: {cause}; {advice}"))
            }
            (DataPhase::Grow, result) => {
                if let Err(cause) = result {
                    self.warn_of_unused_space(&name, &cause);
                }
                self.step(DataPhase::Mount, vec![Action::Mount(data)])
            }
            (DataPhase::Mount, Ok(())) if file_system_fills_partition(disk) => self.follow_node(facts, disk),
            (DataPhase::Mount, Ok(())) => self.step(DataPhase::Resize, vec![Action::Resize(data)]),
            (DataPhase::Mount, Err(cause)) => self
                .run_from_memory(disk, format!("unable to mount the data on {data_name}: {cause}; 'dmesg' shows more")),
            (DataPhase::Resize, result) => {
                if let Err(cause) = result {
                    self.warn_of_unused_space(&data_name, &cause);
                }
                self.follow_node(facts, disk)
            }
        }
    }

    fn step(&mut self, phase: DataPhase, actions: Vec<Action>) -> Step<Outcome> {
        self.perform(super::state::Phase::Data(phase), actions)
    }

    fn warn(&mut self, key: &str, message: String) {
        self.problems.push(Finding::from_message(Severity::Warning, Kind::Disk, key, message));
    }

    fn warn_of_unused_space(&mut self, device: impl Display, cause: &base::Error) {
        let key = key_of(format!("unable-to-give-the-data-all-of {device}"));
        self.warn(&key, format!("unable to give the data all of {device}: {cause}; the next boot tries again"));
    }

    fn find_partition(&mut self, disk: &Disk) -> Step<Outcome> {
        let Some(table) = disk.table() else { return self.fail_partitioning(disk, "it has lost its GPT") };
        let name = disk.path.display();
        let data = disk.partition_path(DATA);
        let is_unused = table.get(ESP).is_some_and(|esp| esp.guid.is_of_image()) || disk.data_area == DataArea::Blank;

        match table.get(DATA) {
            // The first boot. Every disk from one image has the same GUIDs, even if the owner has changed them in the
            // image, so this disk gets new GUIDs.
            None if is_unused => {
                let table = table.with_guids(&self.guids).with_data(disk.sectors, self.guids.data, UNFORMATTED_NAME);
                self.change_table(
                    disk,
                    table,
                    DataPhase::AddPartition,
                    format!("making the partition for data on {name}"),
                )
            }
            // The disk was used before. A partition editor deletes only the GPT entry, so the file system with the
            // node's identity is still there, and must not be formatted.
            None => {
                let key = key_of(format!("the-partition-for-data-was-missing-in-the-GPT-of {name}"));
                self.warn(&key, format!("the partition for data was missing in the GPT of {name}: it is added again"));
                let table = table.with_data(disk.sectors, self.guids.data, DATA_NAME);
                self.change_table(disk, table, DataPhase::AddPartition, format!("repairing the GPT of {name}"))
            }
            Some(partition) if partition.name == DATA_NAME => self.step(DataPhase::Check, vec![Action::Check(data)]),
            Some(partition) if partition.name == UNFORMATTED_NAME => self.format(disk),
            Some(partition) if partition.name == CLEARING_NAME => self.overwrite(disk, Blocks::Used),
            Some(partition) if partition.name == ERASING_NAME => self.overwrite(disk, Blocks::All),
            Some(_) => {
                let cause = format!("{} is there, and is not named {DATA_NAME}", data.display());
                let advice = "give it that name again if it has this node's data, or else delete it";
                self.run_from_memory(disk, format!("unable to make a partition for data: {cause}; {advice}"))
            }
        }
    }

    fn overwrite(&mut self, disk: &Disk, blocks: Blocks) -> Step<Outcome> {
        let data = disk.partition_path(DATA);
        let announcement = Action::Announce(format!("overwriting the data on {}", data.display()));
        let flush = Action::Flush(disk.path.clone());
        self.step(DataPhase::Overwrite, vec![announcement, Action::Overwrite(data, blocks), flush])
    }

    fn format(&mut self, disk: &Disk) -> Step<Outcome> {
        let Some(mut named) = disk.table().cloned() else { return self.fail_partitioning(disk, "it has lost its GPT") };
        named.partitions.entry(DATA).and_modify(|partition| DATA_NAME.clone_into(&mut partition.name));
        match write_table(disk, &named) {
            Ok(rename) => {
                let format = vec![Action::Format(disk.partition_path(DATA)), Action::Flush(disk.path.clone())];
                self.step(DataPhase::Format, [format, rename].concat())
            }
            Err(cause) => self.fail_partitioning(disk, cause),
        }
    }

    /// Writes `table`, which is `None` if the data partition does not fit.
    fn change_table(
        &mut self,
        disk: &Disk,
        table: Option<Table>,
        phase: DataPhase,
        announcement: String,
    ) -> Step<Outcome> {
        let Some(table) = table else {
            return self.fail_partitioning(disk, "there is no space after the partition config");
        };
        match write_table(disk, &table) {
            Ok(writes) => {
                let reread = vec![Action::RereadPartitions(disk.path.clone())];
                self.step(phase, [vec![Action::Announce(announcement)], writes, reread].concat())
            }
            Err(cause) => self.fail_partitioning(disk, cause),
        }
    }

    fn fail_partitioning(&mut self, disk: &Disk, cause: impl Display) -> Step<Outcome> {
        let name = disk.path.display();
        let advice = "use a working disk of at least 1 GB";
        self.run_from_memory(disk, format!("unable to make a partition for data on {name}: {cause}; {advice}"))
    }

    /// Gives the data partition the space of a disk that has grown.
    fn grow(&mut self, disk: &Disk) -> Step<Outcome> {
        let grown = disk.table().and_then(|table| grown_table(table, disk.sectors));
        match grown.and_then(|table| write_table(disk, &table).ok()) {
            Some(writes) => {
                let announcement =
                    Action::Announce("the disk has more space than before: the data takes it".to_owned());
                self.step(
                    DataPhase::Grow,
                    [vec![announcement], writes, vec![Action::RereadPartitions(disk.path.clone())]].concat(),
                )
            }
            None => self.step(DataPhase::Mount, vec![Action::Mount(disk.partition_path(DATA))]),
        }
    }
}

/// Whether the ext4 on the data partition is so close to the partition's size that it needs no resize.
fn file_system_fills_partition(disk: &Disk) -> bool {
    match (disk.data_area, disk.partition(DATA)) {
        (DataArea::Ext4(bytes), Some(partition)) => partition.bytes().saturating_sub(bytes) <= MIN_GROWTH_BYTES,
        _ => false,
    }
}

/// The table in which the data partition fills a disk of `sectors`; `None` if it would gain too little.
fn grown_table(table: &Table, sectors: u64) -> Option<Table> {
    let data = table.get(DATA)?;
    let gain = table.data_limit(sectors)?.saturating_sub(data.end);
    if gain > MIN_GROWTH_SECTORS { table.with_data(sectors, data.guid, DATA_NAME) } else { None }
}
