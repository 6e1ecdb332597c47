//! The node.yaml of a stick that has installed a machine. Its permission to erase a disk is withdrawn, and a later
//! correction of the file applies to that machine.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};

use super::repair::Machine;
use base::bail;
use config::install::{Install, Permission};
use config::{NodeYaml, tree};

/// The name of the [`Record`] on the stick's partition `config`.
pub const RECORD: &str = "installed.json";

/// The key that concerns the stick, and not the node.
const KEY: &str = "install";

/// Which machine a stick has installed last, and with which settings.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Record {
    /// The PARTUUID of the machine's data partition.
    pub node: String,
    /// The SHA-256 of the settings that the machine has got from the stick.
    settings: String,
}

impl Record {
    /// The record of a stick whose node.yaml the machine `node` has. It ignores comments, the encoding and `install`.
    pub fn new(node: String, content: &[u8]) -> Record {
        let digest = match settings(content) {
            Some(settings) => Sha256::digest(settings.to_string()),
            None => Sha256::digest(content),
        };
        Record { node, settings: digest.iter().map(|byte| format!("{byte:02x}")).collect() }
    }

    /// Whether the owner has changed a setting of the stick's file since.
    pub fn is_outdated(&self, content: &[u8]) -> bool {
        *self != Record::new(self.node.clone(), content)
    }
}

/// Checks a corrected file as a repair file. Its `node_name` must name this machine: a file with another name may be
/// meant for the next PC. `changed` is the machine's file, if its owner has changed it since the last correction. The
/// correction must not undo that, unless `record` shows that the stick has had those settings.
///
/// # Errors
/// The cause and the remedy.
pub fn accepts_correction(
    machine: &Machine,
    record: &Record,
    changed: Option<&[u8]>,
    content: &[u8],
) -> base::Result<()> {
    let own = machine.names.first().map_or("NAME", String::as_str);
    match NodeYaml::parse(content).config.discovery.node_name {
        Some(name) if !machine.has_name(&name) => {
            bail!("its node_name is {name}; to use it for this machine, save it as repair-{own}.yaml")
        }
        None if machine.is_named => bail!("it lacks node_name: {own}; add that, or save it as repair-{own}.yaml"),
        _ => machine.accepts_content(content)?,
    }

    if changed.is_some_and(|present| differ(present, content) && record.is_outdated(present)) {
        bail!("it would undo later changes of this machine's node.yaml; to accept that, save it as repair-{own}.yaml");
    }
    Ok(())
}

/// Whether two files have different settings. Comments, the encoding and `install` do not count.
pub fn differ(one: &[u8], other: &[u8]) -> bool {
    settings(one) != settings(other)
}

/// The file whose `install` takes only an empty disk; `None` if it does not erase. All other bytes stay.
///
/// # Errors
/// The file has a syntax error, and the word is written as a YAML alias or with an escape.
pub fn without_erase(content: &[u8]) -> base::Result<Option<Vec<u8>>> {
    let install = |content: &[u8]| NodeYaml::parse(content).config.install;
    let Some(Install { permission: Permission::Erase, serial }) = install(content) else { return Ok(None) };
    let words =
        if serial.is_some() { ["true", "false"] } else { [Permission::Erase.word(), Permission::IfEmpty.word()] };
    let harmless = Install { permission: Permission::IfEmpty, serial };

    // In UTF-16 of either byte order, a zero byte stands between the letters of a word.
    let gap = if content.contains(&0) { "\0" } else { "" };
    let spelt = |word: &str| word.chars().map(String::from).collect::<Vec<_>>().join(gap).into_bytes();
    let [old, new] = words.map(spelt);

    // Tries each occurrence of the word, since it may also be in a comment, or in another value.
    let is_right =
        |edited: &Vec<u8>| install(edited).as_ref() == Some(&harmless) && settings(edited) == settings(content);
    match (0..content.len()).filter_map(|offset| replaced_at(content, offset, &old, &new)).find(is_right) {
        Some(edited) => Ok(Some(edited)),
        None => tree::edit(content, |file| tree::set(file, KEY, serde_json::json!(harmless))).map(Some),
    }
}

/// `content` with `new` in place of `old`; `None` unless `old` begins at `offset`.
fn replaced_at(content: &[u8], offset: usize, old: &[u8], new: &[u8]) -> Option<Vec<u8>> {
    let (before, rest) = content.split_at_checked(offset)?;
    let after = rest.strip_prefix(old)?;
    Some([before, new, after].concat())
}

/// The values of a file, without `install`; `None` if it has a syntax error.
fn settings(content: &[u8]) -> Option<Value> {
    let mut file = tree::parse(content).ok()?;
    file.as_object_mut()?.remove(KEY);
    Some(file)
}

#[cfg(test)]
mod tests {
    use super::{Machine, NodeYaml, Permission, Record, accepts_correction, settings, without_erase};
    use kit::node_yaml::{OTHER_KEY, file};

    /// `text` in UTF-8, and in both orders of UTF-16.
    fn encoded(text: &str) -> [Vec<u8>; 3] {
        let marked = format!("\u{feff}{}", text.trim_start_matches('\u{feff}'));
        let utf16 = |order: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(order).collect();
        [text.into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)]
    }

    #[test]
    fn only_the_value_of_install_is_replaced_in_any_encoding() {
        for text in [
            "# write erase\r\nbackup: {password: erase}\r\ninstall: WORD # erase, küche\r\n#install: erase",
            "\u{feff}install: 'WORD'\n",
            "\u{feff}{\"install\": \"WORD\", \"gpu\": true}",
            "# erase\rinstall:\r  WORD\r",
            "roles: {\ninstall: WORD\n",
        ] {
            let [old, new] = ["erase", "if-empty"].map(|word| encoded(&text.replace("WORD", word)));
            for (old, new) in old.into_iter().zip(new) {
                assert_eq!(without_erase(&old), Ok(Some(new.clone())), "{text} as {old:?}");
                assert_eq!(without_erase(&new), Ok(None));
            }
        }

        let latin1 = without_erase(b"# K\xfcche\ninstall: erase");
        assert_eq!(latin1, Ok(Some(b"# K\xfcche\ninstall: if-empty".to_vec())));
    }

    #[test]
    fn a_named_disk_stays_named_when_erase_is_used_up() {
        let text = "gpu: true\r\ninstall:\r\n  serial: A # true\r\n  erase: WORD\r\n";
        let [old, new] = ["true", "false"].map(|word| encoded(&text.replace("WORD", word)));
        for (old, new) in old.into_iter().zip(new) {
            assert_eq!(without_erase(&old), Ok(Some(new)));
        }

        let edited = without_erase(b"install: {serial: A, erase: True}").unwrap().unwrap();
        let install = NodeYaml::parse(&edited).config.install.unwrap();
        assert_eq!((install.permission, install.serial.as_deref()), (Permission::IfEmpty, Some("A")));
    }

    #[test]
    fn erase_is_also_replaced_if_it_is_an_alias_or_has_an_escape() {
        for text in ["discovery: {node_name: &word erase}\ninstall: *word", "gpu: true\ninstall: \"er\\x61se\""] {
            let edited = without_erase(text.as_bytes()).unwrap().unwrap();
            assert_eq!(NodeYaml::parse(&edited).config.install.unwrap().permission, Permission::IfEmpty, "{text}");
            assert_eq!(settings(&edited), settings(text.as_bytes()));
        }
    }

    #[test]
    fn only_a_changed_setting_is_a_correction() {
        let record = Record::new("a".to_owned(), &file("gpu: true\ninstall: if-empty"));
        let saved_anew = String::from_utf8(file("# next\ninstall: erase\ngpu: true")).unwrap().replace('\n', "\r\n");

        assert!(!record.is_outdated(&encoded(&saved_anew)[1]));
        assert!(record.is_outdated(&file("gpu: false\ninstall: if-empty")));
        assert!(record.is_outdated(&file("gpu: true\ninstall: if-empty\nroles: {")));
    }

    #[test]
    fn a_correction_undoes_no_later_change() {
        let installed = file("gpu: true");
        let record = Record::new("a".to_owned(), &installed);
        let mut machine = Machine::default();
        machine.learn(&NodeYaml::parse(&installed).config);
        let edited = file("gpu: true\ntime_zone: UTC");
        let corrected = file("gpu: false");

        let message = accepts_correction(&machine, &record, Some(&edited), &corrected).unwrap_err().to_string();
        assert!(message.starts_with("it would undo later changes"), "{message}");

        for present in [&file("# a comment\ngpu: true"), &corrected] {
            assert_eq!(accepts_correction(&machine, &record, Some(present), &corrected), Ok(()));
        }
        assert_eq!(accepts_correction(&machine, &record, None, &corrected), Ok(()));
    }

    #[test]
    fn a_correction_needs_the_key_and_no_other_name() {
        let record = Record::new("a".to_owned(), &file(""));
        let accepts_correction = |machine, content: &[u8]| accepts_correction(machine, &record, None, content);
        let mut machine = Machine::default();
        machine.learn(&NodeYaml::parse(&file("discovery: {node_name: pc1}")).config);

        let mut unnamed = Machine::default();
        unnamed.learn(&NodeYaml::parse(&file("")).config);

        assert_eq!(accepts_correction(&unnamed, &file("gpu: true")), Ok(()));
        let message = accepts_correction(&machine, &file("gpu: true")).unwrap_err().to_string();
        assert!(message.contains("it lacks node_name: pc1"), "{message}");
        assert_eq!(accepts_correction(&machine, &file("discovery: {node_name: PC1}")), Ok(()));
        for (content, cause) in [
            (file("discovery: {node_name: pc2}"), "its node_name is pc2"),
            (file("logn:"), "line 3: logn"),
            (format!("cluster: {{auth_key: {OTHER_KEY}}}").into_bytes(), "its auth_key is not"),
        ] {
            assert!(accepts_correction(&unnamed, &content).unwrap_err().to_string().contains(cause), "{cause}");
        }
    }
}
