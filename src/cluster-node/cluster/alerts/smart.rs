//! Judges the disks of a node by the JSON of `smartctl`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use findings::{Finding, Kind, Severity};

/// The options of `smartctl`. A disk in standby is not woken, and gets no verdict.
pub const OPTIONS: [&str; 4] = ["--json", "--info", "--health", "--nocheck=standby"];
/// The first poll after this time checks the disks, and the next one gets the result.
pub const CHECK_INTERVAL_SECS: u64 = 270;
/// The number of the stored format.
const FORMAT: u32 = 1;
/// The bit for the temperature in the critical warning of an NVMe disk.
const NVME_TEMPERATURE: u64 = 2;
/// Words in the vendor or the model of the disks of hypervisors, clouds and iSCSI targets.
const VIRTUAL_DISKS: [&str; 10] =
    ["virtual", "qemu", "vmware", "vbox", "xen", "bhyve", "google", "amazon", "volume", "lio-org"];

/// Whether a disk with this vendor and model has no hardware of its own.
pub fn is_virtual(product: &str) -> bool {
    VIRTUAL_DISKS.iter().any(|word| product.to_ascii_lowercase().contains(word))
}

/// The content of `smart.json`. It is stored because a failing disk may be asleep at the next check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct FailingDisks {
    format: u32,
    /// The failing disks: the model and the serial number of each, by its device.
    disks: BTreeMap<String, String>,
    /// The disks whose only fault is their temperature, by device: the model and the serial number, and the temperature
    /// in degrees Celsius.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    warm: BTreeMap<String, (String, Option<i64>)>,
    /// The devices that are awake, and give no verdict.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    unchecked: BTreeSet<String>,
}

impl FailingDisks {
    /// The state after a check. `outputs` has each present device, with what `smartctl` has printed for it.
    #[must_use]
    pub fn after(&self, outputs: impl IntoIterator<Item = (String, String)>) -> FailingDisks {
        let mut after = FailingDisks::default();
        for (device, output) in outputs {
            let json: Value = serde_json::from_str(&output).unwrap_or_default();
            let label = ["model_name", "serial_number"].map(|key| json[key].as_str().unwrap_or("?")).join(" ");

            let passed = json["smart_status"]["passed"].as_bool();
            let failed_before = self.disks.get(&device);
            match (passed, failed_before) {
                (Some(false), _) if json["smart_status"]["nvme"]["value"] == NVME_TEMPERATURE => {
                    after.warm.insert(device, (label, json["temperature"]["current"].as_i64()));
                }
                (Some(false), _) => {
                    after.disks.insert(device, label);
                }
                // Without a verdict, a disk that was failing still counts as failing.
                (None, Some(known)) => {
                    after.disks.insert(device, known.clone());
                }
                (None, None) if !is_asleep(&json) => {
                    after.unchecked.insert(device);
                }
                _ => {}
            }
        }
        FailingDisks { format: if after.disks.is_empty() { self.format } else { FORMAT }, ..after }
    }

    /// Keeps the note about a missing verdict only for the devices that should have one.
    pub fn expect_verdicts(&mut self, is_real_disk: impl Fn(&str) -> bool) {
        self.unchecked.retain(|device| is_real_disk(device));
    }

    /// The part that outlasts a reboot.
    #[must_use]
    pub fn lasting(&self) -> FailingDisks {
        FailingDisks { format: self.format, disks: self.disks.clone(), ..FailingDisks::default() }
    }

    /// A fault for each failing or warm disk, and a note for each without a verdict.
    pub fn findings(&self) -> Vec<Finding> {
        let failing = self.disks.iter().map(|(device, label)| failing_disk(device, label));
        let warm = self.warm.iter().map(|(device, (label, degrees))| warm_disk(device, label, *degrees));
        let unchecked = self.unchecked.iter().map(|device| unchecked_disk(device));
        failing.chain(warm).chain(unchecked).collect()
    }
}

fn failing_disk(device: &str, label: &str) -> Finding {
    let text = format!(
        "the disk {device} ({label}) fails its SMART check; save its data and replace it; 'smartctl -a {device}' \
         has the details"
    );
    Finding::from_message(Severity::Warning, Kind::Smart, label, text)
}

fn warm_disk(device: &str, label: &str, degrees: Option<i64>) -> Finding {
    let (state, remedy) = match degrees {
        Some(..=0) => ("cold", "move it to a warmer place"),
        _ => ("warm", "check the fans, or give it a heat sink"),
    };
    let degrees = degrees.map(|degrees| format!(": {degrees} C")).unwrap_or_default();
    let text = format!("the disk {device} ({label}) is too {state}{degrees}");
    Finding::warning(Kind::WarmDisk, label, text, remedy)
}

fn unchecked_disk(device: &str) -> Finding {
    let text = format!("the disk {device} gives no SMART verdict; 'smartctl -H {device}' says why");
    Finding::from_message(Severity::Note, Kind::Smart, device, text)
}

/// Whether the disk is in standby. Only a message such as `Device is in STANDBY mode` distinguishes such a disk from a
/// device that does not open.
fn is_asleep(json: &Value) -> bool {
    let mut messages = json["smartctl"]["messages"].as_array().into_iter().flatten();
    messages.any(|message| message["string"].as_str().is_some_and(|text| text.starts_with("Device is in ")))
}

#[cfg(test)]
mod tests {
    use super::{FailingDisks, Kind};
    use findings::Severity::{Note, Warning};

    #[test]
    fn a_hot_disk_is_only_warm_and_a_disk_in_standby_has_no_finding() {
        for (output, expected) in [
            (r#"{"smart_status":{"passed":false,"nvme":{"value":2}}}"#, Some((Kind::WarmDisk, Warning))),
            (r#"{"smart_status":{"passed":false,"nvme":{"value":6}}}"#, Some((Kind::Smart, Warning))),
            (r#"{"smartctl":{"messages":[{"string":"/dev/sda: Unknown USB bridge"}]}}"#, Some((Kind::Smart, Note))),
            (r#"{"smartctl":{"messages":[{"string":"Device is in STANDBY mode, exit(2)"}]}}"#, None),
        ] {
            let mut findings = FailingDisks::default().after([("/dev/sda".to_owned(), output.to_owned())]).findings();
            assert_eq!(findings.pop().map(|finding| (finding.kind, finding.severity)), expected, "{output}");
        }
    }

    #[test]
    fn the_released_file_opens_and_is_written_as_it_was() {
        let released = r#"{"format":1,"disks":{"/dev/sda":"WD 7"}}"#;
        let disks: FailingDisks = serde_json::from_str(released).unwrap();
        assert_eq!(serde_json::to_string(&disks.lasting()).unwrap(), released);
    }

    #[test]
    fn only_a_verdict_or_a_removal_changes_the_state_of_a_disk() {
        let check = |before: &FailingDisks, output: &str| before.after([("/dev/sda".to_owned(), output.to_owned())]);
        let none = FailingDisks::default();
        let failing = check(&none, r#"{"model_name":"WD","serial_number":"7","smart_status":{"passed":false}}"#);
        assert_eq!(failing.findings()[0].key, "WD 7");
        for no_verdict in [r#"{"smartctl":{"exit_status":2}}"#, "", "[1]"] {
            assert_eq!(check(&failing, no_verdict), failing);
            assert_eq!(check(&none, no_verdict).lasting(), none);
        }
        let findings = check(&failing, r#"{"smart_status":{"passed":true}}"#).findings();
        assert!(findings.is_empty(), "{findings:?}");
        let findings = failing.after([]).findings();
        assert!(findings.is_empty(), "{findings:?}");
    }
}
