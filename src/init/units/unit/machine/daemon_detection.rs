//! Finds the daemon of a service that has forked into the background, and lists the options that keep well-known
//! programs in the foreground.

use std::time::Duration;

use super::backoff::MIN_SUCCESSFUL_RUN;
use super::state::{AfterStop, DownReason, State, Stop, UnitRuntime};
use crate::unit::{ExitReason, Kind, Machine, NotifyFrom, Ready, Unit, UnitId};

/// The name of a program, and the words of `exec` that keep it in the foreground.
const FOREGROUND_OPTIONS: &[(&str, &str)] = &[
    ("apache2", "\"apache2ctl\", \"-D\", \"FOREGROUND\""),
    ("apache2ctl", "\"apache2ctl\", \"-D\", \"FOREGROUND\""),
    ("apachectl", "\"apachectl\", \"-D\", \"FOREGROUND\""),
    ("catalina.sh", "\"catalina.sh\", \"run\""),
    ("chronyd", "\"chronyd\", \"-d\""),
    ("cron", "\"cron\", \"-f\""),
    ("crond", "\"crond\", \"-f\", or \"-n\" where it is cronie's"),
    ("dnsmasq", "\"dnsmasq\", \"-k\""),
    ("dovecot", "\"dovecot\", \"-F\""),
    ("exim", "\"exim\", \"-bdf\""),
    ("haproxy", "no \"-D\", and no \"daemon\" in its configuration"),
    ("httpd", "\"httpd\", \"-D\", \"FOREGROUND\""),
    ("keepalived", "\"keepalived\", \"-n\""),
    ("lighttpd", "\"lighttpd\", \"-D\""),
    ("mariadb", "\"mariadbd\""),
    ("memcached", "no \"-d\""),
    ("mongod", "no \"--fork\", and no \"fork\" in its configuration"),
    ("mysql", "\"mysqld\""),
    ("mysqld", "no \"--daemonize\""),
    ("named", "\"named\", \"-f\""),
    ("nginx", "\"nginx\", \"-g\", \"daemon off;\""),
    ("ntpd", "\"ntpd\", \"-n\""),
    ("openvpn", "no \"--daemon\", and no \"daemon\" in its configuration"),
    ("pg_ctl", "\"postgres\", \"-D\" and its data directory"),
    ("pg_ctlcluster", "add \"--foreground\""),
    ("php-fpm", "\"php-fpm\", \"-F\""),
    ("pm2", "\"pm2-runtime\""),
    ("postfix", "\"postfix\", \"start-fg\""),
    ("postgresql", "\"postgres\", \"-D\" and its data directory"),
    ("redis-server", "\"redis-server\", \"--daemonize\", \"no\""),
    ("rsyslogd", "\"rsyslogd\", \"-n\""),
    ("slapd", "\"slapd\", \"-d\", \"0\""),
    ("smbd", "\"smbd\", \"-F\""),
    ("squid", "\"squid\", \"--foreground\""),
    ("ssh", "\"/usr/sbin/sshd\", \"-D\""),
    ("sshd", "\"sshd\", \"-D\""),
    ("supervisord", "\"supervisord\", \"-n\""),
    ("unbound", "\"unbound\", \"-d\""),
    ("valkey-server", "\"valkey-server\", \"--daemonize\", \"no\""),
    ("vsftpd", "\"vsftpd\", \"-obackground=NO\""),
];

/// The words of a program or script that starts a service and exits: `service NAME start`, `pg_ctl start`,
/// `/srv/app/startup.sh`.
const START_WORDS: [&str; 4] = ["start", "start.sh", "startup", "startup.sh"];

/// A program that daemonizes does so within this time: systemd kills one that takes longer (`Type=forking`).
const MAX_DAEMONIZE_TIME: Duration = Duration::from_secs(90);

/// A process that a main process left behind when it exited with success.
#[derive(Clone, Copy, Debug)]
pub struct Leftover<'a> {
    /// Its `comm`: the first 15 bytes of its program's name.
    pub name: &'a str,
    /// Whether it is in the process group of that main process.
    pub joined: bool,
    /// Whether it has executed a program since it was forked.
    pub execed: bool,
    /// Whether the unit's `pid-file` names it.
    pub in_pid_file: bool,
}

/// The evidence that a process is the service; the strongest is first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Evidence {
    /// The `pid-file` names it.
    PidFile,
    /// `exec` names its program.
    Named,
    /// A program that `exec` names has started it.
    Started,
}

/// How long the main process of a service had run when it exited, and what it may have done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Lifetime {
    /// It exited at once, so it was only a launcher.
    Launcher,
    /// It may have waited until its daemon was ready.
    Waited,
    /// It was the service itself.
    Served,
}

impl UnitRuntime {
    /// Whether the main process has exited after the unit was up, so that its `pid-file` may name a successor.
    pub(crate) fn may_be_replaced(&self, unit: &Unit) -> bool {
        unit.attributes.pid_file.is_some()
            && matches!(
                &self.state,
                State::Stopping(Stop { after_stop: Some(AfterStop { why: DownReason::Ended(_), .. }), .. })
            )
    }

    /// Whether the main process, which has exited, ran so briefly that it may only have started a service.
    pub(crate) fn may_be_launcher(&self) -> bool {
        self.since.since(self.last_start) < MAX_DAEMONIZE_TIME
    }
}

impl Machine {
    /// Decides whether the unit `id`, whose main process has exited by itself, continues as the process `left`.
    ///
    /// A daemon detaches at its start. If a main process exits later, it was the service itself, and has left workers
    /// and sessions behind. Then only a program that it has started as its replacement is the service: nginx is
    /// upgraded like that.
    pub fn continues_as(&self, id: UnitId, left: Leftover<'_>) -> Option<Evidence> {
        let unit = self.unit(id)?;
        let runtime = self.runtime(id)?;
        if left.in_pid_file && runtime.may_be_replaced(unit) {
            return Some(Evidence::PidFile);
        }
        if !matches!(runtime.state, State::Stopping(Stop { ended: Some(ExitReason::Code(0)), .. })) {
            return None;
        }

        if unit.kind == Kind::Oneshot {
            // A process in the group of a oneshot is a job for which the oneshot did not wait, not a service.
            return if left.joined { None } else { exec_evidence(unit, left) };
        }

        let was_up = matches!(
            &runtime.state,
            State::Stopping(Stop { after_stop: Some(AfterStop { why: DownReason::Ended(_), .. }), .. })
        );
        let lifetime = match runtime.since.since(runtime.last_start) {
            // It has reported itself that it is ready, so it was the service.
            _ if was_up && unit.ready == Ready::Notify && unit.notify_from == NotifyFrom::Main => Lifetime::Served,
            ran if ran < MIN_SUCCESSFUL_RUN => Lifetime::Launcher,
            ran if ran < MAX_DAEMONIZE_TIME => Lifetime::Waited,
            _ => Lifetime::Served,
        };
        service_evidence(unit, lifetime, left)
    }
}

/// The evidence that `left` is the daemon of a service, given the lifetime of its main process.
fn service_evidence(unit: &Unit, lifetime: Lifetime, left: Leftover<'_>) -> Option<Evidence> {
    match (lifetime, exec_evidence(unit, left)) {
        // Any process in the group qualifies, such as one that a script has started with `&`. That excludes a helper
        // such as gpg-agent, which has its own session.
        (Lifetime::Launcher, None) if left.joined => Some(Evidence::Started),
        // This includes the intermediate child of a double fork, which is still in the group.
        (Lifetime::Launcher | Lifetime::Waited, evidence) => evidence,
        (Lifetime::Served, Some(Evidence::Named)) if left.joined && left.execed => Some(Evidence::Named),
        (Lifetime::Served, _) => None,
    }
}

/// The evidence in `exec` that `left` is the service.
fn exec_evidence(unit: &Unit, left: Leftover<'_>) -> Option<Evidence> {
    // The kernel keeps only 15 bytes of a program's name, so `left.name` is compared as a prefix.
    let is_named = !left.name.is_empty() && exec_words(unit).any(|program| program.starts_with(left.name));
    if is_named {
        Some(Evidence::Named)
    } else if exec_words(unit).any(|word| START_WORDS.contains(&word)) {
        Some(Evidence::Started)
    } else {
        None
    }
}

/// The words of `exec`, without directories. A shell script in `exec` is split into words, too.
fn exec_words(unit: &Unit) -> impl Iterator<Item = &str> {
    let words = unit.exec.iter().flat_map(|word| word.split_ascii_whitespace());
    words.map(|word| word.rsplit('/').next().unwrap_or(word))
}

/// The advice on how to keep the program of `unit` in the foreground.
pub fn advice(unit: &Unit) -> &'static str {
    let mut names = exec_words(unit);
    // In Debian the name contains the version: php-fpm8.2.
    let without_version =
        |name: &str| name.trim_end_matches(|letter: char| letter.is_ascii_digit() || letter == '.').to_owned();
    let find_program =
        |name: &str| FOREGROUND_OPTIONS.iter().find(|(known, _)| *known == name || *known == without_version(name));
    names
        .find_map(find_program)
        .map_or("most programs have an option for that, such as --foreground or --no-daemon", |(_, text)| text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::unit::table::Unit;

    #[test]
    fn a_service_is_known_by_its_program_or_by_what_starts_it() {
        let unit = |argv: &[&str]| Unit::new("web", argv.iter().map(|word| (*word).to_owned()).collect());
        let is_daemon = |unit: &Unit, name| {
            service_evidence(
                unit,
                Lifetime::Waited,
                Leftover { name, joined: false, execed: false, in_pid_file: false },
            )
            .is_some()
        };

        let shell = unit(&["sh", "-c", "exec /usr/sbin/some-long-daemon -x"]);
        assert!(is_daemon(&shell, "some-long-daemo"));
        assert!(is_daemon(&shell, "sh"));
        assert!(!is_daemon(&shell, "ssh"));
        assert!(!is_daemon(&shell, ""));

        for argv in [&["service", "ssh", "start"][..], &["sh", "-c", "pg_ctl -D /data start"], &["/srv/startup.sh"]] {
            assert!(is_daemon(&unit(argv), "postgres"), "{argv:?}");
        }
        assert!(!is_daemon(&unit(&["worker", "--start-at=3", "restart"]), "gpg-agent"));
    }

    #[test]
    fn a_leftover_needs_more_evidence_the_longer_the_main_process_ran() {
        let unit = |argv: &[&str]| Unit::new("web", argv.iter().map(|word| (*word).to_owned()).collect());
        let script = unit(&["/srv/run.sh"]);
        let npm = unit(&["npm", "start"]);
        let sshd = unit(&["/usr/sbin/sshd", "-D"]);

        // The unit, the name of the process, whether it is in the group, whether it has executed a program, and the
        // highest age at which it is the service.
        for (unit, name, joined, execed, until) in [
            (&script, "java", true, true, Some(Lifetime::Launcher)),
            (&script, "run.sh", true, false, Some(Lifetime::Waited)),
            (&script, "gpg-agent", false, true, None),
            (&script, "run.sh", false, false, Some(Lifetime::Waited)),
            (&npm, "esbuild", true, true, Some(Lifetime::Waited)),
            (&sshd, "sshd", false, true, Some(Lifetime::Waited)),
            (&sshd, "sshd", false, false, Some(Lifetime::Waited)),
            // It replaces the main process.
            (&sshd, "sshd", true, true, Some(Lifetime::Served)),
        ] {
            for age in [Lifetime::Launcher, Lifetime::Waited, Lifetime::Served] {
                let found = service_evidence(unit, age, Leftover { name, joined, execed, in_pid_file: false });
                assert_eq!(
                    found.is_some(),
                    until.is_some_and(|until| age <= until),
                    "{name} {joined} {execed} {age:?}"
                );
            }
        }
    }

    #[test]
    fn programs_are_known_by_path_in_a_shell_and_with_a_version() {
        let advice = |argv: &[&str]| advice(&Unit::new("web", argv.iter().map(|word| (*word).to_owned()).collect()));
        for argv in [&["/usr/sbin/nginx"][..], &["sh", "-c", "exec nginx -c /etc/n"], &["service", "nginx", "start"]] {
            assert_eq!(advice(argv), "\"nginx\", \"-g\", \"daemon off;\"");
        }
        assert_eq!(advice(&["php-fpm8.2"]), "\"php-fpm\", \"-F\"");
        assert_eq!(advice(&["apache2"]), "\"apache2ctl\", \"-D\", \"FOREGROUND\"");
        let for_script = advice(&["python3", "/run/d.py"]);
        assert!(for_script.contains("--foreground"), "{for_script:?}");
        assert!(FOREGROUND_OPTIONS.is_sorted_by_key(|(name, _)| *name));
    }
}
