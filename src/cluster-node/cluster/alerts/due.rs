//! Chooses the items of the next post, so that the findings of one cause share it.

use std::time::Duration;

use super::journal::{Entry, Item, Journal, News, Subject};
use crate::span::divided;
use findings::Kind;

/// What the owner has to be told, the faults first.
pub(super) fn items(journal: &Journal, after: Duration) -> Vec<Item> {
    let select = |news_of: &dyn Fn(&Subject, &Entry) -> Option<News>| -> Vec<Item> {
        let item = |(subject, entry): (&Subject, &Entry)| {
            let news = news_of(subject, entry)?;
            let Entry { node, text, posts, .. } = entry.clone();
            Some(Item { news, subject: subject.clone(), node, text, lasted: None, posts })
        };
        journal.unsettled().filter_map(item).collect()
    };

    // After a power cut the machines come back one by one, and each has had no shutdown.
    let awaits_member = journal.faults().any(|(it, entry)| is_outage(&it.kind) && entry.is_present && !entry.is_open());
    let due = select(&|it, entry| entry.news(it, after).filter(|_| it.kind != Kind::Crash || !awaits_member));
    if due.is_empty() {
        let is_due = journal.is_reminder_due();
        return select(&|_, entry| (is_due && entry.is_open() && entry.is_present).then_some(News::Reminder));
    }

    let mut items = select(&|subject, entry| {
        // Effects begin and end later than their cause, so they need not have lasted as long.
        let early =
            |item: &Item| entry.news(subject, min_duration(item, subject, after)?).filter(|it| *it == item.news);
        entry.news(subject, after).or_else(|| due.iter().find_map(early))
    });
    items.sort_by_key(|item| item.news);
    items
}

/// How long `other` must have lasted to share the post of `due`; `None` if it is not related.
fn min_duration(due: &Item, other: &Subject, after: Duration) -> Option<Duration> {
    let stops_pods = is_outage(&due.subject.kind) || due.subject.kind == Kind::K3s;
    if stops_pods && other.kind.is_of_kubernetes() {
        // The state of one round may be an ordinary deployment.
        return Some(divided(after, 10));
    }

    // A node whose k3s merely restarts may be down for two rounds.
    let is_related = other.node == due.subject.node
        || stops_pods && other.kind == Kind::K3s
        || due.subject.kind.is_of_kubernetes() && is_outage(&other.kind);
    is_related.then_some(divided(after, 2))
}

const fn is_outage(kind: &Kind) -> bool {
    matches!(kind, Kind::Missing | Kind::Unhealthy)
}
