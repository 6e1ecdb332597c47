//! `firewall:` of node.yaml.
//!
//! A mistake neither opens a port nor locks the owner out: the valid entries apply, and SSH stays open.

use serde_json::Value;

use crate::Invalid;
use crate::document::Kind;
use crate::reader::{Field, Reader};
use crate::value::parts;
use base::suggest::nearest;
use mesh::firewall::Policy;
use mesh::firewall::SSH_PORT;
use mesh::firewall::ports::Ports;
use mesh::firewall::rule::Interface;

/// The key that opens the API. It is not in this section, where 0.4.1 would take it for a mistake after a rollback.
pub const OPEN_API: &str = "roles.capabilities.open_api";

/// Maximum length of an interface name: the kernel's IFNAMSIZ without the NUL byte.
const MAX_INTERFACE_BYTES: usize = 15;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Firewall {
    /// The valid part of the section; `None` if the firewall is disabled.
    pub policy: Option<Policy>,
}

impl Default for Firewall {
    fn default() -> Firewall {
        Firewall { policy: Some(Policy::default()) }
    }
}

impl Firewall {
    /// Whether `allow` is set, and lacks the port of SSH.
    pub fn closes_ssh(&self) -> bool {
        self.policy.as_ref().is_some_and(|policy| policy.allow.is_some() && !policy.lists(SSH_PORT))
    }

    /// The firewall for a section with a syntax error. The section may be a list of ports, so only SSH is open.
    pub(super) fn unreadable() -> Firewall {
        Firewall { policy: Some(Policy { allow: Some(vec![Ports::SSH]), ..Policy::default() }) }
    }

    pub(super) fn read(reader: &mut Reader, root: &Field) -> Firewall {
        let mut firewall = Firewall::read_section(reader, &root.child("firewall"));
        if reader.count() > 0
            && let Some(policy @ Policy { allow: None, .. }) = &mut firewall.policy
            && let Some(field) = misplaced_list(root)
        {
            policy.allow = Some(list(&mut Reader::default(), &field, str::parse::<Ports>).unwrap_or_default());
            policy.open_ssh();
        }
        firewall
    }

    fn read_section(reader: &mut Reader, section: &Field) -> Firewall {
        // The keys are registered even if the section is empty, so that an `allow` which has lost its indentation
        // counts as misplaced.
        let known = ["allow", "trust"];
        reader.know(&known);

        match section.to_value() {
            Some(Value::Object(_)) => {}
            Some(Value::Bool(false)) => return Firewall { policy: None },
            Some(Value::String(word)) if word.eq_ignore_ascii_case("false") || word == "off" => {
                return Firewall { policy: None };
            }
            None | Some(Value::Bool(true)) => return Firewall::default(),
            Some(Value::String(word)) if word.eq_ignore_ascii_case("true") || word == "on" => {
                return Firewall::default();
            }
            Some(_) => {
                let remedy = "write 'firewall: {allow: [22, 443]}', or 'firewall: false'";
                reader.report(section, Invalid::new("not keys with values", remedy));
                return Firewall::default();
            }
        }

        let before = reader.count();
        let keys = reader.fields(section, &known);
        let allow = list(reader, &keys.get("allow"), str::parse::<Ports>);
        let trust = list(reader, &keys.get("trust"), interface).unwrap_or_default();

        let mut policy = Policy { allow, trust, ..Policy::default() };
        if lacks_value(&keys.get("allow")) {
            policy.allow = Some(vec![Ports::SSH]);
        }
        if reader.count() > before {
            policy.open_ssh();
        }
        Firewall { policy: Some(policy) }
    }
}

/// Whether the key is written, but has no value. That is what remains of a list whose last entry is commented out, or of
/// an unset variable in a template.
pub(super) fn lacks_value(field: &Field) -> bool {
    field.line.is_some() && (field.node.is_none() || field.scalar().is_some_and(|text| text.trim().is_empty()))
}

/// The list of ports that the owner has probably meant as `firewall.allow`, in a file that has mistakes: the key may be
/// missing, misspelt, or wrongly indented, and so may the section.
fn misplaced_list<'a>(root: &Field<'a>) -> Option<Field<'a>> {
    let children = |field: &Field<'a>| Vec::from_iter(field.entries().iter().map(|entry| field.child(&entry.key)));
    let near = |field: &Field<'a>, keys: &[&str]| {
        let entry = field.entries().iter().find(|entry| nearest(&entry.key, keys.iter().copied()).is_some());
        entry.map(|entry| field.child(&entry.key))
    };
    let section = near(root, &["firewall"]).unwrap_or_else(|| root.child("firewall"));
    if section.entries().is_empty() && section.items().iter().filter_map(Field::scalar).any(has_ports) {
        return Some(section);
    }
    if let Some(list) = near(&section, &["allow", "ports", "open"]) {
        return Some(list);
    }

    // These maps take any key.
    let is_free = |field: &Field| ["logging", "roles.capabilities", "k3s.server", "k3s.agent"].contains(&&*field.key);
    let mut fields = vec![root.clone()];
    while let Some(field) = fields.pop() {
        if field.child("allow").line.is_some() {
            return Some(field.child("allow"));
        }
        fields.extend(children(&field).into_iter().filter(|child| !is_free(child)));
    }
    None
}

fn has_ports(text: &str) -> bool {
    split_entries(text).iter().any(|entry| entry.parse::<Ports>().is_ok())
}

/// The valid entries of a list, which may also be written as one value or as one text with commas; `None` if the key
/// has no value.
fn list<T, E: std::fmt::Display>(
    reader: &mut Reader,
    field: &Field,
    parse: fn(&str) -> Result<T, E>,
) -> Option<Vec<T>> {
    if field.node.is_none() || lacks_value(field) {
        return None;
    }

    let mut valid = Vec::new();
    for item in field.items() {
        let entries = match item.node.map(|node| &node.kind) {
            None | Some(Kind::Null) => Vec::new(),
            // The parser of YAML takes a number with a leading zero for a float, which prints without a fraction.
            Some(Kind::Scalar(_, Some(Value::Number(number)))) => number.as_f64().iter().map(f64::to_string).collect(),
            Some(Kind::Scalar(text, _)) => split_entries(text),
            Some(Kind::List(_) | Kind::Map(_)) => {
                let remedy = "write 'allow: [22, 53/udp]' or 'trust: [virbr0]'";
                reader.report(&item, Invalid::new("not a plain list", remedy));
                continue;
            }
        };

        for entry in entries {
            match parse(&entry) {
                Ok(parsed) => valid.push(parsed),
                Err(cause) => reader.report(&item, format!("{entry} {cause}")),
            }
        }
    }

    Some(valid)
}

/// Splits a text at commas and blanks, except at blanks around the dash of a range or the slash of a protocol.
fn split_entries(text: &str) -> Vec<String> {
    let mut entries: Vec<String> = Vec::new();
    for group in text.replace('\u{2013}', "-").split([',', '\n']) {
        let mut of_group: Vec<String> = Vec::new();
        for part in parts(group) {
            let is_continuation = part == "-" || part.starts_with('/');
            match of_group.last_mut() {
                Some(last) if is_continuation || last.ends_with(['-', '/']) => last.push_str(&part),
                _ => of_group.push(part),
            }
        }
        entries.append(&mut of_group);
    }
    entries
}

fn interface(text: &str) -> Result<Interface, &'static str> {
    let name = text.trim_suffix('*');
    let fits = |letter: char| letter.is_ascii_alphanumeric() || "-_.@".contains(letter);
    let is_name = name.len() <= MAX_INTERFACE_BYTES && name.chars().all(fits) && name.contains(char::is_alphabetic);
    if is_name {
        Ok(Interface::pattern(text))
    } else {
        Err("is not an interface; write a name such as virbr0, or virbr*")
    }
}

#[cfg(test)]
mod tests {
    use super::Firewall;
    use crate::{NodeYaml, Part};
    use mesh::firewall::Policy;
    use mesh::firewall::rule::Interface;

    fn section(text: &str) -> (Firewall, Vec<String>) {
        let file = NodeYaml::parse(text.as_bytes());
        (file.firewall.clone(), file.mistakes_in(Part::Firewall).iter().map(ToString::to_string).collect())
    }

    /// The allowed ports, and the mistakes.
    fn read(text: &str) -> (Option<String>, Vec<String>) {
        let (Firewall { policy }, mistakes) = section(text);
        let allow = policy.expect("the firewall is on").allow;
        (allow.map(|all| all.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")), mistakes)
    }

    #[test]
    fn only_false_switches_the_firewall_off() {
        for text in ["firewall: false", "firewall: off", "firewall: no", "firewall: 'false'", "firewall: False"] {
            assert_eq!(section(text), (Firewall { policy: None }, Vec::new()), "{text}");
        }
        for text in ["", "# none\n", "cluster: {}", "firewall:", "firewall: true", "firewall: {}"] {
            assert_eq!(section(text), (Firewall { policy: Some(Policy::default()) }, Vec::new()), "{text}");
        }
    }

    #[test]
    fn the_template_of_the_disk_and_the_example_of_the_docs_allow_ssh() {
        let template = include_str!("../../../images/appliance/disk/config/node.yaml");
        assert_eq!(read(template), (Some("22".to_owned()), Vec::new()));

        let (_, example) = include_str!("../../docs/guide/firewall.md").split_once("```yaml\n").unwrap();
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

        let trust = section("firewall: {trust: [tailscale0, virbr*]}").0.policy.unwrap().trust;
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
        for text in ["firewall: {allow: ''}", "firewall:\n  allow:\n    #- 80\n"] {
            assert_eq!(read(text), (Some("22/tcp".to_owned()), Vec::new()), "{text}");
            assert_eq!(NodeYaml::parse(text.as_bytes()).warnings.len(), 1, "{text}");
        }
        let mistake = "line 2: firewall.allow: not a plain list; write 'allow: [22, 53/udp]' or 'trust: [virbr0]'";
        assert_eq!(read("firewall:\n  allow: {tcp: [22]}\n"), (Some("22/tcp".to_owned()), vec![mistake.to_owned()]));
    }

    #[test]
    fn a_misspelt_or_misplaced_list_still_closes_the_other_ports() {
        for text in [
            "firewall:\n  alow: [2222]\n",
            "firewall: {ports: [2222]}\n",
            "Firewall: {Allow: [2222]}\n",
            "firewall: [2222]\n",
            "firewall: 2222\n",
            "firewal:\n  allow: [2222]\n",
            "firewall:\nallow: [2222]\n",
            "networking:\n  firewall:\n    allow: [2222]\n",
            "networking:\n#firewall:\n  allow: [2222]\n",
        ] {
            assert_eq!(read(text).0.as_deref(), Some("2222 22/tcp"), "{text}");
            assert!(NodeYaml::parse(text.as_bytes()).mistakes.iter().any(crate::Mistake::invalidates), "{text}");
        }
    }

    #[test]
    fn an_unreadable_section_leaves_only_ssh_open() {
        for text in
            ["firewall:\n  allow: [22, 443\n", "cluster:\n  name: \"a\nfirewall: {allow: [80]}\n  region: b\"\n"]
        {
            assert_eq!(read(text).0.as_deref(), Some("22/tcp"), "{text}");
            assert!(!NodeYaml::parse(text.as_bytes()).is_empty, "{text}");
        }
    }

    #[test]
    fn a_mistake_closes_no_port_if_the_owner_has_written_no_list() {
        let no_yaml = "a: [\n".repeat(50);
        for text in ["firewall: flase", "firewall: {trust: '*'}", "mtu: 1\nlogging: {allow: 1}", "roles: [", &no_yaml] {
            assert_eq!(read(text).0, None, "{text}");
        }
    }
}
