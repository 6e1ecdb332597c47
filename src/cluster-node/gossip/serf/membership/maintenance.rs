//! Periodic maintenance (reaping members, reconnecting, checking the queues), and the rejoin at startup.

use std::time::Duration;

use crate::serf::config::{
    EPHEMERAL_TAG, EPHEMERAL_TOMBSTONE_TIMEOUT, MAX_QUEUE_DEPTH, QUEUE_CHECK_INTERVAL, QUEUE_DEPTH_WARNING,
    REAP_INTERVAL,
};
use crate::serf::{Member, Output, Serf, Status};
use crate::{Level, Name};
use base::{Rng, Time};

/// The times of the periodic work. Work that has nothing to do sets no deadline.
#[derive(Debug)]
pub(in crate::serf) struct Maintenance {
    /// When members and intents were last reaped.
    reaped: Time,
    /// When to try the next failed member.
    reconnect: Time,
    /// When the queues were last checked.
    queues_checked: Time,
}

impl Maintenance {
    pub fn new(now: Time) -> Maintenance {
        Maintenance { reaped: now, reconnect: now, queues_checked: now }
    }

    /// Schedules a reconnect when the first member has failed (`failed` is 1). The delay is `share` of the interval,
    /// where `share` is a random fraction. In a partition, all nodes of one side notice the failure at the same time.
    /// The jitter spreads their attempts over the interval, so they find the other side sooner.
    pub fn schedule_reconnect(&mut self, now: Time, failed: usize, interval: Duration, share: f64) {
        if failed == 1 {
            self.reconnect = now + interval.mul_f64(share);
        }
    }
}

impl Serf {
    /// Time of the next work; `None` if there is none.
    pub(in crate::serf) fn maintenance_deadline(&self) -> Option<Time> {
        let reapable = self.members.of(Status::Failed) + self.members.of(Status::Left) + self.intents.len();
        let reap = (reapable > 0).then(|| self.maintenance.reaped + REAP_INTERVAL);
        let reconnect = (self.members.of(Status::Failed) > 0).then_some(self.maintenance.reconnect);
        let queue_check = (self.queues.len() > 0).then(|| self.maintenance.queues_checked + QUEUE_CHECK_INTERVAL);
        let prune = self.prunes.values().min().copied();
        [reap, reconnect, queue_check, prune].into_iter().flatten().min()
    }

    /// Performs all work that is due.
    pub(in crate::serf) fn run_maintenance(&mut self, now: Time) {
        let pruned: Vec<Name> =
            self.prunes.iter().filter(|(_, until)| **until <= now).map(|(n, _)| n.clone()).collect();
        pruned.iter().for_each(|name| self.erase(now, name, true));
        if self.maintenance.reaped + REAP_INTERVAL <= now {
            self.maintenance.reaped = now;
            self.reap(now);
        }
        if self.maintenance.reconnect <= now {
            self.maintenance.reconnect = now + self.config.reconnect_interval;
            self.reconnect();
        }
        if self.maintenance.queues_checked + QUEUE_CHECK_INTERVAL <= now {
            self.maintenance.queues_checked = now;
            self.check_queues();
        }
    }

    /// Reaps members that have been failed or left for too long, old intents of nodes that never joined, and expired
    /// queries.
    fn reap(&mut self, now: Time) {
        self.intents.reap(now);
        self.received_queries.retain(|_, received| !received.is_expired(now));

        let mut expired: Vec<Name> = Vec::new();
        for (name, entry) in self.members.iter() {
            if let Some(gone) = entry.gone
                && self.reap_timeout(&entry.member).is_some_and(|timeout| now.since(gone) > timeout)
            {
                expired.push(name.clone());
            }
        }
        expired.iter().for_each(|name| self.erase(now, name, false));
    }

    /// How long a member is remembered after it has failed or left; `None` for any other member.
    fn reap_timeout(&self, member: &Member) -> Option<Duration> {
        match member.status {
            Status::Failed => Some(self.config.reconnect_timeout),
            Status::Left if member.tags().contains_key(&Name::from(EPHEMERAL_TAG)) => {
                Some(self.config.tombstone_timeout.min(EPHEMERAL_TOMBSTONE_TIMEOUT))
            }
            Status::Left => Some(self.config.tombstone_timeout),
            Status::None | Status::Alive | Status::Leaving => None,
        }
    }

    /// Tries to reconnect to a random failed member. The probability grows with the number of failed members.
    fn reconnect(&mut self) {
        let failed = self.members.of(Status::Failed);
        if failed == 0 || !self.is_staying() {
            return;
        }
        let alive = (self.members.len() - failed - self.members.of(Status::Left)).max(1);
        if self.rng.fraction() > failed as f64 / alive as f64 {
            return self.log(Level::Debug, "serf: forgoing reconnect for random throttling".to_owned());
        }
        let choice = self.rng.below(failed);
        let picked = self.members.iter().filter(|(_, entry)| entry.member.status == Status::Failed).nth(choice);
        let Some((name, entry)) = picked else { return };
        let Some(to) = entry.member.socket() else { return };
        let node = name.clone();

        self.log(Level::Info, format!("serf: attempting reconnect to {node} {to}"));
        self.out.push_back(Output::Join { to: self.route(&node, to), node });
    }

    /// Warns of long queues, and prunes them.
    fn check_queues(&mut self) {
        let mut lines = Vec::new();
        for (name, queue) in self.queues.each() {
            let depth = queue.len();
            if depth >= QUEUE_DEPTH_WARNING {
                lines.push(format!("serf: {name} queue depth: {depth}"));
            }
            if depth > MAX_QUEUE_DEPTH {
                lines.push(format!(
                    "serf: {name} queue depth ({depth}) exceeds limit ({MAX_QUEUE_DEPTH}), dropping messages!"
                ));
                queue.prune(MAX_QUEUE_DEPTH);
            }
        }
        lines.into_iter().for_each(|line| self.log(Level::Warn, line));
    }

    /// Starts a join through the next member of the snapshot.
    pub(in crate::serf) fn try_rejoin(&mut self) {
        if let Some((node, to)) = self.rejoin.front().cloned() {
            self.log(Level::Info, format!("serf: Attempting re-join to previously known node: {node} {to}"));
            self.out.push_back(Output::Join { node, to });
        }
    }

    /// Handles the result of a join that [`Output::Join`] requested. The members of the snapshot are tried in turn
    /// until one answers.
    pub fn join_ended(&mut self, node: &Name, joined: bool) {
        if self.rejoin.front().is_none_or(|(tried, _)| tried != node) {
            return;
        }
        self.rejoin.pop_front();
        if joined {
            self.rejoin.clear();
            return self.log(Level::Info, format!("serf: Re-joined to previously known node: {node}"));
        }
        if self.rejoin.is_empty() {
            return self.log(Level::Warn, "serf: Failed to re-join any previously known node".to_owned());
        }
        self.try_rejoin();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use crate::serf::config::{Config, EPHEMERAL_TAG};
    use crate::serf::machine::tests::{at, config, drain, events, known, lines, queued, receive, serf, serf_with};
    use crate::serf::queues::push;
    use crate::serf::{Output, Serf, SnapshotState};
    use crate::swim::{Delegate, Notice};
    use crate::wire::serf::{JoinIntent, LeaveIntent, SerfMessage};
    use crate::wire::tags;
    use base::rng::SplitMix64;

    const DAY: u64 = 24 * 3600 * 1000;

    fn lost(serf: &mut Serf, now: u64, name: &str) {
        serf.notice(at(now), &Notice::Left(known(name, 9)));
    }

    /// Ticks at each deadline until `end`, and returns the outputs.
    fn run(serf: &mut Serf, end: u64) -> Vec<Output> {
        let mut outputs = drain(serf);
        let mut last = at(0);
        while let Some(due) = serf.deadline().filter(|due| *due <= at(end)) {
            assert!(due > last || last == at(0), "the deadline has not advanced");
            last = due;
            serf.tick(due);
            outputs.extend(drain(serf));
        }
        outputs
    }

    #[test]
    fn a_member_gone_for_a_day_is_forgotten() {
        let mut serf = serf(&["a", "b"]);
        receive(&mut serf, at(0), SerfMessage::Leave(LeaveIntent { ltime: 1, node: "a".into(), prune: false }));
        lost(&mut serf, 1000, "a");
        lost(&mut serf, 61_000, "b");
        drain(&mut serf);
        queued(&mut serf);

        serf.tick(at(DAY + 1000));
        assert_eq!(serf.stats().members, 3);

        serf.tick(at(DAY + 16_000));
        assert_eq!(lines(&mut serf).last().map(String::as_str), Some("serf: EventMemberReap: a"));

        serf.tick(at(DAY + 76_000));
        assert_eq!(events(&mut serf), ["member-reap b"]);
        assert_eq!(serf.stats().members, 1);
        assert_eq!(serf.deadline(), None);
    }

    #[test]
    fn an_ephemeral_member_that_has_left_is_forgotten_after_a_minute() {
        let mut serf = serf(&["permanent"]);
        let mut job = known("job", 3);
        std::sync::Arc::make_mut(&mut job.record).meta = tags::encode(&[(EPHEMERAL_TAG.into(), "".into())].into());
        serf.notice(at(0), &Notice::Joined(job.clone()));
        for member in [job, known("permanent", 9)] {
            let intent = LeaveIntent { ltime: 1, node: member.name.clone(), prune: false };
            receive(&mut serf, at(0), SerfMessage::Leave(intent));
            serf.notice(at(1000), &Notice::Left(member));
        }

        for (now, listed) in [(60_000, [true, true]), (76_000, [false, true])] {
            serf.tick(at(now));
            assert_eq!(["job", "permanent"].map(|name| serf.lists(&name.into())), listed, "{now}");
        }
    }

    #[test]
    fn intents_are_forgotten_after_five_minutes() {
        let mut serf = serf(&["a"]);
        receive(&mut serf, at(0), SerfMessage::Join(JoinIntent { ltime: 1, node: "stranger".into() }));
        serf.broadcasts(0, 1400);
        assert_eq!(serf.deadline(), Some(at(15_000)));
        run(&mut serf, 300_000);
        assert_eq!(serf.intents.len(), 1);
        run(&mut serf, 315_000);
        assert_eq!((serf.intents.len()), 0);
    }

    #[test]
    fn failed_members_are_tried_again() {
        // One of ten has failed: every 30 s it is tried with a probability of one in nine.
        let names: Vec<String> = (0..9).map(|n| format!("n{n}")).collect();
        let mut serf = serf(&names.iter().map(String::as_str).collect::<Vec<_>>());
        lost(&mut serf, 0, "n3");
        let tried = run(&mut serf, DAY).into_iter().filter(|output| match output {
            Output::Join { node, to } => *node == "n3".into() && to.to_string() == "10.0.0.5:7946",
            _ => false,
        });
        let intervals_per_day = 2880.0;
        let rate = tried.count() as f64 / intervals_per_day;
        assert!((rate - 1.0 / 9.0).abs() < 0.02, "{rate}");
    }

    #[test]
    fn reconnects_of_several_nodes_are_spread_over_time() {
        let mut first_reconnects = Vec::new();
        for seed in 0..20 {
            let mut serf = Serf::new(config(), SnapshotState::default(), at(0), &mut SplitMix64(seed)).expect("a node");
            serf.notice(at(60_000), &Notice::Joined(known("a", 1)));
            lost(&mut serf, 60_000, "a");
            drain(&mut serf);

            let mut due = at(0);
            while !drain(&mut serf).iter().any(|output| matches!(output, Output::Join { .. })) {
                due = serf.deadline().expect("something to do");
                serf.tick(due);
            }
            first_reconnects.push(due);
        }

        assert!(first_reconnects.iter().all(|due| (at(60_000)..=at(90_000)).contains(due)), "{first_reconnects:?}");
        let early = first_reconnects.iter().filter(|due| **due < at(75_000)).count();
        assert!((4..=16).contains(&early), "{first_reconnects:?}");
    }

    #[test]
    fn each_failed_member_is_tried_equally_often() {
        let mut serf = serf(&["a", "b", "c"]);
        ["a", "b", "c"].iter().for_each(|name| lost(&mut serf, 0, name));
        let deadline = serf.deadline();
        assert!(deadline.is_some_and(|due| due <= at(15_000)), "{deadline:?}");

        let mut tried = BTreeMap::<String, usize>::new();
        for output in run(&mut serf, 30_000 * 300) {
            if let Output::Join { node, .. } = output {
                *tried.entry(node.to_string()).or_default() += 1;
            }
        }

        assert_eq!(tried.values().sum::<usize>(), 300);
        assert_eq!(tried.len(), 3, "{tried:?}");
        assert!(tried.values().all(|count| *count > 70), "{tried:?}");
    }

    #[test]
    fn long_queues_are_logged_and_pruned() {
        let mut serf = serf(&["a"]);
        (0..127).for_each(|_| assert!(push(&mut serf.queues.intents, vec![0]).is_some()));
        (0..128).for_each(|_| assert!(push(&mut serf.queues.queries, vec![0]).is_some()));
        (0..4097).for_each(|_| assert!(push(&mut serf.queues.events, vec![0]).is_some()));
        assert_eq!(serf.deadline(), Some(at(30_000)));

        serf.tick(at(30_000));
        let expected = [
            "serf: Event queue depth: 4097",
            "serf: Event queue depth (4097) exceeds limit (4096), dropping messages!",
            "serf: Query queue depth: 128",
        ];
        assert_eq!(lines(&mut serf), expected);
        assert_eq!(serf.stats().event_queue, 4096);
    }

    #[test]
    fn members_of_the_snapshot_are_tried_one_by_one() {
        let text = b"alive: a 10.0.0.2:7946\nalive: b 10.0.0.3:7946\nalive: me 10.0.0.1:7946\nalive: c [::1]:7946\n";
        let restarted =
            |seed| Serf::new(config(), SnapshotState::read(text, false), at(0), &mut SplitMix64(seed)).expect("a node");
        let mut serf = restarted(1);
        let mut tried = Vec::new();
        while let [Output::Join { node, .. }] = &drain(&mut serf)[..] {
            tried.push(node.to_string());
            serf.join_ended(&"stranger".into(), true);
            serf.join_ended(node, false);
        }
        tried.sort_unstable();
        assert_eq!(tried, ["a", "b", "c"]);

        let mut serf = restarted(2);
        let outputs = drain(&mut serf);
        let [Output::Join { node, .. }] = &outputs[..] else { panic!("{outputs:?}") };
        serf.join_ended(node, true);
        assert_eq!(lines(&mut serf), [format!("serf: Re-joined to previously known node: {node}")]);
        serf.join_ended(node, true);
        assert_eq!(drain(&mut serf), []);
        // The order is random.
        let first = |seed| drain(&mut restarted(seed)).pop();
        assert!((0..20).any(|seed| first(seed) != first(0)));
    }

    #[test]
    fn a_leaving_node_does_not_reconnect() {
        let mut serf = serf_with(config(), &["a", "b"]);
        lost(&mut serf, 0, "a");
        serf.leave(at(0));
        let joins = run(&mut serf, 300_000).into_iter().filter(|output| matches!(output, Output::Join { .. }));
        assert_eq!(joins.count(), 0);
    }

    #[test]
    fn the_reconnect_timeout_can_be_set() {
        let short = Config { reconnect_timeout: std::time::Duration::from_secs(1), ..config() };
        let mut serf = serf_with(short, &["a"]);
        lost(&mut serf, 0, "a");
        drain(&mut serf);
        serf.tick(at(15_000));
        assert_eq!(events(&mut serf), ["member-reap a"]);
    }
}
