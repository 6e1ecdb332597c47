//! Judges the data partition of a running machine: whether it has failed or is full, and whether it has lost an identity.

/// A disk with less free space counts as full: ext4 returns ENOSPC before its last block is used.
const MIN_FREE_BYTES: u64 = 1 << 20;

/// The state of `/var`.
pub struct DataPartition {
    /// Why it is in memory, with a remedy.
    pub in_memory: Option<String>,
    pub is_device_gone: bool,
    /// The errors that ext4 has recorded.
    pub errors: u64,
    /// The free space, if it is known.
    pub free_bytes: Option<u64>,
    /// Whether `lost+found` has files. e2fsck moves those of a damaged directory there.
    pub has_lost_files: bool,
    /// Whether a node has stored its mesh address there.
    pub has_mesh_address: bool,
}

impl DataPartition {
    /// Why the machine cannot store its data, with a remedy; `None` if it can.
    pub fn trouble(&self) -> Option<String> {
        if let Some(cause) = &self.in_memory {
            return Some(format!("this machine runs from memory, without k3s, and stores nothing: {cause}"));
        }
        // Writes then fail, although neither `/proc/mounts` nor statvfs shows the file system as read-only.
        if self.is_device_gone || self.errors > 0 {
            return Some(
                "/var cannot be written any more, so this node stores nothing: its disk has failed or was taken out; \
                 'dmesg' shows the errors, and the next boot checks the disk"
                    .to_owned(),
            );
        }
        if self.free_bytes.is_some_and(|free| free < MIN_FREE_BYTES) {
            return Some(
                "/var is full, so this node stores nothing: delete files there ('du -xh -d 3 /var' shows the large \
                 ones), or copy the disk to a larger one"
                    .to_owned(),
            );
        }
        None
    }

    /// Why a missing identity must not be generated again, with a remedy; `None` if the disk is new. A new identity
    /// under the old name would keep the old identity out of the cluster.
    pub fn lost_identity(&self) -> Option<String> {
        let used = "this disk has been used before; put the file back from a backup or from /var/lost+found, or make a new \
                    node: 'rm -rf /var/lost+found/* /var/lib/cluster-os/address.json', or write clusteros.img anew";
        match &self.in_memory {
            Some(cause) => Some(cause.clone()),
            None if self.has_lost_files || self.has_mesh_address => Some(used.to_owned()),
            None => None,
        }
    }
}
