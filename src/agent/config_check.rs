//! `node-agent config`: validates node.yaml, and prints the values that the appliance's boot scripts need.

use serde::Deserialize;
use serde::de::IgnoredAny;

use super::config::{self, Config, read};
use super::firewall::Section;
use super::login::Login;
use super::network::Settings;
use super::paths::Paths;
use super::{Failure, environment, files, node, print_text};

/// The only key that `--name` parses, so that an error elsewhere in the file does not lose the node name.
#[derive(Default, Deserialize)]
#[serde(default)]
struct NameOnly {
    discovery: Option<Discovery>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Discovery {
    node_name: Option<String>,
}

/// The only key that `--k3s` parses.
#[derive(Default, Deserialize)]
#[serde(default)]
struct RolesOnly {
    roles: Option<Roles>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Roles {
    k3s: Option<bool>,
}

/// What `node-agent config` prints of node.yaml.
pub enum Query {
    /// The result of the validation, and the logins and ports that the file allows.
    Summary,
    /// The name of the node.
    Name,
    /// Whether k3s runs on this node.
    K3s,
    /// The SSH keys that may log in.
    SshKeys,
    /// The hash of the password for a login.
    PasswordHash,
}

/// Prints the requested value of node.yaml, if that value is valid. Then fails with every error in the file.
pub fn check(paths: &Paths, part: Query) -> Result<(), Failure> {
    let path = paths.node_yaml();
    let text = files::read(&path).map_err(|error| node::unreadable(&path, &error, "correct it"))?;
    let missing = text.is_none();
    let text = text.as_deref().map_or("", String::as_str);
    let (login, _) = Login::read(text);
    match part {
        Query::Summary => {}
        Query::Name => {
            if let Some(name) = configured_name(text, std::env::var("NODE_NAME").ok()) {
                print_text(&(name + "\n"))?;
            }
        }
        Query::K3s => print_text(if runs_k3s(text) { "true\n" } else { "false\n" })?,
        Query::SshKeys => login.keys.iter().try_for_each(|key| print_text(&format!("{key}\n")))?,
        Query::PasswordHash => {
            login.password_hash.iter().try_for_each(|hash| print_text(&format!("{}\n", hash.as_str())))?
        }
    }
    let mistakes = mistakes(text);
    if !mistakes.is_empty() {
        return Err(Failure::configuration(config::error_message(&path, &mistakes)));
    }
    match part {
        Query::Summary if missing => {
            print_text(&format!("{}: no such file; the environment and the defaults apply\n", path.display()))
        }
        Query::Summary => print_text(&format!(
            "{}: no mistakes\n{}{}",
            path.display(),
            login.described(),
            Section::read(text).described()
        )),
        _ => Ok(()),
    }
}

/// The name in the variable NODE_NAME, or else in node.yaml.
fn configured_name(text: &str, variable: Option<String>) -> Option<String> {
    let mut config = Config::default();
    // An invalid value changes nothing.
    let _ = environment::apply(&mut config, |name| variable.clone().filter(|_| name == "NODE_NAME"));
    let in_file = || read::<NameOnly>(text).ok()?.discovery?.node_name;
    config.discovery.node_name.or_else(in_file).filter(|name| config::name(name).is_ok())
}

/// Whether node.yaml says that k3s runs on this node.
fn runs_k3s(text: &str) -> bool {
    read::<RolesOnly>(text).ok().and_then(|file| file.roles?.k3s).unwrap_or_default()
}

/// Maximum number of unknown keys and type errors that are reported. The text is parsed once for each.
const MAX_PARSE_ERRORS: usize = 20;

/// Returns every error in the text of node.yaml, with its line number.
fn mistakes(text: &str) -> Vec<String> {
    let mut all = Vec::new();
    let mut rest = text.to_owned();
    loop {
        match Config::parse(&rest) {
            Ok(config) => {
                all.extend(config.mistakes().into_iter().map(|mistake| with_line_number(text, mistake)));
                break;
            }
            Err(cause) => {
                let next = without_invalid_key(&rest, &cause);
                all.push(cause);
                match next {
                    Some(next) if all.len() < MAX_PARSE_ERRORS => rest = next,
                    _ => break,
                }
            }
        }
    }
    let sections = [Settings::read(text).err().unwrap_or_default(), Login::read(text).1, Section::read(text).mistakes];
    for mistake in sections.concat() {
        if !all.contains(&mistake) {
            all.push(mistake);
        }
    }
    all
}

/// Blanks the key that an error of the form `line N, ...` refers to, and the lines nested below it. The other lines
/// keep their numbers. Returns `None` if the text is not valid YAML, because its structure is then unknown.
fn without_invalid_key(text: &str, mistake: &str) -> Option<String> {
    read::<IgnoredAny>(text).ok()?;
    let number: usize = mistake.strip_prefix("line ")?.split_once(',')?.0.parse().ok()?;
    let indent = |line: &str| line.len() - line.trim_start().len();
    let own = indent(text.lines().nth(number.checked_sub(1)?)?);
    let is_below = |line: &str| line.trim().is_empty() || indent(line) > own;
    let end = number + text.lines().skip(number).take_while(|line| is_below(line)).count();
    let kept = text.lines().enumerate().map(|(at, line)| if (number - 1..end).contains(&at) { "" } else { line });
    Some(kept.collect::<Vec<_>>().join("\n"))
}

/// Adds the line number to an error of the form `SECTION.KEY: CAUSE`.
fn with_line_number(text: &str, mistake: String) -> String {
    let line =
        mistake.split_once(": ").and_then(|(key_path, _)| key_path.split_once('.')).and_then(|(section, key)| {
            let mut lines = text.lines().enumerate().skip_while(|(_, line)| !line.starts_with(section));
            lines.find(|(_, line)| line.contains(&format!("{key}:"))).map(|(before, _)| before + 1)
        });
    line.map_or_else(|| mistake.clone(), |line| format!("line {line}: {mistake}"))
}

#[cfg(test)]
mod tests {
    use super::{configured_name, mistakes, runs_k3s};

    #[test]
    fn the_name_is_read_from_a_file_with_other_mistakes() {
        for (text, name) in [
            ("discovery:\n  lan: true\n  node_name: kitchen   # a comment\n", Some("kitchen")),
            ("discovery: {node_name: \"node-2\", bind_prot: 1}\n", Some("node-2")),
            ("discovery:\n  # node_name: kitchen\n", None),
            ("discovery:\n  node_name: my kitchen\n", None),
            ("discovery:\n  node_name:\n", None),
            ("discovery: [", None),
            ("", None),
        ] {
            assert_eq!(configured_name(text, None).as_deref(), name, "{text}");
        }
        let text = "discovery: {node_name: kitchen}";
        assert_eq!(configured_name(text, Some("cellar".to_owned())).as_deref(), Some("cellar"));
        assert_eq!(configured_name(text, Some("a b".to_owned())).as_deref(), Some("kitchen"));
    }

    #[test]
    fn k3s_runs_only_if_the_file_says_so() {
        for (text, runs) in [
            ("roles: {k3s: true}\ndiscovery: {bind_prot: 1}\n", true),
            ("roles:\n  k3s: false\n", false),
            ("roles:\n", false),
            ("k3s: {ignore: [kmsg]}\n", false),
            ("", false),
        ] {
            assert_eq!(runs_k3s(text), runs, "{text}");
        }
    }

    #[test]
    fn every_mistake_has_its_line() {
        let text = "discovery:\n  lan: true\n  node_name: my kitchen\nnetworking: {listen_port: 0}\nnetwork:\n  address: 10.0.0.7\n";
        assert_eq!(
            mistakes(text),
            [
                "line 4: networking.listen_port: 0 is not a port",
                "line 3: discovery.node_name: \"my kitchen\" is not a node name: 1 to 63 letters, digits, '-' or '.'",
                "line 6: address: 10.0.0.7 has no prefix: write 10.0.0.7/24 if the netmask is 255.255.255.0, or /32 if it is 255.255.255.255",
            ]
        );
        let text = "discovery:\n  nodename: a\n  bind_port: many\n  expect: 99\nclutser:\n  auth_key: b\nnetworking: {mtu: big}\n";
        let starts = [
            "line 2, column 3: unknown field `nodename`, ",
            "line 3, column 14: not a number from 0 to 65535",
            "line 5, column 1: unknown field `clutser`, ",
            "line 7, column 19: not a whole number",
            "line 4: discovery.expect: 99 is not between 1 and 9",
        ];
        let found = mistakes(text);
        assert!(found.len() == starts.len(), "{found:?}");
        assert!(found.iter().zip(starts).all(|(mistake, start)| mistake.starts_with(start)), "{found:?}");
        assert_eq!(mistakes(&(0..50).map(|n| format!("key{n}:\n")).collect::<String>()).len(), super::MAX_PARSE_ERRORS);
        assert_eq!(mistakes("cluster:\n auth_key: \"x\n"), ["line 2, column 12: unclosed quote"]);
        assert_eq!(mistakes("network: {address: 10.0.0.7/24}\n"), Vec::<String>::new());
        let advice = "not the hash of a password; write password_hash with what 'openssl passwd -6' prints";
        assert_eq!(mistakes("login: {password_hash: x}\n"), [format!("line 1: login.password_hash: {advice}")]);
    }
}
