//! What has happened with one fault, and what the owner has read of it.

use clusteros_init::cluster::alerts::journal::News;

use super::{MAX_DELAY_SECS, Network, select};
use crate::calendar::{DAY, HOUR, MACHINES, Machines, includes};

/// Each change of the sender may delay a reminder, and a rollout has up to ten.
const MAX_REMINDER_DELAY_SECS: u64 = DAY + 4 * HOUR;

/// When a condition was last true, in seconds since 1970; `u64::MAX` while it still is.
#[derive(Clone, Copy, Default)]
pub struct Last(u64);

impl Last {
    pub fn record(&mut self, is_true: bool, now: u64) {
        self.0 = if is_true { u64::MAX } else { self.0.min(now) };
    }

    /// Whether the condition has been true at any moment since `time`.
    pub fn was_true_since(self, time: u64) -> bool {
        self.0 >= time
    }
}

/// A clock for something that is owed, such as a post. It holds the time since which that has been missing.
#[derive(Clone, Copy, Default)]
pub struct Debt(Option<u64>);

impl Debt {
    /// Runs the clock while `is_owed`, and resets it otherwise. Returns the seconds on it.
    pub fn age(&mut self, is_owed: bool, now: u64) -> u64 {
        if !is_owed {
            self.0 = None;
            return 0;
        }
        let since = *self.0.get_or_insert(now);
        now - since
    }
}

/// The present state of a fault. It may be present for one side of a partition, and absent for the other.
#[derive(Clone, Copy)]
pub struct Truth {
    /// Whether a post may report the fault. Only the `witnesses` have to.
    pub is_present: bool,
    /// Whether a post may report the end of the fault. This can hold together with `is_present`.
    pub may_report_end: bool,
    /// The machines that can both see the fault and post.
    pub witnesses: Machines,
    /// The machines that can both see its end and post.
    pub end_witnesses: Machines,
    /// Whether a witness is excused from posting while it cannot know the last message about the fault.
    pub is_excusable: bool,
    pub max_recovery_delay_secs: u64,
}

#[derive(Default)]
pub struct Fault {
    pub present: Last,
    pub absent: Last,
    /// Whether the owner's last message about it says that it is open.
    pub is_told: bool,
    /// When `is_told` last became true.
    pub told_at: u64,
    /// The machines that cannot know that message, because they have been off or apart since.
    uninformed: Machines,
    /// Whether a recovery is owed: that message reports the fault, and its sender knew the message before it.
    needs_recovery: bool,
    /// For how long each kind of message has been owed.
    pub post: Debt,
    recovery: Debt,
    reminder: Debt,
}

impl Fault {
    /// Records the present state. Fails with the kind of message that is overdue.
    pub fn check(&mut self, truth: Truth, network: &Network, now: u64) -> Result<(), News> {
        self.present.record(truth.is_present, now);
        self.absent.record(truth.may_report_end, now);
        // After a quiet round, each running machine has learnt the last message from any informed one on its side.
        if self.uninformed & network.running != 0 && network.is_quiet {
            let informed = network.running & !self.uninformed;
            let near_informed = select(0..MACHINES, |at| network.sides[at] & informed != 0);
            self.uninformed &= !(network.running & near_informed);
        }

        let excused = if truth.is_excusable { self.uninformed } else { 0 };
        let is_new = truth.is_present && !self.is_told && truth.witnesses & !excused != 0;
        let is_known_by = |machines: Machines| self.needs_recovery && machines & !self.uninformed != 0;
        let has_ended = !truth.is_present && is_known_by(truth.end_witnesses);
        let is_open = truth.is_present && is_known_by(truth.witnesses) && !network.has_changed;

        if self.post.age(is_new, now) > MAX_DELAY_SECS {
            Err(News::Fault)
        } else if self.recovery.age(has_ended, now) > truth.max_recovery_delay_secs {
            Err(News::Recovery)
        } else if self.reminder.age(is_open, now) > MAX_REMINDER_DELAY_SECS {
            Err(News::Reminder)
        } else {
            Ok(())
        }
    }

    /// Records a message of `sender`, which does not reach the machines `apart`.
    pub fn tell(&mut self, news: News, sender: usize, apart: Machines, now: u64) {
        self.reminder = Debt::default();
        if news == News::Reminder {
            return;
        }

        if !self.is_told && news != News::Recovery {
            self.told_at = now;
        }
        self.is_told = news != News::Recovery;
        self.needs_recovery = self.is_told && !includes(self.uninformed, sender);
        self.uninformed = apart;
    }
}
