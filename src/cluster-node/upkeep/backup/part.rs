//! The name of a source, or of a file or directory in one.

use std::collections::BTreeSet;
use std::path::Path;

use config::disks::{KEPT_DIRECTORIES, KEPT_HOMES};

/// A source, and a path within it.
#[derive(Debug, PartialEq, Eq)]
pub struct Part {
    /// A claim, or a path.
    pub source: String,
    /// A relative path; empty for the whole source.
    pub inner: String,
}

impl Part {
    /// Splits `name`, which is `NAMESPACE/CLAIM[/PATH]` or an absolute path. A path belongs to the deepest of the
    /// `sources` that contains it. The source `kept` also contains `/data` and the like. Any other path counts as a whole
    /// source.
    pub fn of(name: &str, sources: &BTreeSet<&str>, kept: &str) -> Part {
        let part = |source: &str, inner: &str| Part { source: source.to_owned(), inner: inner.to_owned() };
        let Some(relative) = name.strip_prefix('/') else {
            let mut parts = name.splitn(3, '/');
            let claim = Vec::from_iter(parts.by_ref().take(2)).join("/");
            return part(&claim, parts.next().unwrap_or_default());
        };

        let mut ancestors = Path::new(name).ancestors().filter_map(Path::to_str);
        match ancestors.find(|it| sources.contains(it)) {
            Some(source) => part(source, name.strip_prefix(source).unwrap_or_default().trim_start_matches('/')),
            None if sources.contains(kept) && kept_directory(Path::new(name)).is_some() => part(kept, relative),
            None => part(name, ""),
        }
    }
}

/// The directory that contains `path`, among those that a machine keeps in one source.
pub fn kept_directory(path: &Path) -> Option<&'static str> {
    KEPT_DIRECTORIES.into_iter().chain(KEPT_HOMES).find(|directory| path.starts_with(directory))
}

#[cfg(test)]
mod tests {
    use super::{BTreeSet, Part};

    fn split(name: &str) -> [String; 2] {
        let Part { source, inner } = Part::of(name, &BTreeSet::from(["/var/kept", "/data/disk"]), "/var/kept");
        [source, inner]
    }

    #[test]
    fn a_claim_has_two_components() {
        assert_eq!(split("default/photos"), ["default/photos", ""]);
        assert_eq!(split("default/photos/2026/a_b.jpg"), ["default/photos", "2026/a_b.jpg"]);
    }

    #[test]
    fn a_path_belongs_to_the_deepest_source() {
        assert_eq!(split("/data/disk/film"), ["/data/disk", "film"]);
        assert_eq!(split("/data/disk2"), ["/var/kept", "data/disk2"]);
        assert_eq!(split("/var/kept/data"), ["/var/kept", "data"]);
        assert_eq!(split("/home/ann"), ["/var/kept", "home/ann"]);
        assert_eq!(split("/database"), ["/database", ""]);
    }
}
