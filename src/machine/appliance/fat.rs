//! Finds the used parts of a FAT32 file system, so that an install need not copy the empty nine tenths of the ESP.

use std::ops::Range;

/// Used parts are rounded to blocks of this size, which keeps the writes large.
const BLOCK_BYTES: u64 = 1 << 20;
/// A larger allocation table is not read. The ESP's table has 512 KiB.
const MAX_TABLE_BYTES: u64 = 64 << 20;

/// The byte ranges that have metadata or a part of a file; `None` if this is not FAT32. `read` gets an offset in the
/// partition and a length.
pub fn used_ranges(read: impl Fn(u64, usize) -> Option<Vec<u8>>) -> Option<Vec<Range<u64>>> {
    let boot_sector = read(0, 512)?;
    let field = |offset, length| little_endian(&boot_sector, offset, length);

    let sector_bytes = field(11, 2)?;
    let cluster_bytes = field(13, 1)? * sector_bytes;
    let table_offset = field(14, 2)? * sector_bytes;
    let table_bytes = field(36, 4)? * sector_bytes;
    // Only FAT12 and FAT16 have the length of their table at offset 22.
    let is_fat32 = field(22, 2)? == 0;
    if !is_fat32 || cluster_bytes == 0 || !(1..=MAX_TABLE_BYTES).contains(&table_bytes) {
        return None;
    }

    let table_count = field(16, 1)?;
    // The byte offset of the first cluster, which follows all copies of the table.
    let first_cluster = table_offset + table_count * table_bytes;
    let table = read(table_offset, usize::try_from(table_bytes).ok()?)?;
    let mut ranges = vec![Range { start: 0, end: first_cluster.next_multiple_of(BLOCK_BYTES) }];
    // The first two entries stand for no cluster.
    let entries = table.as_chunks::<4>().0.iter().skip(2);
    for (index, entry) in (0..).zip(entries) {
        let is_free = *entry == [0; 4];
        if is_free {
            continue;
        }

        let start = first_cluster + index * cluster_bytes;
        // The cluster, rounded outwards to whole blocks.
        let blocks = start / BLOCK_BYTES * BLOCK_BYTES..(start + cluster_bytes).next_multiple_of(BLOCK_BYTES);
        match ranges.last_mut() {
            Some(last) if last.end >= blocks.start => last.end = blocks.end,
            _ => ranges.push(blocks),
        }
    }

    Some(ranges)
}

/// The number in the `length` bytes at `offset`.
pub(crate) fn little_endian(bytes: &[u8], offset: usize, length: usize) -> Option<u64> {
    Some(bytes.get(offset..offset + length)?.iter().rfold(0, |value, byte| value << 8 | u64::from(*byte)))
}

#[cfg(test)]
mod tests {
    use super::used_ranges;

    const MIB: u64 = 1 << 20;

    #[test]
    fn only_blocks_with_metadata_or_used_clusters_count() {
        // Sectors of 512 bytes, clusters of 4 KiB, 32 reserved sectors, and two tables of 8 sectors: the clusters begin
        // at 24 KiB.
        let mut start = vec![0; 24 << 10];
        start[11..17].copy_from_slice(&[0, 2, 8, 32, 0, 2]);
        start[36] = 8;
        let ranges = |start: &[u8]| used_ranges(|offset, length| Some(start[offset as usize..][..length].to_vec()));
        assert_eq!(ranges(&start), Some(vec![super::Range { start: 0, end: MIB }]));

        for cluster in [2, 251, 1000] {
            start[32 * 512 + cluster * 4] = 0xff;
        }
        assert_eq!(ranges(&start), Some(vec![0..MIB, 3 * MIB..4 * MIB]));

        start[32 * 512 + 252 * 4] = 0xff;
        assert_eq!(ranges(&start), Some(vec![0..2 * MIB, 3 * MIB..4 * MIB]));

        // Neither FAT16 nor a sector of zeros is FAT32.
        start[22] = 1;
        assert_eq!(ranges(&start), None);
        assert_eq!(ranges(&[0; 512]), None);
    }
}
