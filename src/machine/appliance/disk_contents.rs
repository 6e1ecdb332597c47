//! What an install would overwrite on a disk.

use std::fmt::{self, Display, Formatter};

use crate::data::emptiness::Bytes;
use crate::facts::Disk;
use crate::layout::DATA;

/// The signature of a disk with a partition table.
pub const PARTITIONS: &str = "partitions";

/// What is on a disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Contents {
    /// No signature, and all samples are zeros.
    Empty,
    /// Data without a signature, as on an encrypted disk or one that has lost its partition table.
    NoSignature,
    /// The partitions of another system.
    OtherSystem,
    /// A bootable installation with a node.
    Node,
    /// ClusterOS partitions without a bootable node, with their description: a new image, or an unfinished install.
    Image(&'static str),
    /// A file system without partitions, or another signature, by blkid's name.
    Signature(String),
}

impl Contents {
    /// Decides by blkid's signature, or by the samples of a disk without one. `disk` is `None` if it cannot be opened.
    pub fn of(signature: Option<&str>, disk: Option<&Disk>, sample: impl FnOnce() -> Bytes) -> Contents {
        let clusteros_contents = disk.and_then(|disk| disk.table()?.own_contents());
        let has_node = disk.is_some_and(|disk| disk.is_bootable && disk.partition(DATA).is_some());

        match (signature, clusteros_contents) {
            // blkid does not look for a GPT behind a damaged first sector.
            (None | Some(PARTITIONS), Some(_)) if has_node => Contents::Node,
            (None | Some(PARTITIONS), Some(description)) => Contents::Image(description),
            (Some(PARTITIONS), None) => Contents::OtherSystem,
            (Some(other), _) => Contents::Signature(other.to_owned()),
            (None, None) => match sample() {
                Bytes::Zeros => Contents::Empty,
                Bytes::ZerosAtStart | Bytes::Data => Contents::NoSignature,
                Bytes::Unreadable => Contents::Signature("unknown".to_owned()),
            },
        }
    }

    /// Whether an install would destroy anything.
    pub fn has_data(&self) -> bool {
        *self != Contents::Empty
    }

    /// Whether `install: erase` may overwrite this. It may overwrite neither a node nor a disk that the key `disks` of
    /// node.yaml has formatted.
    pub fn is_foreign(&self) -> bool {
        matches!(self, Contents::OtherSystem | Contents::NoSignature)
    }
}

impl Display for Contents {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let kind = match self {
            Contents::Empty => return f.write_str("empty"),
            Contents::NoSignature => "no signature",
            Contents::OtherSystem => PARTITIONS,
            Contents::Node => "ClusterOS, used before",
            Contents::Image(description) => description,
            Contents::Signature(name) => name,
        };
        write!(f, "data ({kind})")
    }
}

#[cfg(test)]
mod tests {
    use super::{Bytes, Contents, PARTITIONS};

    #[test]
    fn only_zeros_without_a_signature_are_empty() {
        for (signature, bytes, text, is_foreign) in [
            (None, Bytes::Zeros, "empty", false),
            (None, Bytes::ZerosAtStart, "data (no signature)", true),
            (None, Bytes::Data, "data (no signature)", true),
            (None, Bytes::Unreadable, "data (unknown)", false),
            (Some(PARTITIONS), Bytes::Zeros, "data (partitions)", true),
            (Some("ext4"), Bytes::Zeros, "data (ext4)", false),
        ] {
            let contents = Contents::of(signature, None, || bytes);
            assert_eq!(contents.to_string().as_str(), text);
            assert_eq!(contents.is_foreign(), is_foreign);
        }
    }
}
