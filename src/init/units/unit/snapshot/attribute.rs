//! The keys for the attributes of a process, in one table: how a snapshot stores each, and how two tables are compared.

use super::codec::{Codec, Record, record};
use crate::unit::machine::state::StopSettings;
use crate::unit::table::attributes::{Attributes, Directory, EnvFile, Limit, UserOrGroup};
use crate::unit::table::cgroup::Setting;

/// One of these keys.
pub struct Attribute {
    /// The key in the unit table; `cgroup` stands for all keys that limit a cgroup.
    pub key: &'static str,
    /// Whether the key differs between two units.
    pub differs: fn(&Attributes, &Attributes) -> bool,
}

/// Lists the entries in the syntax of `record!`: `optional` is for an `Option`, and `defaulted` for a value that is
/// left out if it is the default. The first key of each is also the key in the unit table.
macro_rules! attributes {
    ($($field:ident: $how:ident $key:literal $($more:literal)*,)*) => {
        /// All these keys, in the order of the list of keys.
        pub const ATTRIBUTES: &[Attribute] =
            &[$(Attribute { key: $key, differs: |old, new| old.$field != new.$field }),*];

        record! {
            Attributes { $($field: $how $key $($more)*,)* }
        }
    };
}

attributes! {
    env_file: optional "env-file",
    clear_env: defaulted "clear-env",
    pass_env: scalars "pass-env" "name",
    user: optional "user",
    group: optional "group",
    groups: optional "groups",
    umask: defaulted "umask",
    cwd: defaulted "cwd",
    nice: defaulted "nice",
    oom_score_adj: defaulted "oom-score-adj",
    rlimits: list "rlimits",
    capabilities: defaulted "capabilities",
    no_new_privileges: defaulted "no-new-privileges",
    secrets: pairs "secrets" "name" "path",
    folders: list "folders",
    pid_file: defaulted "pid-file",
    cgroup: list "cgroup",
}

record! {
    StopSettings {
        stop: command "stop",
        stop_signal: required "stop-signal",
        finish: command "finish",
        env: pairs "env" "name" "value",
        attributes: flat,
    }
    EnvFile { path: required "path", optional: defaulted "optional", }
    Directory { path: required "path", mode: defaulted "mode", }
    Limit { resource: required "resource", soft: required "soft", hard: required "hard", }
    Setting { knob: required "key", text: required "text", }
}

/// Stored as a number or as a name.
impl Record for UserOrGroup {
    fn visit(&mut self, codec: &mut Codec<'_>) {
        let (mut number, mut name) = match self {
            UserOrGroup::Number(number) => (Some(*number), None),
            UserOrGroup::Name(name) => (None, Some(name.clone())),
        };
        codec.defaulted("number", &mut number);
        codec.defaulted("name", &mut name);
        match (number, name) {
            (_, Some(name)) => *self = UserOrGroup::Name(name),
            (Some(number), None) => *self = UserOrGroup::Number(number),
            (None, None) => codec.refuse(|of| format!("a user or group of {of} has neither number nor name")),
        }
    }
}

impl Record for Vec<UserOrGroup> {
    fn visit(&mut self, codec: &mut Codec<'_>) {
        codec.list("of", self);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::unit::machine::state::StopSettings;
    use crate::unit::parse_table;
    use crate::unit::snapshot::codec::{Codec, parse};

    #[test]
    fn every_attribute_survives_a_round_trip() {
        let text = r#"
            [unit.all]
            exec = ["a"]
            stop = ["b", "two words", "\"\\\u001b"]
            finish = ["c"]
            stop-signal = "INT"
            env = { A = "1", "b.c" = "" }
            env-file = "/etc/default/all?"
            clear-env = true
            pass-env = ["LANG", "TZ"]
            user = "www"
            group = 33
            groups = ["tty", 44]
            umask = "0077"
            cwd = "/srv"
            nice = -5
            oom-score-adj = 100
            rlimits = { nofile = 1024, core = "0:unlimited" }
            capabilities = ["NET_BIND_SERVICE"]
            no-new-privileges = true
            pid-file = "/run/all.pid"
            secrets = { PASSWORD = "/run/secrets/db", TOKEN = "/run/token" }
            folders = ["/run/all", { path = "/run/own", mode = "0700" }]
            memory-max = "512M"
            io-weight = 50
            [unit.none]
            exec = ["a"]
            groups = []
        "#;
        let table = parse_table(&[("t".to_owned(), text.to_owned())]).unwrap();

        for unit in &table.units {
            let mut stop_settings = StopSettings::of(unit);
            let mut written = String::new();
            stop_settings.visit(&mut Codec::write(&mut written, &table));
            assert_eq!(stop_settings, StopSettings::of(unit), "writing changes nothing");
            assert_eq!(parse(&written, &table), Ok(stop_settings), "{written}");
        }
    }
}
