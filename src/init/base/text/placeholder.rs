//! Finds a shell's variables in a text that no shell expands.

/// How far the closing brace of `${NAME:-DEFAULT}` is searched. The limit keeps the time linear in the length of the
/// text.
const MAX_DEFAULT_BYTES: usize = 256;

/// The first `$NAME` or `${NAME}` in `text`. Only names in capitals count: `$1` and `$host` are mostly meant for the
/// program.
pub fn variable(text: &str) -> Option<&str> {
    text.match_indices('$').find_map(|(at, _)| text.get(at..at + variable_length(text.get(at..)?)?))
}

/// The length of the variable at the start of `text`.
pub fn variable_length(text: &str) -> Option<usize> {
    let rest = text.strip_prefix('$')?;
    let bare = rest.strip_prefix('{').unwrap_or(rest);
    let letter = |letter: char| letter.is_ascii_uppercase() || letter.is_ascii_digit() || letter == '_';
    let name_length = bare.find(|other| !letter(other)).unwrap_or(bare.len());
    let has_name = name_length > 0 && !bare.starts_with(|first: char| first.is_ascii_digit());

    let is_without_brace = bare.len() == rest.len();
    match (has_name, is_without_brace) {
        (false, _) => None,
        (true, true) if bare.get(name_length..)?.starts_with(|next: char| next.is_ascii_lowercase()) => None,
        (true, true) => Some(1 + name_length),
        (true, false) => {
            // A default may follow, as in `${PORT:-80}`.
            let end = bare
                .get(name_length..)
                .filter(|rest| rest.starts_with(['}', ':', '-']))?
                .bytes()
                .take(MAX_DEFAULT_BYTES)
                .position(|byte| byte == b'}')?;
            // The 3 counts `$`, `{` and `}`.
            Some(3 + name_length + end)
        }
    }
}
