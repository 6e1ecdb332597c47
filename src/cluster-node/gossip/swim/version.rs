//! Checks that the protocol versions of all members are compatible.

use std::fmt;

use crate::Name;

/// Minimum, maximum and current version of memberlist's protocol, then of the delegate's.
pub type Versions = [u8; 6];

/// Parses versions. `None` unless there are six bytes, and memberlist's minimum and maximum are set and in order.
pub(super) fn versions(bytes: &[u8]) -> Option<Versions> {
    let versions: Versions = bytes.try_into().ok()?;
    let [min, max, ..] = versions;
    (min != 0 && max != 0 && min <= max).then_some(versions)
}

/// The error for a node that uses a version which other members do not support.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incompatible {
    /// The node.
    pub node: Name,
    /// The version that it uses.
    pub used: u8,
    /// The lowest version that all others support.
    pub min: u8,
    /// The highest version that all others support.
    pub max: u8,
    /// Whether this is the delegate's protocol, not memberlist's.
    pub delegate: bool,
}

impl fmt::Display for Incompatible {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Incompatible { node, used, min, max, delegate } = self;
        let protocol = if *delegate { "delegate protocol" } else { "protocol" };
        write!(f, "Node '{node}' {protocol} version ({used}) is incompatible: [{min}, {max}]")
    }
}

/// The ranges of versions that all nodes passed to [`VersionRange::narrow`] support.
#[derive(Clone, Copy, Debug)]
pub(super) struct VersionRange {
    min: u8,
    max: u8,
    delegate_min: u8,
    delegate_max: u8,
}

/// Admits all versions.
impl Default for VersionRange {
    fn default() -> VersionRange {
        VersionRange { min: 0, max: u8::MAX, delegate_min: 0, delegate_max: u8::MAX }
    }
}

impl VersionRange {
    /// Restricts the ranges to the versions that another node supports.
    pub fn narrow(&mut self, versions: &Versions) {
        let [min, max, _, delegate_min, delegate_max, _] = *versions;
        self.min = self.min.max(min);
        self.max = self.max.min(max);
        self.delegate_min = self.delegate_min.max(delegate_min);
        self.delegate_max = self.delegate_max.min(delegate_max);
    }

    /// Checks that the versions that a node uses are within the ranges.
    pub fn admit(&self, node: &Name, versions: &Versions) -> Result<(), Incompatible> {
        let [_, _, used, _, _, delegate_used] = *versions;
        let min = self.min;
        let max = self.max;
        if used < min || used > max {
            return Err(Incompatible { node: node.clone(), used, min, max, delegate: false });
        }
        let used = delegate_used;
        let min = self.delegate_min;
        let max = self.delegate_max;
        if used < min || used > max {
            return Err(Incompatible { node: node.clone(), used, min, max, delegate: true });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{VersionRange, versions};

    const USUAL: [u8; 6] = [1, 5, 2, 2, 5, 5];

    #[test]
    fn versions_are_six_and_in_order() {
        assert_eq!(versions(&USUAL), Some(USUAL));
        for bad in [&[][..], &[1, 5, 2], &[0, 5, 2, 2, 5, 5], &[1, 0, 2, 2, 5, 5], &[3, 2, 2, 2, 5, 5], &[1; 7]] {
            assert_eq!(versions(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn only_a_version_that_all_nodes_support_is_admitted() {
        let mut common = VersionRange::default();
        common.narrow(&USUAL);
        common.narrow(&[1, 3, 2, 2, 4, 4]);
        assert_eq!(common.admit(&"a".into(), &[1, 5, 2, 2, 4, 4]), Ok(()));
        let error = common.admit(&"a".into(), &USUAL).expect_err("5 is more than 4");
        assert_eq!(error.to_string(), "Node 'a' delegate protocol version (5) is incompatible: [2, 4]");
        let error = common.admit(&"b".into(), &[1, 5, 4, 2, 5, 4]).expect_err("4 is more than 3");
        assert_eq!(error.to_string(), "Node 'b' protocol version (4) is incompatible: [1, 3]");
    }
}
