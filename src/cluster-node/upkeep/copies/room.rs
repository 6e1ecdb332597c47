//! How much of a disk the copies may take.

/// No write of a copy takes the disk above this share.
const MAX_PERCENT: u64 = 80;
/// Large files stop here, so that the record of a run, and the files of a prune, still fit.
const MAX_PERCENT_FOR_DATA: u64 = 79;
const MAX_SMALL_BYTES: u64 = 128 << 10;
/// Above this share the copies give way. kubelet deletes images from 85 %, and evicts pods later.
const PRESSURE_PERCENT: u64 = 84;
/// Volumes that move to a node may fill its disk up to this share.
const MAX_PERCENT_FOR_VOLUMES: u64 = 90;

/// The use of a file system, as df(1) counts it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Disk {
    pub used_bytes: u64,
    pub total_bytes: u64,
    pub used_inodes: u64,
    /// 0 if the file system has no limit.
    pub total_inodes: u64,
}

impl Disk {
    fn bytes_until(&self, percent: u64) -> u64 {
        if self.has_inodes_above(percent) {
            return 0;
        }
        (self.total_bytes / 100 * percent).saturating_sub(self.used_bytes)
    }

    fn has_inodes_above(&self, percent: u64) -> bool {
        u128::from(self.used_inodes) * 100 > u128::from(self.total_inodes) * u128::from(percent)
    }

    /// The bytes of data that copies may still add.
    pub fn room(&self) -> u64 {
        self.bytes_until(MAX_PERCENT_FOR_DATA)
    }

    pub fn room_for_volumes(&self) -> u64 {
        self.bytes_until(MAX_PERCENT_FOR_VOLUMES)
    }

    /// Whether a copy may add a file of this size.
    pub fn admits(&self, bytes: u64) -> bool {
        if bytes <= MAX_SMALL_BYTES { self.bytes_until(MAX_PERCENT) >= MAX_SMALL_BYTES } else { bytes <= self.room() }
    }

    /// Whether the holder needs the space of its copies.
    pub fn is_under_pressure(&self) -> bool {
        self.bytes_until(PRESSURE_PERCENT) == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1_000_000;

    fn disk(used_mb: u64) -> Disk {
        Disk { used_bytes: used_mb * MB, total_bytes: 1000 * MB, used_inodes: 10, total_inodes: 100 }
    }

    #[test]
    fn small_files_fit_a_little_longer_than_data() {
        assert!(disk(780).admits(10 * MB));
        assert!(!disk(780).admits(11 * MB));
        assert!(disk(795).admits(1000));
        assert!(!disk(800).admits(1));
    }

    #[test]
    fn the_copies_give_way_before_kubelet_acts() {
        assert!(!disk(830).is_under_pressure());
        assert!(disk(845).is_under_pressure());
    }

    #[test]
    fn inodes_count_unless_they_are_unlimited() {
        assert!(!Disk { used_inodes: 81, ..disk(0) }.admits(1));
        assert!(Disk { used_inodes: 85, ..disk(0) }.is_under_pressure());
        assert!(Disk { used_inodes: 0, total_inodes: 0, ..disk(0) }.admits(MB));
    }
}
