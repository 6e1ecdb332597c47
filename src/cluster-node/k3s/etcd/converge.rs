//! Performs the steps of a restore of etcd in the unit k3s, before k3s starts. So no step depends on the owner's
//! command, and k3s never runs during a step.

use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use log::{info, warn};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::api;
use super::data::{Data, staged_snapshot};
use super::private_k3s::PrivateK3s;
use super::state::{cluster, open_lock, present_view, runs_etcd, store, store_history};
use crate::plan::Plan;
use crate::{address_change, settings, token, transition};
use base::logging::reason;
use k3s_policy::facts::Facts;
use k3s_policy::restore::{ClusterId, History, Intent, Mark, Server, Source, Step, Verdict, View};
use k3s_policy::role::Start;
use k3s_policy::transition::{Setup, judge};
use k3s_policy::version::Version;
use node::failure::unwritable;
use node::files::{self, Location};
use node::state::stored::K3S_SETUP;
use node::{Failure, Paths, lock, notify};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long the other servers may take to stop their k3s. The owner has to stop those of older versions.
const STOP_TIMEOUT: Duration = Duration::from_secs(300);
/// How long an etcd without a quorum must list this server as a member before the list is believed. While etcd replays
/// its log at a start, it also lists members that a reset has removed.
const LISTED_TIME: Duration = Duration::from_secs(60);

/// Performs this server's part in all restores. Returns how k3s has to start after one; `None` if there was none.
pub fn converge(paths: &Paths, plan: &Plan, binary: &Path, facts: &Facts) -> Result<Option<Start>, Failure> {
    if !runs_etcd(&plan.config, plan.role) {
        // A node without etcd only needs a restart of k3s after a restore. This start is that restart, so the restore
        // is recorded as done.
        let view = present_view(paths)?;
        if let Some(mark) = view.completed()
            && let Err(failure) = store_history(paths, &History { current: Some(mark), ..view.history })
        {
            // The disk may be full, and only a running kubelet frees it.
            warn!("{}", failure.text);
        }
        return Ok(None);
    }
    if present_view(paths)?.step() == Step::Start {
        return Ok(None);
    }

    let mut unit = Unit {
        paths,
        plan,
        binary,
        facts,
        lock: take_lock(paths)?,
        status: String::new(),
        start: None,
        listed_since: None,
    };
    let mut waiting_since = None;
    loop {
        let view = present_view(paths)?;
        let step = view.step();
        if let Step::SetAside(others) | Step::Reset(others) = &step
            && let Some(running) = running_server(&view, others)
        {
            if waiting_since.get_or_insert_with(Instant::now).elapsed() > STOP_TIMEOUT {
                unit.give_up(view, format!("k3s on {running} did not stop; run 'initctl stop k3s' there"))?;
            } else {
                unit.wait(&format!(
                    "waiting until k3s on {running} has stopped, which an older version does not do by itself"
                ));
            }
            continue;
        }

        waiting_since = None;
        if !matches!(step, Step::Follow(..)) {
            unit.listed_since = None;
        }

        match step {
            Step::Start => return Ok(unit.start),
            Step::SetAside(_) => unit.set_aside(view)?,
            Step::Reset(_) => unit.reset(view)?,
            Step::GiveUp(cause) => unit.give_up(view, cause)?,
            Step::Finish => {
                for path in [staged_snapshot(paths), paths.k3s_restore()] {
                    files::ignore_missing(fs::remove_file(&path)).map_err(|error| unwritable(&path, &error))?;
                }
            }
            Step::Hold(why) => unit.wait(&format!("waiting: {why}")),
            Step::Await(epoch) => store_history(paths, &History { awaited: Some(epoch), ..view.history })?,
            Step::Follow(server, mark) => unit.join_restored_etcd(view, &server, mark)?,
        }
    }
}

/// The name of a server among `others` whose etcd still runs. The reset must wait for it, because its messages would
/// corrupt the log of the new etcd.
fn running_server(view: &View, others: &[Ipv4Addr]) -> Option<String> {
    let address = others.iter().copied().find(|address| api::listens(*address))?;
    let server = view.servers.iter().find(|server| server.address == address);
    Some(server.map_or_else(|| address.to_string(), |server| server.name.clone()))
}

/// Takes the lock that tells other processes that this unit is in [`converge`].
///
/// The `k3s` process of a reset inherits the lock, and the file contains its pid. PID 1 kills only the unit's main
/// process, so an interrupted reset may still be running, and is killed here.
fn take_lock(paths: &Paths) -> Result<File, Failure> {
    let path = paths.k3s_etcd_lock();
    let file = open_lock(&path)?;
    if lock::is_held(&path)
        && let Ok(text) = fs::read_to_string(&path)
        && let Ok(pid) = text.parse::<i32>()
        && pid > 1
    {
        let _: nix::Result<()> = kill(Pid::from_raw(pid), Signal::SIGKILL);
    }
    lock::wait_for(&file).map_err(|error| unwritable(&path, &error))?;
    file.set_len(0).map_err(|error| unwritable(&path, &error))?;
    Ok(file)
}

/// The unit k3s while it converges.
struct Unit<'a> {
    paths: &'a Paths,
    plan: &'a Plan,
    binary: &'a Path,
    facts: &'a Facts,
    lock: File,
    status: String,
    start: Option<Start>,
    /// Since when the restored etcd has listed this server to its peers, without interruption.
    listed_since: Option<Instant>,
}

impl Unit<'_> {
    /// Logs the step and reports it to the supervisor, if it has changed.
    fn report(&mut self, status: &str) {
        if self.status != status {
            info!("{status}");
            notify::status(status);
            status.clone_into(&mut self.status);
        }
    }

    fn wait(&mut self, status: &str) {
        self.report(status);
        sleep(POLL_INTERVAL);
    }

    fn set_aside(&mut self, view: View) -> Result<(), Failure> {
        let Some(intent) = view.intent.clone() else { return Ok(()) };
        let data = Data::new(self.paths, intent.mark.epoch);
        if let Err(error) = data.set_aside() {
            return self.give_up(view, format!("unable to set the old data aside: {}", reason(&error)));
        }
        info!("the old data of etcd is in {}", data.old_etcd().display());
        store(&self.paths.k3s_restore(), &Intent { is_set_aside: true, ..intent })
    }

    fn reset(&mut self, view: View) -> Result<(), Failure> {
        let Some(mut intent) = view.intent else { return Ok(()) };
        self.report("restoring etcd");

        // k3s refuses a reset while its configuration has `server`.
        let own = settings::configure(self.paths, self.plan, self.facts, &Start::ClusterInit)?;
        let data = Data::new(self.paths, intent.mark.epoch);

        match self.try_reset(&data, &intent) {
            Ok(after) => {
                address_change::store(self.paths, own);
                self.start = Some(Start::ClusterInit);
                info!("etcd is restored, with this server as its only member");
                let current = Some(Mark { after: Some(after), ..intent.mark });
                store_history(self.paths, &History { current, ..History::default() })
            }
            Err(cause) => {
                warn!("unable to reset etcd: {cause}");
                intent.failures.push(cause.to_string());
                // Frees space before the intent is written, since the disk may be full. With `Source::Snapshot`,
                // `prepare_reset` removes the copy of etcd, and makes no new one.
                drop(data.prepare_reset(Source::Snapshot));
                store(&self.paths.k3s_restore(), &intent)
            }
        }
    }

    /// Makes one attempt to reset etcd. Returns the id of the restored cluster.
    fn try_reset(&self, data: &Data, intent: &Intent) -> base::Result<ClusterId> {
        data.prepare_reset(intent.source).map_err(|error| format!("unable to copy the data: {}", reason(&error)))?;
        let k3s = PrivateK3s { paths: self.paths, plan: self.plan, binary: self.binary, lock: &self.lock };
        k3s.reset(intent.source)?;

        // A current k3s also exits with 0 when it is interrupted.
        let after = match cluster(self.paths) {
            Some(after) if data.reset_flag().exists() => after,
            _ => return Err("k3s has not reset etcd".into()),
        };

        if intent.source == Source::Snapshot {
            self.record_version(intent.version);
        }
        if let Err(cause) = self.allow_start().and_then(|()| k3s.correct_nodes()) {
            warn!("unable to correct the addresses of the restored Nodes: {cause}; k3s may restart until they are");
        }

        data.sync().map_err(|error| format!("unable to write the data: {}", reason(&error)))?;
        Ok(after)
    }

    /// Checks that the API may start on the restored data. The API writes to the data, so it needs the same check and
    /// snapshot as a normal start of k3s.
    fn allow_start(&self) -> base::Result<()> {
        let change = transition::to(self.paths, &self.plan.config, self.plan.role, self.plan.version);
        judge(&change).map_err(|objection| objection.text().to_owned())?;
        if change.snapshot().is_some() {
            transition::begin(self.paths, &change)?;
        }
        Ok(())
    }

    /// Records which version of k3s has written the restored data. The old record describes the data that the snapshot
    /// has replaced.
    fn record_version(&self, version: Option<Version>) {
        transition::remove_record(self.paths);
        if version.is_some() {
            // Without a record, k3s starts unchecked and says so.
            drop(K3S_SETUP.write(self.paths, &Setup::new(version, self.plan.extra())));
        }
    }

    fn give_up(&mut self, view: View, cause: String) -> Result<(), Failure> {
        let Some(intent) = view.intent else { return Ok(()) };
        // Stored first: an interrupted `put_back` must not be followed by another reset.
        if intent.is_set_aside {
            store(&self.paths.k3s_restore(), &intent.given_up(&cause))?;
        }
        let data = Data::new(self.paths, intent.mark.epoch);
        data.put_back().map_err(|error| unwritable(&data.old_etcd(), &error))?;
        warn!("unable to restore etcd: {cause}; this server has its old data again");
        store_history(self.paths, &History { failed: Some((intent.mark.epoch, cause)), ..view.history })
    }

    /// Returns [`Verdict::Keep`] if this server is a member of the restored etcd already, as after a join with an older
    /// version. That etcd may then lack its quorum until this server starts, and k3s lists no members without a quorum.
    /// So this asks etcd's peer port instead.
    fn verdict_without_quorum(&mut self, server: Ipv4Addr, own: Option<&str>) -> Option<Verdict> {
        let is_listed = own.is_some()
            && api::peer_members(self.paths, server).is_some_and(|members| members.verdict(own) == Verdict::Keep);
        if !is_listed {
            self.listed_since = None;
            return None;
        }

        let since = self.listed_since.get_or_insert_with(Instant::now);
        if since.elapsed() >= LISTED_TIME { Some(Verdict::Keep) } else { None }
    }

    fn join_restored_etcd(&mut self, view: View, server: &Server, mark: Mark) -> Result<(), Failure> {
        let token = token::required_token(self.paths, &self.plan.config)?;
        let data = Data::new(self.paths, mark.epoch);
        let own = data.member_name();
        let verdict = match api::members(server.address, &token) {
            Some(members) => Some(members.verdict(own.as_deref())),
            None => self.verdict_without_quorum(server.address, own.as_deref()),
        };
        let Some(verdict) = verdict else {
            self.wait(&format!(
                "waiting until the restored etcd on {} answers; see 'initctl status k3s' there",
                server.name
            ));
            return Ok(());
        };

        // Stores the server to join. Without this file, a bootstrap node that has no data would begin a new cluster
        // after a power cut.
        let path = self.paths.k3s_server();
        files::replace(&path, &format!("{}\n", server.address), false, Location::State)
            .map_err(|error| unwritable(&path, &error))?;

        if verdict == Verdict::Rejoin {
            data.set_aside().map_err(|error| unwritable(&data.old_etcd(), &error))?;
            info!("{} has the restored etcd; the old data is in {}", server.name, data.old_etcd().display());
        }

        self.start = Some(Start::Join(server.address));
        store_history(self.paths, &History { current: Some(mark), awaited: None, ..view.history })
    }
}
