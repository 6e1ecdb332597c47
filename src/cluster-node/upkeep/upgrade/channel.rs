//! The index of a channel, which is a directory on a web server. The index is not signed, and only says which files to
//! download. A version counts once its file is verified.
//!
//! ```text
//! clusteros channel 1
//! amd64 0.2.0-20270115.090000 clusteros-0.2.0-amd64.upgrade
//! ```

use crate::upgrade::manifest::Claim;
use base::Error;

pub const INDEX_NAME: &str = "channel.txt";
pub const MAX_INDEX_BYTES: u64 = 4096;
const FORMAT_LINE: &str = "clusteros channel 1";

/// A line of the index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listing {
    /// What the file is said to be.
    pub claim: Claim,
    /// Its name in the directory.
    pub file: String,
}

/// Parses an index. The lines of unknown architectures are skipped.
///
/// # Errors
/// The cause and the remedy.
pub fn parse_index(bytes: &[u8]) -> base::Result<Vec<Listing>> {
    let invalid =
        |line: usize| Error::from(format!("line {line} of {INDEX_NAME} is not valid; copy that file from the release"));
    let text = config::encoding::decode(bytes).map_err(|error| invalid(error.line))?;
    let mut lines = (1..).zip(text.lines());
    if lines.next().map(|(_, line)| line.trim()) != Some(FORMAT_LINE) {
        return Err(invalid(1));
    }

    let mut listings: Vec<Listing> = Vec::new();
    for (number, line) in lines.filter(|(_, line)| !line.trim().is_empty()) {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [architecture, version, file, ..] = words[..] else { return Err(invalid(number)) };
        let architecture = match architecture {
            "amd64" => "x86_64".into(),
            "arm64" => "aarch64".into(),
            _ => continue,
        };
        let claim = Claim { architecture, version: version.parse().map_err(|_| invalid(number))? };

        // Only a plain file name is accepted: the request carries the channel's password, so it must not leave the
        // directory.
        let is_plain = file.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        if !is_plain || file.starts_with('.') || listings.iter().any(|it| it.claim.architecture == claim.architecture) {
            return Err(invalid(number));
        }
        listings.push(Listing { claim, file: file.to_owned() });
    }

    Ok(listings)
}

/// The URL of `file` in `channel`. It keeps the query, which may be a token.
pub fn file_url(channel: &str, file: &str) -> String {
    let channel = channel.split('#').next().unwrap_or_default();
    let (directory, query) = channel.split_at(channel.find('?').unwrap_or(channel.len()));
    format!("{}/{file}{query}", directory.trim_end_matches('/'))
}

#[cfg(test)]
mod tests {
    use super::{file_url, parse_index};

    #[test]
    fn an_index_names_only_files_of_its_directory() {
        let parse = |lines: &str| parse_index(format!("clusteros channel 1\r\n{lines}").as_bytes());
        let listings = parse("amd64 2 a.upgrade\r\n\nriscv64 x y\narm64 3 b.upgrade more\n").unwrap();
        assert_eq!(Vec::from_iter(listings.iter().map(|it| it.file.as_str())), ["a.upgrade", "b.upgrade"]);

        for lines in ["amd64 2 ..", "amd64 2 a/b", "amd64 2 a?b", "amd64 x a", "amd64 2", "amd64 2 a\namd64 3 b"] {
            assert!(parse(lines).is_err(), "{lines}");
        }

        // An editor of Windows, or `>` in PowerShell, may have saved the file.
        let marked = "\u{feff}clusteros channel 1\namd64 2 a.upgrade\narm64 3 b.upgrade\n";
        for bytes in [marked.as_bytes().to_vec(), marked.encode_utf16().flat_map(u16::to_le_bytes).collect()] {
            assert_eq!(parse_index(&bytes).unwrap(), listings);
        }

        let message = parse_index(b"<html>").unwrap_err().to_string();
        assert!(message.starts_with("line 1 of channel.txt"), "{message}");
        assert_eq!(file_url("https://me:pw@host/a/?t=1/#x", "f"), "https://me:pw@host/a/f?t=1/");
    }
}
