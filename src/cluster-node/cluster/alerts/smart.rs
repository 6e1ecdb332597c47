//! Judges the disks of a node by the JSON of `smartctl`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use findings::{Finding, Kind};

/// The options of `smartctl`. A disk in standby is not woken, and gets no verdict.
pub const OPTIONS: [&str; 4] = ["--json", "--info", "--health", "--nocheck=standby"];
/// The first poll after this time checks the disks, and the next one gets the result.
pub const CHECK_INTERVAL_SECS: u64 = 270;
/// The number of the stored format.
const FORMAT: u32 = 1;

/// The content of `smart.json`. It is stored because a failing disk may be asleep at the next check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct FailingDisks {
    format: u32,
    /// The model and the serial number, by the device.
    disks: BTreeMap<String, String>,
}

impl FailingDisks {
    /// The state after a check. `outputs` has each present device, with what `smartctl` has printed for it.
    #[must_use]
    pub fn after(&self, outputs: impl IntoIterator<Item = (String, String)>) -> FailingDisks {
        let judge = |(device, output): (String, String)| {
            let json: Value = serde_json::from_str(&output).unwrap_or_default();
            let label = match json["smart_status"]["passed"].as_bool() {
                Some(true) => return None,
                Some(false) => ["model_name", "serial_number"].map(|key| json[key].as_str().unwrap_or("?")).join(" "),
                None => self.disks.get(&device)?.clone(),
            };
            Some((device, label))
        };
        let disks: BTreeMap<String, String> = outputs.into_iter().filter_map(judge).collect();
        FailingDisks { format: if disks.is_empty() { self.format } else { FORMAT }, disks }
    }

    /// A fault for each failing disk.
    pub fn findings(&self) -> Vec<Finding> {
        let finding = |(device, label): (&String, &String)| {
            let text = format!(
                "the disk {device} ({label}) fails its SMART check; save its data and replace it; 'smartctl -a {device}' \
                 has the details"
            );
            Finding::warning(Kind::Smart, text).with_key(label)
        };
        self.disks.iter().map(finding).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::FailingDisks;

    #[test]
    fn only_a_verdict_or_a_removal_changes_the_state_of_a_disk() {
        let check = |before: &FailingDisks, output: &str| before.after([("/dev/sda".to_owned(), output.to_owned())]);
        let none = FailingDisks::default();
        let failing = check(&none, r#"{"model_name":"WD","serial_number":"7","smart_status":{"passed":false}}"#);
        assert_eq!(failing.findings()[0].key, "WD 7");
        for no_verdict in [r#"{"smartctl":{"exit_status":2}}"#, "", "[1]"] {
            assert_eq!((check(&failing, no_verdict), check(&none, no_verdict)), (failing.clone(), none.clone()));
        }
        assert!(check(&failing, r#"{"smart_status":{"passed":true}}"#).findings().is_empty());
        assert!(failing.after([]).findings().is_empty());
    }
}
