//! Parses `/etc/passwd` and `/etc/group`. Nothing here allocates memory: it runs between fork and exec.

use base::text;

/// The fields of a user in `/etc/passwd`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Account<'a> {
    /// The uid.
    pub user: u32,
    /// The gid of the primary group.
    pub group: u32,
    /// The home directory.
    pub home: &'a [u8],
}

/// Finds the user `name` in the text of `/etc/passwd`: the first valid line with that name.
pub fn user<'a>(text: &'a [u8], name: &[u8]) -> Option<Account<'a>> {
    lines(text).find_map(|line| {
        let mut fields = line.split(|byte| *byte == b':');
        if fields.next()? != name {
            return None;
        }
        let user = parse_id(fields.nth(1)?)?;
        let group = parse_id(fields.next()?)?;
        Some(Account { user, group, home: fields.nth(1).unwrap_or_default() })
    })
}

/// Finds the name of `user`, a uid, in the text of `/etc/passwd`: that of the first valid line.
pub fn name(text: &[u8], user: u32) -> Option<&[u8]> {
    lines(text).find_map(|line| {
        let mut fields = line.split(|byte| *byte == b':');
        let name = fields.next().filter(|name| !name.is_empty())?;
        (parse_id(fields.nth(1)?)? == user).then_some(name)
    })
}

/// The gids of the groups that list `user` as a member in the text of `/etc/group`, in the order of the file.
pub fn groups_of<'a>(text: &'a [u8], user: &'a [u8]) -> impl Iterator<Item = u32> + 'a {
    lines(text).filter_map(move |line| {
        let mut fields = line.split(|byte| *byte == b':');
        let group = parse_id(fields.nth(2)?)?;
        let mut members = fields.next()?.split(|byte| *byte == b',').map(<[u8]>::trim_ascii);
        members.any(|member| !member.is_empty() && member == user).then_some(group)
    })
}

/// Finds the gid of the group `name` in the text of `/etc/group`: the first valid line with that name.
pub fn group(text: &[u8], name: &[u8]) -> Option<u32> {
    lines(text).find_map(|line| {
        let mut fields = line.split(|byte| *byte == b':');
        if fields.next()? == name { parse_id(fields.nth(1)?) } else { None }
    })
}

/// The lines of `text`, trimmed and without comments.
fn lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).filter(|line| !line.starts_with(b"#"))
}

/// Parses a uid or gid. Refuses `u32::MAX`, which tells the kernel to leave the id unchanged.
fn parse_id(text: &[u8]) -> Option<u32> {
    text::number(text).filter(|number| *number != u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_found_by_their_whole_name() {
        let text = b"# a comment\nroot:x:0:0:root:/root:/bin/sh\nwww:x:33:34:Web:/srv/www:/bin/false\nshort:x:5:6\n";
        assert_eq!(user(text, b"www"), Some(Account { user: 33, group: 34, home: b"/srv/www" }));
        assert_eq!(user(text, b"short"), Some(Account { user: 5, group: 6, home: b"" }));
        for absent in [&b"ww"[..], b"wwww", b"", b"x", b"#", b"WWW"] {
            assert_eq!(user(text, absent), None, "{absent:?}");
        }
    }

    #[test]
    fn a_line_with_an_invalid_id_is_ignored() {
        for bad in ["", "-1", "+1", "4294967295", "4294967296", "0x1", "1 ", "a"] {
            let text = format!("u:x:{bad}:7::/:\n");
            assert_eq!(user(text.as_bytes(), b"u"), None, "{bad:?}");
            let text = format!("u:x:7:{bad}::/:\n");
            assert_eq!(user(text.as_bytes(), b"u"), None, "{bad:?}");
            let text = format!("g:x:{bad}:\n");
            assert_eq!(group(text.as_bytes(), b"g"), None, "{bad:?}");
        }

        for text in [&b"u"[..], b"u:", b"u:x", b"u:x:", b"u:x:1", b"u:x:1:", b"\n\n", b"", b":::::", b"\xff:\xff:1:1"] {
            assert_eq!(user(text, b"u"), None);
        }
    }

    #[test]
    fn groups() {
        let text = b"root:x:0:\nadm:*:4:syslog,me\nlast:x:70000:";
        assert_eq!(group(text, b"adm"), Some(4));
        assert_eq!(group(text, b"last"), Some(70_000));
        assert_eq!(group(text, b"me"), None);
    }

    #[test]
    fn the_groups_of_a_user_are_those_that_list_it() {
        let text = b"root:x:0:\n#old:x:9:me\nadm:*:4:syslog,me\nshort:x:5\nbad:x:-1:me\n spaced:x:6: you , me \nlast:x:70000:me";
        let of = |name: &[u8]| groups_of(text, name).collect::<Vec<_>>();

        assert_eq!(of(b"me"), [4, 6, 70_000]);
        assert_eq!(of(b"syslog"), [4]);
        assert_eq!(of(b"m"), [0; 0]);
        assert_eq!(of(b""), [0; 0]);

        // A line of 100 KB, and 200 groups.
        let crowd = (0..10_000).map(|number| format!("user{number}")).collect::<Vec<_>>().join(",");
        let many: String = (100..300).map(|number| format!("g{number}:x:{number}:{crowd},me\n")).take(200).collect();
        assert!(groups_of(many.as_bytes(), b"me").eq(100..300));
        assert_eq!(groups_of(many.as_bytes(), b"user").count(), 0);
    }

    #[test]
    fn a_uid_has_the_name_of_its_first_valid_line() {
        let text = b"root:x:0:0::/root:\n:x:7:7::/:\nwww:x:33:33::/:\nweb:x:33:33::/:\nbad:x:x:1::/:";
        assert_eq!(name(text, 0), Some(&b"root"[..]));
        assert_eq!(name(text, 33), Some(&b"www"[..]));
        assert_eq!(name(text, 7), None);
        assert_eq!(name(text, 34), None);
    }
}
