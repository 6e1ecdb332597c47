//! The task of `node-agent start` that finishes or cleans up after upgrades, and starts `node-agent upgrade --channel`
//! when that is due. That command runs as a separate process, so that the agent stays small.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use log::{info, warn};
use tokio::time::timeout;

use super::install::discard;
use super::peers::Peers;
use super::reboot::undo_drain;
use super::report::{has_disk, running_image, unproven};
use base::Time;
use k3s::evidence::Observer;
use network::removed;
use node::files::watch::FileWatch;
use node::machine::{soak_state, upgrade_state};
use node::{Host, Paths, clock, supervisor, task};
use upkeep::judge::Judge;
use upkeep::upgrade::pod_evidence::Verdict;
use upkeep::upgrade::scheduler::Step;
use upkeep::upgrade::soak::{Stage, Standing};
use upkeep::upgrade::turn::Survey;
use upkeep::upgrade::{Baseline, UpgradeStatus};

/// The interval between checks. The first check also waits this long, so that gossip has found the other nodes.
const INTERVAL: Duration = Duration::from_secs(60);

/// Tells `node-agent upgrade --channel` that this task has started it, and not the owner.
pub(crate) const SCHEDULED_VARIABLE: &str = "CLUSTEROS_UPGRADE_SCHEDULED";

#[derive(Default)]
struct Task {
    /// Watches the pods of an image that was marked good without them.
    evidence: Option<(Observer, Judge)>,
    command: Option<Child>,
    /// Whether this machine is known to be the first with its image, and so has to complete the soak.
    is_first: bool,
}

/// Runs for ever on a machine.
pub(crate) async fn run(paths: Paths) {
    if !paths.is_machine() {
        return;
    }

    let ledger = FileWatch::new(&[paths.upgrade_ledger()]);
    task::repeat(paths, Watch { ledger, task: Task::default() }).await;
}

struct Watch {
    /// A change of the ledger starts a check at once: after the owner's rollback only seconds are left to tell the
    /// other nodes.
    ledger: FileWatch,
    task: Task,
}

impl task::Task for Watch {
    async fn wait(&mut self, paths: &Paths) -> Host {
        drop(timeout(INTERVAL, self.ledger.changed()).await);
        Host::new(paths)
    }

    fn look(&mut self, host: &Host) {
        self.task.check(host);
    }
}

impl Task {
    fn check(&mut self, host: &Host) {
        let paths = &host.paths;
        tell_rollback(paths);
        discard_orphan(paths);
        self.end_needless_soak(host);
        self.gather_evidence(paths);
        let is_command_running = self.command.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)));
        if !is_command_running {
            self.command = None;
        }

        // The steps above take seconds, in which the owner may have set or removed the channel.
        let host = &Host::new(paths);
        let Some(config) = host.config_or_warn() else { return };
        undo_drain(paths, config);
        let Some(settings) =
            upkeep::upgrade::channel_settings::settings(config, || node::state::time_zone::local(paths))
        else {
            // If this fails, the next check tries again.
            drop(std::fs::remove_dir_all(paths.channel_files()));
            return;
        };

        let step = upgrade_state::scheduler(paths, removed::names).step(
            clock::unix_time(),
            &settings,
            &upgrade_state::ledger(paths).ledger,
        );
        // A machine that runs without its disk would download into its memory.
        if self.command.is_none() && !matches!(step, Step::Sleep(_)) && has_disk(paths) {
            let mut command = Command::new("/proc/self/exe");
            command.args(["upgrade", "--channel", "--root"]).arg(paths.resolve("/".as_ref())).stdin(Stdio::null());
            let spawned = command.arg0("node-agent").env(SCHEDULED_VARIABLE, "1").spawn();
            self.command = spawned.inspect_err(|error| warn!("unable to read the channel: {error}; trying again")).ok();
        }
    }

    /// Ends this machine's soak if another machine has already soaked the same image.
    fn end_needless_soak(&mut self, host: &Host) {
        let paths = &host.paths;
        if self.is_first || !matches!(soak_state::standing(host), Some(Standing::Soaking(_))) {
            return;
        }
        let Ok(peers) = Peers::open(paths) else { return };
        let Ok(members) = peers.members() else { return };

        let own = &peers.own.name;
        let survey = Survey { own, members: &members };
        if !survey.has_soaked_for(own) {
            // A machine that sees no other member does not know yet, and repeats the test.
            self.is_first = members.len() > 1;
        } else if let Some(mut record) = soak_state::FILE.intact(paths)
            && matches!(record.soak.stage, Stage::Running { .. })
        {
            record.soak.stage = Stage::Passed;
            record.store(paths);
        }
    }

    /// Observes the pods of an image that was marked good without them, and records whether they run.
    fn gather_evidence(&mut self, paths: &Paths) {
        let baseline = unproven(paths);
        let expectation = baseline.as_ref().and_then(|it| it.kubernetes.clone());
        let (Some(baseline), Some(expectation)) = (baseline, expectation) else {
            self.evidence = None;
            return;
        };

        let begin = || (Observer::new(paths, expectation.probe_image.clone()), Judge::until(Time::MAX));
        let (observer, judge) = self.evidence.get_or_insert_with(begin);
        let verdict = expectation.assess(observer.observe().as_ref());
        let changed = if verdict.proves(judge, clock::uptime()) {
            info!("the pods of this node run with {}", baseline.version);
            Baseline { kubernetes: None, ..baseline.clone() }
        } else if let Verdict::Broken(problem) = verdict {
            Baseline { wrong: Some(problem), ..baseline.clone() }
        } else {
            return;
        };

        // An install may have replaced the baseline meanwhile.
        if changed != baseline && unproven(paths) == Some(baseline) {
            upgrade_state::store_baseline(paths, &changed);
        }
    }
}

/// Removes a pending image whose unattended install has lost its process. No rollout will reboot into it any more, but
/// a power cut would.
fn discard_orphan(paths: &Paths) {
    let Some((_, Some(UpgradeStatus::Pending(pending)))) = running_image(paths) else { return };
    let Some(record) = soak_state::FILE.intact(paths) else { return };
    let has_ended = |pid: u32| !Path::new(&format!("/proc/{pid}")).exists();
    let is_orphan = record.soak.version.to_string() == pending && record.installer.is_some_and(has_ended);
    if !is_orphan {
        return;
    }

    // A shutdown can end the installer before the status file shows that shutdown.
    let is_shutting_down = supervisor::fresh_status().is_some_and(|status| status.goal.is_some());
    if !is_shutting_down {
        info!("removing {pending}, because its rollout was interrupted");
        discard(paths, &pending);
    }
}

/// Sends the news of this machine's rollback to the other nodes, until one of them has stored it.
fn tell_rollback(paths: &Paths) {
    let own = upgrade_state::ledger(paths);
    if !own.has_news {
        return;
    }

    let Ok(peers) = Peers::open(paths) else { return };
    let answers = peers.share_with_all(&own.ledger);
    if answers.iter().any(|(name, answer)| *name != peers.own.name && answer.ledger.is_some()) {
        // The flag is cleared, unless the ledger has changed meanwhile. If the write fails, the next check sends the
        // rollback again.
        drop(upgrade_state::update_ledger(paths, |stored| {
            if stored.ledger == own.ledger {
                stored.has_news = false;
            }
        }));
    }
}
