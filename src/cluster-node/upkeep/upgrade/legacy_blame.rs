//! Serializes whether a failure bars its release, as the field `blame` of 0.3.0. That image reads the record after a
//! rollback. Like this one, it tries a release once more after a day if the blame is `unknown`.

use serde::{Deserialize, Deserializer, Serializer};

const FINAL: &str = "image";

pub(super) fn serialize<S: Serializer>(is_final: &bool, output: S) -> Result<S::Ok, S::Error> {
    output.serialize_str(if *is_final { FINAL } else { "unknown" })
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<bool, D::Error> {
    Ok(serde_json::Value::deserialize(input)? == FINAL)
}
