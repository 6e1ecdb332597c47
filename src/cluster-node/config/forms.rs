//! The settings that have two forms in node.yaml: at the top level, and below `roles.capabilities`, where versions up to
//! 0.4.1 have moved them. The top level wins, in a section key by key.
//!
//! Programs compare and change them in the *stored form*, which has them all below `roles.capabilities`. The digests that
//! peers compare and the marks of [`crate::inherited`] values are of that form. It exists only in memory.

use std::mem::discriminant;

use serde_json::{Map, Value};

use crate::tree::{self, get, remove, set};

/// The keys that have both forms.
pub const KEYS: [&str; 7] = ["virtual_ip", "alerts", "upgrade", "backup", "copies", "time_zone", "k3s_version"];

/// The key of the marks of [`crate::inherited`] values.
pub const MARKS: &str = "roles.capabilities.inherited";

type Sections = Map<String, Value>;

/// The place of a key with dots in the stored form.
pub fn stored_key(key: &str) -> String {
    let has_both_forms = key.split('.').next().is_some_and(|name| KEYS.contains(&name));
    if has_both_forms { format!("roles.capabilities.{key}") } else { key.to_owned() }
}

/// The inverse of [`stored_key`].
pub fn top_level_key(stored: &str) -> &str {
    stored.strip_prefix("roles.capabilities.").filter(|key| stored_key(key) == stored).unwrap_or(stored)
}

/// The sections of a file in the stored form.
pub fn stored(mut file: Sections) -> Sections {
    for key in KEYS {
        let place = stored_key(key);
        match file.remove(key) {
            None | Some(Value::Null) => {}
            Some(Value::Object(section)) => {
                let mut merged = get(&file, &place).and_then(Value::as_object).cloned().unwrap_or_default();
                merged.extend(section.into_iter().filter(|(_, value)| !value.is_null()));
                set(&mut file, &place, merged.into());
            }
            Some(value) => set(&mut file, &place, value),
        }
    }
    file
}

/// Like [`tree::edit`], but `change` gets the stored form. A changed value is written where the file has it, a new key
/// of a section joins that section, and a new setting goes to the top level. A value that gets a mark is not the
/// owner's, and goes below `roles.capabilities`: 0.4.1 takes any value at the top level for an override.
///
/// # Errors
/// The file has a syntax error.
pub fn edit(bytes: &[u8], change: impl FnOnce(&mut Sections)) -> base::Result<Vec<u8>> {
    tree::edit(bytes, |file| {
        let before = stored(file.clone());
        let mut after = before.clone();
        change(&mut after);

        let rest = |mut sections: Sections| {
            KEYS.iter().for_each(|key| remove(&mut sections, &stored_key(key)));
            sections
        };
        let written = std::mem::replace(file, rest(after.clone()));
        // `rest` has removed empty maps, which the owner may have written.
        if let Some(roles) = written.get("roles")
            && get(file, "roles") == get(&rest(before.clone()), "roles")
        {
            file.insert("roles".to_owned(), roles.clone());
        }

        for key in KEYS {
            let place = stored_key(key);
            file.extend(written.get(key).map(|value| (key.to_owned(), value.clone())));
            if let Some(value) = get(&written, &place) {
                set(file, &place, value.clone());
            }
            write(file, key, get(&before, &place), get(&after, &place));
        }

        for (place, mark) in get(&after, MARKS).and_then(Value::as_object).into_iter().flatten() {
            let key = top_level_key(place);
            let is_new = get(&before, MARKS).and_then(|marks| marks.get(place)) != Some(mark);
            if is_new
                && key != place
                && let Some(value) = get(file, key).cloned()
            {
                remove(file, key);
                set(file, place, value);
            }
        }
    })
}

/// Changes the setting `key` of a file from `old` to `new`.
fn write(file: &mut Sections, key: &str, old: Option<&Value>, new: Option<&Value>) {
    let place = stored_key(key);
    match (old, new) {
        _ if old == new => {}
        (Some(Value::Object(old)), Some(Value::Object(new))) if !key.contains('.') => {
            for name in new.keys().chain(old.keys().filter(|name| !new.contains_key(*name))) {
                write(file, &format!("{key}.{name}"), old.get(name), new.get(name));
            }
        }
        (_, None) => [key, &place].into_iter().for_each(|form| remove(file, form)),
        (_, Some(new)) => {
            let is_below_roles = match (get(file, &place), key.split_once('.')) {
                // A value of another type is the owner's own, and no setting.
                (Some(present), _) => get(file, key).is_none() && discriminant(present) == discriminant(new),
                (None, Some((section, _))) => get(file, section).is_none() && get(file, &stored_key(section)).is_some(),
                (None, None) => false,
            };
            set(file, if is_below_roles { &place } else { key }, new.clone());
        }
    }
}
