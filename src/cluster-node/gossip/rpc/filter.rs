//! Filters that select members for a client's request, and filters that select events for a client's stream or an event
//! handler.

use regex_lite::Regex;

use crate::serf::{Event, Member, MemberEventKind};
use crate::wire::tags::Tags;
use crate::{Name, go_regex};

const MEMBER_EVENT_KINDS: [MemberEventKind; 5] = [
    MemberEventKind::Join,
    MemberEventKind::Leave,
    MemberEventKind::Failed,
    MemberEventKind::Update,
    MemberEventKind::Reap,
];

/// Size limit of a compiled regular expression: enough for one with thousands of characters.
const MAX_REGEX_BYTES: usize = 256 * 1024;
const MAX_FILTER_TAGS: usize = 64;

/// A filter for members. The default admits all members.
#[derive(Debug, Default)]
pub struct MemberFilter {
    name: Option<Regex>,
    status: Option<Regex>,
    tags: Vec<(Name, Regex)>,
}

impl MemberFilter {
    /// Creates a filter from regular expressions. As in Serf, each is put between `^` and `$` without a group: `a` must
    /// match the whole text, but `a|b` matches any text that begins with `a` or ends with `b`.
    ///
    /// An empty `name` or `status` admits all members; an empty expression for a tag admits only an empty value. `None`
    /// if an expression is invalid or too large, or if there are too many tags.
    pub fn new(name: &[u8], status: &[u8], tags: &Tags) -> Option<MemberFilter> {
        if tags.len() > MAX_FILTER_TAGS {
            return None;
        }

        let mut filter = MemberFilter::default();
        if !name.is_empty() {
            filter.name = Some(compile_anchored(name)?);
        }
        if !status.is_empty() {
            filter.status = Some(compile_anchored(status)?);
        }
        for (tag, text) in tags {
            filter.tags.push((tag.clone(), compile_anchored(text.bytes())?));
        }
        Some(filter)
    }

    /// Whether a member passes the filter. A missing tag counts as empty.
    pub fn matches(&self, member: &Member) -> bool {
        self.matches_tags(member)
            && self.status.as_ref().is_none_or(|regex| regex.is_match(member.status.as_str()))
            && self.name.as_ref().is_none_or(|regex| matches_bytes(regex, member.name.bytes()))
    }

    fn matches_tags(&self, member: &Member) -> bool {
        // This saves decoding the member's tags.
        if self.tags.is_empty() {
            return true;
        }
        let tags = member.tags();
        self.tags.iter().all(|(tag, regex)| {
            let value = tags.get(tag).map(Name::bytes).unwrap_or_default();
            matches_bytes(regex, value)
        })
    }
}

fn compile_anchored(expression: &[u8]) -> Option<Regex> {
    let expression = std::str::from_utf8(expression).ok()?;
    go_regex::compile(&format!("^{expression}$"), MAX_REGEX_BYTES)
}

fn matches_bytes(regex: &Regex, bytes: &[u8]) -> bool {
    regex.is_match(&String::from_utf8_lossy(bytes))
}

/// A filter for the events of a client's stream or of an event handler.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EventFilter {
    /// `*`
    Any,
    /// `member-join`, `member-leave`, `member-failed`, `member-update`, `member-reap`
    Member(MemberEventKind),
    /// `user`, `user:NAME`
    User(Option<Name>),
    /// `query`, `query:NAME`
    Query(Option<Name>),
}

impl EventFilter {
    /// Parses a comma-separated list of filters. An empty list admits every event. `None` if a filter is unknown.
    pub fn list(text: &[u8]) -> Option<Vec<EventFilter>> {
        if text.is_empty() {
            return Some(vec![EventFilter::Any]);
        }
        text.split(|byte| *byte == b',').map(EventFilter::parse).collect()
    }

    /// Parses one filter of a list.
    fn parse(word: &[u8]) -> Option<EventFilter> {
        let word = word.trim_ascii();
        if word == b"*" {
            return Some(EventFilter::Any);
        }
        let mut parts = word.splitn(2, |byte| *byte == b':');
        let what = parts.next()?;
        let after_colon = parts.next();
        let name = after_colon.map(Name::from).filter(|name| !name.is_empty());
        match what {
            b"user" => Some(EventFilter::User(name)),
            b"query" => Some(EventFilter::Query(name)),
            _ if after_colon.is_some() => None,
            _ => MEMBER_EVENT_KINDS.into_iter().find(|kind| kind.as_str().as_bytes() == what).map(EventFilter::Member),
        }
    }

    pub fn matches(&self, event: &Event) -> bool {
        let named = |wanted: &Option<Name>, name: &Name| wanted.as_ref().is_none_or(|wanted| wanted == name);
        match (self, event) {
            (EventFilter::Any, _) => true,
            (EventFilter::Member(wanted), Event::Members { kind, .. }) => wanted == kind,
            (EventFilter::User(wanted), Event::User { name, .. }) => named(wanted, name),
            (EventFilter::Query(wanted), Event::Query { name, .. }) => named(wanted, name),
            (EventFilter::Member(_) | EventFilter::User(_) | EventFilter::Query(_), _) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{EventFilter, MemberFilter};
    use crate::Name;
    use crate::serf::{Event, Member, MemberEventKind, Status};
    use crate::swim::Record;
    use crate::wire::tags;

    fn filter(name: &str, status: &str, tags: &[(&str, &str)]) -> Option<MemberFilter> {
        let names = |(tag, text): &(&str, &str)| (Name::from(*tag), Name::from(*text));
        MemberFilter::new(name.as_bytes(), status.as_bytes(), &tags.iter().map(names).collect())
    }

    #[test]
    fn a_member_filter_matches_the_whole_text() {
        let meta = tags::encode(&[("role".into(), "web".into())].into());
        let record = Record { name: "web1".into(), meta, ..Record::default() };
        let web = Member { record: record.into(), status: Status::Alive };

        for (name, status, tags, fits) in [
            ("", "", &[][..], true),
            ("web", "", &[], false),
            ("web.", "", &[], true),
            ("", "alive", &[], true),
            ("", "left|failed", &[], false),
            ("", "", &[("role", "w.b")], true),
            ("", "", &[("role", "w")], false),
            ("", "", &[("dc", "")], true),
            ("", "", &[("role", "")], false),
        ] {
            assert_eq!(filter(name, status, tags).unwrap().matches(&web), fits, "{name} {status} {tags:?}");
        }

        assert!(filter("", "(", &[]).is_none());
        assert!(filter("", "", &[("a", "[")]).is_none());
    }

    #[test]
    fn expressions_are_bounded() {
        let names: Vec<_> = (0..500).map(|number| format!("node{number}")).collect();
        assert!(filter(&names.join("|"), "", &[]).is_some());
        assert!(filter("a{100}{100}", "", &[]).is_none());
        let tags: Vec<_> = names.iter().map(|name| (name.as_str(), "x")).collect();
        assert!(filter("", "", &tags[..64]).is_some());
        assert!(filter("", "", &tags[..65]).is_none());
    }

    #[test]
    fn events_are_chosen_by_kind_and_name() {
        let list = |text: &str| EventFilter::list(text.as_bytes());
        assert_eq!(list(""), Some(vec![EventFilter::Any]));

        assert_eq!(
            list("member-join, user:deploy,query"),
            Some(vec![
                EventFilter::Member(MemberEventKind::Join),
                EventFilter::User(Some("deploy".into())),
                EventFilter::Query(None)
            ])
        );
        for wrong in ["member-join,bogus", "member-join:x", ",", "user,"] {
            assert_eq!(list(wrong), None, "{wrong}");
        }

        let event = Event::User { ltime: 1, name: "deploy".into(), payload: Vec::new(), coalesce: true };
        let matches = |text: &str| list(text).unwrap().iter().any(|filter| filter.matches(&event));
        assert!(matches("user"));
        assert!(matches("*"));
        assert!(matches("user:deploy"));
        assert!(matches("query,user:deploy"));
        assert!(!matches("user:other"));
        assert!(!matches("query:deploy"));
        assert!(!matches("member-join"));
    }
}
