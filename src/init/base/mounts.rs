//! Parses /proc/self/mountinfo (Documentation/filesystems/proc.rst of the kernel, 3.5).
//!
//! [`lines`] does not allocate, which suits PID 1. [`read`] decodes every field.

/// One line of mountinfo. Its paths still have the kernel's escapes; see [`unescape`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Line<'a> {
    device: &'a str,
    /// The part of the file system that is mounted.
    pub root: &'a str,
    pub point: &'a str,
    /// Options of the mount, separated by commas.
    pub options: &'a str,
    /// Any number of fields about propagation, then `-`, then the fields of the file system.
    rest: &'a str,
}

impl<'a> Line<'a> {
    fn parse(line: &'a str) -> Option<Line<'a>> {
        let mut fields = line.splitn(7, ' ').skip(2);
        let mut next = || fields.next();
        Some(Line { device: next()?, root: next()?, point: next()?, options: next()?, rest: next()? })
    }

    pub fn fstype(&self) -> Option<&'a str> {
        self.after_separator(1)
    }

    /// What is mounted, such as `/dev/sda1`.
    pub fn source(&self) -> Option<&'a str> {
        self.after_separator(2)
    }

    fn after_separator(&self, position: usize) -> Option<&'a str> {
        self.rest.split(' ').skip_while(|field| *field != "-").nth(position)
    }
}

/// The lines of `mountinfo`, without the invalid ones. Of several mounts at one point, the last is on top.
pub fn lines(mountinfo: &str) -> impl DoubleEndedIterator<Item = Line<'_>> {
    mountinfo.lines().filter_map(Line::parse)
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mount {
    /// The device number of the file system, as `MAJOR:MINOR`.
    pub device: String,
    /// The part of the file system that is mounted.
    pub root: String,
    pub point: String,
    pub options: Vec<String>,
    /// Whether mounts below it propagate to its copies in other namespaces.
    pub shared: bool,
    pub fstype: String,
    /// What is mounted, such as `/dev/sda1`.
    pub source: String,
    /// Options of the file system.
    pub super_options: Vec<String>,
}

impl Mount {
    pub fn read_only(&self) -> bool {
        self.has("ro") || self.super_options.iter().any(|option| option == "ro")
    }

    pub fn has(&self, option: &str) -> bool {
        self.options.iter().any(|known| known == option)
    }
}

/// All mounts, in the order of the text; invalid lines are skipped.
pub fn read(mountinfo: &str) -> Vec<Mount> {
    lines(mountinfo).filter_map(decode).collect()
}

fn decode(line: Line<'_>) -> Option<Mount> {
    let list = |text: &str| text.split(',').map(str::to_owned).collect();
    Some(Mount {
        device: line.device.to_owned(),
        root: unescape(line.root),
        point: unescape(line.point),
        options: list(line.options),
        shared: line.rest.split(' ').take_while(|field| *field != "-").any(|field| field.starts_with("shared:")),
        fstype: line.fstype()?.to_owned(),
        source: unescape(line.source().unwrap_or_default()),
        super_options: list(line.after_separator(3).unwrap_or_default()),
    })
}

/// Decodes octal escapes such as `\040`, by which the kernel writes space, tab, newline and backslash.
pub fn unescape(field: &str) -> String {
    let mut pieces = field.split('\\');
    let mut out = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let code = piece.get(..3).and_then(|digits| u8::from_str_radix(digits, 8).ok());
        match (code, piece.get(3..)) {
            (Some(code), Some(rest)) => {
                out.push(char::from(code));
                out.push_str(rest);
            }
            _ => {
                out.push('\\');
                out.push_str(piece);
            }
        }
    }
    out
}

/// The mount that `path` is on: the last one with the longest mount point above it.
pub fn covering<'a>(mounts: &'a [Mount], path: &str) -> Option<&'a Mount> {
    let above = |mount: &&Mount| {
        mount.point == "/" || path == mount.point || path.strip_prefix(&mount.point).is_some_and(|r| r.starts_with('/'))
    };
    // Of several equal ones, `max_by_key` returns the last: it covers the others.
    mounts.iter().filter(above).max_by_key(|mount| mount.point.len())
}

#[cfg(test)]
mod tests {
    use super::{covering, lines, read, unescape};

    const TEXT: &str = "22 1 0:20 / / rw,relatime shared:1 - overlay overlay rw,lowerdir=/a\n\
        23 22 0:21 / /proc rw,nosuid - proc proc rw\n\
        24 23 0:21 /sys /proc/sys ro,nosuid - proc proc rw\n\
        25 22 0:22 /../.. /sys/fs/cgroup rw shared:4 master:2 - cgroup2 cgroup rw,nsdelegate\n\
        26 22 8:1 /my\\040disk /var/lib/rancher rw,noexec - ext4 /dev/sda1 ro\n\
        nonsense\n";

    #[test]
    fn mounts_are_read() {
        let mounts = read(TEXT);
        assert_eq!(mounts.len(), 5);
        assert!(mounts[0].shared);
        assert!(!mounts[1].shared);
        assert!(mounts[3].shared);
        assert_eq!(mounts[3].root.as_str(), "/../..");
        assert_eq!(mounts[3].fstype.as_str(), "cgroup2");
        assert_eq!(mounts[4].root, "/my disk");
        assert!(mounts[4].has("noexec"));
        assert!(mounts[4].read_only());
        assert!(mounts[2].read_only());
        assert!(!mounts[1].read_only());
    }

    #[test]
    fn octal_escapes_are_decoded_once() {
        assert_eq!(unescape(r"/my\040disk\011\012\134040\043"), "/my disk\t\n\\040#");
        for invalid in [r"/odd\9", r"\", r"\04", r"\777", r"\0ä", r"\00ä"] {
            assert_eq!(unescape(invalid), invalid);
        }
    }

    #[test]
    fn a_source_may_be_empty_or_look_like_another_field() {
        let mounts =
            read("1 0 0:1 / /a rw - tmpfs  rw\n2 0 0:2 / /b rw - tmpfs shared:1 ro\n3 0 0:3 / /c rw - tmpfs - ro\n");
        let fields: Vec<_> = mounts.iter().map(|mount| (&*mount.source, mount.shared, mount.read_only())).collect();
        assert_eq!(fields, [("", false, false), ("shared:1", false, true), ("-", false, true)]);
    }

    #[test]
    fn a_truncated_line_has_no_fields_of_the_file_system() {
        let line = "25 22 0:22 / /sys rw shared:4 - sysfs";
        for end in 0..=line.len() - "sysfs".len() - 1 {
            assert!(lines(&line[..end]).all(|line| line.fstype().is_none()), "{end}");
            assert!(read(&line[..end]).is_empty(), "{end}");
        }
    }

    #[test]
    fn the_nearest_mount_covers() {
        let mounts = read(TEXT);
        let point = |path| covering(&mounts, path).map(|mount| mount.point.as_str());
        assert_eq!(point("/proc/sys/vm/panic_on_oom"), Some("/proc/sys"));
        assert_eq!(point("/proc/system"), Some("/proc"));
        assert_eq!(point("/var/lib/rancher/k3s"), Some("/var/lib/rancher"));
        assert_eq!(point("/var/lib/ranchers"), Some("/"));
        assert_eq!(covering(&[], "/"), None);
    }
}
