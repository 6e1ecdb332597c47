//! Decides whether a disk without a signature is empty. A missing signature does not prove that: an encrypted disk may
//! have none, and a damaged file system has lost it. Reading all of a large disk would take hours, so it is sampled.

const MIB: u64 = 1 << 20;
/// This much of each end is read. Partition tables and the headers of RAID, LVM, LUKS and ZFS are there.
const END_BYTES: u64 = 8 * MIB;
/// The first backup of ext4's superblock is here, or 1 MiB later in a partition.
const BACKUP_SUPERBLOCK_OFFSET: u64 = 128 * MIB;
/// The number and the size of the samples between the ends.
const SAMPLES: u64 = 256;
const SAMPLE_BYTES: u64 = 64 << 10;
/// With blocks of this size, mke2fs writes the first one last, after a flush.
const FIRST_BLOCK_BYTES: u64 = 4096;

/// What the bytes of a disk show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bytes {
    /// All samples are zeros.
    Zeros,
    /// The first block is zeros, but not every sample. An interrupted mke2fs leaves that.
    ZerosAtStart,
    /// The first block is not zeros.
    Data,
    /// A read has failed.
    Unreadable,
}

/// Samples a disk of `size` bytes. `read` gets an offset and a length.
pub fn examine(size: u64, read: impl Fn(u64, usize) -> Option<Vec<u8>>) -> Bytes {
    // Each sample is an offset and a length, with the verdict that applies if those bytes are not all zeros.
    let mut samples = vec![
        (0, FIRST_BLOCK_BYTES, Bytes::Data),
        (0, END_BYTES, Bytes::ZerosAtStart),
        (size.saturating_sub(END_BYTES), END_BYTES, Bytes::ZerosAtStart),
        (BACKUP_SUPERBLOCK_OFFSET, 2 * MIB, Bytes::ZerosAtStart),
    ];
    // The other samples are evenly spaced, and begin at a multiple of 1 MiB.
    for index in 1..SAMPLES {
        let offset = size / SAMPLES * index;
        samples.push((offset - offset % MIB, SAMPLE_BYTES, Bytes::ZerosAtStart));
    }

    for (offset, length, verdict) in samples {
        if offset >= size {
            continue;
        }
        let length = length.min(size - offset) as usize;
        match read(offset, length) {
            Some(bytes) if bytes == vec![0; length] => {}
            Some(_) => return verdict,
            None => return Bytes::Unreadable,
        }
    }
    Bytes::Zeros
}

#[cfg(test)]
mod tests {
    use super::{Bytes, MIB, examine};

    #[test]
    fn one_nonzero_byte_in_a_sample_makes_a_disk_not_empty() {
        let with_byte = |size: u64, at: u64| {
            examine(size, |offset, length| {
                assert!(offset + length as u64 <= size, "{offset} + {length} > {size}");
                let mut bytes = vec![0; length];
                if let Some(byte) = at.checked_sub(offset).and_then(|index| bytes.get_mut(index as usize)) {
                    *byte = 1;
                }
                Some(bytes)
            })
        };
        let size = 4 << 40;

        assert_eq!([with_byte(size, size), with_byte(MIB + 512, size)], [Bytes::Zeros; 2]);
        assert_eq!(with_byte(size, 1080), Bytes::Data);
        for at in [4096, 8 * MIB - 1, 128 * MIB + 56, 129 * MIB + 56, size / 2, size - 1] {
            assert_eq!(with_byte(size, at), Bytes::ZerosAtStart, "{at}");
        }
        assert_eq!(examine(size, |offset, length| (offset < size / 2).then(|| vec![0; length])), Bytes::Unreadable);
    }
}
