//! The version of an image: that of the programs, followed by the date of its newest component, as in
//! `0.1.0-20261223.034700`.

use std::cmp::Ordering;
use std::fmt::{self, Display, Formatter};
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use tz::UtcDateTime;

use base::UnixTime;

/// Maximum length. The version is part of file names.
const MAX_VERSION_BYTES: usize = 64;

/// The age from which an image probably lacks security fixes.
const MAX_AGE_DAYS: u64 = 180;

/// A version. As in systemd-boot, versions are compared number by number, from the left.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    text: String,
    numbers: Vec<u64>,
}

impl FromStr for Version {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Version, &'static str> {
        let invalid = "a version has numbers, '.' and '-', as in 0.1.0-20261223.034700";
        if text.len() > MAX_VERSION_BYTES {
            return Err(invalid);
        }
        let numbers = text.split(['.', '-']).map(base::text::number).collect::<Option<Vec<u64>>>().ok_or(invalid)?;
        Ok(Version { text: text.to_owned(), numbers })
    }
}

impl Version {
    /// A warning if the image is old at the time `now`. A version without a date has no age.
    pub fn age_warning(&self, now: UnixTime) -> Option<String> {
        let days = (now.secs() / 86_400).checked_sub(self.day()?)?;
        if days <= MAX_AGE_DAYS {
            return None;
        }
        Some(format!(
            "the image {self} is {days} days old: it lacks the security fixes since, unless the clock is wrong; \
             install a newer one with 'node-agent upgrade', or follow a channel"
        ))
    }

    /// The date, in days since 1970.
    fn day(&self) -> Option<u64> {
        let date = self.numbers.iter().find(|number| (19_700_101..=99_991_231).contains(*number))?;
        let month = u8::try_from(date / 100 % 100).ok()?;
        let day = u8::try_from(date % 100).ok()?;
        let midnight = UtcDateTime::new(i32::try_from(date / 10_000).ok()?, month, day, 0, 0, 0, 0).ok()?;
        u64::try_from(midnight.unix_time() / 86_400).ok()
    }

    /// A text whose alphabetical order is that of the versions: each number is preceded by a letter for its count of
    /// digits, as in `a9` and `b10`.
    pub(crate) fn sort_key(&self) -> String {
        self.numbers.iter().copied().map(sortable).collect()
    }
}

/// A number after the letter for its length.
fn sortable(number: u64) -> String {
    let digits = number.to_string();
    // A `u64` has from 1 to 20 digits.
    let letter = ('a'..='t').nth(digits.len() - 1).unwrap_or('a');
    format!("{letter}{digits}")
}

impl Display for Version {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.pad(&self.text)
    }
}

impl Serialize for Version {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&self.text)
    }
}

impl<'de> Deserialize<'de> for Version {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Version, D::Error> {
        String::deserialize(from)?.parse().map_err(de::Error::custom)
    }
}

impl Ord for Version {
    fn cmp(&self, other: &Version) -> Ordering {
        self.numbers.cmp(&other.numbers).then_with(|| self.text.cmp(&other.text))
    }
}

impl PartialOrd for Version {
    fn partial_cmp(&self, other: &Version) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use super::{UnixTime, Version};

    #[test]
    fn a_later_build_of_one_release_is_newer() {
        let read = |text: &str| text.parse::<Version>().unwrap();
        let ordered = [
            "0.1.0",
            "0.1.0-20261223.034700",
            "0.1.0-20261223.120000",
            "0.1.0-20270101.000001",
            "0.2.0-20260101.000000",
            "0.10.0-20260101.000000",
        ];

        assert!(ordered.is_sorted_by(|a, b| read(a) < read(b)));
        assert!(ordered.is_sorted_by(|a, b| read(a).sort_key() < read(b).sort_key()));

        for text in ["", "0..1", "0.1.0+3", "0.1/0", "1.0-rc1", "-1", &"1.".repeat(40)] {
            assert!(text.parse::<Version>().is_err(), "{text}");
        }
    }

    #[test]
    fn an_image_is_old_after_180_days() {
        let warning = |text: &str, now| text.parse::<Version>().unwrap().age_warning(UnixTime::from_secs(now));
        for (version, built) in [("0.2.0-20270101.000000", 1_798_761_600), ("0.2.0-20280301.000000", 1_835_481_600)] {
            assert_eq!([0, built, built + 180 * 86_400].map(|now| warning(version, now)), [None, None, None]);
            let shown = warning(version, built + 181 * 86_400).unwrap();
            assert!(shown.contains(" 181 days old"), "{shown:?}");
        }
        assert_eq!(warning("2", u64::MAX), None);
    }
}
