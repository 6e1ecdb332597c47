//! Decides how a node answers the requests of a rollout.
//!
//! A request may arrive more than once. The coordinator retries it, and gossip repeats a query for some seconds, also
//! to a node that has rebooted meanwhile and forgotten it. A node therefore stores the ids of its last rollouts, and
//! installs at most once for each.

use crate::upgrade::rollout::{Phase, RemoteAction, Request};

/// Number of rollouts whose ids are stored.
const MAX_STORED_RUNS: usize = 8;

/// What a node knows of its image.
#[derive(Clone, Debug, Default)]
pub struct ImageFacts {
    /// The version of the running image; `None` if the node is not a disk appliance.
    pub running: Option<String>,
    /// Whether an installed image waits for a reboot.
    pub is_pending: bool,
    /// Whether the machine has a window of its own, and that is closed.
    pub is_outside_window: bool,
}

/// What a node does about a request. It has no `Debug`, because a URL may have a password.
#[derive(Clone, PartialEq, Eq)]
pub enum Reaction {
    /// Answers with this phase.
    Answer(Phase),
    /// Stores [`Participant::runs`], installs the file, and passes the result to [`Participant::finish`].
    Install {
        /// The version that the file must have.
        version: String,
        /// Where the file is.
        url: String,
    },
    /// Drains the node and reboots, and passes a failure to [`Participant::finish`].
    Reboot,
}

/// A node's part in rollouts.
#[derive(Clone, Debug, Default)]
pub struct Participant {
    /// The rollout in which this process takes part.
    run: String,
    phase: Phase,
    /// The last rollout that was refused because it came outside of this node's window. That refusal does not change
    /// `run` and `phase`.
    untimely_run: Option<String>,
    /// The rollouts for which this node has begun an install, the latest last.
    runs: Vec<String>,
}

/// The name of the coordinator, which is the first word of a rollout's id.
pub fn coordinator(run: &str) -> &str {
    run.split(' ').next().unwrap_or_default()
}

impl Participant {
    /// A participant with the stored `runs`.
    pub fn new(runs: Vec<String>) -> Participant {
        Participant { runs, ..Participant::default() }
    }

    /// The ids to store.
    pub fn runs(&self) -> &[String] {
        &self.runs
    }

    /// The progress in the current rollout.
    pub fn phase(&self) -> &Phase {
        &self.phase
    }

    /// Whether this node installs an image, or drains itself.
    pub fn is_busy(&self) -> bool {
        matches!(self.phase, Phase::Installing | Phase::Restarting)
    }

    /// Ends the rollout `run`, whose coordinator has not asked for the reboot in time. Returns whether the installed
    /// image is to be removed, since the next power cut would otherwise boot it.
    pub fn abandon(&mut self, run: &str) -> bool {
        let is_abandoned = self.run == run && !self.is_busy();
        if is_abandoned {
            self.phase = Phase::Refused("the rollout has not booted the image in time".to_owned());
        }
        is_abandoned
    }

    pub fn handle(&mut self, request: Request, image: &ImageFacts) -> Reaction {
        let Request { run, act, is_unattended, ignores_window } = request;
        let is_untimely = image.is_outside_window && is_unattended && !ignores_window;
        let untimely = || Phase::Refused("its own upgrade.window is closed, by its clock and its time zone".to_owned());
        let is_current = self.run == run;
        let is_known = self.runs.contains(&run);

        let phase = match act {
            RemoteAction::Restart if is_current && self.phase == Phase::Installed => {
                self.phase = Phase::Restarting;
                return Reaction::Reboot;
            }
            RemoteAction::Share(_) | RemoteAction::CountEtcd | RemoteAction::Lease(_) => Phase::Idle,
            _ if is_current => self.phase.clone(),
            RemoteAction::Report if self.untimely_run.as_ref() == Some(&run) => untimely(),
            RemoteAction::Report => Phase::Idle,
            RemoteAction::Install { .. } if is_known => Phase::Idle,
            RemoteAction::Restart if is_known && !image.is_pending => Phase::Idle,
            _ if self.is_busy() => {
                Phase::Refused(format!("it is busy with the upgrade that {} has begun", coordinator(&self.run)))
            }
            // This version runs already. The previous image has installed it, and may be too old to store the id of the
            // rollout.
            RemoteAction::Install { version, .. } if image.running.as_ref() == Some(&version) => Phase::Idle,
            RemoteAction::Install { .. } if is_untimely => {
                self.untimely_run = Some(run);
                untimely()
            }
            RemoteAction::Install { version, url } => {
                self.runs.push(run.clone());
                self.runs.drain(..self.runs.len().saturating_sub(MAX_STORED_RUNS));
                self.run = run;
                self.phase = Phase::Installing;
                return Reaction::Install { version, url };
            }
            RemoteAction::Restart => {
                Phase::Refused("it reboots only for an image that this rollout has installed".to_owned())
            }
        };

        Reaction::Answer(phase)
    }

    /// Records the result of an install or a reboot.
    pub fn finish(&mut self, phase: Phase) {
        self.phase = phase;
    }
}

#[cfg(test)]
mod tests {
    use super::{ImageFacts, MAX_STORED_RUNS, Participant, Reaction};
    use crate::upgrade::rollout::{Phase, RemoteAction, Request};

    fn install(run: &str) -> Request {
        request(run, RemoteAction::Install { version: "2".into(), url: "http://a/b".into() })
    }

    fn request(run: &str, act: RemoteAction) -> Request {
        Request { run: run.to_owned(), act, is_unattended: false, ignores_window: false }
    }

    fn image(running: &str, is_pending: bool) -> ImageFacts {
        ImageFacts { running: Some(running.to_owned()), is_pending, is_outside_window: false }
    }

    #[test]
    fn a_retry_repeats_nothing() {
        let mut node = Participant::default();
        let old = image("1", false);
        let is_refused = |reaction| matches!(reaction, Reaction::Answer(Phase::Refused(_)));

        assert!(is_refused(node.handle(request("a 1", RemoteAction::Restart), &old)));
        assert!(matches!(node.handle(install("a 1"), &old), Reaction::Install { .. }));
        assert!(node.handle(install("a 1"), &old) == Reaction::Answer(Phase::Installing));
        assert!(node.handle(request("a 1", RemoteAction::Restart), &old) == Reaction::Answer(Phase::Installing));
        assert!(is_refused(node.handle(install("b 1"), &old)));

        node.finish(Phase::Installed);
        assert!(node.handle(install("a 1"), &old) == Reaction::Answer(Phase::Installed));
        assert!(is_refused(node.handle(request("b 1", RemoteAction::Restart), &old)));
        assert!(node.handle(request("a 1", RemoteAction::Restart), &old) == Reaction::Reboot);
        assert!(node.handle(request("a 1", RemoteAction::Restart), &old) == Reaction::Answer(Phase::Restarting));
    }

    #[test]
    fn outside_of_its_window_a_machine_installs_only_for_the_owner() {
        let closed = ImageFacts { is_outside_window: true, ..image("1", false) };
        let unattended = Request { is_unattended: true, ..install("a 1") };

        let mut node = Participant::default();
        for request in [unattended.clone(), request("a 1", RemoteAction::Report)] {
            assert!(matches!(node.handle(request, &closed), Reaction::Answer(Phase::Refused(_))));
        }
        for request in [install("a 1"), Request { ignores_window: true, ..unattended }] {
            assert!(matches!(Participant::default().handle(request, &closed), Reaction::Install { .. }));
        }
    }

    #[test]
    fn an_abandoned_image_is_not_booted() {
        let mut node = Participant::default();
        let old = image("1", true);
        node.handle(install("a 1"), &old);
        assert!(!node.abandon("a 1"));

        node.finish(Phase::Installed);
        assert!(!node.abandon("b 1"));
        assert!(node.abandon("a 1"));
        assert!(node.handle(request("a 1", RemoteAction::Restart), &old) != Reaction::Reboot);
    }

    #[test]
    fn a_replay_after_the_reboot_changes_nothing() {
        let mut before = Participant::default();
        before.handle(install("a 1"), &image("1", false));

        // The node runs the new image, or has rolled back.
        for image in [image("2", false), image("1", false)] {
            let mut node = Participant::new(before.runs().to_vec());
            for request in [install("a 1"), request("a 1", RemoteAction::Restart), request("a 1", RemoteAction::Report)]
            {
                assert!(node.handle(request, &image) == Reaction::Answer(Phase::Idle));
            }
        }
        assert!(Participant::default().handle(install("a 1"), &image("2", false)) == Reaction::Answer(Phase::Idle));

        // Only the agent has restarted, so the coordinator must not wait for a reboot.
        let mut node = Participant::new(before.runs().to_vec());
        let reaction = node.handle(request("a 1", RemoteAction::Restart), &image("1", true));
        assert!(matches!(reaction, Reaction::Answer(Phase::Refused(_))));

        // Other rollouts may try the same image again.
        for number in 2..20 {
            assert!(matches!(
                node.handle(install(&format!("a {number}")), &image("1", false)),
                Reaction::Install { .. }
            ));
            node.finish(Phase::Installed);
        }
        assert_eq!(node.runs().len(), MAX_STORED_RUNS);
        assert_eq!(node.runs().last().unwrap().as_str(), "a 19");
    }
}
