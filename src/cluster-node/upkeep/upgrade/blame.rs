//! Serializes whether a failure bars its release, as the field `blame` of the soak's record.

use serde::{Deserialize, Deserializer, Serializer};

const FINAL: &str = "image";

pub(super) fn serialize<S: Serializer>(is_final: &bool, output: S) -> Result<S::Ok, S::Error> {
    output.serialize_str(if *is_final { FINAL } else { "unknown" })
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<bool, D::Error> {
    Ok(serde_json::Value::deserialize(input)? == FINAL)
}
