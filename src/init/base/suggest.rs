//! Finds the name that was probably meant by a misspelt word.

/// Longer words are not compared: no name in a table is that long, and the cost grows with the square of the length.
const MAX_WORD_CHARS: usize = 64;

/// The minimum length of a prefix that matches a name.
const MIN_PREFIX_CHARS: usize = 3;

/// The candidate that begins with `word`, or else the nearest one, if at most a third of the letters differ.
pub fn nearest<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let word: Vec<char> = word.chars().map(normalize).take(MAX_WORD_CHARS + 1).collect();
    if word.len() > MAX_WORD_CHARS {
        return None;
    }
    candidates
        .into_iter()
        .filter_map(|candidate| {
            let other: Vec<char> = candidate.chars().map(normalize).collect();
            let max_edits = word.len().max(other.len()).div_ceil(3);
            let edits = distance(&word, &other);
            let is_prefix = word.len() >= MIN_PREFIX_CHARS && other.starts_with(&word);
            // A candidate that begins with `word` ranks first, then the one with the fewest edits.
            let rank = (!is_prefix, edits);
            let is_near = edits <= max_edits && edits < other.len();
            (is_prefix || is_near).then_some((rank, candidate))
        })
        .min_by_key(|(rank, _)| *rank)
        .map(|(_, candidate)| candidate)
}

/// A suggestion for a message: the nearest of `candidates` to `word`, or `else_text` if none is near.
pub fn meant<'a>(
    word: &str,
    candidates: impl IntoIterator<Item = &'a str>,
    else_text: impl FnOnce() -> String,
) -> String {
    nearest(word, candidates).map_or_else(else_text, |near| format!("did you mean \"{near}\"?"))
}

/// Treats `_` as `-`, and upper case as lower case.
fn normalize(letter: char) -> char {
    if letter == '_' { '-' } else { letter.to_ascii_lowercase() }
}

/// The edit distance: the number of insertions, deletions, substitutions and adjacent transpositions that turn `left`
/// into `right`.
fn distance(left: &[char], right: &[char]) -> usize {
    // The usual table, row by row: a cell is the distance between a prefix of `left` and a prefix of `right`.
    let mut two_rows_above: Vec<usize> = Vec::new();
    let mut row_above: Vec<usize> = (0..=right.len()).collect();
    let mut previous_left = None;

    for (row, &l) in left.iter().enumerate() {
        let mut this_row = vec![row + 1];
        let mut previous_right = None;
        for (column, &r) in right.iter().enumerate() {
            let at = |cells: &[usize], index: usize| cells.get(index).copied().unwrap_or(usize::MAX - 1);
            let replacement_cost = usize::from(l != r);
            let replaced = at(&row_above, column) + replacement_cost;
            let added = at(&this_row, column) + 1;
            let removed = at(&row_above, column + 1) + 1;
            let mut least = replaced.min(added).min(removed);

            // Two adjacent letters are swapped.
            if previous_left == Some(r) && previous_right == Some(l) && column > 0 {
                least = least.min(at(&two_rows_above, column - 1) + 1);
            }
            this_row.push(least);
            previous_right = Some(r);
        }

        previous_left = Some(l);
        two_rows_above = std::mem::replace(&mut row_above, this_row);
    }

    row_above.last().copied().unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn apart(left: &str, right: &str) -> usize {
        distance(&left.chars().collect::<Vec<_>>(), &right.chars().collect::<Vec<_>>())
    }

    #[test]
    fn distances() {
        assert_eq!(apart("", ""), 0);
        assert_eq!(apart("", "exec"), 4);
        assert_eq!(apart("exec", ""), 4);
        assert_eq!(apart("exec", "exce"), 1);
        assert_eq!(apart("exec", "xec"), 1);
        assert_eq!(apart("gossip", "gosip"), 1);
        assert_eq!(apart("kitten", "sitting"), 3);
    }

    #[test]
    fn only_a_close_match_or_a_longer_name_is_suggested() {
        let names = ["exec", "env", "stop", "stop-timeout", "stop-signal"];
        assert_eq!(nearest("exce", names), Some("exec"));
        assert_eq!(nearest("stop_timeout", names), Some("stop-timeout"));
        assert_eq!(nearest("Stop-Timout", names), Some("stop-timeout"));
        assert_eq!(nearest("zebra", names), None);
        assert_eq!(nearest("stat", ["start", "status"]), Some("status"));
        assert_eq!(nearest("php", ["nginx", "php-fpm"]), Some("php-fpm"));
        assert_eq!(nearest("ph", ["nginx", "php-fpm"]), None);
        assert_eq!(nearest("", names), None);
        assert_eq!(nearest(&"x".repeat(100_000), names), None);
    }
}
