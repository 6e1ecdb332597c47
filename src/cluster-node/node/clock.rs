//! Stores the time on disk, so that a host without a working RTC does not boot with a time in the past. Otherwise the
//! WireGuard peers would reject its handshakes as replays, and certificates would not be valid yet. Also records the
//! source of the clock's time, which decides the weight of this clock in a comparison with the peers' clocks.

use nix::time::clock_gettime;
use std::env;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::OnceLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use log::{info, warn};
use nix::sys::time::TimeSpec;
use nix::time::{ClockId, clock_settime};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::Paths;
use crate::files::json::JsonFile;
use crate::files::{self, Location};
use base::{Time, UnixTime};
use cluster::clocks::{ESTABLISHED_SECS, Reading, Source};
use cluster::reconciler::{CLOCK_STEP_SECS, Now};
use mesh::peers::Observed;
use sys::clock::{MIN_UNIX_SECONDS, is_synchronized, local};
use sys::process;

/// Interval between writes of the time: short enough to lose little at a power failure, long enough to spare flash
/// storage.
const STORE_INTERVAL: Duration = Duration::from_secs(300);

/// A stored time more than ten years after the build of this program is ignored: the clock that wrote it was wrong.
const MAX_AFTER_BUILD: Duration = Duration::from_secs(10 * 31_556_952);

/// The largest difference between two local times, and so the largest error of an RTC that keeps local time.
const MAX_ZONE_OFFSET: Duration = Duration::from_hours(26);

/// The earliest plausible time. A clock that shows an earlier time was never set.
const EARLIEST: UnixTime = UnixTime::from_secs(MIN_UNIX_SECONDS);

/// The boot time is the wall clock minus the uptime. If it changes by this much, the clock was set.
const MIN_STEP: Duration = Duration::from_secs(CLOCK_STEP_SECS);

/// The last step of the clock in this boot: the content of `/run/cluster-os/clock.json`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
struct LastStep {
    /// Where the new time came from.
    source: Source,
    /// The boot time according to the clock after the step.
    #[serde(with = "base::time::seconds")]
    boot_time: UnixTime,
    /// The time that was set.
    #[serde(with = "base::time::seconds")]
    to: UnixTime,
    /// How far [`restore`] has set the clock ahead of a hardware clock that may be right.
    #[serde(rename = "lead_secs", with = "base::time::seconds")]
    lead: Duration,
}

const LAST_STEP: JsonFile<LastStep> = JsonFile::volatile(Paths::clock_json).written_by(serde_json::to_string);

impl LastStep {
    /// Reads the step; `None` if there was none, or if another program has set the clock since.
    fn read(paths: &Paths) -> Option<LastStep> {
        let step = LAST_STEP.intact(paths)?;
        // chronyd slews the clock, which has no effect on the boot time.
        (step.boot_time.abs_diff(boot_time()) < MIN_STEP).then_some(step)
    }

    fn write(paths: &Paths, source: Source, lead: Duration) {
        let path = paths.clock_json();
        let step = LastStep { source, boot_time: boot_time(), to: unix_time(), lead };
        if let Err(error) = LAST_STEP.write(paths, &step) {
            warn!("unable to write {}: {error}; the peers take this clock for a hardware clock", path.display());
        }
    }

    /// The time to store when the clock shows `now`. If the hardware clock is right, [`restore`] has set the clock
    /// ahead by `lead`. So the stored time stays at `to` until the hardware clock has caught up. Otherwise every later
    /// boot would inherit the error.
    fn time_to_store(self, now: UnixTime) -> UnixTime {
        let without_lead = now - self.lead;
        let earliest = self.to.min(now);
        without_lead.max(earliest)
    }
}

fn boot_time() -> UnixTime {
    unix_time() - uptime().since(Time::ZERO)
}

/// How far a step from `from` to `to` puts the clock ahead of the hardware clock. Zero if the hardware clock must be
/// wrong: it is before the build time, or further behind than a time zone can explain.
fn lead(from: UnixTime, to: UnixTime, built: Option<UnixTime>) -> Duration {
    let lead = to.since(from);
    let hardware_may_be_right = from >= built.unwrap_or(EARLIEST) && lead <= MAX_ZONE_OFFSET;
    if hardware_may_be_right { lead } else { Duration::ZERO }
}

/// The present state of this host's clock.
pub fn reading(paths: &Paths) -> Reading {
    let source_without_step = if check_present(unix_time()).is_ok() { Source::Hardware } else { Source::Guess };
    let recorded = LastStep::read(paths).map_or(source_without_step, |step| step.source);
    let source = if is_synchronized() { Source::Server } else { recorded };
    let now = clocks();
    Reading { unix_ms: now.unix().millis(), source, is_established: uptime() >= Time::from_secs(ESTABLISHED_SECS) }
}

/// Rejects a time that cannot be the present one for this program.
fn check_present(time: UnixTime) -> base::Result<()> {
    if time < built().unwrap_or(EARLIEST) {
        return Err("that is before this program was built".into());
    }
    check_plausible(time, built())
}

/// Sets the clock to `to_ms` since 1970, also back. Fails for a time that cannot be the present one.
pub fn step(to_ms: u64) -> io::Result<()> {
    check_present(UnixTime::from_secs(to_ms / 1000)).map_err(io::Error::other)?;
    set_clock(Duration::from_millis(to_ms))
}

/// Records that the clock has just been set from `source`. The stored time is replaced at once: if the old one is
/// ahead, the next boot would set the clock forward to it.
pub fn record_step(paths: &Paths, source: Source) {
    LastStep::write(paths, source, Duration::ZERO);
    if let Err(message) = store_time(paths) {
        warn!("{message}");
    }
}

/// Records that no time server keeps the clock right any more.
pub fn lose_server(paths: &Paths) {
    if LastStep::read(paths).is_some_and(|step| step.source == Source::Server) {
        LastStep::write(paths, Source::Hardware, Duration::ZERO);
    }
}

/// Corrects WireGuard's handshake times after the clock was set forward. The kernel stores the time that the clock
/// showed at the handshake, so live sessions would otherwise look expired.
#[derive(Default)]
pub struct HandshakeTimeCorrection {
    /// The boot time according to the clock.
    boot_time: Option<UnixTime>,
    /// Handshake times up to this one predate the clock step, and `offset` is added to them.
    before: UnixTime,
    offset: Duration,
}

impl HandshakeTimeCorrection {
    /// Converts the handshake times of a device to the present setting of the clock.
    pub fn correct(&mut self, observed: &mut Observed, now: UnixTime, uptime: Time) {
        let boot_time = now - uptime.since(Time::ZERO);
        let last = self.boot_time.unwrap_or(boot_time);
        self.boot_time = Some(boot_time);
        if last.abs_diff(boot_time) >= MIN_STEP {
            self.offset = boot_time.since(last);
            self.before = now - self.offset;
        }
        for at in observed.peers.iter_mut().filter_map(|peer| peer.handshake.as_mut()) {
            if *at <= self.before {
                *at += self.offset;
            }
        }
    }
}

/// Writes the time to disk while the node runs.
pub struct TimeStore {
    paths: Paths,
    /// When the next write is due; `None` until the node is up for the first time.
    due: Option<Instant>,
    /// What the clock showed at the last write.
    written_at: UnixTime,
}

impl TimeStore {
    /// Creates a store that has not written yet.
    pub fn new(paths: &Paths) -> TimeStore {
        TimeStore { paths: paths.clone(), due: None, written_at: UnixTime::EPOCH }
    }

    /// Writes the time if the last write is at least `STORE_INTERVAL` ago, or if the clock was set back: the next boot
    /// would restore the wrong time. Called while the node is up.
    pub fn store_if_due(&mut self) {
        if self.due.is_none_or(|due| due <= Instant::now()) || unix_time() < self.written_at {
            self.due = Some(Instant::now() + STORE_INTERVAL);
            self.write();
        }
    }

    /// Writes the time when the agent exits, but only if the node was up.
    pub fn store_at_exit(&mut self) {
        if self.due.is_some() {
            self.write();
        }
    }

    fn write(&mut self) {
        self.written_at = unix_time();
        let paths = self.paths.clone();
        files::writer::write(paths.clock(), move || store_time(&paths));
    }
}

/// Writes the present time, unless the clock is implausible. The error is a line for the log.
fn store_time(paths: &Paths) -> Result<(), String> {
    let path = paths.clock();
    let now = unix_time();
    let now = LastStep::read(paths).map_or(now, |step| step.time_to_store(now));
    if check_plausible(now, built()).is_err() {
        return Ok(());
    }

    files::replace(&path, &text(now), false, Location::State).map_err(|error| {
        format!(
            "unable to store the time in {}: {error}; a host without a hardware clock starts with an earlier time",
            path.display()
        )
    })
}

/// Sets the host's clock forward to the stored time or to the build time of this program, whichever is later. Never
/// sets it back. A failure is only logged: when this node returns, the other nodes recreate their WireGuard peer for
/// it.
pub fn restore(paths: &Paths) {
    // The unit `time` may have set the clock already, from a better source.
    if LastStep::read(paths).is_some_and(|step| step.source != Source::Guess) {
        return;
    }
    // If the agent has run in this boot, a clock that is behind the stored time has been corrected since.
    if is_synchronized() || paths.peers_json().exists() {
        return;
    }

    let path = paths.clock();
    let stored = read_stored(&path).unwrap_or_else(|cause| {
        warn!("unable to use the time in {}: {cause}; it is ignored, and written again", path.display());
        None
    });

    let now = unix_time();
    let Some((to, why)) = correction_target(now, stored, built()) else { return };
    let from = date(now);
    let then = date(to);
    match set_clock(to.since(UnixTime::EPOCH)) {
        Ok(()) => {
            info!("the clock was behind: it is set forward from {from} to {then}, {why}");
            LastStep::write(paths, Source::Guess, lead(now, to, built()));
        }
        Err(cause) => warn!(
            "unable to set the clock forward from {from} to {then}, {why}: {cause}; set it on the host, or other nodes may not hear this one \
             at once"
        ),
    }
}

/// Reads the stored time; `None` if there is no file.
fn read_stored(path: &Path) -> base::Result<Option<UnixTime>> {
    let Some(text) = files::read(path).map_err(base::Error::new)? else { return Ok(None) };
    read(&text, built()).map(Some)
}

/// The time to which the clock must be set forward, with the reason; `None` if the clock is not behind.
fn correction_target(
    now: UnixTime,
    stored: Option<UnixTime>,
    built: Option<UnixTime>,
) -> Option<(UnixTime, &'static str)> {
    let stored = stored.map(|stored| (stored, "when this node was up last"));
    let built = built.map(|built| (built, "when this program was built"));
    let (latest, why) = [stored, built].into_iter().flatten().max_by_key(|(time, _)| *time)?;
    if latest > now { Some((latest, why)) } else { None }
}

/// Parses a stored time. Fails if it is damaged or implausible.
pub fn read(text: &str, built: Option<UnixTime>) -> base::Result<UnixTime> {
    let digits = text.strip_suffix('\n').filter(|digits| digits.bytes().all(|byte| byte.is_ascii_digit()));
    let seconds =
        digits.and_then(|digits| digits.parse().ok()).ok_or("it is damaged: not a number of seconds since 1970")?;
    let time = UnixTime::from_secs(seconds);
    check_plausible(time, built).map(|()| time)
}

/// The content of the file: seconds since 1970.
fn text(time: UnixTime) -> String {
    format!("{}\n", time.secs())
}

/// Rejects a time more than ten years after the build. Since [`restore`] only sets the clock forward, a wrong time that
/// was stored once would otherwise stay for ever.
fn check_plausible(time: UnixTime, built: Option<UnixTime>) -> base::Result<()> {
    let built = built.unwrap_or(EARLIEST).max(EARLIEST);
    if time > built + MAX_AFTER_BUILD {
        base::bail!("{} seconds since 1970 are more than ten years after this program was built", time.secs());
    }
    Ok(())
}

/// The date of the sources.
static SOURCE_TIME: OnceLock<UnixTime> = OnceLock::new();

/// Sets the date of the sources, if the build knows it. The program passes it in, so that a new commit does not rebuild
/// this crate.
pub fn set_source_time(seconds: Option<&str>) {
    if let Some(seconds) = seconds.and_then(|text| text.parse().ok()) {
        SOURCE_TIME.get_or_init(|| UnixTime::from_secs(seconds));
    }
}

/// The build time of this program: the date of its sources. `None` if the build did not know it.
fn built() -> Option<UnixTime> {
    SOURCE_TIME.get().copied()
}

/// Sets the clock. Fails in a container: its clock belongs to the host and to all other containers.
fn set_clock(to: Duration) -> io::Result<()> {
    let initial = process::is_in_initial_namespace("self").unwrap_or(false);
    if !initial || env::var_os("container").is_some() {
        return Err(io::Error::other("this is a container, and the clock is its host's"));
    }
    clock_settime(ClockId::CLOCK_REALTIME, TimeSpec::from_duration(to)).map_err(|errno| match errno {
        nix::Error::EPERM => io::Error::new(ErrorKind::PermissionDenied, "permission denied (CAP_SYS_TIME is missing)"),
        errno => errno.into(),
    })
}

/// Formats a time as local date and time, for log messages.
pub fn date(time: UnixTime) -> String {
    let [year, month, day, hour, minute, second] = local(i64::try_from(time.secs()).unwrap_or(i64::MAX));
    format!("{year}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}")
}

/// Reads both clocks. A clock that shows a time before 1970 counts as 0.
pub fn clocks() -> Now {
    let millis = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
    let boot = clock_gettime(ClockId::CLOCK_BOOTTIME).map_or(0, |time| millis(time.into()));
    let unix = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, millis);
    Now::from_millis(boot, unix)
}

/// The wall clock in whole seconds, as files store it. A time before 1970 counts as 1970.
pub fn unix_time() -> UnixTime {
    UnixTime::from_secs(SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |span| span.as_secs()))
}

/// The time since the boot in whole seconds, as files store it.
pub fn uptime() -> Time {
    Time::from_secs(clock_gettime(ClockId::CLOCK_BOOTTIME).map_or(0, |time| time.tv_sec().try_into().unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{
        EARLIEST, HandshakeTimeCorrection, LastStep, MAX_AFTER_BUILD, Source, check_plausible, correction_target, lead,
        read, text,
    };
    use base::{Time, UnixTime};
    use mesh::peers::{Observed, ObservedPeer, WgKey};
    use mesh::{Psk, endpoints};

    const NOW: u64 = 1_800_000_000;
    const DAY: u64 = 86_400;

    fn at(seconds: u64) -> UnixTime {
        UnixTime::from_secs(seconds)
    }

    #[test]
    fn the_clock_is_only_set_forward_to_the_later_of_stored_time_and_build_time() {
        let up = "when this node was up last";
        let built = "when this program was built";

        for (stored, source, expected) in [
            (None, None, None),
            (Some(NOW), Some(NOW), None),
            (Some(NOW - 1), Some(NOW - DAY), None),
            (Some(NOW + 1), None, Some((NOW + 1, up))),
            (Some(NOW + DAY), Some(NOW + 1), Some((NOW + DAY, up))),
            (Some(NOW - DAY), Some(NOW + 1), Some((NOW + 1, built))),
            (None, Some(NOW + DAY), Some((NOW + DAY, built))),
        ] {
            let expected = expected.map(|(to, why)| (at(to), why));
            assert_eq!(correction_target(at(NOW), stored.map(at), source.map(at)), expected, "{stored:?} {source:?}");
        }

        // A host without a hardware clock starts in 1970.
        assert_eq!(correction_target(at(0), Some(at(NOW)), Some(at(NOW - DAY))), Some((at(NOW), up)));
    }

    /// Reboots a host once a day, which takes a minute, and returns the error of its clock at each boot.
    fn errors_at_boot(mut stored: u64, hardware_clock: impl Fn(u64) -> u64) -> Vec<i64> {
        let built = Some(at(NOW - DAY));
        let boot = |real: u64| {
            let from = at(hardware_clock(real));
            let to = correction_target(from, Some(at(stored)), built).map_or(from, |(to, _)| to);
            let step = LastStep { source: Source::Guess, boot_time: to, to, lead: lead(from, to, built) };
            stored = step.time_to_store(at(to.secs() + DAY - 60)).secs();
            to.secs().cast_signed() - real.cast_signed()
        };
        (0..3).map(|day| NOW + day * DAY).map(boot).collect()
    }

    #[test]
    fn a_stored_time_that_is_hours_ahead_is_not_inherited_for_good() {
        assert_eq!(errors_at_boot(NOW + 7200, |real| real), [7200, 0, 0]);
        // Without a hardware clock only the downtime is lost.
        assert_eq!(errors_at_boot(NOW, |_| 0), [0, -60, -120]);
    }

    #[test]
    fn a_session_stays_live_when_the_clock_is_set_forward() {
        let peer = ObservedPeer {
            key: WgKey([1; 32]),
            endpoint: None,
            allowed: Vec::new(),
            keepalive: 0,
            psk: Psk::none(),
            handshake: None,
            rx: 0,
            tx: 0,
        };

        let mut forward = HandshakeTimeCorrection::default();
        let mut is_live = |handshake: u64, now: u64, since_boot: u64| {
            let peers = vec![ObservedPeer { handshake: Some(at(handshake)), ..peer.clone() }];
            let mut observed = Observed { peers, ..Observed::default() };
            forward.correct(&mut observed, at(now), Time::from_secs(since_boot));
            endpoints::has_live_session(&observed.peers[0], at(now))
        };

        assert!(is_live(NOW, NOW + 10, 10));
        for since_boot in [20, endpoints::SESSION_TIMEOUT_SECS] {
            assert!(is_live(NOW, NOW + DAY + since_boot, since_boot), "{since_boot}");
        }
        assert!(!is_live(NOW, NOW + DAY + endpoints::SESSION_TIMEOUT_SECS + 1, endpoints::SESSION_TIMEOUT_SECS + 1));
        assert!(is_live(NOW + DAY + 200, NOW + DAY + 210, 210), "a handshake after the step must not be shifted");
        // The clock is set back again.
        assert!(is_live(NOW + 220, NOW + 230, 230));
    }

    #[test]
    fn what_is_written_is_read_and_what_is_damaged_is_refused() {
        assert_eq!(read(&text(at(NOW)), None), Ok(at(NOW)));
        assert_eq!(read("0\n", None), Ok(at(0)));
        let damaged = Err("it is damaged: not a number of seconds since 1970".into());
        for text in
            ["", "\n", "1800000000", "1800000000\n\n", "18000x0000\n", "-1\n", "+1\n", " 1\n", "99999999999999999999\n"]
        {
            assert_eq!(read(text, None), damaged, "{text:?}");
        }
    }

    #[test]
    fn a_time_more_than_ten_years_after_the_build_is_rejected() {
        for built in [None, Some(at(0)), Some(EARLIEST)] {
            assert_eq!(check_plausible(EARLIEST + MAX_AFTER_BUILD, built), Ok(()));
            assert!(check_plausible(EARLIEST + MAX_AFTER_BUILD + Duration::from_secs(1), built).is_err());
        }
        assert_eq!(check_plausible(at(NOW) + MAX_AFTER_BUILD, Some(at(NOW))), Ok(()));
        let message = "4294967295 seconds since 1970 are more than ten years after this program was built";
        assert_eq!(read("4294967295\n", Some(at(NOW))), Err(message.into()));
        assert!(read(&text(at(u64::MAX)), Some(at(NOW))).is_err());
    }
}
