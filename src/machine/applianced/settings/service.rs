//! The unit `node-yaml`: applies the wanted node.yaml, rolls a trial back in time, and repairs from a stick that
//! is plugged in. It is a unit because a change may end the session of the command that has asked for it.

use std::convert::Infallible;
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use log::{info, warn};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};

use super::activation::{self, Awaited};
use super::connections::{Connections, now_ticks};
use super::rollback::{self, TRIAL_MARKER};
use super::{checked_trial, edits, repair, shared_config_copies};
use base::logging::reason;
use node::machine::config_state::{self, Lock};
use node::machine::{appliance_status, shared_config};
use node::{Failure, Paths, clock};
use upkeep::settings::change::{State, Step};

/// The time that the kernel gets to read the partition table of a new disk.
const PARTITION_SCAN_TIME: Duration = Duration::from_secs(1);
/// How often a trial checks whether a slow unit has applied it.
const EFFECT_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Returns only if it fails.
pub fn run(paths: &Paths) -> Result<(), Failure> {
    let Err(error) = serve(paths);
    Err(Failure::internal(format!("unable to apply changes of node.yaml: {}; trying again", reason(&error))))
}

fn serve(paths: &Paths) -> io::Result<Infallible> {
    let events = Inotify::init(InitFlags::IN_CLOEXEC | InitFlags::IN_NONBLOCK)?;
    events.add_watch(&config_state::directory(paths), AddWatchFlags::IN_MOVED_TO)?;
    events.add_watch("/dev", AddWatchFlags::IN_CREATE)?;

    // `Some` while a restarted unit has yet to apply the file on trial. Until it has, a new login does not prove that
    // the change is safe.
    let mut pending: Option<Awaited> = None;
    let mut connections = Connections::default();
    checked_trial::resume(paths)?;

    loop {
        // The owner may have removed a directory, and made it again.
        for directory in edits::WATCHED {
            let changes = AddWatchFlags::IN_CLOSE_WRITE | AddWatchFlags::IN_MOVE | AddWatchFlags::IN_DELETE;
            events.add_watch(&paths.resolve(Path::new(directory)), changes).map(drop).unwrap_or_default();
        }

        // The events are read before the state, so no change is missed.
        while events.read_events().is_ok() {}
        match next_step(paths, &mut connections)? {
            Step::Activate(content, effects) => {
                let units: Vec<_> = effects.iter().flat_map(|effect| effect.units()).copied().collect();
                info!("applying node.yaml; units that it concerns: [{}]", units.join(", "));
                let mut awaited = pending.take().unwrap_or_default();
                activation::activate(paths, &content, &effects, &mut awaited)?;
                pending = if awaited.is_done() { None } else { Some(awaited) };
                record_activation(paths, pending.is_none())?;
            }
            // Without a deadline no file is on trial, so nothing is awaited any more.
            Step::Wait(None) if pending.is_some() => pending = None,
            Step::Wait(_) if pending.as_ref().is_some_and(Awaited::is_done) => {
                pending = None;
                record_activation(paths, true)?;
            }
            Step::Wait(deadline) => {
                let deadline = deadline.into_iter().chain(connections.due()).min();
                let left = deadline.map(|deadline| deadline.since(clock::uptime()));
                let left = if pending.is_some() { Some(EFFECT_POLL_INTERVAL) } else { left };
                let timeout = left.map_or(PollTimeout::NONE, |left| left.try_into().unwrap_or(PollTimeout::MAX));
                match poll(&mut [PollFd::new(events.as_fd(), PollFlags::POLLIN)], timeout) {
                    Ok(_) | Err(Errno::EINTR) => {}
                    Err(errno) => return Err(errno.into()),
                }
            }
        }
    }
}

fn record_activation(paths: &Paths, is_applied: bool) -> io::Result<()> {
    let lock = Lock::take(paths)?;
    let mut state = lock.load()?;
    let applied_at = if is_applied { Some(now_ticks()) } else { None };
    state.activated(applied_at);
    lock.publish(paths, &state)
}

/// Decides the next step, and saves the state that this leads to.
fn next_step(paths: &Paths, connections: &mut Connections) -> io::Result<Step> {
    let lock = Lock::take(paths)?;
    let before = lock.load()?;
    let mut state = before.clone();
    checked_trial::restore(paths, &lock, &mut state);
    search_new_media(paths, &lock, &mut state);
    edits::store_appended_keys(paths, &lock, &mut state);
    shared_config_copies::store(paths, &lock, &mut state);
    checked_trial::remember(paths, &state);

    let was_on_trial = state.deadline().is_some();
    let step = state.next(clock::uptime());
    if was_on_trial && state.deadline().is_none() {
        warn!("the change of the configuration was not confirmed in time; rolling it back");
    }

    if state != before {
        lock.publish(paths, &state)?;
    }
    if before.deadline().is_some() && state.deadline().is_none() {
        // A marker that stays only causes a warning at the next boot.
        drop(std::fs::remove_file(paths.resolve(Path::new(TRIAL_MARKER))));
    }

    edits::publish(paths, &state);
    connections.end_revoked(paths, &state);
    Ok(step)
}

/// Searches the media that have appeared for a repair file.
fn search_new_media(paths: &Paths, lock: &Lock, state: &mut State) {
    let media = repair::media();
    let searched = repair::searched(lock);
    let Some(disks) = appliance_status::read(paths).and_then(|status| status.disks) else { return };
    if media.is_subset(&searched) || rollback::may_roll_back(paths) {
        return;
    }

    let is_own = |medium: &&repair::Medium| repair::config_partitions(medium).contains(&disks.config);
    let new: Vec<_> = media.difference(&searched).filter(|medium| !is_own(medium)).collect();
    if !new.is_empty() {
        std::thread::sleep(PARTITION_SCAN_TIME);
    }
    let others: Vec<PathBuf> = new.into_iter().flat_map(repair::config_partitions).collect();
    repair::save_searched(lock, &media);

    let mut problems = Vec::new();
    if let Some(content) = repair::repair(paths, lock, &disks.config, &others, &mut problems) {
        // An edit of authorized_keys may be what has locked the owner out.
        node::files::remove_or_warn(&activation::written_keys(paths), "an edit of authorized_keys may stay");
        state.repaired(&content, &shared_config::history(paths));
    }

    for problem in problems {
        warn!("{problem}");
        if !state.file_problems.contains(&problem) {
            state.file_problems.push(problem);
        }
    }
}
