//! Finds a shell's variables in a text that no shell expands.

/// The limit keeps the search for a closing brace linear.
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
    let name = bare.find(|other| !letter(other)).unwrap_or(bare.len());
    let named = name > 0 && !bare.starts_with(|first: char| first.is_ascii_digit());

    match (named, bare.len() == rest.len()) {
        (false, _) => None,
        (true, true) if bare.get(name..)?.starts_with(|next: char| next.is_ascii_lowercase()) => None,
        (true, true) => Some(1 + name),
        (true, false) => {
            // A default may follow, as in `${PORT:-80}`.
            let end = bare
                .get(name..)
                .filter(|rest| rest.starts_with(['}', ':', '-']))?
                .bytes()
                .take(MAX_DEFAULT_BYTES)
                .position(|byte| byte == b'}')?;
            Some(3 + name + end)
        }
    }
}
