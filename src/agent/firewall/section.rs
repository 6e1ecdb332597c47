//! `firewall:` of node.yaml.
//!
//! An error in the section neither opens the mesh nor locks the operator out: the valid entries apply, and SSH stays
//! open.

use serde::Deserialize;
use serde_json::Value;

use crate::agent::config::read;
use crate::agent::yaml::parts;
use crate::mesh::firewall::Policy;
use crate::mesh::firewall::ports::{Ports, Protocol};
use crate::mesh::firewall::rule::Interface;
use crate::text;

const SECTION_NAME: &str = "firewall";
const EXAMPLE: &str = "write 'firewall: {allow: [22, 443]}', or 'firewall: false'";

/// The parsed section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Section {
    /// The valid part of the section; `None` if the firewall is disabled.
    pub policy: Option<Policy>,
    /// Each mistake, as `line N: KEY: CAUSE; REMEDY`.
    pub mistakes: Vec<String>,
}

/// The only section of node.yaml that is parsed here.
#[derive(Default, Deserialize)]
#[serde(default)]
struct FirewallOnly {
    firewall: Value,
}

impl Section {
    /// Parses the section from the text of node.yaml.
    pub fn read(text: &str) -> Section {
        let mut parser = Parser { text, mistakes: Vec::new() };
        let file = if text.trim().is_empty() { Ok(FirewallOnly::default()) } else { read::<FirewallOnly>(text) };
        let policy = match file {
            Ok(file) => parser.policy(&file.firewall),
            Err(cause) => {
                parser.mistakes.push(cause);
                Some(Policy::default())
            }
        };
        Section { policy, mistakes: parser.mistakes }
    }

    /// A line for `node-agent config`; empty if the section leaves the default as it is.
    pub fn described(&self) -> String {
        match &self.policy {
            None => "firewall: off, so the mesh is open to the neighbours of this host\n".to_owned(),
            Some(Policy { allow: Some(allow), .. }) => format!("firewall: {}\n", super::status::open_ports(allow)),
            Some(Policy { allow: None, .. }) => String::new(),
        }
    }
}

/// Collects the mistakes of the section.
struct Parser<'a> {
    text: &'a str,
    mistakes: Vec<String>,
}

impl Parser<'_> {
    fn policy(&mut self, section: &Value) -> Option<Policy> {
        let mut policy = Policy::default();
        let keys = match section {
            Value::Object(keys) => keys,
            Value::Bool(false) => return None,
            Value::String(word) if word.eq_ignore_ascii_case("false") || word == "off" => return None,
            Value::Null | Value::Bool(true) => return Some(policy),
            Value::String(word) if word.eq_ignore_ascii_case("true") || word == "on" => return Some(policy),
            Value::String(_) | Value::Number(_) | Value::Array(_) => {
                self.report(&[], &format!("not keys with values; {EXAMPLE}"));
                return Some(policy);
            }
        };
        for (key, value) in keys {
            match key.as_str() {
                // An empty string is what an unset variable leaves in a template. It must not close SSH.
                "allow" | "trust" if value.is_null() || value.as_str().is_some_and(|text| text.trim().is_empty()) => {}
                "allow" => policy.allow = Some(self.list(key, value, |entry| entry.parse::<Ports>())),
                "trust" => policy.trust = self.list(key, value, interface),
                _ => self.report(&[key], &format!("unknown key, expected allow or trust; {EXAMPLE}")),
            }
        }
        let lacks_ssh = |allow: &&mut Vec<Ports>| !allow.iter().any(|ports| ports.includes(22, Protocol::Tcp));
        if let Some(allow) = policy.allow.as_mut().filter(lacks_ssh).filter(|_| !self.mistakes.is_empty()) {
            allow.push(Ports::SSH);
        }
        Some(policy)
    }

    /// The valid entries of a list, which may also be written as one value or as one text with commas.
    fn list<T, E: std::fmt::Display>(&mut self, key: &str, list: &Value, parse: fn(&str) -> Result<T, E>) -> Vec<T> {
        let mut valid = Vec::new();
        for value in list.as_array().map_or(std::slice::from_ref(list), Vec::as_slice) {
            let entries = match value {
                Value::Null => Vec::new(),
                Value::String(text) => entries(text),
                // The parser of YAML takes a number with a leading zero for a float, which prints without a fraction.
                Value::Number(number) => number.as_f64().iter().map(f64::to_string).collect(),
                Value::Bool(_) => vec![value.to_string()],
                Value::Array(_) | Value::Object(_) => {
                    self.report(&[key], "not a plain list; write 'allow: [22, 53/udp]' or 'trust: [virbr0]'");
                    continue;
                }
            };
            for entry in entries {
                match parse(&entry) {
                    Ok(parsed) => valid.push(parsed),
                    Err(cause) => self.report(&[key, &entry], &format!("{} {cause}", text::printable(&entry))),
                }
            }
        }
        valid
    }

    /// Records an error. `path` holds the key within the section and then the entry, where the error has them.
    fn report(&mut self, path: &[&str], cause: &str) {
        // Search for each word from the line of the previous one. A word that YAML has normalized is not found, and is
        // skipped.
        let lines: Vec<&str> = self.text.lines().map(|line| line.split('#').next().unwrap_or_default()).collect();
        let is_header =
            |line: &&str| line.split(':').next().is_some_and(|key| key.trim_matches([' ', '"', '\'']) == SECTION_NAME);
        let mut index = lines.iter().position(is_header).unwrap_or(0);
        for word in path {
            let has_word = |line: &&str| {
                line.split([' ', '\t', ',', '[', ']', '{', '}', '"', '\''])
                    .any(|own| own.trim_end_matches(':') == *word)
            };
            index += lines.iter().skip(index).position(has_word).unwrap_or(0);
        }
        let key = path.first().map(|key| format!(".{}", text::printable(key))).unwrap_or_default();
        self.mistakes.push(format!("line {}: {SECTION_NAME}{key}: {cause}", index + 1));
    }
}

/// Splits a text at commas and blanks, except at blanks around the dash of a range or the slash of a protocol.
fn entries(text: &str) -> Vec<String> {
    let mut entries: Vec<String> = Vec::new();
    for group in text.replace('\u{2013}', "-").split([',', '\n']) {
        let start = entries.len();
        for part in parts(group) {
            let continues = |last: &&mut String| last.ends_with(['-', '/']) || part == "-" || part.starts_with('/');
            match entries.get_mut(start..).and_then(<[String]>::last_mut).filter(continues) {
                Some(last) => last.push_str(&part),
                None => entries.push(part),
            }
        }
    }
    entries
}

/// Parses an entry of `trust`.
fn interface(text: &str) -> Result<Interface, &'static str> {
    let name = text.strip_suffix('*').unwrap_or(text);
    let fits = |letter: char| letter.is_ascii_alphanumeric() || "-_.@".contains(letter);
    let is_name = name.len() < libc::IFNAMSIZ && name.chars().all(fits) && name.contains(char::is_alphabetic);
    if is_name {
        Ok(Interface::pattern(text))
    } else {
        Err("is not an interface; write a name such as virbr0, or virbr*")
    }
}

#[cfg(test)]
mod tests {
    use super::Section;
    use crate::mesh::firewall::Policy;
    use crate::mesh::firewall::rule::Interface;

    /// The allowed ports, and the mistakes.
    fn read(text: &str) -> (Option<String>, Vec<String>) {
        let Section { policy, mistakes } = Section::read(text);
        let allow = policy.expect("the firewall is on").allow;
        (allow.map(|all| all.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")), mistakes)
    }

    #[test]
    fn only_false_switches_the_firewall_off() {
        for text in ["firewall: false", "firewall: off", "firewall: no", "firewall: 'false'", "firewall: False"] {
            assert_eq!(Section::read(text), Section { policy: None, mistakes: Vec::new() }, "{text}");
        }
        for text in
            ["", "# none\n", "cluster: {}", "firewall:", "firewall: true", "firewall: {}", "firewall:\n  allow:\n"]
        {
            assert_eq!(
                Section::read(text),
                Section { policy: Some(Policy::default()), mistakes: Vec::new() },
                "{text}"
            );
        }
    }

    #[test]
    fn the_template_of_the_disk_and_the_example_of_the_docs_allow_ssh() {
        let template = include_str!("../../../images/appliance/disk/config/node.yaml");
        assert_eq!(read(template), (Some("22".to_owned()), Vec::new()));
        let (_, example) = include_str!("../../docs/reference/mesh.md").split_once("```yaml\n").unwrap();
        let ports = "22 80 443 53/udp 30000-32767".to_owned();
        assert_eq!(read(example.split_once("```").unwrap().0), (Some(ports), Vec::new()));
    }

    #[test]
    fn a_list_is_read_as_people_write_it() {
        for (list, ports) in [
            ("[22, 80, 443, 30000-32767]", "22 80 443 30000-32767"),
            ("443", "443"),
            ("[022, 0080]", "22 80"),
            ("[]", ""),
            ("['22', \"53/udp\", ssh]", "22 53/udp 22/tcp"),
            ("22, 80 443", "22 80 443"),
            ("[30000 - 32767 / udp, 1\u{2013}2]", "30000-32767/udp 1-2"),
            ("\n    - 22   # SSH\n    -\n    - 53/udp", "22 53/udp"),
        ] {
            assert_eq!(read(&format!("firewall:\n  allow: {list}\n")), (Some(ports.to_owned()), Vec::new()), "{list}");
        }
        let trust = Section::read("firewall: {trust: [tailscale0, virbr*]}").policy.unwrap().trust;
        assert_eq!(trust, [Interface::Named("tailscale0".to_owned()), Interface::Prefixed("virbr".to_owned())]);
    }

    #[test]
    fn a_mistake_has_its_line_and_leaves_ssh_open() {
        let text =
            "cluster: {name: 0}\nfirewall:\n  # allow: 0\n  allow:\n    - 80\n    - 0\n    - 22/tpc\n  trust: '*'\n";
        let mistakes = [
            "line 6: firewall.allow: 0 is not a port; write numbers from 1 to 65535",
            "line 7: firewall.allow: 22/tpc has an unknown protocol; write /tcp, /udp or /sctp, or none for TCP and UDP",
            "line 8: firewall.trust: * is not an interface; write a name such as virbr0, or virbr*",
        ];
        assert_eq!(read(text), (Some("80 22/tcp".to_owned()), mistakes.map(str::to_owned).into()));
    }

    #[test]
    fn neither_an_empty_text_nor_a_map_closes_ssh() {
        assert_eq!(read("firewall: {allow: ''}"), (None, Vec::new()));
        let mistake = "line 2: firewall.allow: not a plain list; write 'allow: [22, 53/udp]' or 'trust: [virbr0]'";
        assert_eq!(read("firewall:\n  allow: {tcp: [22]}\n"), (Some("22/tcp".to_owned()), vec![mistake.to_owned()]));
    }

    #[test]
    fn a_section_without_a_readable_list_closes_the_mesh_and_no_port() {
        for (text, start) in [
            ("firewall:\n  alow: [2222]\n", "line 2: firewall.alow: unknown key, expected allow or trust; write "),
            ("\nfirewall: [22]\n", "line 2: firewall: not keys with values; write "),
            ("firewall: flase\n", "line 1: firewall: not keys with values; write "),
            ("firewall: {allow: [22\n", "line "),
        ] {
            let (allow, mistakes) = read(text);
            assert!(allow.is_none() && mistakes.len() == 1 && mistakes[0].starts_with(start), "{text}: {mistakes:?}");
        }
    }
}
