//! Serializes node ids, subnets, public keys and fingerprints as their display strings, and parses them back.

/// Implements `Serialize` by `Display`, and `Deserialize` by `FromStr`.
#[macro_export]
macro_rules! serde_as_text {
    ($($type:ty),+) => {$(
        impl serde::Serialize for $type {
            fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                to.collect_str(self)
            }
        }

        impl<'de> serde::Deserialize<'de> for $type {
            fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                String::deserialize(from)?.parse().map_err(serde::de::Error::custom)
            }
        }
    )+};
}

serde_as_text!(crate::NodeId, crate::Subnet, crate::WgKey, crate::keyring::Fingerprint);
