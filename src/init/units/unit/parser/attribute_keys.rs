//! Parses the keys for the attributes of a unit's process. Each function parses the key of the same name. An invalid
//! value is reported, and sets nothing.

use toml::de::DeValue;

use super::diagnostic::{literal, quoted};
use super::draft::Draft;
use super::value::{Field, Value, integer};
use crate::unit::table::attributes::{CAPABILITIES, Directory, EnvFile, Limit, RESOURCES, UNLIMITED, UserOrGroup};
use base::suggest;
use base::text::number;

/// The maximum number of supplementary groups. Real processes have only a few.
pub const MAX_GROUPS: usize = 64;

pub fn user(field: &mut Field<'_>, draft: &mut Draft) {
    if let Some((user, group)) = field.value.get_ref().as_str().and_then(|text| text.split_once(':'))
        && !user.is_empty()
        && !group.is_empty()
    {
        let written = |text: &str| {
            let number = text.bytes().all(|byte| byte.is_ascii_digit());
            if number { text.to_owned() } else { literal(text) }
        };
        let next = format!("write user = {} and group = {}", written(user), written(group));
        return field.refuse(field.value, "it has a group in it, which is a key of its own", next);
    }
    if let Some(id) = user_or_group(field, field.value, "user") {
        draft.unit.attributes.user = Some(id);
    }
}

pub fn groups(field: &mut Field<'_>, draft: &mut Draft) {
    let Some(items) = field.list() else { return };
    if items.len() > MAX_GROUPS {
        return field.refuse(field.value, format!("there are more than {MAX_GROUPS}"), "remove some");
    }
    let groups = items.iter().filter_map(|item| user_or_group(field, item, "group")).collect();
    draft.unit.attributes.groups = Some(groups);
}

/// Parses `at` as a user or a group, by name or by number. `what` is the word for it in messages.
pub fn user_or_group<'a>(field: &mut Field<'a>, at: &'a Value<'a>, what: &str) -> Option<UserOrGroup> {
    match at.get_ref() {
        DeValue::Integer(_) => {
            let number = integer::<u32>(at).filter(|number| *number != u32::MAX);
            if number.is_none() {
                field.refuse(at, format!("it is not a {what} number"), "write a number from 0 to 4294967294");
            }
            number.map(UserOrGroup::Number)
        }
        DeValue::String(name) if !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_digit()) => {
            let number = name.parse().ok().filter(|number| *number != u32::MAX);
            if number.is_none() {
                let next = "write a number from 0 to 4294967294";
                field.refuse(at, format!("{} is not a {what} number", quoted(name)), next);
            }
            number.map(UserOrGroup::Number)
        }
        DeValue::String(_) => {
            let name = field.text_at(at)?;
            let is_allowed = |letter: char| !letter.is_whitespace() && !letter.is_control() && letter != ':';
            if name.is_empty() || name.len() > 256 || !name.chars().all(is_allowed) {
                field.reject(at, format!("{} is not a {what} name", quoted(name)));
                return None;
            }
            Some(UserOrGroup::Name(name.to_owned()))
        }
        _ => {
            field.wrong(at);
            None
        }
    }
}

pub fn umask(field: &mut Field<'_>, draft: &mut Draft) {
    if let Some(mask) = octal(field, field.value, "umask", 0o777) {
        draft.unit.attributes.umask = Some(mask);
    }
}

/// Parses `at` as an octal number up to `max`. `what` is the word for it in messages.
fn octal<'a>(field: &mut Field<'a>, at: &'a Value<'a>, what: &str, max: u32) -> Option<u32> {
    let written = match at.get_ref() {
        DeValue::Integer(number) if number.radix() == 8 => number.as_str(),
        DeValue::Integer(number) => {
            let next = format!("write \"{number}\" if that is what you mean");
            field.refuse(at, format!("a {what} is octal, and this number is not"), next);
            return None;
        }
        _ => field.text_at(at)?,
    };
    let is_octal = written.bytes().all(|digit| (b'0'..=b'7').contains(&digit)) && (1..=4).contains(&written.len());
    match u32::from_str_radix(written, 8) {
        Ok(number) if is_octal && number <= max => Some(number),
        _ => {
            field.reject(at, format!("{} is not a {what}", quoted(written)));
            None
        }
    }
}

/// Parses an absolute path.
pub fn absolute<'a>(field: &mut Field<'a>) -> Option<&'a str> {
    absolute_at(field, field.value)
}

/// Parses `at` as an absolute path.
fn absolute_at<'a>(field: &mut Field<'a>, at: &'a Value<'a>) -> Option<&'a str> {
    let path = field.text_at(at)?;
    if !path.starts_with('/') {
        field.reject(at, format!("{} does not begin with /", quoted(path)));
        return None;
    }
    Some(path)
}

pub fn pid_file(field: &mut Field<'_>, draft: &mut Draft) {
    draft.unit.is_foreground = field.value.get_ref().as_bool() == Some(false);
    draft.unit.attributes.pid_file = if draft.unit.is_foreground { None } else { absolute(field).map(str::to_owned) };
}

pub fn folders(field: &mut Field<'_>, draft: &mut Draft) {
    let Some(items) = field.list() else { return };
    draft.unit.attributes.folders.clear();

    for item in items {
        let mut path = Some(item);
        let mut mode = None;
        if let DeValue::Table(parts) = item.get_ref() {
            path = parts.get("path");
            for (name, value) in parts {
                match name.get_ref().as_ref() {
                    "path" => {}
                    "mode" => mode = octal(field, value, "mode", 0o7777),
                    other => field.unknown(value, "word", other, &["path", "mode"]),
                }
            }
        }

        match path {
            None => field.reject(item, "it has no path"),
            Some(at) => match absolute_at(field, at) {
                Some(path) if path.bytes().all(|byte| b"/.".contains(&byte)) => {
                    field.reject(at, "it is the folder of all others");
                }
                Some(path) => draft.unit.attributes.folders.push(Directory { path: path.to_owned(), mode }),
                None => {}
            },
        }
    }
}

pub fn rlimits(field: &mut Field<'_>, draft: &mut Draft) {
    let DeValue::Table(limits) = field.value.get_ref() else { return field.wrong(field.value) };
    draft.unit.attributes.rlimits.clear();

    for (name, value) in limits {
        let name = name.get_ref().as_ref();
        let Some(resource) = RESOURCES.iter().position(|known| *known == name) else {
            let normalized = name.to_ascii_lowercase();
            let normalized =
                normalized.strip_prefix("rlimit_").or(normalized.strip_prefix("limit")).unwrap_or(&normalized);
            let all = || format!("write one of {}", RESOURCES.join(", "));
            let next = suggest::meant(normalized, RESOURCES.iter().copied(), all);
            field.refuse(value, format!("{} is not a limit", quoted(name)), next);
            continue;
        };

        let bounds: Option<(u64, u64)> = match value.get_ref().as_str() {
            Some(text) => {
                let (soft, hard) = text.split_once(':').unwrap_or((text, text));
                bound(soft).zip(bound(hard))
            }
            None => integer::<u64>(value).map(|both| (both, both)),
        };

        match bounds {
            Some((soft, hard)) if soft > hard => {
                field.refuse(
                    value,
                    format!("the soft limit of {name} is above the hard one"),
                    "write the smaller one first",
                );
            }
            Some((soft, hard)) => {
                let resource = u8::try_from(resource).unwrap_or(u8::MAX);
                draft.unit.attributes.rlimits.push(Limit { resource, soft, hard });
            }
            None => {
                field.refuse(value, format!("that is not a valid limit for {name}"), format!("write {LIMIT_SYNTAX}"))
            }
        }
    }
}

/// The accepted limits, for a message.
const LIMIT_SYNTAX: &str = "a whole number, \"SOFT:HARD\" or \"unlimited\"";

/// Parses a soft or a hard limit.
fn bound(text: &str) -> Option<u64> {
    match text {
        "unlimited" | "infinity" => Some(UNLIMITED),
        digits => number::<u64>(digits).filter(|number| *number != UNLIMITED),
    }
}

pub fn capabilities(field: &mut Field<'_>, draft: &mut Draft) {
    let Some(names) = field.texts() else { return };
    let mut set = 0_u64;
    for (name, at) in names {
        let upper = name.to_ascii_uppercase();
        let bare = upper.trim_prefix("CAP_");
        match CAPABILITIES.iter().position(|known| *known == bare) {
            Some(bit) if set & (1 << bit) != 0 => field.refuse(at, "it is listed twice", "remove one"),
            Some(bit) => set |= 1 << bit,
            None => {
                let example = || "write a name such as \"NET_BIND_SERVICE\"".to_owned();
                let next = suggest::meant(bare, CAPABILITIES.iter().copied(), example);
                field.refuse(at, format!("{} is not a capability", quoted(name)), next);
            }
        }
    }
    draft.unit.attributes.capabilities = Some(set);
}

pub fn env_file(field: &mut Field<'_>, draft: &mut Draft) {
    let Some(text) = absolute(field) else { return };
    let (path, optional) = text.strip_suffix('?').map_or((text, false), |path| (path, true));
    draft.unit.attributes.env_file = Some(EnvFile { path: path.to_owned(), optional });
}

pub fn pass_env(field: &mut Field<'_>, draft: &mut Draft) {
    let Some(names) = field.texts() else { return };
    draft.unit.attributes.pass_env.clear();
    for (name, at) in names {
        if name.is_empty() || name.contains('=') {
            field.refuse(at, format!("{} is not a variable name", quoted(name)), "write a name without =");
        } else {
            draft.unit.attributes.pass_env.push(name.to_owned());
        }
    }
}
