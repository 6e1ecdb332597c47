//! Keeps the names of the mesh's nodes in `/etc/hosts`: a block between two marker lines. The rest of the file is never
//! changed.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

/// The domain of all names.
pub const DOMAIN: &str = "mesh";

/// The marker lines.
const BEGIN_MARKER: &str = "# begin of the mesh: node-agent keeps these lines\n";
const END_MARKER: &str = "# end of the mesh\n";

/// The first lines of a file that was missing or empty: other programs need them.
const LOCALHOST_LINES: &str = "127.0.0.1\tlocalhost\n::1\tlocalhost\n";

/// Builds the lines of the block. A name that is not a valid host name is left out, since it could damage the file. If
/// two of the names differ only in case, the first one is used.
pub fn lines<'a>(names: impl IntoIterator<Item = (&'a str, Ipv4Addr)>) -> String {
    host_names(names).iter().map(|(name, address)| format!("{address}\t{name}\n")).collect()
}

/// The same names as entries of `~/.ssh/config`.
pub fn ssh_config<'a>(names: impl IntoIterator<Item = (&'a str, Ipv4Addr)>) -> String {
    host_names(names)
        .iter()
        .map(|(name, address)| format!("Host {name}\n  HostName {address}\n  User root\n"))
        .collect()
}

fn host_names<'a>(names: impl IntoIterator<Item = (&'a str, Ipv4Addr)>) -> BTreeMap<String, Ipv4Addr> {
    let mut claimed: BTreeMap<String, Ipv4Addr> = BTreeMap::new();
    for (name, address) in names {
        let name = format!("{name}.{DOMAIN}").to_ascii_lowercase();
        if is_hostname(&name) {
            claimed.entry(name).or_insert(address);
        }
    }
    claimed
}

/// Returns the file with these lines as its block, or without a block if there are no lines; `None` if nothing changes.
/// All other bytes stay. An existing block is replaced in place; a new one is appended. A block without an end marker
/// is never changed, since its extent is unknown; then a new one is appended.
pub fn with_block(file: &[u8], lines: &str) -> Option<Vec<u8>> {
    let (before, after) = match block(file) {
        Some((begin, end)) => (file.get(..begin)?, file.get(end..)?),
        None if lines.is_empty() => return None,
        None => (file, &[][..]),
    };

    let mut new = Vec::with_capacity(file.len() + lines.len() + BEGIN_MARKER.len() + END_MARKER.len());
    let is_rest_blank = before.iter().chain(after).all(u8::is_ascii_whitespace);
    if is_rest_blank && !lines.is_empty() {
        new.extend_from_slice(LOCALHOST_LINES.as_bytes());
    }
    new.extend_from_slice(before);
    if !lines.is_empty() {
        if before.last().is_some_and(|last| *last != b'\n') {
            new.push(b'\n');
        }
        for text in [BEGIN_MARKER, lines, END_MARKER] {
            new.extend_from_slice(text.as_bytes());
        }
    }
    new.extend_from_slice(after);

    (new != file).then_some(new)
}

/// Whether the file has a block with `line` in it.
pub fn block_contains(file: &[u8], line: &str) -> bool {
    let lines = block(file).and_then(|(begin, end)| file.get(begin..end)).unwrap_or_default();
    lines.split_inclusive(|byte| *byte == b'\n').any(|one| one == line.as_bytes())
}

/// The byte offsets at which the block starts and ends. Of several complete blocks, the last one is used.
fn block(file: &[u8]) -> Option<(usize, usize)> {
    let mut at = 0;
    let mut begin = None;
    let mut found = None;
    for line in file.split_inclusive(|byte| *byte == b'\n') {
        let end = at + line.len();
        let is_end_marker = line == END_MARKER.as_bytes() || line == END_MARKER.trim_end().as_bytes();
        if line == BEGIN_MARKER.as_bytes() {
            begin = Some(at);
        } else if is_end_marker && let Some(start) = begin.take() {
            found = Some((start, end));
        }
        at = end;
    }
    found
}

/// Whether `name` is a host name (RFC 1123) in lower case: labels of 1 to 63 letters, digits and hyphens, without a
/// hyphen at either end, and 253 characters in all.
pub fn is_hostname(name: &str) -> bool {
    name.len() <= 253 && name.split('.').all(is_label)
}

fn is_label(label: &str) -> bool {
    let fits = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit() || letter == '-';
    (1..=63).contains(&label.len()) && label.chars().all(fits) && !label.starts_with('-') && !label.ends_with('-')
}

#[cfg(test)]
mod tests {
    use super::{block_contains, lines, with_block};
    use std::net::Ipv4Addr;

    const OTHER: &[u8] = b"127.0.0.1 localhost\n\xff\xfe not UTF-8\n\n10.0.0.1\thost # theirs\n";
    const BLOCK: &str = "# begin of the mesh: node-agent keeps these lines\n10.42.0.1\tnode1.mesh\n# end of the mesh\n";

    fn block(names: &[&str]) -> String {
        lines(names.iter().zip(1..).map(|(name, last)| (*name, Ipv4Addr::new(10, 42, 0, last))))
    }

    fn joined(parts: &[&[u8]]) -> Vec<u8> {
        parts.concat()
    }

    #[test]
    fn a_name_is_a_host_name_or_it_is_left_out() {
        assert_eq!(
            block(&["node2", "node1", "a.b-c"]),
            "10.42.0.3\ta.b-c.mesh\n10.42.0.2\tnode1.mesh\n10.42.0.1\tnode2.mesh\n"
        );

        let long = "a".repeat(64);
        let whole = ["a"; 130].join(".");
        for hostile in [
            "",
            ".",
            "a.",
            "-a",
            "a-",
            "a b",
            "a\tb",
            "a\n10.0.0.1 github.com #",
            "a#",
            "# end of the mesh",
            "a_b",
            "a\0",
            "\u{1b}[2J",
            "ä",
            "a..b",
            "a/b",
            "localhost\r",
            &long,
            &whole,
        ] {
            assert_eq!(block(&[hostile]), "", "{hostile:?}");
        }
    }

    #[test]
    fn of_names_that_differ_only_in_case_the_first_wins() {
        assert_eq!(block(&["node1", "NODE1", "Node2"]), "10.42.0.1\tnode1.mesh\n10.42.0.3\tnode2.mesh\n");
    }

    #[test]
    fn adding_changing_and_removing_the_block_keeps_the_other_lines() {
        let one = block(&["node1"]);
        let first = with_block(OTHER, &one).unwrap();
        assert_eq!(first, joined(&[OTHER, BLOCK.as_bytes()]));
        assert_eq!(with_block(&first, &one), None);
        assert!(block_contains(&first, &one), "{}", first.escape_ascii());
        assert!(!block_contains(&first, "10.42.0.1\tnode2.mesh\n"), "{}", first.escape_ascii());
        assert!(!block_contains(OTHER, &one));

        let later = joined(&[&first, b"10.0.0.9 appended by another, no end of line"]);
        let two = with_block(&later, &block(&["node1", "node2"])).unwrap();
        assert!(two.starts_with(OTHER), "{}", two.escape_ascii());
        let end = b"10.42.0.2\tnode2.mesh\n# end of the mesh\n10.0.0.9 appended by another, no end of line";
        assert!(two.ends_with(end), "{}", two.escape_ascii());

        assert_eq!(with_block(&two, "").unwrap(), joined(&[OTHER, b"10.0.0.9 appended by another, no end of line"]));
        assert_eq!(with_block(OTHER, ""), None);
    }

    #[test]
    fn a_missing_final_newline_is_added_before_the_block() {
        assert_eq!(
            with_block(b"127.0.0.1 localhost", &block(&["node1"])).unwrap(),
            joined(&[b"127.0.0.1 localhost\n", BLOCK.as_bytes()])
        );
    }

    #[test]
    fn an_empty_file_gets_the_localhost_lines() {
        for empty in [&b""[..], b"\n"] {
            let new = with_block(empty, &block(&["node1"])).unwrap();
            assert!(new.starts_with(b"127.0.0.1\tlocalhost\n::1\tlocalhost\n"));
            assert_eq!(with_block(&new, &block(&["node1"])), None);
        }
    }

    #[test]
    fn a_block_with_only_one_marker_is_left_alone() {
        let half = b"# begin of the mesh: node-agent keeps these lines\n10.0.0.1 mine\n";
        let new = with_block(half, &block(&["node1"])).unwrap();
        assert_eq!(new, joined(&[half, BLOCK.as_bytes()]));
        assert_eq!(with_block(&new, "").unwrap(), half);
        let end = b"# end of the mesh\n10.0.0.1 mine\n";
        assert_eq!(with_block(end, "").as_deref(), None);
        // A complete block whose last newline is missing.
        let cut = BLOCK.trim_end().as_bytes();
        assert_eq!(with_block(cut, "").unwrap(), b"");
    }
}
