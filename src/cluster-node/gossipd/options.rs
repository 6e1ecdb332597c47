//! Parses the command line and the configuration files.
//!
//! Options have Go's format: `-name=VALUE` or `-name VALUE`, with one dash or two. They override the files, whatever
//! their order.

use std::ffi::OsString;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use serde_json::Value;
use zeroize::Zeroizing;

use crate::settings::{SETTINGS, Setting, Settings, ValueKind};
use crate::{files, manual};
use base::Context;
use base::drop_in::{self, DropIn};
use base::logging::reason;

/// Size limit of a configuration file.
const MAX_CONFIG_BYTES: u64 = 1 << 20;

/// The action that the arguments request.
#[derive(Debug)]
pub enum Invocation {
    /// Print the version, and exit.
    Version,
    /// Run with these settings.
    Run(Box<Settings>),
    /// Print this text, and exit.
    Print(String),
}

/// An error in the arguments or files.
#[derive(Debug, PartialEq, Eq)]
pub enum OptionsError {
    /// In the command line.
    Usage(String),
    /// In a configuration file.
    Config(String),
}

/// An option with its value.
struct Given {
    setting: &'static Setting,
    text: Zeroizing<String>,
}

/// Parses the arguments, without the program's name, and the files that they name.
pub fn parse(arguments: impl Iterator<Item = OsString>) -> Result<Invocation, OptionsError> {
    let mut arguments = arguments.map(|argument| argument.to_string_lossy().into_owned()).peekable();
    let mut given = Vec::new();
    let mut config_files = Vec::new();
    let mut warnings = Vec::new();

    // Allows the same command line as `serf agent`.
    if arguments.peek().is_some_and(|first| first == "agent") {
        arguments.next();
    }

    while let Some(argument) = arguments.next() {
        let Some(flag) = argument.strip_prefix("--").or_else(|| argument.strip_prefix('-')) else {
            return Err(OptionsError::Usage(format!("{argument} is not an option")));
        };
        let (name, value) = match flag.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (flag, None),
        };

        match name {
            "help" | "h" => return Ok(Invocation::Print(manual::help())),
            "man" => return Ok(Invocation::Print(manual::page())),
            "version" => return Ok(Invocation::Version),
            _ => {}
        }

        let setting = SETTINGS.iter().find(|setting| !setting.flag.is_empty() && setting.flag == name);
        let takes_next = setting.is_none_or(|setting| setting.kind != ValueKind::Switch);
        let known = setting.is_some() || matches!(name, "config-file" | "config-dir");
        if !known {
            return Err(OptionsError::Usage(format!("there is no option -{name}")));
        }

        let value = match value {
            Some(value) => value,
            None if takes_next => {
                arguments.next().ok_or_else(|| OptionsError::Usage(format!("-{name} needs a value")))?
            }
            None => "true".to_owned(),
        };

        match setting {
            Some(setting) => given.push(Given { setting, text: Zeroizing::new(value) }),
            // As in Serf, both options take a file or a directory.
            None if fs::metadata(&value).is_ok_and(|found| found.is_dir()) => {
                config_files.extend(config_directory(Path::new(&value), &mut warnings)?);
            }
            None => config_files.push(PathBuf::from(value)),
        }
    }

    let mut settings = Settings { warnings, ..Settings::default() };
    for path in &config_files {
        apply_file(path, &mut settings)?;
    }

    // The values of a list are added to those from the files, as in Serf.
    for Given { setting, text } in given.iter().filter(|given| is_set(given.setting, &given.text)) {
        (setting.set)(&mut settings, text)
            .map_err(|cause| OptionsError::Usage(format!("-{}: {cause}", setting.flag)))?;
    }
    Ok(Invocation::Run(Box::new(settings)))
}

/// The files in a directory whose names end in `.json`, sorted. Warnings about likely misnamed ones are added to
/// `warnings`.
fn config_directory(path: &Path, warnings: &mut Vec<String>) -> Result<Vec<PathBuf>, OptionsError> {
    let unable =
        |error: std::io::Error| OptionsError::Config(format!("unable to read {}: {}", path.display(), reason(&error)));
    let mut files = Vec::new();
    for entry in fs::read_dir(path).map_err(unable)? {
        let entry = entry.map_err(unable)?.path();
        let name = entry.file_name().unwrap_or_default().to_string_lossy().into_owned();
        match DropIn::of(&name, ".json") {
            DropIn::Read => files.push(entry),
            DropIn::Other => {}
            DropIn::Misnamed(right) => warnings.push(drop_in::misnamed(&path.display().to_string(), &name, &right)),
        }
    }
    files.sort();
    Ok(files)
}

/// Applies a configuration file.
fn apply_file(path: &Path, settings: &mut Settings) -> Result<(), OptionsError> {
    let unable = |cause: &str| OptionsError::Config(format!("unable to read {}: {cause}", path.display()));
    let length = fs::metadata(path).map_err(|error| unable(&reason(&error)))?.len();
    if length > MAX_CONFIG_BYTES {
        return Err(unable("it is too long"));
    }
    let bytes = Zeroizing::new(fs::read(path).map_err(|error| unable(&reason(&error)))?);
    let value: Value = files::json(&bytes).map_err(|cause| unable(&cause.to_string()))?;
    apply_keys(&value, settings).map_err(|cause| OptionsError::Config(format!("{}: {cause}", path.display())))
}

/// Applies the keys of a configuration file.
fn apply_keys(value: &Value, settings: &mut Settings) -> base::Result<()> {
    let Value::Object(pairs) = value else { return Err("it is not a JSON object".into()) };
    for (name, value) in pairs {
        // Go ignores the case of keys.
        let setting = SETTINGS.iter().find(|setting| !setting.key.is_empty() && setting.key.eq_ignore_ascii_case(name));
        let setting = setting.ok_or_else(|| format!("there is no key {name}"))?;
        let texts = texts(value, setting.kind).ok_or_else(|| format!("{name}: it has the wrong type"))?;
        for text in texts.iter().filter(|text| is_set(setting, text)) {
            (setting.set)(settings, text).context(name)?;
        }
    }
    Ok(())
}

/// Whether a setting is given. As in Serf, an empty text stands for the default, except for the address of the RPC:
/// there it turns the RPC off.
fn is_set(setting: &Setting, text: &str) -> bool {
    !text.is_empty() || setting.kind != ValueKind::Text || setting.key == "rpc_addr"
}

/// Converts a JSON value to the values of the matching option.
fn texts(value: &Value, kind: ValueKind) -> Option<Vec<Zeroizing<String>>> {
    let texts = match (kind, value) {
        (_, Value::Null) => Vec::new(),
        (ValueKind::Switch, Value::Bool(on)) => vec![on.to_string()],
        (ValueKind::Many, Value::Array(items)) => items.iter().map(scalar).collect::<Option<_>>()?,
        (ValueKind::Section, Value::Object(pairs)) => {
            pairs.iter().map(|(key, value)| section_entry(key, value)).collect::<Option<_>>()?
        }
        (ValueKind::Many, Value::Object(pairs)) => {
            let pair = |(key, value): (&String, &Value)| scalar(value).map(|value| format!("{key}={value}"));
            pairs.iter().map(pair).collect::<Option<_>>()?
        }
        (ValueKind::Text, Value::Object(_) | Value::Bool(_)) => return None,
        (ValueKind::Text, value) => vec![scalar(value)?],
        _ => return None,
    };

    Some(texts.into_iter().map(Zeroizing::new).collect())
}

/// An entry of a [`ValueKind::Section`] as `KEY=VALUE`.
fn section_entry(key: &str, value: &Value) -> Option<String> {
    match value {
        Value::Bool(on) => Some(format!("{key}={on}")),
        value => scalar(value).map(|value| format!("{key}={value}")),
    }
}

/// The text of a JSON string or number.
fn scalar(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        _ => None,
    }
}

/// Prints `text`, and ignores errors.
pub fn print(text: &str) {
    drop(std::io::stdout().lock().write_all(text.as_bytes()));
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::{Invocation, OptionsError, apply_keys, parse};
    use crate::settings::Settings;
    use gossip::rpc::Level;
    use gossip::swim;

    fn parse_line(text: &str) -> Result<Settings, OptionsError> {
        match parse(text.split_whitespace().map(OsString::from))? {
            Invocation::Run(settings) => Ok(*settings),
            Invocation::Print(text) => panic!("{text}"),
            Invocation::Version => panic!("the version"),
        }
    }

    #[test]
    fn flags_are_those_of_serf() {
        let settings = parse_line(
            "agent -node=a -bind 127.0.0.1:7946 --rpc-addr=127.0.0.1:7373 -tag role=web -tag dc=a=b -join x -join y \
             -profile=wan -replay -rejoin=false -retry-interval=2s -log-level=debug -event-handler=user:deploy=./a -protocol 4",
        )
        .unwrap();

        assert_eq!(settings.node.as_str(), "a");
        assert_eq!(settings.bind.as_str(), "127.0.0.1:7946");
        assert_eq!(settings.tags.get("dc").map(String::as_str), Some("a=b"));
        assert_eq!(settings.join.len(), 2);
        assert_eq!(settings.profile, swim::WAN);
        assert_eq!(settings.serf.protocol, 4);
        assert!(settings.replay);
        assert!(!settings.serf.rejoin);
        assert_eq!(settings.log_level, Level::Debug);
        assert_eq!(settings.retry_interval.as_secs(), 2);
        assert_eq!(settings.event_handlers, ["user:deploy=./a"]);

        for (text, cause) in [
            ("-colour=red", "there is no option -colour"),
            ("-node", "-node needs a value"),
            ("x", "x is not an option"),
            ("-tag=x", "-tag: it is not KEY=VALUE"),
            ("-profile=moon", "-profile: it is neither lan, wan nor local"),
        ] {
            assert_eq!(parse_line(text).unwrap_err(), OptionsError::Usage(cause.to_owned()));
        }
    }

    #[test]
    fn a_file_of_serf_is_read() {
        let text = r#"{ "node_name": "node2", "bind": "0.0.0.0:7946", "advertise": "10.0.0.2:7946", "encrypt_key": "AAAA",
            "retry_join": ["10.0.0.1:7946"], "retry_interval": "2s", "rpc_addr": "127.0.0.1:7373", "rpc_auth": "62",
            "tags": { "v": "1" }, "profile": "lan", "log_level": "info", "leave_on_terminate": true, "protocol": 5 }"#;

        let mut settings = Settings::default();
        apply_keys(&serde_json::from_str(text).unwrap(), &mut settings).unwrap();

        assert_eq!(settings.node.as_str(), "node2");
        assert_eq!(settings.retry_join.len(), 1);
        assert_eq!(settings.tags.get("v").map(String::as_str), Some("1"));
        assert!(settings.leave_on_terminate);
        assert_eq!(settings.rpc_auth.as_str(), "62");

        for (text, cause) in [
            (r#"{"nodename": "a"}"#, "there is no key nodename"),
            (r#"{"tags": ["a"]}"#, "tags: it is not KEY=VALUE"),
            (r#"{"bind": true}"#, "bind: it has the wrong type"),
            ("[]", "it is not a JSON object"),
        ] {
            assert_eq!(apply_keys(&serde_json::from_str(text).unwrap(), &mut settings), Err(cause.into()));
        }
    }

    #[test]
    fn each_setting_without_effect_warns_once() {
        let settings = parse_line("-discover=here -syslog -syslog=true").unwrap();
        assert_eq!(
            settings.warnings,
            [
                "unable to find members by mDNS: gossipd does not; name some with -retry-join",
                "unable to log to syslog: gossipd does not; its lines are on standard output",
            ]
        );
        assert!(parse_line("-syslog=false").unwrap().warnings.is_empty());

        let mut settings = Settings::default();
        let text = r#"{"statsd_addr": "10.0.0.1:8125", "statsite_addr": "10.0.0.1:8125", "enable_syslog": false}"#;
        apply_keys(&serde_json::from_str(text).unwrap(), &mut settings).unwrap();
        assert_eq!(settings.warnings, ["unable to send metrics: gossipd has none; 'serf info' shows its counters"]);
    }
}
