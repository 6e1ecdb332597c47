//! Decodes and encodes the two copies of a GUID partition table.

use std::io::{self, Cursor, Read, Seek, SeekFrom, Write};

use gptman::{GPT, GPTHeader, GPTPartitionEntry};

use crate::layout::{Guid, Partition, SECTOR_BYTES, Table};

/// The size of an entry. `gptman` panics on any other.
const ENTRY_BYTES: u32 = 128;
/// The number of entries that every common tool writes.
const ENTRIES: u32 = 128;
/// A header with more entries is not read.
const MAX_ENTRIES: u32 = 4096;
/// A smaller disk has no space for both copies.
const MIN_DISK_SECTORS: u64 = 68;
/// The offsets of the status bytes of the four entries of an MBR, and their value for an active partition.
const MBR_STATUS_OFFSETS: [usize; 4] = [446, 462, 478, 494];
const MBR_ACTIVE: u8 = 0x80;

/// One of the two copies of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Copy {
    /// At the start of the disk. The kernel reads only this one.
    Primary,
    /// At the end of the disk. The firmware reads it if the primary one is damaged.
    Backup,
}

/// Reads one copy; `None` if it is missing or damaged. `read` gets an offset and a length in bytes.
pub fn decode(copy: Copy, sectors: u64, read: &impl Fn(u64, usize) -> Option<Vec<u8>>) -> Option<Table> {
    let sector = if copy == Copy::Primary { 1 } else { sectors.checked_sub(1)? };
    let header_bytes = read(sector.checked_mul(SECTOR_BYTES)?, 512)?;
    let header = GPTHeader::read_from(&mut Cursor::new(header_bytes)).ok()?;
    if header.size_of_partition_entry != ENTRY_BYTES || header.number_of_partition_entries > MAX_ENTRIES {
        return None;
    }

    let length = (header.number_of_partition_entries * ENTRY_BYTES) as usize;
    let mut array = read(header.partition_entry_lba.checked_mul(SECTOR_BYTES)?, length)?;
    // `gptman` reads as many bytes for an entry as its type has in memory. That is more than an entry has on the disk,
    // so the array is padded.
    array.resize(length + size_of::<GPTPartitionEntry>(), 0);
    // The entries are read from `array`, in which they begin at sector 0.
    let header = GPTHeader { partition_entry_lba: 0, ..header };
    let entries = header.read_partitions(&mut Cursor::new(array), SECTOR_BYTES).ok()?;

    let used = (1..).zip(entries).filter(|(_, entry)| entry.is_used());
    let partitions = used.map(|(number, entry)| (number, decode_entry(&entry))).collect();

    let mbr = read(0, 512).unwrap_or_default();
    let is_active = MBR_STATUS_OFFSETS.iter().any(|offset| mbr.get(*offset) == Some(&MBR_ACTIVE));
    Some(Table { guid: Guid::from_disk(header.disk_guid), partitions, is_active })
}

fn decode_entry(entry: &GPTPartitionEntry) -> Partition {
    Partition {
        kind: Guid::from_disk(entry.partition_type_guid),
        guid: Guid::from_disk(entry.unique_partition_guid),
        start: entry.starting_lba,
        end: entry.ending_lba.saturating_add(1),
        attributes: entry.attribute_bits,
        name: entry.partition_name.as_str().to_owned(),
    }
}

/// The GUID of a partition as GRUB reads it: from the primary copy, without verifying the checksums.
pub fn unchecked_guid(number: u32, read: &impl Fn(u64, usize) -> Option<Vec<u8>>) -> Option<Guid> {
    let header = read(SECTOR_BYTES, 512).filter(|header| header.starts_with(b"EFI PART"))?;
    // The header has the sector of the entries at offset 72, and an entry has its GUID at offset 16.
    let entries_sector = u64::from_le_bytes(*header.get(72..)?.first_chunk()?);
    let entries = read(entries_sector.checked_mul(SECTOR_BYTES)?, 512)?;
    let entry = entries.chunks(ENTRY_BYTES as usize).nth(number.checked_sub(1)? as usize)?;
    Some(Guid::from_disk(*entry.get(16..)?.first_chunk()?))
}

/// Encodes one copy for a disk of `sectors`, as offsets with their bytes. The primary copy includes the protective MBR.
/// The first usable sector is 34: Windows moves the entries of a table with any other value.
pub fn encode(copy: Copy, sectors: u64, table: &Table) -> base::Result<Vec<(u64, Vec<u8>)>> {
    let invalid = |error: gptman::Error| format!("its partition table is invalid: {error}");
    if sectors < MIN_DISK_SECTORS || table.partitions.values().any(|partition| partition.end > sectors) {
        base::bail!("it is smaller than its partitions");
    }
    if table.partitions.keys().any(|number| *number > ENTRIES) {
        base::bail!("it has a partition with a number above {ENTRIES}");
    }

    let mut disk = Recorder { size: sectors.saturating_mul(SECTOR_BYTES), position: 0, writes: Vec::new() };
    let mut gpt = GPT::new_from(&mut disk, SECTOR_BYTES, table.guid.to_disk()).map_err(invalid)?;
    for (number, entry) in gpt.iter_mut() {
        if let Some(partition) = table.get(number) {
            *entry = GPTPartitionEntry {
                partition_type_guid: partition.kind.to_disk(),
                unique_partition_guid: partition.guid.to_disk(),
                starting_lba: partition.start,
                ending_lba: partition.end.saturating_sub(1),
                attribute_bits: partition.attributes,
                partition_name: partition.name.as_str().into(),
            };
        }
    }

    if table.is_active {
        GPT::write_bootable_protective_mbr_into(&mut disk, SECTOR_BYTES).map_err(invalid)?;
    } else {
        GPT::write_protective_mbr_into(&mut disk, SECTOR_BYTES).map_err(invalid)?;
    }
    gpt.write_into(&mut disk).map_err(invalid)?;

    // Only the writes of the wanted copy are kept. Those of the primary copy lie before the first usable sector.
    let primary_end = gpt.header.first_usable_lba * SECTOR_BYTES;
    disk.writes.retain(|(offset, _)| match copy {
        Copy::Primary => *offset < primary_end,
        Copy::Backup => *offset >= primary_end,
    });
    Ok(disk.writes)
}

/// Collects what `gptman` writes, in place of a disk. `gptman` writes both copies in one call, but they must reach the
/// disk one after the other, so that a power cut leaves one of them intact.
struct Recorder {
    size: u64,
    position: u64,
    writes: Vec<(u64, Vec<u8>)>,
}

impl Write for Recorder {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self.writes.last_mut() {
            Some((offset, last)) if *offset + last.len() as u64 == self.position => last.extend(bytes),
            _ => self.writes.push((self.position, bytes.to_vec())),
        }
        self.position += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for Recorder {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.position = match to {
            SeekFrom::Start(offset) => offset,
            SeekFrom::End(distance) => self.size.saturating_add_signed(distance),
            SeekFrom::Current(distance) => self.position.saturating_add_signed(distance),
        };
        Ok(self.position)
    }
}

/// `gptman` asks for a reader where it only seeks.
impl Read for Recorder {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Ok(0)
    }
}
