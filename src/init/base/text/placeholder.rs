//! Finds a shell's variables in a text that no shell expands.

/// How far the closing brace of `${NAME:-DEFAULT}` is searched. The limit keeps the time linear in the length of the
/// text.
const MAX_DEFAULT_BYTES: usize = 256;

/// The first `$NAME` or `${NAME}` in `text`. Only names in capitals count: `$1` and `$host` are mostly meant for the
/// program.
pub fn variable(text: &str) -> Option<&str> {
    text.match_indices('$').find_map(|(at, _)| {
        let length = variable_length(text.get(at..)?)?;
        text.get(at..at + length)
    })
}

/// The length of the variable at the start of `text`.
pub fn variable_length(text: &str) -> Option<usize> {
    let rest = text.strip_prefix('$')?;
    let bare = rest.trim_prefix('{');
    let is_in_name = |letter: char| letter.is_ascii_uppercase() || letter.is_ascii_digit() || letter == '_';
    let name_length = bare.find(|letter| !is_in_name(letter)).unwrap_or(bare.len());
    let has_name = name_length > 0 && !bare.starts_with(|first: char| first.is_ascii_digit());

    if !has_name {
        return None;
    }

    let after_name = bare.get(name_length..)?;
    let has_brace = bare.len() != rest.len();
    if !has_brace {
        let continues_in_lower_case = after_name.starts_with(|next: char| next.is_ascii_lowercase());
        return if continues_in_lower_case { None } else { Some(1 + name_length) };
    }

    // A default may follow, as in `${PORT:-80}`.
    if !after_name.starts_with(['}', ':', '-']) {
        return None;
    }
    let default_length = after_name.bytes().take(MAX_DEFAULT_BYTES).position(|byte| byte == b'}')?;
    // The 3 counts `$`, `{` and `}`.
    Some(3 + name_length + default_length)
}
