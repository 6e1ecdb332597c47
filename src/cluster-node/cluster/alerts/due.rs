//! Chooses the items of the next post, so that findings with the same cause go into the same post.

use std::time::Duration;

use super::journal::{Entry, Item, Journal, News, Subject};
use crate::span::divided;
use findings::Kind;

/// What the owner has to be told, the faults first. `after` is `alerts.after`: how long a fault must have lasted.
pub(super) fn items(journal: &Journal, after: Duration) -> Vec<Item> {
    // After a power cut the machines come back one by one, and each reports a crash. These reports wait while the
    // outage of another member is not yet posted, so that they share one post.
    let awaits_member = journal.faults().any(|(it, entry)| is_outage(&it.kind) && entry.is_present && !entry.is_open());
    let is_deferred = |subject: &Subject| subject.kind == Kind::Crash && awaits_member;
    let due = select(journal, |subject, entry| if is_deferred(subject) { None } else { entry.news(subject, after) });
    if due.is_empty() {
        return reminders(journal);
    }

    let mut items = select(journal, |subject, entry| {
        entry.news(subject, after).or_else(|| related_news(subject, entry, &due, after))
    });
    items.sort_by_key(|item| item.news);
    items
}

/// A reminder of each open fault that is still present, if reminders are due.
fn reminders(journal: &Journal) -> Vec<Item> {
    if !journal.is_reminder_due() {
        return Vec::new();
    }
    select(journal, |_, entry| (entry.is_open() && entry.is_present).then_some(News::Reminder))
}

/// The news of an entry that is not due yet, but can share the post of a `due` item with the same news.
///
/// Effects begin and end later than their cause, so they need not have lasted as long.
fn related_news(subject: &Subject, entry: &Entry, due: &[Item], after: Duration) -> Option<News> {
    for item in due {
        if let Some(shorter) = min_duration(item, subject, after)
            && entry.news(subject, shorter) == Some(item.news)
        {
            return Some(item.news);
        }
    }
    None
}

/// An item for each unsettled entry for which `news_of` returns news.
fn select(journal: &Journal, news_of: impl Fn(&Subject, &Entry) -> Option<News>) -> Vec<Item> {
    let mut items = Vec::new();
    for (subject, entry) in journal.unsettled() {
        let Some(news) = news_of(subject, entry) else { continue };
        let Entry { node, text, posts, .. } = entry.clone();
        items.push(Item { news, subject: subject.clone(), node, text, lasted: None, posts });
    }
    items
}

/// How long `other` must have lasted to share the post of `due`; `None` if it is not related.
fn min_duration(due: &Item, other: &Subject, after: Duration) -> Option<Duration> {
    let stops_pods = is_outage(&due.subject.kind) || due.subject.kind == Kind::K3s;
    if stops_pods && other.kind.is_of_kubernetes() {
        // The fault must still last a little: seen in only one round, it may be an ordinary deployment.
        return Some(divided(after, 10));
    }

    // Related faults must last half of `after`, because a node whose k3s merely restarts may be down for two rounds.
    let is_on_same_node = other.node == due.subject.node;
    let may_be_effect = stops_pods && other.kind == Kind::K3s;
    let may_be_cause = due.subject.kind.is_of_kubernetes() && is_outage(&other.kind);
    if is_on_same_node || may_be_effect || may_be_cause { Some(divided(after, 2)) } else { None }
}

const fn is_outage(kind: &Kind) -> bool {
    matches!(kind, Kind::Missing | Kind::Unhealthy)
}
