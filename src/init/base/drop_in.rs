//! Decides by its name whether a file in a directory such as `units.d` is a drop-in of the configuration.

use crate::text::printable;

/// What a file is, by its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DropIn {
    /// A drop-in, which is read.
    Read,
    /// Not a drop-in: a hidden file (an editor's lock, a file of macOS), or one of another kind (a backup).
    Other,
    /// Not a drop-in, but probably meant to be one, with this name.
    Misnamed(String),
}

/// The extensions of files that are probably meant as a drop-in of a unit table.
const WRONG_EXTENSIONS: [&str; 6] = [".cfg", ".conf", ".ini", SYSTEMD_EXTENSION, ".yaml", ".yml"];
/// The extension of systemd's unit files.
const SYSTEMD_EXTENSION: &str = ".service";

impl DropIn {
    /// What the file `name` is in `units.d`.
    pub fn of_table(name: &str) -> DropIn {
        let stem = WRONG_EXTENSIONS.iter().find_map(|end| name.strip_suffix(end)).filter(|stem| !stem.is_empty());
        match (DropIn::of(name, ".toml"), stem) {
            (DropIn::Other, Some(stem)) if !name.starts_with('.') => DropIn::Misnamed(format!("{stem}.toml")),
            (kind, _) => kind,
        }
    }

    /// What the file `name` is in a directory where the names of drop-ins end with `end`, such as `.toml`.
    pub fn of(name: &str, end: &str) -> DropIn {
        if name.starts_with('.') {
            return DropIn::Other;
        }
        if name.strip_suffix(end).is_some() {
            return DropIn::Read;
        }
        // A name such as `web.toml.txt` is misnamed, too: editors on Windows add `.txt`, and Windows hides it.
        let normalized = name.trim().to_ascii_lowercase();
        let normalized = normalized.trim_suffix(".txt");
        match normalized.strip_suffix(end).and_then(|stem| name.trim_start().get(..stem.len())) {
            Some(stem) if !stem.is_empty() => DropIn::Misnamed(format!("{stem}{end}")),
            _ => DropIn::Other,
        }
    }
}

/// The warning for the file `name` in `directory`, which is not read. It was probably meant to be called `right`.
pub fn misnamed(directory: &str, name: &str, right: &str) -> String {
    let advice = match name.strip_suffix(SYSTEMD_EXTENSION) {
        // A new name is not enough, because the syntax is systemd's.
        Some(_) => format!("\"initctl check {directory}/{name}\" prints what to write into {right}"),
        None => format!("rename it to {right}"),
    };
    printable(&format!("unable to read {directory}/{name}: only names with the right ending are read; {advice}"))
}

#[cfg(test)]
mod tests {
    use super::{DropIn, misnamed};

    #[test]
    fn only_what_ends_in_toml_and_is_not_hidden_is_read() {
        for name in ["10-web.toml", "a b.toml", "ä.toml"] {
            assert_eq!(DropIn::of(name, ".toml"), DropIn::Read, "{name}");
        }

        let other =
            [".web.toml", "._web.toml", ".#web.toml", ".web.toml.swp", "#web.toml#", "web.toml~", "web.toml.bak"];
        for name in
            [&other[..], &["web.toml.dpkg-old", "web.toml.disabled", "README.txt", "..data", ".toml", "", ".txt"]]
                .concat()
        {
            assert_eq!(DropIn::of(name, ".toml"), DropIn::Other, "{name}");
        }

        for (name, right) in [
            ("web.toml.txt", "web.toml"),
            ("Web.TOML", "Web.toml"),
            ("web.Toml.TXT", "web.toml"),
            ("web.toml ", "web.toml"),
            ("ÄÖ.TOML", "ÄÖ.toml"),
        ] {
            assert_eq!(DropIn::of(name, ".toml"), DropIn::Misnamed(right.to_owned()), "{name}");
        }
    }

    #[test]
    fn a_file_with_the_extension_of_another_format_is_reported_as_misnamed() {
        for (name, right) in [("10-web.conf", "10-web.toml"), ("web.yml", "web.toml"), ("web.service", "web.toml")] {
            assert_eq!(DropIn::of_table(name), DropIn::Misnamed(right.to_owned()), "{name}");
        }
        for name in [".web.conf", ".conf", "README", "web.conf.bak", "web.conf~"] {
            assert_eq!(DropIn::of_table(name), DropIn::Other, "{name}");
        }
        assert_eq!(DropIn::of_table("web.toml"), DropIn::Read);
        assert!(misnamed("/d", "web.conf", "web.toml").ends_with("; rename it to web.toml"));
        let text = misnamed("/d", "web.service", "web.toml");
        assert!(text.ends_with("; \"initctl check /d/web.service\" prints what to write into web.toml"), "{text}");
    }
}
