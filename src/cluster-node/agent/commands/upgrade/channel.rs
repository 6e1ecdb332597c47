//! `node-agent upgrade --channel`: performs the steps of the [`Scheduler`] until none is due. With `--now` it
//! installs the release as `upgrade --all` would.

use std::fmt::Display;
use std::fs::File;
use std::time::Duration;

use log::{info, warn};

use super::channel_files::Channel;
use super::rollout::{self, Rollout, Scope};
use crate::upgrade::install::discard;
use crate::upgrade::peers::Peers;
use crate::upgrade::task::SCHEDULED_VARIABLE;
use base::logging::reason;
use cluster::clocks::Source;
use k3s::lease;
use network::probe::peer_clocks;
use network::removed;
use network::report::Document;
use node::machine::image::NOT_AN_APPLIANCE;
use node::machine::upgrade_state;
use node::{Failure, Host, clock, lock, print_text, runtime};
use upkeep::lease::{Reason, Urgency};
use upkeep::upgrade::ledger::Ledger;
use upkeep::upgrade::manifest::Claim;
use upkeep::upgrade::rollout::MemberState;
use upkeep::upgrade::scheduler::{KEEPERS, Now, PollError, Scheduler, Settings, Step};
use upkeep::upgrade::turn::{Survey, Turn};

/// Timeout for asking the peers for their time.
const CLOCK_TIMEOUT: Duration = Duration::from_secs(2);
const NO_CHANNEL: &str = "upgrade.channel is not set; add it with 'node-agent config edit'";

fn failed(cause: impl Display) -> Failure {
    Failure::failed(format!("unable to follow the channel: {cause}"))
}

/// Opens the file whose lock guards the schedule and the stored files.
fn open_lock(host: &Host) -> Result<File, Failure> {
    if !host.is_machine() {
        return Err(failed(NOT_AN_APPLIANCE));
    }

    let path = host.paths.rollout_lock().with_file_name("upgrade-channel.lock");
    lock::open(&path).map_err(|error| failed(format!("{}: {}", path.display(), reason(&error))))
}

/// Installs the release on all running machines that lack it, or on the `only` one. It ignores `upgrade.wait` and the
/// upgrade window, and also installs a release that is blocked.
pub fn install_now(host: &Host, without: &[String], only: Option<&str>, is_confirmed: bool) -> Result<(), Failure> {
    let paths = &host.paths;
    let channel_lock = open_lock(host)?;
    let channel = Channel { paths, url: host.config()?.upgrade().channel.ok_or_else(|| failed(NO_CHANNEL))? };
    if !lock::take_now(&channel_lock) {
        info!("waiting, because this machine reads the channel or upgrades another one");
        channel_lock.lock().map_err(|error| failed(reason(&error)))?;
    }
    let _rollout_lock = rollout::lock(paths)?;

    let refused = |(PollError::Unavailable(cause) | PollError::Refused(cause))| failed(cause);
    let mut index = channel.index().map_err(refused)?;
    let machines = Peers::open(paths)?.share_with_all(&upgrade_state::ledger(paths).ledger);
    let machines = machines.values().filter(|report| report.version.is_some());
    index.retain(|listing| machines.clone().any(|report| report.architecture == listing.claim.architecture));
    channel.keep_only(index.iter().map(|listing| &listing.claim));

    let mut files = Vec::new();
    for listing in index {
        let claim = channel.fetch(listing).map_err(refused)?;
        files.push(channel.open(&claim).ok_or_else(|| failed("its stored file is damaged; check the disk"))?);
    }
    rollout::command(paths, &files, only.map_or(Scope::Running { is_confirmed }, Scope::Only), without)
}

/// Performs the steps that are due. If the owner has typed the command, the channel is read first, and the result is
/// printed.
pub fn follow(host: &Host) -> Result<(), Failure> {
    let paths = &host.paths;
    let channel_lock = open_lock(host)?;
    if !lock::take_now(&channel_lock) {
        return Err(failed(
            "this machine is reading it or upgrading a machine; try again later, or see 'initctl logs node-agent'",
        ));
    }

    let mut scheduler = upgrade_state::scheduler(paths, removed::names);
    // The rollout lock, once taken, is held until the command ends, so that it covers the turns of all machines.
    let mut rollout_lock = None;
    let is_typed = std::env::var_os(SCHEDULED_VARIABLE).is_none();
    let mut must_read = is_typed;
    let mut outcome = Ok(());
    loop {
        // The settings are read at each step, because the owner may end a rollout by changing node.yaml.
        let host = Host::new(paths);
        let config = host.config()?;
        let settings = upkeep::upgrade::channel_settings::settings(config, || node::state::time_zone::local(paths));
        let (Some(settings), Some(url)) = (settings, config.upgrade().channel) else {
            return Err(failed(NO_CHANNEL));
        };

        let ledger = upgrade_state::ledger(paths).ledger;
        let step = if must_read { Step::Poll } else { scheduler.step(clock::unix_time(), &settings, &ledger) };
        let mut peers = Peers::open(paths)?;
        peers.is_unattended = true;
        let mut keeper = Keeper { peers, channel: Channel { paths, url }, settings, scheduler: &mut scheduler, ledger };

        match step {
            Step::Survey => {
                if rollout_lock.is_none() {
                    rollout_lock = rollout::lock(paths).ok();
                }
                let lost = upgrade_state::lost_ledger(paths);
                match (&rollout_lock, &lost) {
                    (Some(_), None) => keeper.survey()?,
                    _ => keeper.scheduler.postpone(clock::unix_time()),
                }
                if let Some(finding) = lost {
                    outcome = Err(failed(finding));
                }
            }
            Step::Sleep(_) if is_typed && outcome.is_ok() => {
                let line = keeper.scheduler.line(clock::unix_time(), &keeper.settings, &keeper.ledger);
                return print_text(&format!("{line}\n"));
            }
            Step::Sleep(_) => return outcome,
            Step::Poll => {
                outcome = match keeper.poll(must_read)? {
                    Some(cause) => Err(failed(cause)),
                    None => Ok(()),
                };
            }
        }

        keeper.store()?;
        must_read = false;
    }
}

/// This machine during one step. A keeper is one of the machines that download the channel's releases and coordinate
/// their rollouts.
struct Keeper<'a> {
    peers: Peers<'a>,
    channel: Channel<'a>,
    settings: Settings,
    scheduler: &'a mut Scheduler,
    ledger: Ledger,
}

impl Keeper<'_> {
    fn store(&self) -> Result<(), Failure> {
        let paths = self.peers.paths;
        let unwritable =
            |error: std::io::Error| failed(format!("unable to store its state: {}; check the disk", reason(&error)));
        upgrade_state::update_ledger(paths, |own| own.ledger.merge(&self.ledger)).map_err(unwritable)?;
        upgrade_state::store_scheduler(paths, self.scheduler).map_err(unwritable)?;
        self.channel.keep_only(self.scheduler.files());
        Ok(())
    }

    fn now(&self) -> Result<Now, Failure> {
        let paths = self.peers.paths;
        let document = Document::read(paths).ok().flatten();
        let comparison = runtime()?.block_on(peer_clocks::compare(paths, document.as_ref(), CLOCK_TIMEOUT));
        let reading = clock::reading(paths);
        // Soon after a boot, a time server may still correct the hardware clock.
        let is_set = reading.source == Source::Server || (reading.source == Source::Hardware && reading.is_established);
        Ok(Now { unix: clock::unix_time(), is_set, is_outvoted: comparison.is_own_wrong() })
    }

    /// Reads the channel, and returns why it is unusable, if it is. The first [`KEEPERS`] living machines with a
    /// channel, by name, are the keepers. Any other machine reads at most the index.
    fn poll(&mut self, must_read: bool) -> Result<Option<String>, Failure> {
        let earlier = self.peers.living()?.into_iter().take_while(|name| *name < self.peers.own.name);
        let earlier_with_channel =
            earlier.filter_map(|name| self.peers.share(&name, &self.ledger)).filter(|it| it.has_channel);
        let is_keeper =
            self.scheduler.ranked(clock::unix_time(), &self.settings, earlier_with_channel.take(KEEPERS).count());

        // Any machine may become a keeper later, and must then know the machines that are off.
        self.scheduler.learn(self.peers.share_with_all(&self.ledger).iter(), &mut self.ledger);
        if !is_keeper {
            if !must_read {
                return Ok(None);
            }
            info!("reading only the index: two machines with earlier names verify and install the release");
            return Ok(self.channel.index().err().map(|error| self.cause(&error)));
        }

        // The state is stored before the download. Otherwise a machine that cannot write would download the same file
        // every minute.
        self.store()?;
        let files = self.fetch_wanted();

        let cause = files.as_ref().err().map(|error| self.cause(error));
        self.scheduler.polled(self.now()?, &self.ledger, files);
        Ok(cause)
    }

    /// Reads the index, and stores the files that the scheduler wants.
    fn fetch_wanted(&mut self) -> Result<Vec<Claim>, PollError> {
        let index = self.channel.index()?;
        let wanted = self.scheduler.wanted(index, &self.ledger)?;

        // The files of the replaced release are removed first, to make room.
        self.channel.keep_only(wanted.iter().map(|listing| &listing.claim));
        wanted.into_iter().map(|listing| self.channel.fetch(listing)).collect()
    }

    fn cause(&self, (PollError::Unavailable(cause) | PollError::Refused(cause)): &PollError) -> String {
        format!("{}: {cause}", self.settings.channel)
    }

    /// All members with their states, their ledgers, their windows, and whether etcd needs them.
    fn members(&self) -> Result<Vec<(String, MemberState)>, Failure> {
        let peers = &self.peers;
        let mut members = peers.all_members()?;
        for (name, state) in &mut members {
            let MemberState::Report(report) = state else { continue };
            if report.is_server {
                report.is_needed_by_etcd = peers.is_needed_by_etcd(name);
            }
            match peers.share(name, &self.ledger) {
                Some(answer) => {
                    report.ledger = answer.ledger;
                    report.window = answer.window;
                }
                None => *state = MemberState::Silent,
            }
        }
        Ok(members)
    }

    /// Collects the states of all members, and upgrades one machine if the scheduler and the other machines agree.
    fn survey(&mut self) -> Result<(), Failure> {
        let members = self.members()?;
        let own = &self.peers.own;
        let before = self.ledger.clone();
        let survey = Survey { own: &own.name, members: &members };
        let turn = self.scheduler.surveyed(self.now()?, &self.settings, survey, &mut self.ledger);

        self.store()?;
        if self.ledger == before {
            return Ok(());
        }

        let answers = self.peers.share_with_all(&self.ledger);
        if let Some(turn) = turn
            && turn.is_granted(&answers)
            && lease::take(self.peers.paths, &self.peers.own.config, Reason::Image, Urgency::Routine).is_ok()
        {
            self.perform(&turn);
            lease::release(self.peers.paths, Reason::Image);
        }
        Ok(())
    }

    fn perform(&mut self, turn: &Turn) {
        let mut files = Vec::new();
        for claim in &turn.files {
            let Some(file) = self.channel.open(claim) else {
                self.scheduler.reread();
                return;
            };
            files.push(file);
        }
        info!("upgrading {} to {}, from the channel", turn.attempt.node, turn.attempt.version);
        let rollout = Rollout { peers: &self.peers, files: &files, claims: &turn.files, urgency: Urgency::Routine };
        let result = rollout.run(turn.plan.clone(), &turn.excused).map_err(|stop| stop.cause);
        if let Err(cause) = &result {
            warn!("unable to upgrade {}: {cause}", turn.attempt.node);
            if turn.plan.own.is_some() {
                discard(self.peers.paths, &turn.attempt.version.to_string());
            }
        }
        self.scheduler.turn_ended(turn, result);
    }
}
