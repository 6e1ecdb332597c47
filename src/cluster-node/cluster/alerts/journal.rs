//! What has been seen, for how long, and what the owner has been told. The nodes with a URL replicate and store it.
//!
//! Of two entries for one subject the one with more posts wins, and with equal posts the later one. So the halves of a
//! partition agree afterwards, and neither half forgets a posted fault whose recovery it has yet to post.
//!
//! The mutes and the time since the last reminder are entries too. They have the form of events that were already
//! posted, so nodes of 0.2.0 replicate them, and post nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use base::text::printable;
use findings::{Finding, Kind, MAX_KEY_CHARS, short_key};

/// The number of the stored format.
const FORMAT: u32 = 1;
/// Beyond this number, the entries that have been settled for the longest time are dropped.
pub const MAX_ENTRIES: usize = 1024;
/// What the start of a fault adds to [`Entry::flaps`]. An orderly shutdown adds half as much.
pub(super) const FLAP_WEIGHT: u8 = 2;
/// A fault whose [`Entry::flaps`] reach this sum is reported as flapping, however short each occurrence is.
const FLAPPING_WEIGHT: u8 = 4 * FLAP_WEIGHT;
/// How long a fault must be absent until its flaps are forgotten, in multiples of `after`.
const CALM_FACTOR: u32 = 3;
/// How long a fault that has returned must be absent until it counts as ended, in multiples of `after`.
const RELAPSE_FACTOR: u32 = 6;
/// Nodes of 0.2.0 cut the text of an entry here. A longer one would make the journals differ for ever.
const MAX_TEXT_CHARS: usize = 300;
/// The open faults are posted again after this time. The journal records the elapsed time in steps of
/// [`REMINDER_STEP`].
const REMINDER_INTERVAL: Duration = Duration::from_hours(24);
const REMINDER_STEP: Duration = Duration::from_mins(15);
/// The text of a member that is missing after an orderly shutdown, as in the journals of all versions.
pub(super) const SHUT_DOWN: &str = "missing since it was shut down";
/// The kinds of the entries that are no findings.
const MUTE: &str = "mute";
const REMINDER: &str = "reminder";

/// Identifies a fault or an event.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub struct Subject {
    pub kind: Kind,
    /// The name of its node; empty if it concerns the whole cluster.
    pub node: String,
    /// The key of its finding.
    pub key: String,
}

impl Subject {
    /// The name by which the owner mutes it, such as `pc1/unit/web`. It needs no quotes in a shell.
    pub fn id(&self) -> String {
        let parts = [&self.node, self.kind.word(), self.key.trim_start_matches('/')];
        let id = parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("/");
        short_key(&id).replace(|letter| !is_id_letter(letter), "_")
    }

    /// The id that mutes this subject's fault, whose text is `text`. A shutdown has a separate id, so that a node whose
    /// shutdowns are muted is still reported when it fails.
    pub(super) fn id_for(&self, text: &str) -> String {
        if self.kind == Kind::Missing && text.starts_with(SHUT_DOWN) { self.shutdown_id() } else { self.id() }
    }

    pub(super) fn shutdown_id(&self) -> String {
        Subject { key: "shutdown".to_owned(), ..self.clone() }.id()
    }

    /// Whether one of the muted `ids` covers this subject's fault, whose text is `text`.
    pub(super) fn is_muted(&self, text: &str, ids: &BTreeSet<String>) -> bool {
        !ids.is_empty() && (ids.contains(&self.id()) || ids.contains(&self.id_for(text)))
    }

    /// The subject of an entry that is no finding: a mute, or the reminder.
    fn of_journal(kind: &str, key: &str) -> Subject {
        Subject { kind: Kind::Other(kind.to_owned()), node: String::new(), key: short_key(key) }
    }
}

/// Whether a fault could have this id.
pub fn is_id(id: &str) -> bool {
    let is_plain = id.len() <= MAX_KEY_CHARS && id.chars().all(is_id_letter);
    let is_kind = |part: &str| Kind::ALL.iter().any(|kind| kind.word() == part);
    // The kind is the first part, or the second one after the name of a node.
    is_plain && id.split('/').take(2).any(is_kind)
}

fn is_id_letter(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || "-_./".contains(letter)
}

fn short(text: &str, max_chars: usize) -> String {
    printable(text).chars().take(max_chars).collect()
}

/// The state of a subject. The order of the fields decides which of two entries wins.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(default)]
pub struct Entry {
    /// How often the owner was told. The number is odd while the owner knows of a fault, and not of its end.
    pub(super) posts: u32,
    /// The journal's logical time at the last change.
    pub(super) version: u64,
    pub(super) is_event: bool,
    /// Whether the fault was there in the last round.
    pub(super) is_present: bool,
    /// How long it has been there, or absent. It stops growing when that no longer matters.
    #[serde(rename = "for_ms", with = "base::time::millis")]
    pub(super) lasted: Duration,
    /// The sum of the weights of its recent starts, see [`FLAP_WEIGHT`].
    pub(super) flaps: u8,
    /// The node that has it.
    pub(super) node: String,
    pub(super) text: String,
}

/// What a line of a post says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum News {
    /// A fault has lasted.
    Fault,
    /// A fault keeps returning.
    Flapping,
    /// Something has happened.
    Event,
    /// A fault has ended.
    Recovery,
    /// A fault that was told is still open.
    Reminder,
}

/// Something that the owner has to be told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// What is new.
    pub news: News,
    /// What it is about.
    pub subject: Subject,
    pub node: String,
    /// The problem, and what to do.
    pub text: String,
    /// How long a fault that has ended has lasted, if this node has seen it begin.
    pub(super) lasted: Option<Duration>,
    pub(super) posts: u32,
}

impl Entry {
    /// An event that has not been told.
    pub(super) fn event(node: &str, text: &str) -> Entry {
        Entry { is_event: true, node: node.to_owned(), text: short(text, MAX_TEXT_CHARS), ..Entry::default() }
    }

    /// Whether the fault was posted, and its recovery was not.
    pub(super) fn is_open(&self) -> bool {
        !self.is_event && self.posts % 2 == 1
    }

    /// Whether the entry can cause no further post.
    pub(super) fn is_settled(&self) -> bool {
        if self.is_event { self.posts > 0 } else { !self.is_open() && !self.is_present && self.text.is_empty() }
    }

    /// Records a round in which the fault is present. If the fault has just begun, `weight` is added to its flaps.
    pub(super) fn see(&mut self, node: &str, text: &str, weight: u8, elapsed: Duration, after: Duration) {
        if self.is_present {
            self.lasted = self.lasted.saturating_add(elapsed);
            // A fault that has become permanent no longer flaps.
            if self.lasted >= after.saturating_mul(RELAPSE_FACTOR) {
                self.flaps = self.flaps.min(FLAP_WEIGHT);
            }
            // Only the test above needs a time beyond `after`, and only for a fault that has returned.
            if self.flaps <= FLAP_WEIGHT {
                self.lasted = self.lasted.min(after);
            }
        } else {
            self.is_present = true;
            self.lasted = Duration::ZERO;
            self.flaps = self.flaps.saturating_add(weight);
        }

        node.clone_into(&mut self.node);
        if !self.is_open() {
            self.text = short(text, MAX_TEXT_CHARS);
        }
    }

    /// Records a round in which the fault is absent.
    pub(super) fn miss(&mut self, elapsed: Duration, after: Duration) {
        let was_present = std::mem::take(&mut self.is_present);
        self.lasted = if was_present {
            Duration::ZERO
        } else {
            self.lasted.saturating_add(elapsed).min(after.saturating_mul(RELAPSE_FACTOR))
        };
        if !self.is_open() && self.lasted >= after.saturating_mul(CALM_FACTOR) {
            self.settle();
        }
    }

    /// Records a round in which no node was able to check for the fault. An unreported fault loses `elapsed` of its
    /// duration, so that no stale fault is posted.
    pub(super) fn mark_unchecked(&mut self, elapsed: Duration, after: Duration) {
        if self.is_open() {
            return;
        }

        if self.is_present && !self.lasted.is_zero() {
            self.lasted = self.lasted.min(after).saturating_sub(elapsed);
        } else if self.is_present {
            // Takes back the weight of this start, so that it is not counted twice if the fault is seen again.
            self.is_present = false;
            self.flaps = self.flaps.saturating_sub(FLAP_WEIGHT);
        } else {
            self.miss(elapsed, after);
        }
    }

    /// Settles a fault without a post.
    pub(super) fn settle(&mut self) {
        // An even number of posts shows that the fault is not open.
        let posts = if self.is_open() { self.posts.saturating_add(1) } else { self.posts };
        *self = Entry { posts, version: self.version, ..Entry::default() };
    }

    /// Whether the change from `old` must be stored. A change of `lasted` alone is stored only for an unreported fault.
    fn must_be_stored(&self, old: Option<&Entry>) -> bool {
        let is_unreported = self.is_present && !self.is_open();
        if is_unreported {
            return true;
        }

        let Some(old) = old else { return true };
        let old_with_new_times = Entry { version: self.version, lasted: self.lasted, ..old.clone() };
        *self != old_with_new_times
    }

    /// What is due to be posted about this entry. `after` is how long a fault must last before it is posted.
    pub(super) fn news(&self, subject: &Subject, after: Duration) -> Option<News> {
        if self.is_event {
            return (self.posts == 0).then_some(News::Event);
        }

        // How long the fault must be absent before its recovery is posted. That is longer if it has returned before.
        let hold = if self.flaps > FLAP_WEIGHT { after.saturating_mul(RELAPSE_FACTOR) } else { after };
        // A SMART fault is posted at once: the pause between two checks of a disk has delayed it already.
        let is_urgent = subject.kind == Kind::Smart;

        match (self.is_open(), self.is_present) {
            (false, true) if self.lasted >= after || is_urgent => Some(News::Fault),
            (false, true) if self.flaps >= FLAPPING_WEIGHT => Some(News::Flapping),
            (true, false) if self.lasted >= hold => Some(News::Recovery),
            _ => None,
        }
    }
}

/// The content of `alerts.json`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Stored {
    format: u32,
    entries: Vec<(Subject, Entry)>,
}

/// The first four bytes of the SHA-256 of the entry's JSON, as a big-endian number.
fn digest(subject: &Subject, entry: &Entry) -> u32 {
    let hash = Sha256::digest(serde_json::to_vec(&(subject, entry)).unwrap_or_default());
    hash.iter().take(4).fold(0, |digest, byte| digest << 8 | u32::from(*byte))
}

/// The entries of one node.
#[derive(Debug, Default)]
pub(super) struct Journal {
    entries: BTreeMap<Subject, Entry>,
    /// The highest version.
    clock: u64,
    /// The subjects that this node has changed, and not yet sent.
    changed: BTreeSet<Subject>,
    /// The subjects that are not settled. A round reads only those.
    unsettled: BTreeSet<Subject>,
    /// The sum of the digests of the entries.
    digest: u32,
    /// The time that is not yet added to the reminder's entry. Each change of that entry costs a datagram to every node
    /// with a URL.
    unrecorded_time: Duration,
    pub(super) is_unsaved: bool,
}

impl Journal {
    /// Loads the stored journal. One of another format is dropped, which at worst repeats an alert.
    pub(super) fn load(stored: Option<Stored>) -> Journal {
        let mut journal = Journal::default();
        if let Some(stored) = stored
            && stored.format == FORMAT
        {
            journal.merge(stored.entries);
        }
        Journal { is_unsaved: false, ..journal }
    }

    pub(super) fn stored(&self) -> Stored {
        Stored { format: FORMAT, entries: self.all() }
    }

    pub(super) fn entries(&self) -> &BTreeMap<Subject, Entry> {
        &self.entries
    }

    pub(super) fn all(&self) -> Vec<(Subject, Entry)> {
        self.entries.iter().map(|(subject, entry)| (subject.clone(), entry.clone())).collect()
    }

    pub(super) fn take_changes(&mut self) -> Vec<(Subject, Entry)> {
        let changed = std::mem::take(&mut self.changed).into_iter();
        changed.filter_map(|subject| self.entries.get(&subject).cloned().map(|entry| (subject, entry))).collect()
    }

    /// A digest that is equal on two nodes if their entries are. It does not depend on the order of the entries,
    /// because a later version with more kinds sorts them differently.
    pub(super) fn digest(&self) -> u32 {
        self.digest
    }

    fn insert(&mut self, subject: Subject, entry: Entry) {
        self.remove(&subject);
        self.digest = self.digest.wrapping_add(digest(&subject, &entry));
        if !entry.is_settled() {
            self.unsettled.insert(subject.clone());
        }
        self.entries.insert(subject, entry);
    }

    fn remove(&mut self, subject: &Subject) {
        if let Some(entry) = self.entries.remove(subject) {
            self.digest = self.digest.wrapping_sub(digest(subject, &entry));
            self.unsettled.remove(subject);
        }
    }

    /// Changes the entry of `subject`, or creates it.
    pub(super) fn update(&mut self, subject: &Subject, change: impl FnOnce(&mut Entry)) {
        let old = self.entries.get(subject);
        let mut entry = old.cloned().unwrap_or_default();
        change(&mut entry);
        if old != Some(&entry) {
            self.is_unsaved |= entry.must_be_stored(old);
            self.clock = self.clock.saturating_add(1);
            self.insert(subject.clone(), Entry { version: self.clock, ..entry });
            self.changed.insert(subject.clone());
        }
    }

    /// Merges the entries of another node that are newer than this node's.
    pub(super) fn merge(&mut self, mut offered: Vec<(Subject, Entry)>) {
        offered.retain(|(subject, entry)| self.entries.get(subject) != Some(entry));
        for (Subject { kind, node, key }, entry) in offered {
            // The texts come from another node, so they are sanitized like those of a finding.
            let Finding { kind, key, .. } = Finding::note(kind, key, "", "").sanitized();
            let subject = Subject { kind, node: short(&node, MAX_KEY_CHARS), key };
            let entry =
                Entry { node: short(&entry.node, MAX_KEY_CHARS), text: short(&entry.text, MAX_TEXT_CHARS), ..entry };

            self.clock = self.clock.max(entry.version);
            if self.entries.get(&subject).is_none_or(|own| *own < entry) {
                self.is_unsaved |= entry.must_be_stored(self.entries.get(&subject));
                self.insert(subject, entry);
            }
        }
        self.trim();
    }

    /// Keeps the size limit. Nodes with the same entries drop the same ones.
    pub(super) fn trim(&mut self) {
        while self.entries.len() > MAX_ENTRIES {
            let oldest = self.entries.iter().min_by_key(|(_, entry)| (!entry.is_settled(), entry.version));
            let Some(subject) = oldest.map(|(subject, _)| subject.clone()) else { return };
            self.remove(&subject);
        }
    }

    /// The entries of the present mutes. Their key is the id, and their number of posts is odd.
    pub(super) fn mutes(&self) -> impl Iterator<Item = &Subject> {
        let is_mute = |(subject, entry): &(&Subject, &Entry)| subject.kind.word() == MUTE && entry.posts % 2 == 1;
        self.entries.range(Subject::of_journal(MUTE, "")..).filter(is_mute).map(|(subject, _)| subject)
    }

    /// Mutes the fault with this id, or unmutes it. A muted fault is settled without a post.
    pub(super) fn set_muted(&mut self, id: &str, is_muted: bool) {
        let was_muted = self.mutes().any(|mute| mute.key == id);
        if was_muted != is_muted {
            // Each increment of `posts` toggles the mute.
            self.update(&Subject::of_journal(MUTE, id), |it| {
                it.is_event = true;
                it.posts = it.posts.saturating_add(1);
            });
        }
        self.settle_muted();
    }

    /// Settles the muted faults, and returns the muted ids.
    pub(super) fn settle_muted(&mut self) -> BTreeSet<String> {
        let ids: BTreeSet<String> = self.mutes().map(|mute| mute.key.clone()).collect();
        let muted =
            self.faults().filter(|(subject, entry)| subject.is_muted(&entry.text, &ids)).map(|(subject, _)| subject);
        for subject in muted.cloned().collect::<Vec<_>>() {
            self.update(&subject, Entry::settle);
        }
        ids
    }

    /// The faults and the events that are not settled.
    pub(super) fn unsettled(&self) -> impl Iterator<Item = (&Subject, &Entry)> {
        self.unsettled.iter().filter_map(|subject| self.entries.get_key_value(subject))
    }

    pub(super) fn faults(&self) -> impl Iterator<Item = (&Subject, &Entry)> {
        self.unsettled().filter(|(_, entry)| !entry.is_event)
    }

    /// Counts the time for which a fault has been open without a reminder.
    pub(super) fn age(&mut self, elapsed: Duration) {
        if !self.faults().any(|(_, entry)| entry.is_open()) {
            return self.restart_reminder();
        }

        self.unrecorded_time = self.unrecorded_time.saturating_add(elapsed);
        let until_reminder = REMINDER_INTERVAL.saturating_sub(self.since_reminder());
        if self.unrecorded_time >= REMINDER_STEP.min(until_reminder) {
            let elapsed = std::mem::take(&mut self.unrecorded_time);
            self.update(&Subject::of_journal(REMINDER, ""), |entry| {
                let lasted = entry.lasted.saturating_add(elapsed).min(REMINDER_INTERVAL);
                entry.is_event = true;
                entry.posts = entry.posts.max(1);
                entry.lasted = lasted;
            });
            // Only the sender stores the step, which spares the disks of the others.
            self.is_unsaved = true;
        }
    }

    /// Drops the time that is not yet in the reminder's entry, because another node counts it from now on.
    pub(super) fn stop_aging(&mut self) {
        self.unrecorded_time = Duration::ZERO;
    }

    fn since_reminder(&self) -> Duration {
        self.entries.get(&Subject::of_journal(REMINDER, "")).map_or(Duration::ZERO, |entry| entry.lasted)
    }

    pub(super) fn is_reminder_due(&self) -> bool {
        self.since_reminder() >= REMINDER_INTERVAL
    }

    fn restart_reminder(&mut self) {
        self.unrecorded_time = Duration::ZERO;
        if !self.since_reminder().is_zero() {
            self.update(&Subject::of_journal(REMINDER, ""), |it| {
                it.posts = it.posts.saturating_add(1);
                it.lasted = Duration::ZERO;
            });
        }
    }

    /// Whether a fault will be due as flapping at its next return.
    pub(super) fn has_untold_flapping(&self) -> bool {
        self.entries.values().any(|entry| !entry.is_open() && entry.flaps >= FLAPPING_WEIGHT)
    }

    /// Records that `item` was delivered.
    pub(super) fn confirm(&mut self, item: &Item) {
        if item.news == News::Reminder {
            self.restart_reminder();
        } else if self.entries.get(&item.subject).is_some_and(|entry| entry.posts == item.posts) {
            self.update(&item.subject, |entry| {
                entry.posts = entry.posts.saturating_add(1);
                match item.news {
                    News::Event => entry.text.clear(),
                    News::Recovery => entry.flaps = entry.flaps.min(FLAP_WEIGHT),
                    News::Fault | News::Flapping | News::Reminder => {}
                }
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Journal;

    #[test]
    fn the_digest_of_a_changed_entry_is_that_of_its_released_json() {
        let mut journal = Journal::default();
        journal.set_muted("pc1/missing", true);
        journal.set_muted("pc1/missing", false);

        let json = concat!(
            r#"[{"kind":"mute","node":"","key":"pc1/missing"},{"posts":2,"version":2,"is_event":true,"#,
            r#""is_present":false,"for_ms":0,"flaps":0,"node":"","text":""}]"#
        );
        assert_eq!(journal.digest().to_be_bytes(), <sha2::Sha256 as sha2::Digest>::digest(json)[..4]);
    }
}
