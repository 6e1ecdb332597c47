//! `backup:`, in both of its [forms](crate::forms).
//!
//! Released versions accept any value below `roles.capabilities`, so a mistake there is only a warning. A mistake in
//! this section never keeps a node from starting, but it stops the backups: a default in place of a mistyped
//! retention would delete snapshots.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use serde_json::{Map, Value};

use crate::reader::{Field, Fields, Reader};
use crate::url::Url;
use crate::{Config, Invalid, Mistake, disks, placeholders, value};
use base::text::number;
use units::jobs::Schedule;

/// The name of the section, at the top level and below `roles.capabilities`.
pub const KEY: &str = "backup";
const KEYS: [&str; 10] = [
    "to",
    "password",
    "env",
    "schedule",
    "disks",
    "exclude",
    "upload_limit",
    "keep_daily",
    "keep_weekly",
    "keep_monthly",
];
const DEFAULT_SCHEDULE: &str = "0 2 * * *";
const MAX_KEPT: usize = 1000;
/// The prefixes of the variables that `backup.env` may not set: they would redirect restic, or the run sets them
/// itself.
const RESERVED_VARIABLES: [&str; 6] = ["RESTIC_PASSWORD", "RESTIC_REPOSITORY", "LD_", "PATH", "HOME", "TMPDIR"];

/// The units of `backup.upload_limit`, in bytes a second. A bare `M` could mean bits or bytes.
const RATE_UNITS: [(&str, u64); 12] = [
    ("kbit", 125),
    ("kbps", 125),
    ("Mbit", 125_000),
    ("Mbps", 125_000),
    ("Gbit", 125_000_000),
    ("Gbps", 125_000_000),
    ("kB", 1000),
    ("KB", 1000),
    ("MB", 1_000_000),
    ("GB", 1_000_000_000),
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
];

/// The settings of backups. Most are secrets, so there is no `Debug`.
#[derive(Clone, PartialEq, Eq)]
pub struct Backup {
    pub to: Destination,
    /// The password of the repositories.
    pub password: String,
    /// Further variables for restic.
    pub env: BTreeMap<String, String>,
    /// When a backup begins, in local time.
    pub schedule: Schedule,
    /// The further directories that are saved.
    pub disks: Vec<String>,
    /// What is not saved.
    pub exclude: Vec<Exclusion>,
    /// The highest rate of the upload, in KiB a second.
    pub upload_limit: Option<u64>,
    /// Which backups stay.
    pub retention: Retention,
}

/// An entry of `backup.exclude`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Exclusion {
    /// An absolute path.
    Path(PathBuf),
    /// A path within the volume of the claim `NAMESPACE/CLAIM`. It is empty for the whole volume.
    Claim { name: String, inner: PathBuf },
}

impl Exclusion {
    fn parse(text: &str) -> Result<Exclusion, Invalid> {
        let invalid = |cause: &str| {
            Invalid::new(cause, "write a whole path such as /mnt/media/films, or a claim such as default/metrics")
        };
        let text = text.trim();
        let parts = Vec::from_iter(text.split('/').filter(|part| !matches!(*part, "" | ".")));
        if text.contains(['*', '?']) {
            return Err(invalid("it takes no patterns"));
        }
        if text.contains(char::is_control) || parts.contains(&"..") {
            return Err(invalid("it has '..' or a control character"));
        }

        let is_of_kubernetes =
            |name: &str| name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.'));
        match parts.as_slice() {
            [_, ..] if text.starts_with('/') => Ok(Exclusion::Path(format!("/{}", parts.join("/")).into())),
            [namespace, claim, inner @ ..] if is_of_kubernetes(namespace) && is_of_kubernetes(claim) => {
                Ok(Exclusion::Claim { name: format!("{namespace}/{claim}"), inner: inner.iter().collect() })
            }
            _ => Err(invalid("neither a directory nor a claim")),
        }
    }
}

impl fmt::Display for Exclusion {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Exclusion::Path(path) => write!(out, "{}", path.display()),
            Exclusion::Claim { name, inner } if inner.is_empty() => write!(out, "{name}"),
            Exclusion::Claim { name, inner } => write!(out, "{name}/{}", inner.display()),
        }
    }
}

/// For how many days, weeks and months the last backup stays. A period without a backup does not count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// `keep_daily`
    pub days: usize,
    /// `keep_weekly`
    pub weeks: usize,
    /// `keep_monthly`
    pub months: usize,
}

/// `backup.to`, without a slash at its end.
#[derive(Clone, PartialEq, Eq)]
pub enum Destination {
    /// `s3:...` or `rest:...`, which may have a password.
    Http(String),
    /// A server of SFTP.
    Sftp {
        /// The whole setting.
        location: String,
        /// `USER@HOST`
        login: String,
        /// The port of SSH.
        port: u16,
    },
    /// An absolute path.
    Directory(String),
}

impl Destination {
    /// The repository of a node, in restic's syntax. Each node has its own, so that nodes never compete for a lock.
    pub fn repository(&self, node: &str) -> String {
        let location = match self {
            Destination::Http(location) | Destination::Sftp { location, .. } => location,
            Destination::Directory(path) => path,
        };
        format!("{location}/{node}")
    }

    /// The password in its URL, as it is written.
    pub fn password(&self) -> Option<&str> {
        let Destination::Http(location) = self else { return None };
        Some(credentials(location)?.split_once(':')?.1)
    }

    fn parse(text: &str) -> Result<Destination, Invalid> {
        let text = text.trim().trim_end_matches('/');
        let is_http = |url: &str| url.starts_with("http://") || url.starts_with("https://");
        let invalid = |cause: &str, example: &str| Invalid::new(cause, format!("write one such as {example}"));

        match text.split_once(':') {
            _ if text.contains(char::is_control) => Err("it has a control character".into()),
            _ if text.starts_with('/') && !text.split('/').any(|part| part == "..") => {
                Ok(Destination::Directory(text.to_owned()))
            }
            Some(("rest", url)) if is_http(url) && credentials(url).is_some_and(|it| !is_escaped(it)) => {
                Err(Invalid::new(
                    "its user or password has a character that a URL cannot have",
                    "write each as %XX, such as % as %25, and a space as %20",
                ))
            }
            Some(("rest", url)) if is_http(url) && !url.contains(['?', '#', ' ']) => {
                // restic converts an international host name, which `Url` refuses.
                Url::parse(&url.replace(|letter: char| !letter.is_ascii(), "x"))?;
                Ok(Destination::Http(text.to_owned()))
            }
            Some(("rest", _)) => Err(invalid("not the URL of a REST server", "rest:https://HOST:8000")),
            Some(("s3", url)) if has_bucket(url) => Ok(Destination::Http(text.to_owned())),
            Some(("s3", _)) => Err(invalid("it lacks the server or the bucket", "s3:https://HOST/BUCKET")),
            Some(("sftp", rest)) => Destination::sftp(text, rest).ok_or_else(|| {
                invalid("not an address for SFTP", "sftp:USER@HOST:/PATH or sftp://USER@HOST:PORT//PATH")
            }),
            _ => Err(Invalid::new(
                "not a backup destination",
                "begin it with s3:, rest: or sftp:, or write a whole path",
            )),
        }
    }

    /// Parses an SFTP destination. The login becomes a word of a command, so it may have only the characters of names.
    fn sftp(location: &str, rest: &str) -> Option<Destination> {
        let (login, port) = if let Some(url) = rest.strip_prefix("//") {
            let (server, _) = url.split_once('/')?;
            server.split_once(':').unwrap_or((server, "22"))
        } else {
            let (login, path) = rest.split_once(':')?;
            if path.is_empty() {
                return None;
            }
            (login, "22")
        };

        let (user, host) = login.split_once('@')?;
        if !is_name(user) || !is_name(host) {
            return None;
        }
        let port = number(port).filter(|port| *port > 0)?;
        Some(Destination::Sftp { location: location.to_owned(), login: login.to_owned(), port })
    }
}

/// Whether a path follows the server in `[SCHEME://]SERVER/BUCKET`.
fn has_bucket(url: &str) -> bool {
    let without_scheme = url.rsplit("//").next().unwrap_or_default();
    without_scheme.contains('/')
}

/// Whether `name` can be a user or a host, and cannot be taken for an option.
fn is_name(name: &str) -> bool {
    name.starts_with(|first: char| first != '-')
        && name.chars().all(|letter| letter.is_ascii_alphanumeric() || "._-".contains(letter))
}

/// `USER:PASSWORD` of a URL.
fn credentials(url: &str) -> Option<&str> {
    let authority = url.split_once("://")?.1.split('/').next()?;
    Some(authority.rsplit_once('@')?.0)
}

/// Whether Go's URL parser, which restic uses, accepts these credentials. Its error message would show them.
fn is_escaped(credentials: &str) -> bool {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "-._:~!$&'()*+,;=%@".contains(letter);
    let is_escape = |rest: &str| rest.get(..2).is_some_and(|digits| digits.chars().all(|it| it.is_ascii_hexdigit()));
    credentials.chars().all(is_allowed) && credentials.split('%').skip(1).all(is_escape)
}

impl Config {
    /// The settings of backups; `None` without `backup.to`.
    ///
    /// # Errors
    /// The mistakes of the section. They have no line.
    pub fn backup(&self) -> Result<Option<Backup>, Vec<Mistake>> {
        let stored = self.roles.capabilities.as_ref().and_then(|all| all.get(KEY)?.as_object());
        let Some(section) = stored.filter(|section| is_set(section, "to")) else { return Ok(None) };

        let (backup, mut mistakes) = parse(section);
        if !is_set(section, "password") {
            mistakes.push(("password", Invalid::new("missing", "make one with 'head -c 24 /dev/urandom | base64'")));
        }
        // A placeholder as the password is no mistake here, because a repository with that password must stay readable.
        if section.get("to").and_then(Value::as_str).is_some_and(|to| placeholders::is_in("backup.to", to)) {
            mistakes.push(("to", placeholders::invalid()));
        }

        if mistakes.is_empty() {
            return Ok(backup);
        }
        Err(without_lines(mistakes))
    }

    /// The settings of a copy on another node, which is the repository `to`. It has what a backup has.
    ///
    /// # Errors
    /// The mistakes of `backup.disks` and `backup.exclude`.
    pub fn copy(&self, to: &str, password: &str, retention: Retention) -> Result<Backup, Vec<Mistake>> {
        let stored = self.roles.capabilities.as_ref().and_then(|all| all.get(KEY)?.as_object());
        let mut section = stored.cloned().unwrap_or_default();
        let destination = section.get("to").and_then(Value::as_str).and_then(|to| Destination::parse(to).ok());
        section.retain(|key, _| key == "disks" || key == "exclude");
        section.extend([("to".to_owned(), to.into()), ("password".to_owned(), password.into())]);

        match parse(&section) {
            (Some(mut copy), mistakes) if mistakes.is_empty() => {
                if let Some(Destination::Directory(backups)) = destination {
                    copy.exclude.push(Exclusion::Path(backups.into()));
                }
                Ok(Backup { retention, ..copy })
            }
            (_, mistakes) => Err(without_lines(mistakes)),
        }
    }
}

fn without_lines(mistakes: Vec<(&str, Invalid)>) -> Vec<Mistake> {
    mistakes.into_iter().map(|(key, invalid)| Mistake::new(None, &format!("{KEY}.{key}"), invalid)).collect()
}

fn is_set(section: &Map<String, Value>, key: &str) -> bool {
    section.get(key).is_some_and(|value| !value.is_null() && value != "")
}

/// Parses the keys of the section, and collects their mistakes.
struct Parser<'a> {
    section: &'a Map<String, Value>,
    mistakes: Vec<(&'static str, Invalid)>,
}

impl Parser<'_> {
    fn value<T>(&mut self, key: &'static str, parse: impl FnOnce(&Value) -> Result<T, Invalid>) -> Option<T> {
        if !is_set(self.section, key) {
            return None;
        }
        match parse(self.section.get(key)?) {
            Ok(parsed) => Some(parsed),
            Err(invalid) => {
                self.mistakes.push((key, invalid));
                None
            }
        }
    }

    fn count(&mut self, key: &'static str, default: usize) -> usize {
        self.value(key, kept_count).unwrap_or(default)
    }
}

fn parse(section: &Map<String, Value>) -> (Option<Backup>, Vec<(&'static str, Invalid)>) {
    let mut parser = Parser { section, mistakes: Vec::new() };
    let to = parser.value("to", |value| Destination::parse(text(value)?));
    let password = parser.value("password", |value| text(value).map(str::to_owned));
    let env = parser.value("env", variables).unwrap_or_default();
    let schedule = parser
        .value("schedule", |value| parse_schedule(text(value)?))
        .or_else(|| parse_schedule(DEFAULT_SCHEDULE).ok());
    let disks = parser.value("disks", mount_points).unwrap_or_default();
    let exclude = parser.value("exclude", exclusions).unwrap_or_default();
    let upload_limit = parser.value("upload_limit", |value| kib_per_second(text(value)?));
    let retention = Retention {
        days: parser.count("keep_daily", 7),
        weeks: parser.count("keep_weekly", 4),
        months: parser.count("keep_monthly", 6),
    };

    let backup = match (to, password, schedule) {
        (Some(to), Some(password), Some(schedule)) => {
            Some(Backup { to, password, env, schedule, disks, exclude, upload_limit, retention })
        }
        _ => None,
    };
    (backup, parser.mistakes)
}

fn text(value: &Value) -> Result<&str, Invalid> {
    let text = value.as_str().filter(|text| !text.contains('\0'));
    text.ok_or_else(|| Invalid::new("not a text", "write one value, without brackets"))
}

fn kept_count(value: &Value) -> Result<usize, Invalid> {
    let count = number::<usize>(text(value)?).filter(|count| *count <= MAX_KEPT);
    count.ok_or_else(|| format!("not a whole number from 0 to {MAX_KEPT}").into())
}

fn parse_schedule(text: &str) -> Result<Schedule, Invalid> {
    Schedule::parse(text).map_err(|(cause, _)| {
        Invalid::new(cause, format!("write \"MINUTE HOUR DAY MONTH WEEKDAY\", such as \"{DEFAULT_SCHEDULE}\""))
    })
}

fn variables(value: &Value) -> Result<BTreeMap<String, String>, Invalid> {
    let entries = value.as_object().ok_or_else(malformed_variables)?;
    entries.iter().map(|(name, value)| variable(name, value)).collect()
}

/// Validates one entry of `backup.env`.
fn variable(name: &str, value: &Value) -> Result<(String, String), Invalid> {
    if name.is_empty() || !name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_') {
        return Err(malformed_variables());
    }
    if let Some(start) = RESERVED_VARIABLES.iter().find(|start| name.starts_with(**start)) {
        return Err(Invalid::new(format!("the backup sets {start}* itself"), "remove that variable"));
    }
    let value = text(value).map_err(|_| malformed_variables())?;
    Ok((name.to_owned(), value.to_owned()))
}

fn malformed_variables() -> Invalid {
    Invalid::new("not variables with values", "write a line 'NAME: VALUE' for each")
}

fn mount_points(value: &Value) -> Result<Vec<String>, Invalid> {
    match value {
        Value::Array(items) => items.iter().map(|item| disks::mount_point(text(item)?)).collect(),
        one => value::parts(text(one)?).iter().map(|part| disks::mount_point(part)).collect(),
    }
}

/// A path may have spaces, so a single text is a single entry.
fn exclusions(value: &Value) -> Result<Vec<Exclusion>, Invalid> {
    match value {
        Value::Array(items) => items.iter().map(|item| Exclusion::parse(text(item)?)).collect(),
        Value::String(one) if one.contains(',') || one.contains(" /") => {
            Err(Invalid::new("it may be one path or several", "write a list, such as [/mnt/films, default/metrics]"))
        }
        one => Ok(vec![Exclusion::parse(text(one)?)?]),
    }
}

/// Parses a rate such as `20Mbit` or `2.5 MB/s`.
fn kib_per_second(text: &str) -> Result<u64, Invalid> {
    let invalid = |cause: &str| Invalid::new(cause, "write bits or bytes a second, such as 20Mbit or 2.5MB");
    let rate = text.trim().trim_end_matches("/s");
    let (amount, unit) = rate.split_at(rate.find(|it: char| !it.is_ascii_digit() && it != '.').unwrap_or(rate.len()));

    // Only the case tells a `b` of bits from a `B` of bytes.
    let unit = unit.trim_start();
    let is_meant = |name: &str| name == unit || (name.len() == "kbit".len() && name.eq_ignore_ascii_case(unit));
    let known = RATE_UNITS.iter().find(|(name, _)| is_meant(name));
    let (Ok(amount), Some((_, bytes))) = (amount.parse::<f64>(), known) else {
        return Err(invalid("not a number with a unit that tells bits from bytes"));
    };

    match (amount * *bytes as f64 / 1024.0) as u64 {
        0 => Err(Invalid::new("less than 1KiB a second", "raise it, or remove the key for no limit")),
        kib => Ok(kib.min(u32::MAX.into())),
    }
}

/// A value in which each scalar is its text, so that a password such as `007` stays as it is written.
fn as_text(field: &Field) -> Value {
    match (field.scalar(), field.to_value()) {
        (Some(text), _) => text.into(),
        (None, Some(Value::Array(_))) => field.items().iter().map(as_text).collect(),
        (None, Some(_)) => field.entries().iter().map(|it| (it.key.clone(), as_text(&field.child(&it.key)))).collect(),
        (None, None) => Value::Null,
    }
}

/// Checks one form of the section, and returns its values.
fn read_form(reader: &mut Reader, form: &Field) -> Map<String, Value> {
    let keys = reader.fields(form, &KEYS);
    let written = KEYS.into_iter().map(|key| (key.to_owned(), as_text(&keys.get(key))));
    let values: Map<String, Value> = written.filter(|(_, value)| !value.is_null()).collect();

    let (_, mistakes) = parse(&values);
    for (key, invalid) in mistakes {
        reader.report(&keys.get(key), invalid);
    }
    values
}

/// Reads the section, and returns the warnings about its stored form. Each key at the top level takes precedence.
pub(crate) fn read(reader: &mut Reader, sections: &Fields, config: &mut Config) -> Vec<Mistake> {
    let mut lenient = Reader::new(Vec::new());
    let mut values = read_form(&mut lenient, &sections.get("roles").child("capabilities").child(KEY));
    values.extend(read_form(reader, &sections.get(KEY)));

    if !values.is_empty() {
        config.roles.set_capability(KEY, values.into());
    }
    lenient.finish()
}

#[cfg(test)]
mod tests {
    use super::{Backup, Destination};
    use crate::shared_config::Layer;
    use crate::{NodeYaml, joined};

    const KEY: &str = "cluster: {auth_key: a2tra2tra2tra2tra2tra2tra2tra2tra2tra2tra2s=}\n";

    fn settings(content: &[u8]) -> Backup {
        NodeYaml::parse(content).config.backup().map_err(|all| joined(&all)).unwrap().unwrap()
    }

    #[test]
    fn a_secret_stays_as_it_is_written_in_each_form() {
        for secret in ["007", "1.10", "0x1F", "no", "True", "1e3", "12", "'a: #b'", "' ä '"] {
            let written = format!("backup: {{to: /mnt/a, password: {secret}, env: {{A: {secret}}}, keep_daily: 3}}\n");
            let rewritten = NodeYaml::parse(written.as_bytes()).config.text().unwrap();

            for stored in [written.as_bytes(), rewritten.as_bytes()] {
                let Backup { password, env, retention, .. } = settings(stored);
                assert_eq!([password.as_str(), env["A"].as_str()], [secret.trim_matches('\''); 2]);
                assert_eq!(retention.days, 3);
            }
        }
    }

    #[test]
    fn a_mistake_shows_no_secret_and_stops_only_the_backups() {
        for line in [
            "to: secret",
            "to: rest:secret",
            "to: s3:https://secret",
            "to: rest:http://u:1%secret@a",
            "to: rest:http://u:secret^@a",
            "to: rest:http://u:secret/1@a",
            "to: 'sftp:-oSecret@host:/a'",
            "to: 'sftp:secret a@host:/a'",
            "password: [secret]",
            "env: A=secret",
            "env: {A=secret}",
            "env: {RESTIC_PASSWORD: secret}",
            "schedule: nightly",
            "disks: [/etc]",
            "exclude: ['*.tmp']",
            "exclude: [films]",
            "exclude: [/]",
            "exclude: [/data/../etc]",
            "exclude: /data/a /data/b",
            "upload_limit: 10",
            "upload_limit: 10M",
            "upload_limit: 10Mb",
            "upload_limit: 0Mbit",
            "keep_monthly: 2y",
        ] {
            let stored = "roles: {capabilities: {backup: {to: /mnt/a, password: a}}}";
            let file = NodeYaml::parse(format!("{KEY}backup:\n  {line}\n{stored}").as_bytes());
            let text = joined(&file.mistakes);

            assert!(text.starts_with("line 3: backup."), "{line}: {text}");
            assert!(!text.contains("ecret"), "{line}: {text}");
            assert!(file.is_bootable(), "{line}");
            assert!(file.config.backup().is_err(), "{line}");
        }

        assert!(NodeYaml::parse(b"backup: {to: /mnt/a}").config.backup().is_err());
    }

    #[test]
    fn an_unrelated_value_in_the_stored_form_is_only_a_warning_and_yields_to_cluster_yaml() {
        for former in ["true", "nas", "[a]", "{enabled: true}", "{schedule: nightly}"] {
            let own = format!("{KEY}roles: {{capabilities: {{backup: {former}}}}}\n");
            let file = NodeYaml::parse(own.as_bytes());
            assert_eq!(file.mistakes, [], "{former}");
            assert_eq!(file.warnings.len(), 1, "{former}");
            assert!(file.config.backup() == Ok(None));

            let merged = Layer::new("backup: {to: /mnt/a, password: b}").below(own.as_bytes()).unwrap();
            assert!(NodeYaml::parse(&merged).config.backup() != Ok(None), "{former}");
        }
    }

    #[test]
    fn a_placeholder_counts_as_missing_and_yields_to_cluster_yaml() {
        let own =
            "backup: {to: 's3:https://a/YOUR-BUCKET', password: YOUR PASSWORD}\nalerts: {url: 'http://a/YOUR-TOPIC'}\n";
        let stored = format!("{KEY}roles:\n  capabilities:\n    {}", own.replace('\n', "\n    "));
        let own = format!("{KEY}{own}");
        let config = NodeYaml::parse(own.as_bytes()).config;
        assert!(config.backup().is_err());
        assert_eq!(config.alerts().url, None);

        let shared = Layer::new("backup: {to: /mnt/a, password: b}\nalerts: {url: 'http://a/b'}");
        for own in [own, stored] {
            let merged = shared.below(own.as_bytes()).unwrap();
            assert_eq!(settings(&merged).password, "b");
            assert!(NodeYaml::parse(&merged).config.alerts().url.is_some());
        }
    }

    #[test]
    fn exclusions_and_rates_are_normalised() {
        let with = |line: &str| settings(format!("backup:\n  to: /mnt/a\n  password: a\n  {line}\n").as_bytes());

        let exclude = with("exclude: [/mnt//old films/, default/db, default/db/./tmp/]").exclude;
        let shown = Vec::from_iter(exclude.iter().map(ToString::to_string));
        assert_eq!(shown, ["/mnt/old films", "default/db", "default/db/tmp"]);

        for (rate, kib) in [("20Mbit", 2441), ("20 mbps", 2441), ("2.5 MB/s", 2441), ("1MiB", 1024), ("9kbit/s", 1)] {
            assert_eq!(with(&format!("upload_limit: {rate}")).upload_limit, Some(kib), "{rate}");
        }
    }

    #[test]
    fn each_node_has_its_own_repository() {
        for (to, repository) in [
            ("s3:https://a/bucket/", "s3:https://a/bucket/n1"),
            ("rest:http://u:p@a:8000", "rest:http://u:p@a:8000/n1"),
            ("rest:http://u:p%25@a/me@b", "rest:http://u:p%25@a/me@b/n1"),
            ("rest:http://a:8000/me@b", "rest:http://a:8000/me@b/n1"),
            ("rest:https://bücher.example/<ä>", "rest:https://bücher.example/<ä>/n1"),
            ("rest:http://[fe80::1%25eth0]:8000", "rest:http://[fe80::1%25eth0]:8000/n1"),
            ("sftp:u@a:backups", "sftp:u@a:backups/n1"),
            ("sftp://u@a:23//b", "sftp://u@a:23//b/n1"),
        ] {
            assert_eq!(Destination::parse(to).unwrap().repository("n1"), repository);
        }
    }
}
