//! `roles.capabilities.k3s_binary` of node.yaml: the k3s that a machine fetches, and its SHA-256.
//!
//! The key is below `capabilities` because every earlier version accepts any key there, and refuses an unknown one
//! elsewhere. So a machine keeps its cluster after a rollback, and the key can precede the upgrade that needs it.

use std::fmt::{self, Display, Formatter};

use serde::{Deserialize, Serialize};

use crate::Invalid;
pub use crate::mistake::K3S_BINARY_KEY as KEY;
use crate::reader::{Field, Reader};
use crate::url::{Url, is_url, redacted};
use base::text;

/// The architectures, by the names of Debian and of the releases of k3s.
const ARCHITECTURES: [&str; 2] = ["amd64", "arm64"];
const FIELDS: [&str; 2] = ["source", "sha256"];

/// A SHA-256. As text it has 64 hexadecimal digits in lower case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(try_from = "String", into = "String")]
pub struct Checksum(pub [u8; 32]);

impl Checksum {
    /// Parses 64 hexadecimal digits in either case: PowerShell prints capitals.
    pub fn parse(digits: &str) -> Option<Checksum> {
        text::from_hex(digits).map(Checksum)
    }
}

impl TryFrom<String> for Checksum {
    type Error = &'static str;

    fn try_from(digits: String) -> Result<Checksum, Self::Error> {
        Checksum::parse(&digits).ok_or("not 64 hexadecimal digits")
    }
}

impl From<Checksum> for String {
    fn from(checksum: Checksum) -> String {
        checksum.to_string()
    }
}

impl Display for Checksum {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        out.write_str(&text::to_hex(&self.0))
    }
}

/// Where a binary is. It has no `Debug`, because a URL may have a password.
#[derive(Clone, PartialEq, Eq)]
pub enum Source {
    /// An http or https URL.
    Url(String),
    /// An absolute path.
    File(String),
    /// A path on the partition `config`.
    Partition(String),
}

impl Source {
    fn parse(text: &str) -> Result<Source, Invalid> {
        let remedy = "write an https URL, an absolute path, or the name of a file on the partition config";
        if text.is_empty() || text::lookalike(text).is_some() || text.contains(['\\', '\n', '\0']) {
            return Err(Invalid::new("neither a URL nor a path of this machine", remedy));
        }
        if is_url(text) {
            Url::parse(text)?;
            return Ok(Source::Url(text.to_owned()));
        }
        if text.starts_with('/') {
            return Ok(Source::File(text.to_owned()));
        }
        if text.contains(':') || text.split('/').any(|name| name == "..") {
            return Err(Invalid::new("neither a URL nor a file of the partition config", remedy));
        }
        Ok(Source::Partition(text.to_owned()))
    }
}

/// Shows no secret of a URL.
impl Display for Source {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        out.write_str(&text::printable(&match self {
            Source::Url(url) => redacted(url),
            Source::File(path) => path.clone(),
            Source::Partition(name) => format!("{name} on the partition config"),
        }))
    }
}

/// One binary of k3s.
#[derive(Clone, PartialEq, Eq)]
pub struct Binary {
    /// Where it is, if no peer has it.
    pub source: Source,
    /// The checksum of its content.
    pub sha256: Checksum,
}

/// What node.yaml says about the binary of k3s.
#[derive(Clone, Default, PartialEq, Eq)]
pub enum K3sBinary {
    /// The key is absent.
    #[default]
    Unnamed,
    /// One binary for every machine.
    Any(Binary),
    /// The valid binaries by architecture; empty if the one binary for every machine has a mistake.
    PerArchitecture(Vec<(&'static str, Binary)>),
}

impl K3sBinary {
    pub(super) fn read(reader: &mut Reader, field: &Field) -> K3sBinary {
        if field.node.is_none() {
            return K3sBinary::Unnamed;
        }
        reader.know(&ARCHITECTURES);
        if field.entries().iter().any(|entry| FIELDS.contains(&entry.key.as_str())) {
            return match read_binary(reader, field) {
                Some(binary) => K3sBinary::Any(binary),
                None => K3sBinary::PerArchitecture(Vec::new()),
            };
        }
        if field.scalar().is_some() {
            reader.report(field, Invalid::new("not keys with values", "write source and sha256 below it"));
            return K3sBinary::PerArchitecture(Vec::new());
        }

        let keys = reader.fields(field, &[FIELDS, ARCHITECTURES].concat());
        let named = ARCHITECTURES.into_iter().filter(|name| keys.get(name).line.is_some());
        let mut binaries = Vec::new();
        for name in named {
            if let Some(binary) = read_binary(reader, &keys.get(name)) {
                binaries.push((name, binary));
            }
        }
        K3sBinary::PerArchitecture(binaries)
    }

    /// The binary for a machine of this architecture, such as `amd64`.
    pub fn of(&self, architecture: &str) -> Option<&Binary> {
        match self {
            K3sBinary::Unnamed => None,
            K3sBinary::Any(binary) => Some(binary),
            K3sBinary::PerArchitecture(all) => all.iter().find(|(name, _)| *name == architecture).map(|(_, it)| it),
        }
    }
}

fn read_binary(reader: &mut Reader, field: &Field) -> Option<Binary> {
    let before = reader.count();
    let keys = reader.fields(field, &FIELDS);
    let source = reader.parsed(&keys.get("source"), Source::parse);
    let sha256 = reader.parsed(&keys.get("sha256"), parse_sha256);
    if reader.count() != before {
        return None;
    }

    let (Some(source), Some(sha256)) = (source, sha256) else {
        reader.report(field, Invalid::new("it needs both source and sha256", "add the missing one"));
        return None;
    };
    Some(Binary { source, sha256 })
}

fn parse_sha256(text: &str) -> Result<Checksum, Invalid> {
    // GitHub shows `sha256:` before the digits, and sha256sum the name of the file behind them.
    let digits = text.trim_prefix("sha256:").split_whitespace().next().unwrap_or_default();
    let remedy = "copy them from the line for k3s in the release's sha256sum file";
    Checksum::parse(digits).ok_or_else(|| Invalid::new("not 64 hexadecimal digits", remedy))
}

#[cfg(test)]
mod tests {
    use super::K3sBinary;
    use crate::{NodeYaml, Part, joined};

    fn parse(value: &str) -> NodeYaml {
        let value = value.replace("SUM", &"0a".repeat(32)).replace("CAPITALS", &"0A".repeat(32));
        NodeYaml::parse(format!("roles:\n  capabilities:\n    cpu: 4\n    k3s_binary: {value}\n").as_bytes())
    }

    #[test]
    fn a_binary_is_named_for_all_machines_or_by_architecture() {
        let shown = |value: &str, architecture: &str| {
            let file = parse(value);
            assert_eq!(file.mistakes, []);
            let binary = file.k3s_binary.of(architecture)?;
            assert_eq!(binary.sha256.0, [10; 32]);
            Some(binary.source.to_string())
        };

        assert_eq!(shown("{source: 'https://me:secret@a/k3s', sha256: SUM}", "arm64").unwrap(), "https://me@a/k3s");
        assert_eq!(shown("{source: k3s, sha256: SUM  k3s}", "amd64").unwrap(), "k3s on the partition config");

        let mixed = "{amd64: {source: /a, sha256: CAPITALS}, arm64: {source: /b, sha256: 'sha256:SUM'}}";
        assert_eq!([shown(mixed, "amd64").unwrap(), shown(mixed, "arm64").unwrap()], ["/a", "/b"]);
        assert_eq!(shown("{arm64: {source: /b, sha256: SUM}}", "amd64"), None);
        assert!(parse("").k3s_binary == K3sBinary::Unnamed);
    }

    #[test]
    fn a_mistake_names_no_binary_and_leaves_the_node_in_its_cluster() {
        let cases = [
            ("https://me:secret@a/k3s", "write source and sha256 below it"),
            ("{source: /a}", "it needs both source and sha256"),
            ("{amd64: }", "amd64: it needs both"),
            ("{source: /a, sha256: SUM0}", "sha256: not 64 hexadecimal digits"),
            ("{source: /a, sha256: “SUM”}", "typographic quotes"),
            ("{source: “https://a/k3s”, sha256: SUM}", "typographic quotes"),
            ("{source: 'ftp://me:secret@a/k3s', sha256: SUM}", "neither http nor https"),
            ("{source: 'https:/me:secret@a/k3s', sha256: SUM}", "neither a URL nor"),
            ("{source: 'D:\\k3s', sha256: SUM}", "neither a URL nor"),
            ("{source: ../k3s, sha256: SUM}", "neither a URL nor"),
            ("{x86_64: {source: /a, sha256: SUM}}", "expected one of source, sha256, amd64, arm64"),
            ("{source: /a, sha256: SUM, arm64: {source: /b, sha256: SUM}}", "expected source or sha256"),
        ];

        for (value, cause) in cases {
            let file = parse(value);
            let text = joined(&file.mistakes_in(Part::K3sBinary));
            assert!(text.contains(cause), "{value}: {text}");
            assert!(!text.contains("secret"), "{value}: {text}");
            assert!(file.k3s_binary.of("amd64").is_none(), "{value}");
            assert_eq!(file.mistakes_in(Part::Node), [], "{value}");
        }
    }
}
