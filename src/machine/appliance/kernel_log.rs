//! Chooses the records of `/dev/kmsg` that go to the log. logd also copies each line to the serial console, which may
//! take only a dozen lines a second, and a failing disk answers each write of the log with more messages. So the lines
//! are limited.

use std::time::Duration;

use base::Time;

/// The syslog levels `LOG_ERR`, `LOG_NOTICE` and `LOG_INFO`. A lower level is more severe.
const ERROR: u8 = 3;
const NOTICE: u8 = 5;
const INFO: u8 = 6;

/// The number of lines that pass at once. An OOM report or a stack trace has fewer.
const BURST_LINES: u32 = 300;
/// After a burst, one line passes in this interval.
const LINE_INTERVAL: Duration = Duration::from_secs(2);

/// One record of `/dev/kmsg`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    level: u8,
    /// Its number in this boot.
    pub sequence: u64,
    time: Time,
    /// The kernel has escaped its control characters.
    text: &'a str,
}

impl<'a> Record<'a> {
    /// Parses `PRIORITY,SEQUENCE,TIME,FLAGS;TEXT`. The lines behind the first describe the device, and are left out.
    pub fn parse(record: &'a str) -> Option<Record<'a>> {
        let (header, text) = record.lines().next()?.split_once(';')?;
        let mut numbers = header.split(',').map(|number| number.parse::<u64>().ok());
        let priority = numbers.next()??;
        let sequence = numbers.next()??;
        let time = Time::ZERO + Duration::from_micros(numbers.next()??);
        // The priority is the facility times 8, plus the level.
        Some(Record { level: u8::try_from(priority % 8).ok()?, sequence, time, text })
    }
}

/// A token bucket, kept as the time at which it is full again.
#[derive(Clone, Copy, Debug, Default)]
struct Bucket {
    full_at: Time,
}

impl Bucket {
    fn take(&mut self, now: Time) -> bool {
        let full_at = self.full_at.max(now) + LINE_INTERVAL;
        let has_token = full_at.since(now) <= LINE_INTERVAL.saturating_mul(BURST_LINES);
        if has_token {
            self.full_at = full_at;
        }
        has_token
    }
}

/// Turns records into log lines.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    /// The sequence number of the first record that has not been handled.
    pub next: u64,
    /// The end of the boot. Informational lines before it are left out: they are hundreds, and the same at each boot.
    booted: Time,
    /// Errors have a bucket of their own, so that chatter does not displace them.
    errors: Bucket,
    others: Bucket,
    /// The number of records that were dropped or overwritten since the last line.
    lost: u64,
}

impl Filter {
    /// Continues at the record `next`. The boot ended at `booted`.
    pub fn new(next: u64, booted: Time) -> Filter {
        Filter { next, booted, ..Filter::default() }
    }

    /// The lines to log for a record, in the format of `dmesg`; `None` if it is left out.
    pub fn lines(&mut self, record: Record<'_>) -> Option<String> {
        let was_handled = record.sequence < self.next;
        if was_handled {
            return None;
        }

        // A gap in the sequence counts as lost.
        let skipped = record.sequence.saturating_sub(self.next);
        self.lost = self.lost.saturating_add(skipped);
        self.next = record.sequence.saturating_add(1);

        let max_level = if record.time < self.booted { NOTICE } else { INFO };
        if record.level > max_level {
            return None;
        }

        let bucket = if record.level <= ERROR { &mut self.errors } else { &mut self.others };
        if !bucket.take(record.time) {
            self.lost = self.lost.saturating_add(1);
            return None;
        }

        let gap = match std::mem::take(&mut self.lost) {
            0 => String::new(),
            lost => format!("{lost} messages came too fast, and are left out; 'dmesg' has the latest\n"),
        };
        let time = record.time.since(Time::ZERO);
        Some(format!("{gap}[{:5}.{:06}] {}\n", time.as_secs(), time.subsec_micros(), record.text))
    }
}

#[cfg(test)]
mod tests {
    use super::{Filter, Record, Time};

    fn feed(filter: &mut Filter, record: &str) -> Option<String> {
        filter.lines(Record::parse(record).unwrap())
    }

    #[test]
    fn the_boot_is_logged_from_notice_and_the_rest_from_info() {
        let mut filter = Filter::new(0, Time::from_secs(5));
        assert_eq!(feed(&mut filter, "5,0,0,-;Linux version 6\n").unwrap(), "[    0.000000] Linux version 6\n");
        assert_eq!(feed(&mut filter, "6,1,100,-;BIOS-e820\n"), None);
        assert_eq!(feed(&mut filter, "7,2,6000000,-;debug\n"), None);
        let line = feed(&mut filter, "14,3,6000001,-,caller=T1;usb: a; b\n SUBSYSTEM=usb\n");
        assert_eq!(line.unwrap(), "[    6.000001] usb: a; b\n");
        assert_eq!([Record::parse(""), Record::parse("6,1;x"), Record::parse("a,b,c,-;x")], [None; 3]);
    }

    #[test]
    fn a_restart_repeats_nothing_and_counts_what_was_overwritten() {
        let mut filter = Filter::new(8, Time::ZERO);
        assert_eq!(feed(&mut filter, "3,7,1,-;old\n"), None);
        assert_eq!(feed(&mut filter, "3,8,2,-;new\n").unwrap(), "[    0.000002] new\n");
        let text = feed(&mut filter, "3,12,3,-;later\n").unwrap();
        assert!(text.starts_with("3 messages came too fast"), "{text}");
    }

    #[test]
    fn a_flood_is_limited_and_hides_no_error() {
        let mut filter = Filter::new(0, Time::ZERO);
        let passed = (0..10_000).filter_map(|at| feed(&mut filter, &format!("6,{at},{at},-;chatter\n"))).count();
        assert_eq!(passed, 300);

        let error = feed(&mut filter, "3,10000,10000,-;I/O error\n").unwrap();
        assert!(error.starts_with("9700 messages"), "{error}");
        assert!(error.ends_with("] I/O error\n"), "{error}");

        assert!(feed(&mut filter, "6,10001,2100000,-;later\n").is_some());
        let found = feed(&mut filter, "6,10002,2100001,-;too soon\n");
        assert!(found.is_none(), "{found:?}");
    }
}
