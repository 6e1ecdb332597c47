//! The value of `--at`: a time, or one backup.

use super::copy::Snapshot;
use super::date;
use super::line::Moment;
use crate::zone::Zone;
use base::UnixTime;

/// The number of digits of a snapshot's id that `backup list` shows, and that `--at` needs.
pub const ID_DIGITS: usize = 8;

/// `--at` as it was typed.
#[derive(Clone, Debug)]
pub enum When {
    Yesterday,
    Fixed(At),
}

impl When {
    pub fn parse(text: &str) -> Option<When> {
        if text.eq_ignore_ascii_case("yesterday") { Some(When::Yesterday) } else { At::parse(text).map(When::Fixed) }
    }

    /// Its meaning on a node with this time zone.
    pub fn at(&self, now: UnixTime, zone: &Zone) -> At {
        match self {
            When::Yesterday => At::Time(date::end_of_yesterday(now, zone)),
            When::Fixed(at) => at.clone(),
        }
    }
}

/// Which backup a restore takes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum At {
    /// The last one.
    #[default]
    Latest,
    /// The last one until this time.
    Time(UnixTime),
    /// The one whose id begins with these digits.
    Id(String),
}

impl At {
    fn parse(text: &str) -> Option<At> {
        if text.len() >= ID_DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Some(At::Id(text.to_ascii_lowercase()));
        }
        date::parse_end(text).map(At::Time)
    }

    pub const fn moment(&self, now: UnixTime) -> Moment {
        match self {
            At::Time(until) => Moment { until: Some(*until), now },
            At::Latest | At::Id(_) => Moment::LATEST,
        }
    }

    /// The snapshot that [`At::Id`] names; `None` for the other variants. A change of its tags gives a snapshot a new
    /// id, so its former id matches too.
    ///
    /// # Errors
    /// No snapshot has that id, or several have.
    pub fn snapshot<'a>(&self, all: &'a [Snapshot]) -> base::Result<Option<&'a Snapshot>> {
        let At::Id(id) = self else { return Ok(None) };
        let mut found = Vec::from_iter(all.iter().filter(|it| it.id.starts_with(id)));
        if found.is_empty() {
            found.extend(all.iter().rfind(|it| it.first_id.starts_with(id)));
        }

        match *found.as_slice() {
            [only] => Ok(Some(only)),
            [] => Err(format!(
                "no backup has the id {id}; 'node-agent backup list' shows the ids, --from names another node, and a \
                 date is written as 2026-03-01"
            )
            .into()),
            _ => Err(format!("several ids begin with {id}; 'node-agent backup list --json' shows them in full").into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{At, Snapshot, UnixTime};

    #[test]
    fn eight_hexadecimal_digits_are_an_id() {
        assert_eq!(At::parse("62B063bd"), Some(At::Id("62b063bd".to_owned())));
        assert_eq!(At::parse("1970-01-01"), Some(At::Time(UnixTime::from_secs(86_399))));
        assert_eq!(At::parse("62b063b"), None);
        assert_eq!(At::parse("Monday"), None);
    }

    #[test]
    fn an_id_names_one_snapshot_also_after_a_change_of_its_tags() {
        let all = [("aa1", "cc1"), ("aa2", "aa2")].map(|(id, first_id)| Snapshot {
            id: id.to_owned(),
            first_id: first_id.to_owned(),
            ..Snapshot::default()
        });
        let found = |id: &str| At::Id(id.to_owned()).snapshot(&all).ok().flatten().map(|it| it.id.as_str());

        assert_eq!(found("aa2"), Some("aa2"));
        assert_eq!(found("cc"), Some("aa1"));
        assert_eq!(found("aa"), None);
        assert_eq!(found("dd"), None);
    }
}
