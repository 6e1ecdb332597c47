//! Joins that the node starts itself: at startup, through its seeds, and again when it has lost all other members.

use std::time::Duration;

use super::join::{JoinId, Lookup, Origin, Outcome};
use super::peer_connection::Purpose;
use super::problems::MAX_JOIN_PROBLEMS;
use super::{Action, Node};
use crate::problem::Problem;
use crate::rpc::{Level, NodeResponse};
use crate::serf::{Event, MemberEventKind, Status};
use base::Time;

/// The first retry delay. It is short, since nodes that start together miss each other only narrowly. Each later delay
/// doubles, up to the configured interval.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(250);
/// The maximum delay after a successful join, unless the configured interval is longer.
const MAX_REJOIN_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// The minimum time between two warnings with the same error.
const MIN_WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The seeds, and the state of the joins through them.
#[derive(Debug)]
pub struct Seeds {
    targets: Vec<String>,
    /// Whether to keep joining after a success.
    keep: bool,
    /// The configured retry interval: the longest delay after a failed join while this node is alone.
    interval: Duration,
    /// Maximum number of attempts before the first success; 0: no limit.
    max_tries: usize,
    replay: bool,
    tries: usize,
    /// Whether any push/pull has succeeded. Before that, gossip alone may have shown only a few of many members.
    exchanged: bool,
    /// Number of seeds that answered the last attempt. All are retried until each has answered. Otherwise two nodes
    /// that start in an isolated part of the network, and have each other as seeds, would never find the rest.
    answered: usize,
    /// Time of the next attempt. `None` during an attempt, without seeds, or with no attempts left.
    due: Option<Time>,
    /// The delay after a successful join. It doubles each time.
    backoff: Duration,
    /// The time and text of the last warning, so that retries do not repeat it.
    last_warning: Option<(Time, String)>,
}

impl Seeds {
    /// Creates seeds that are tried at once.
    pub fn new(targets: Vec<String>, keep: bool, interval: Duration, max: usize, replay: bool, now: Time) -> Seeds {
        let due = (!targets.is_empty()).then_some(now);
        let interval = interval.max(Duration::from_millis(100));
        Seeds {
            targets,
            keep,
            interval,
            max_tries: max,
            replay,
            tries: 0,
            exchanged: false,
            answered: 0,
            due,
            backoff: interval,
            last_warning: None,
        }
    }

    /// The log level of a failed join: a warning, or debug if the same error was logged within
    /// [`MIN_WARNING_INTERVAL`].
    fn failure_log_level(&mut self, now: Time, error: &str) -> Level {
        let is_repeated = self
            .last_warning
            .as_ref()
            .is_some_and(|(warned_at, text)| text == error && now.since(*warned_at) < MIN_WARNING_INTERVAL);
        if is_repeated {
            return Level::Debug;
        }
        self.last_warning = Some((now, error.to_owned()));
        Level::Warn
    }

    /// The delay after a failed join.
    fn retry_delay(&self) -> Duration {
        // A limit on the number of attempts assumes the configured interval, so there is no backoff.
        if self.max_tries > 0 {
            return self.interval;
        }
        let doublings = self.tries.saturating_sub(1).min(16) as u32;
        self.interval.min(MIN_RETRY_DELAY * 2_u32.pow(doublings))
    }

    /// Records that a push/pull has succeeded.
    pub fn record_push_pull(&mut self) {
        self.exchanged = true;
    }

    /// Time of the next attempt.
    pub fn deadline(&self) -> Option<Time> {
        self.due
    }
}

impl Node {
    /// Joins through the seeds if the next attempt is due.
    pub(super) fn join_seeds_if_due(&mut self, now: Time) {
        if self.seeds.due.is_none_or(|due| due > now) {
            return;
        }
        self.seeds.due = None;
        let all_answered = self.seeds.answered >= self.seeds.targets.len();
        if self.seeds.tries > 0 && self.seeds.exchanged && all_answered && !self.is_alone() {
            // This node has other members, and every seed has answered: the seeds are checked again later.
            self.seeds.backoff = self.seeds.interval;
            // Resets the backoff of `retry_delay`. 0 would mean that there has been no attempt yet.
            self.seeds.tries = 1;
            self.seeds.due = Some(now + MAX_REJOIN_INTERVAL.max(self.seeds.interval));
            return;
        }
        self.seeds.tries = self.seeds.tries.saturating_add(1);
        let targets = self.seeds.targets.clone();
        let replay = self.seeds.replay;
        self.join(now, Origin::Seeds, &targets, replay);
    }

    /// Whether all other members have failed or left.
    pub(super) fn is_alone(&self) -> bool {
        let numbers = self.serf.stats();
        numbers.members.saturating_sub(numbers.failed + numbers.left) <= 1
    }

    /// Reschedules the next join after a member event. A node that is alone retries soon: a failed member may be a seed
    /// that has restarted and forgotten the cluster, and only a new join finds it. After a partition that outlasts the
    /// reaping of failed members, only the seeds lead to the other side.
    pub(super) fn reschedule_seeds(&mut self, now: Time, event: &Event) {
        let has_lost_member = match event {
            Event::Members { kind: MemberEventKind::Leave | MemberEventKind::Failed, .. } => true,
            Event::Members { kind: MemberEventKind::Reap, members } => {
                members.iter().any(|member| member.status == Status::Failed)
            }
            _ => false,
        };
        if has_lost_member {
            self.seeds.answered = 0;
            if self.is_alone() {
                self.lan.restart(now);
            }
        }
        if matches!(event, Event::Members { .. })
            && let Some(due) = self.seeds.due
            && self.is_alone()
        {
            self.seeds.backoff = self.seeds.interval;
            self.seeds.due = Some(due.min(now + self.seeds.backoff));
        }
    }

    /// Starts a join through `targets`.
    pub(super) fn join(&mut self, now: Time, origin: Origin, targets: &[String], replay: bool) {
        let level = if origin == Origin::Seeds && self.seeds.tries > 1 { Level::Debug } else { Level::Info };
        self.log(level, format!("agent: joining: [{}] replay: {replay}", targets.join(" ")));
        // User events that this node has missed since its first push/pull are reported, even without `replay`.
        let is_rejoin = matches!(origin, Origin::Seeds | Origin::Found) && self.seeds.exchanged;
        self.serf.ignore_old(!replay && !is_rejoin);
        let (id, lookups) = self.joins.begin(origin, targets, self.port);
        for Lookup { id: lookup, host, port } in lookups {
            self.actions.push_back(Action::Resolve { lookup, host, port });
        }
        self.advance_join(now, id);
    }

    /// Tries the next addresses of a join. When none is left, finishes the join and reports the result.
    pub(super) fn advance_join(&mut self, now: Time, id: JoinId) {
        while let Some(attempt) = self.joins.attempt(id) {
            self.connect(now, attempt.to, Purpose::Join(attempt), None, None);
        }

        let Some(Outcome { origin, joined, error, failures, mismatch }) = self.joins.outcome(id) else { return };
        if self.joins.is_empty() {
            self.serf.ignore_old(false);
        }

        let is_same_as_last_time = origin == Origin::Seeds && self.seeds.answered == joined;
        let level = if is_same_as_last_time { Level::Debug } else { Level::Info };
        if joined > 0 {
            self.serf.join_intent(now);
            self.log(level, format!("agent: joined: {joined} nodes"));
        } else if !error.is_empty() {
            let error_level = match origin {
                // A node with other members does not depend on this join.
                Origin::Seeds if self.seeds.exchanged && !self.is_alone() => Level::Debug,
                Origin::Seeds | Origin::Found => self.seeds.failure_log_level(now, &error),
                Origin::Client(_) | Origin::Start => Level::Warn,
            };
            let line: Vec<_> = error.split_whitespace().collect();
            self.log(error_level, format!("agent: error joining: {}", line.join(" ")));
            if error_level == Level::Warn {
                // A mismatch of keys explains the failure better than the errors of the targets do.
                if let Some(mismatch) = mismatch {
                    self.report(now, mismatch);
                } else {
                    for failure in failures.iter().take(MAX_JOIN_PROBLEMS) {
                        self.report(now, Problem::JoinFailed(failure.clone()));
                    }
                }
            }
        }

        match origin {
            Origin::Client(conn_id) => self.answer_deferred(conn_id, NodeResponse::Joined(joined, error, failures)),
            Origin::Start if joined == 0 => {
                self.log(Level::Err, "agent: Failed to join any node given by -join, quitting".to_owned());
                self.exit(false);
            }
            Origin::Start => {}
            Origin::Seeds => self.finish_seed_join(now, joined, level),
            Origin::Found => self.finish_discovery_join(now),
        }
    }

    /// Handles the result of a join through the seeds: schedules the next one, stops retrying, or exits after too many
    /// attempts.
    fn finish_seed_join(&mut self, now: Time, joined: usize, level: Level) {
        let alone = self.is_alone();
        let seeds = &mut self.seeds;
        seeds.answered = joined;

        // The retries stop once a join has found other members. A seed may later move to another cluster, and one more
        // join would then merge the two clusters. If this node is still alone, the retries go on: the seed that
        // answered may be this node itself.
        if joined > 0 && !alone && !seeds.keep {
            self.log(level, format!("agent: Join completed. Synced with {joined} initial agents"));
            return;
        }

        let depends_on_seeds = alone || !seeds.exchanged;
        let pause = if joined == 0 && depends_on_seeds {
            // Only a node that has never joined gives up. An earlier success proves that the seeds are valid.
            let is_out_of_attempts = seeds.max_tries > 0 && seeds.tries >= seeds.max_tries;
            if is_out_of_attempts && alone && !seeds.exchanged {
                self.log(Level::Err, "agent: maximum retry join attempts made, exiting".to_owned());
                return self.exit(false);
            }
            seeds.retry_delay()
        } else {
            let max_backoff = MAX_REJOIN_INTERVAL.max(seeds.interval);
            seeds.backoff = (seeds.backoff * 2).min(max_backoff);
            seeds.backoff
        };
        seeds.due = Some(now + pause);

        if joined > 0 {
            self.log(level, format!("agent: Join completed. Synced with {joined} initial agents"));
        } else {
            // This line gets the level of the line with the error, which was just logged.
            let has_just_warned = self.seeds.last_warning.as_ref().is_some_and(|(warned_at, _)| *warned_at == now);
            let level = if has_just_warned { Level::Warn } else { Level::Debug };
            self.log(level, format!("agent: Join failed, retrying in {pause:?}, then again and again"));
        }
    }
}
