//! Splits the bytes of a pipe into lines, and cuts a line that is too long into pieces.

use std::io::BufRead;

use units::logs::line::{Line, PROCESS_MARKER};

/// The maximum length of a line, in bytes; a longer one is split. This is the capacity of a pipe, so one read makes at
/// most two pieces.
pub const MAX_LINE_BYTES: usize = 64 * 1024;

/// [`PROCESS_MARKER`] without its newline.
const SEPARATOR_TEXT: &[u8] = match PROCESS_MARKER {
    [mark @ .., b'\n'] => mark,
    _ => PROCESS_MARKER,
};

/// What the bytes of a pipe contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Item<'a> {
    /// A line, or a piece of one.
    Line(Line<'a>),
    /// A process has started: what follows is from it.
    Start,
}

/// Splits the bytes of one pipe. Holds at most [`MAX_LINE_BYTES`] bytes.
#[derive(Debug, Default)]
pub struct LineSplitter {
    rest: Vec<u8>,
}

impl LineSplitter {
    /// Calls `each` for every line that `bytes` completes and for every start of a process, in order. Keeps the rest.
    pub fn take(&mut self, mut bytes: &[u8], mut each: impl FnMut(Item<'_>)) {
        while let Some(end) = find_newline(bytes) {
            let (line, after) = bytes.split_at(end);
            bytes = after.get(1..).unwrap_or_default();
            let before_separator = line.strip_suffix(SEPARATOR_TEXT);
            // Most lines need no copy.
            if self.rest.is_empty() && before_separator.is_none() && line.len() <= MAX_LINE_BYTES {
                each(Item::Line(Line { text: line, goes_on: false }));
                continue;
            }

            self.add(before_separator.unwrap_or(line), &mut each);
            // A separator may be split between two reads.
            let is_split = line.len() < SEPARATOR_TEXT.len() && self.rest.ends_with(SEPARATOR_TEXT);
            if is_split {
                self.rest.truncate(self.rest.len() - SEPARATOR_TEXT.len());
            }
            let is_start = before_separator.is_some() || is_split;
            // A separator on a line of its own adds no empty line.
            if !(is_start && self.rest.is_empty()) {
                each(Item::Line(Line { text: &self.rest, goes_on: false }));
            }
            if is_start {
                each(Item::Start);
            }
            self.rest.clear();
        }
        self.add(bytes, &mut each);
    }

    /// Continues a line that begins with `rest`.
    pub fn with_partial_line(rest: Vec<u8>) -> LineSplitter {
        LineSplitter { rest }
    }

    /// The partial line that has no newline yet.
    pub fn rest(&self) -> &[u8] {
        &self.rest
    }

    /// To be called at EOF: passes the partial line, if there is one, to `each`.
    pub fn finish(&mut self, each: impl FnOnce(Item<'_>)) {
        if !self.rest.is_empty() {
            each(Item::Line(Line { text: &self.rest, goes_on: false }));
            self.rest = Vec::new();
        }
    }

    /// Appends `bytes` to the current line. Passes a piece to `each` whenever the line becomes too long.
    fn add(&mut self, mut bytes: &[u8], each: &mut impl FnMut(Item<'_>)) {
        while self.rest.len() + bytes.len() > MAX_LINE_BYTES {
            let (fits, after) = bytes.split_at(MAX_LINE_BYTES - self.rest.len());
            self.rest.extend_from_slice(fits);
            // If `after` may begin a separator, the line may end here, and its last piece must not be marked as
            // continued. So a byte is held back for one more piece.
            let cut = if SEPARATOR_TEXT.starts_with(after) { MAX_LINE_BYTES - 1 } else { MAX_LINE_BYTES };
            let piece = self.rest.get(..cut).unwrap_or_default();
            each(Item::Line(Line { text: piece, goes_on: true }));
            self.rest.drain(..cut);
            bytes = after;
        }
        self.rest.extend_from_slice(bytes);
    }
}

/// The index of the first newline. `skip_until` is std's only way to memchr(3).
pub(crate) fn find_newline(bytes: &[u8]) -> Option<usize> {
    let mut reader = bytes;
    let last = reader.skip_until(b'\n').ok()?.checked_sub(1)?;
    (bytes.get(last) == Some(&b'\n')).then_some(last)
}

#[cfg(test)]
mod tests {
    use super::{Item, LineSplitter, MAX_LINE_BYTES, PROCESS_MARKER};

    fn lines(chunks: &[&[u8]]) -> Vec<(Vec<u8>, bool)> {
        let mut out = Vec::new();
        let mut lines = LineSplitter::default();
        let mut each = |item: Item<'_>| {
            if let Item::Line(line) = item {
                out.push((line.text.to_vec(), line.goes_on));
            }
        };
        for chunk in chunks {
            lines.take(chunk, &mut each);
        }
        lines.finish(each);
        out
    }

    #[test]
    fn whole_lines_split_lines_and_an_unfinished_one() {
        let expected = vec![(b"one".to_vec(), false), (b"".to_vec(), false), (b"two three".to_vec(), false)];
        assert_eq!(lines(&[b"one\n\ntwo three"]), expected);
        assert_eq!(lines(&[b"on", b"e\n", b"\ntwo", b" three"]), expected);
        assert_eq!(lines(&[b"one\n"]), [(b"one".to_vec(), false)]);
        assert_eq!(lines(&[]), []);
    }

    /// Each line by its text, and each start of a process as `START`.
    fn items(chunks: &[&[u8]]) -> Vec<String> {
        let mut out = Vec::new();
        let mut lines = LineSplitter::default();
        let mut each = |item: Item<'_>| {
            out.push(match item {
                Item::Line(line) => {
                    String::from_utf8_lossy(line.text).into_owned() + if line.goes_on { "\\" } else { "" }
                }
                Item::Start => "START".to_owned(),
            });
        };
        chunks.iter().for_each(|chunk| lines.take(chunk, &mut each));
        lines.finish(each);
        out
    }

    #[test]
    fn a_separator_ends_a_line_and_is_not_logged() {
        let separator = std::str::from_utf8(PROCESS_MARKER).unwrap();
        let text = format!("{separator}one\n{separator}two{separator}{separator}\nthree");
        let expected = ["START", "one", "START", "two", "START", "START", "", "three"];
        assert_eq!(items(&[text.as_bytes()]), expected);
        for size in 1..8 {
            assert_eq!(items(&text.as_bytes().chunks(size).collect::<Vec<_>>()), expected, "chunks of {size}");
        }
    }

    #[test]
    fn a_last_line_of_maximum_length_does_not_continue_in_the_next_process() {
        for pieces in 1..3 {
            let last_line = vec![b'x'; pieces * MAX_LINE_BYTES];
            let text = [&last_line, PROCESS_MARKER, b"next\n"].concat();

            // Read at once, and with the separator split between two reads.
            for cut in (last_line.len() - 1..=last_line.len() + PROCESS_MARKER.len()).chain([0]) {
                let (first, second) = text.split_at(cut);
                let all_items = items(&[first, second]);
                let [.., last, start, next] = all_items.as_slice() else { panic!("{cut}: {} items", all_items.len()) };
                assert!(!last.ends_with('\\'), "cut at {cut}: it goes on");
                assert_eq!([start, next], ["START", "next"], "cut at {cut}");

                let whole: String = all_items
                    .iter()
                    .filter(|item| item.starts_with('x'))
                    .map(|item| item.trim_end_matches('\\'))
                    .collect();
                assert_eq!(whole.len(), last_line.len(), "cut at {cut}");
            }
        }
    }

    #[test]
    fn the_lines_do_not_depend_on_the_size_of_the_reads() {
        let text: Vec<u8> = (0..5000_u32).flat_map(|n| format!("line {n}\n").into_bytes()).collect();
        let whole = lines(&[&text]);
        for size in [1, 2, 3, 7, 1000, 4096] {
            assert_eq!(lines(&text.chunks(size).collect::<Vec<_>>()), whole, "chunks of {size}");
        }
    }

    #[test]
    fn a_line_that_never_ends_is_cut_and_its_memory_is_bounded() {
        let long = vec![b'x'; MAX_LINE_BYTES * 2 + 5];
        let mut ended = long.clone();
        ended.push(b'\n');
        let sizes: Vec<_> = lines(&[&ended]).iter().map(|(text, goes_on)| (text.len(), *goes_on)).collect();
        assert_eq!(sizes, [(MAX_LINE_BYTES, true), (MAX_LINE_BYTES, true), (5, false)]);
        let pieces = lines(&long.chunks(1000).collect::<Vec<_>>());
        assert_eq!(pieces.len(), 3);
        // Exactly the limit is one line, not two.
        assert_eq!(lines(&[&vec![b'x'; MAX_LINE_BYTES], b"\n"]).len(), 1);

        let mut lines = LineSplitter::default();
        for chunk in long.chunks(777) {
            lines.take(chunk, |_| ());
            assert!(lines.rest.len() <= MAX_LINE_BYTES, "{}", lines.rest.len());
        }
    }
}
