//! `node-agent etcd restore`: checks the request and stores it as an [`Intent`]. The unit k3s performs the restore, and
//! the command only watches the progress.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read};
use std::net::Ipv4Addr;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::api;
use super::data::{Data, staged_snapshot};
use super::save::{SAVED_SNAPSHOT, SAVED_VERSION, copy_verified, write_new};
use super::state::{is_converging, open_lock, present_view, store};
use crate::token::required_token;
use crate::{subprocess, transition};
use base::logging::reason;
use k3s_policy::Role;
use k3s_policy::restore::{Epoch, Intent, Mark, Server, Source, View};
use k3s_policy::token::Token;
use k3s_policy::transition::{Setup, Transition, judge};
use k3s_policy::version::Version;
use node::files::{self, Location};
use node::supervisor::ActiveState;
use node::{Failure, Node, Paths, clock, print_text, supervisor};

const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// How long the command waits for the reset, and then for the other servers. The restore goes on afterwards.
const WATCH_TIMEOUT: Duration = Duration::from_secs(1800);
const JOIN_TIMEOUT: Duration = Duration::from_secs(600);

fn refused(cause: impl Display) -> Failure {
    Failure::failed(format!("unable to restore etcd: {cause}"))
}

/// Checks that the snapshot `file`, which is stdin for `-`, could be restored here.
pub fn verify(paths: &Paths, file: &Path) -> Result<(), Failure> {
    let (config, _) = super::state::server(paths, "verify a snapshot")?;
    stage(paths, file, &required_token(paths, &config)?, false)
        .map_err(|cause| Failure::failed(format!("unable to use the snapshot {cause}")))?;
    print_text("the snapshot is whole, and this cluster's token opens it\n")
}

/// Restores the snapshot `file`, which is stdin for `-`. Without a file, continues with this server's own data. Unless
/// `is_confirmed`, only checks.
pub fn restore(paths: &Paths, file: Option<&Path>, is_confirmed: bool) -> Result<(), Failure> {
    let (config, _) = super::state::server(paths, "restore etcd")?;
    let own = Node::with_config(paths, &config)?.address;
    let token = required_token(paths, &config)?;

    let lock = open_lock(&paths.k3s_etcd_lock().with_extension("command"))?;
    if !node::lock::take_now(&lock) || paths.k3s_restore().exists() {
        return Err(refused(
            "another restore is under way here; 'initctl status k3s' shows its step, and 'initctl start k3s' \
             resumes it",
        ));
    }

    match file {
        Some(file) => stage(paths, file, &token, is_confirmed).map_err(refused)?,
        None => check_own_data(paths, own, &present_view(paths)?)?,
    }

    let view = present_view(paths)?;
    if !is_confirmed {
        let lost = if file.is_some() { "all changes since the snapshot" } else { "changes that this server lacks" };
        let others = if view.servers.is_empty() { String::new() } else { format!(" and on {}", names(&view.servers)) };
        return Err(refused(format!(
            "the checks have passed, but it would replace etcd here{others}, and lose {lost}; add --yes to do that"
        )));
    }

    let epoch = store_intent(paths, &view, if file.is_some() { Source::Snapshot } else { Source::OwnData }, None)?;
    drop(lock);
    if !is_converging(paths) {
        supervisor::restart("k3s")
            .map_err(|cause| refused(format!("{cause}; the restore begins at the next start of k3s")))?;
    }

    print_text("restoring etcd; this goes on if you interrupt the command, and after a reboot\n")?;
    await_reset(paths, epoch)?;
    print_text(&format!("restored; the old data is in {}\n", Data::new(paths, epoch).old_etcd().display()))?;
    await_servers(paths, own, &token, &view.servers)
}

/// Requests the restore of the snapshot that [`super::save_with_token`] has written into `directory`, unless a restore
/// is under way. Returns whether etcd is restored. If the last attempt has failed, requests another attempt, and
/// returns the cause of the failure.
pub fn restore_saved(paths: &Paths, directory: &Path) -> base::Result<bool> {
    let view = present_view(paths)?;
    if view.history.current.is_some() {
        return Ok(true);
    }
    if view.intent.is_some() {
        return Ok(false);
    }

    let (config, binary) = super::state::server(paths, "restore etcd")?;
    let saved = Version::parse(&std::fs::read_to_string(directory.join(SAVED_VERSION)).unwrap_or_default());
    // The restore is judged like a start of this k3s on data that last ran with the snapshot's version.
    let next_start = transition::to(paths, &config, Role::Server, subprocess::version(&binary));
    let saved_setup = Setup { version: saved, ..next_start.new };
    let change = Transition { last: Some(saved_setup), ..next_start };
    if let Some(saved) = saved
        && judge(&change).is_err()
    {
        return Err(refused(format!("its snapshot is of k3s {saved}; give this node that version")).into());
    }

    stage(paths, &directory.join(SAVED_SNAPSHOT), &required_token(paths, &config)?, true).map_err(refused)?;
    store_intent(paths, &view, Source::Snapshot, saved)?;
    let Some((_, cause)) = view.history.failed else { return Ok(false) };
    // If this restart fails, the stored intent takes effect at the next start of k3s.
    drop(supervisor::restart("k3s"));
    Err(refused(cause).into())
}

/// Stores the intent, and returns its epoch.
fn store_intent(paths: &Paths, view: &View, source: Source, version: Option<Version>) -> Result<Epoch, Failure> {
    let mut random = [0; 2];
    // A failure is harmless: the random bits only tell apart two restores within the same second.
    let _: Result<(), _> = getrandom::fill(&mut random);
    let epoch = Epoch::new(clock::unix_time().secs(), u16::from_le_bytes(random), view.epochs());

    let intent = Intent {
        mark: Mark { epoch, before: view.cluster, after: None },
        source,
        version,
        servers: view.servers.iter().map(|server| server.address).collect(),
        is_set_aside: false,
        failures: Vec::new(),
    };
    store(&paths.k3s_restore(), &intent)?;
    Ok(epoch)
}

/// Verifies the snapshot. With `keep`, also copies it to the data directory, so that it survives a reboot.
fn stage(paths: &Paths, file: &Path, token: &Token, keep: bool) -> base::Result<()> {
    let is_stdin = file == Path::new("-");
    let name = if is_stdin { "stdin".to_owned() } else { file.display().to_string() };
    let failed = |cause: base::Error| base::Error::from(format!("{name}: {cause}; nothing was changed"));
    let mut from: Box<dyn Read> = if is_stdin {
        Box::new(io::stdin())
    } else {
        Box::new(File::open(file).map_err(|error| failed(reason(&error).into()))?)
    };

    if !keep {
        return copy_snapshot(&mut from, &mut io::sink(), token).map_err(failed);
    }

    let staged = staged_snapshot(paths);
    files::create_parent(&staged, Location::State).map_err(|error| failed(reason(&error).into()))?;
    write_new(&staged, |to| copy_snapshot(&mut from, to, token)).map_err(failed)
}

/// Fails if the copy fails, or if the snapshot has a defect.
fn copy_snapshot(from: &mut dyn Read, to: &mut dyn io::Write, token: &Token) -> base::Result<()> {
    let verdict = copy_verified(from, to, token).map_err(|error| reason(&error))?;
    verdict.map_err(base::Error::new)
}

/// Refuses to drop the other members if this server has no data, or if they still work.
fn check_own_data(paths: &Paths, own: Ipv4Addr, view: &View) -> Result<(), Failure> {
    if view.cluster.is_none() {
        return Err(refused("this server has no data of etcd; run this on one that has, or name a snapshot"));
    }
    let mut servers = view.servers.iter().map(|server| (&*server.name, server.address)).chain([("this server", own)]);
    match servers.find(|(_, address)| api::has_quorum(paths, *address)) {
        Some((name, _)) => Err(refused(format!(
            "etcd has its quorum, since the API on {name} works; remove a lost server with 'node-agent remove NAME'"
        ))),
        None => Ok(()),
    }
}

/// Waits until the unit k3s has recorded the outcome.
fn await_reset(paths: &Paths, epoch: Epoch) -> Result<(), Failure> {
    let until = Instant::now() + WATCH_TIMEOUT;
    while Instant::now() < until {
        // The pause comes first, because PID 1 may not have restarted a failed unit yet.
        sleep(POLL_INTERVAL);
        let history = present_view(paths)?.history;
        if let Some((failed_epoch, cause)) = history.failed
            && failed_epoch == epoch
        {
            return Err(refused(format!("{cause}; this server has its old data again, see 'initctl logs k3s'")));
        }
        if history.current.is_some_and(|mark| mark.epoch >= epoch) {
            return Ok(());
        }
        if supervisor::state("k3s") == Some(ActiveState::Failed) {
            return Err(refused(
                "the unit k3s has failed; see 'initctl logs k3s', and resume with 'initctl start k3s'",
            ));
        }
    }

    Err(refused("it has not finished yet, and goes on; 'initctl status k3s' shows its step"))
}

/// Waits until the API works, and these servers vote in the new etcd.
fn await_servers(paths: &Paths, own: Ipv4Addr, token: &Token, others: &[Server]) -> Result<(), Failure> {
    let until = Instant::now() + JOIN_TIMEOUT;
    let mut missing = others.to_vec();
    if !missing.is_empty() {
        print_text(&format!("waiting for {} to join again\n", names(&missing)))?;
    }

    while Instant::now() < until {
        if let Some(members) = api::members(own, token) {
            missing.retain(|server| !members.has_voter(server.address));
            if missing.is_empty() && api::has_quorum(paths, own) {
                return print_text(
                    "Kubernetes is up; a server that is off joins when it returns, and 'node-agent remove NAME' \
                     removes a lost one\n",
                );
            }
        }
        sleep(POLL_INTERVAL);
    }

    let text = if missing.is_empty() {
        "unable to reach the API after the restore: it does not answer; see 'initctl logs k3s'".to_owned()
    } else {
        format!(
            "unable to join {} to the restored etcd: the time is over; see 'initctl status k3s' there; on an older \
             version, move /var/lib/rancher/k3s/server/db away and start k3s",
            names(&missing)
        )
    };
    Err(Failure::failed(text))
}

fn names(servers: &[Server]) -> String {
    base::text::printable(&servers.iter().map(|server| &*server.name).collect::<Vec<_>>().join(", "))
}
