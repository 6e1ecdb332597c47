//! Python's coercion of the C locale (PEP 538), whose result the programs of supervisord inherit.

use crate::host::Host;

/// Where glibc keeps its locales. musl has no such directory, and accepts any name.
const LOCALES: &str = "/usr/lib/locale";

/// The value that Python would give to `LC_CTYPE`, if any.
pub fn coerced(host: &Host<'_>) -> Option<&'static str> {
    let variable = |name: &str| host.context.variables.get(name).map(String::as_str).filter(|value| !value.is_empty());
    if variable("LC_ALL").is_some() || variable("PYTHONCOERCECLOCALE") == Some("0") {
        return None;
    }

    let name = variable("LC_CTYPE").or(variable("LANG")).unwrap_or("C");
    let normal = |name: &str| name.to_ascii_lowercase().replace('-', "");
    let provides = |entry: &String| entry == "locale-archive" || normal(entry) == normal(name);
    let is_missing =
        || variable("LOCPATH").is_none() && (host.list)(LOCALES).is_some_and(|all| !all.iter().any(provides));
    (["C", "POSIX"].contains(&name) || is_missing()).then_some("C.UTF-8")
}
