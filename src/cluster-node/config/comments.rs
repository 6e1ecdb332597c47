//! Carries the owner's comments over to a node.yaml that a program has written anew.

use std::collections::{BTreeMap, BTreeSet};

use zeroize::Zeroizing;

use crate::document::has_content;
use crate::encoding::decode_lossy;
use crate::tree;

/// Returns `new` with the comments of `old` that it lacks. Each comment is put above the key that it stood above or
/// beside. If that key is gone, the comment is put at the end.
pub fn keep(old: &[u8], new: &[u8]) -> Zeroizing<Vec<u8>> {
    let (old, _) = decode_lossy(old);
    let (text, _) = decode_lossy(new);
    let present: BTreeSet<&str> = text.lines().filter_map(comment_of).collect();
    let new_paths = key_paths(&text);

    // Index the lines of the new file by the name of their key.
    let mut lines_by_name: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (at, path) in new_paths.iter().enumerate() {
        if let Some(&name) = path.last() {
            lines_by_name.entry(name).or_default().push(at);
        }
    }

    // Assign each missing comment to a line of the new file.
    let mut placed = BTreeMap::<usize, Vec<&str>>::new();
    let mut pending = Vec::new();
    let mut orphans = Vec::new();
    for (line, path) in old.lines().zip(key_paths(&old)) {
        pending.extend(comment_of(line).filter(|comment| !present.contains(comment)));
        if !path.is_empty() && !pending.is_empty() {
            match line_of(&path, &new_paths, &lines_by_name) {
                Some(at) => placed.entry(at).or_default().append(&mut pending),
                None => orphans.append(&mut pending),
            }
        }
    }
    orphans.append(&mut pending);
    if placed.is_empty() && orphans.is_empty() {
        return Zeroizing::new(new.to_vec());
    }

    let mut result = Zeroizing::new(String::new());
    for (at, line) in text.lines().enumerate() {
        let indent = " ".repeat(indentation(line));
        for comment in placed.get(&at).into_iter().flatten() {
            result.extend([indent.as_str(), *comment, "\n"]);
        }
        result.extend([line, "\n"]);
    }
    for comment in orphans {
        result.extend([comment, "\n"]);
    }

    // A line of a block scalar can look like a key, and a comment there would change the value. The comments are then
    // dropped.
    let is_same = tree::parse(result.as_bytes()).ok() == tree::parse(new).ok();
    let content = if is_same { result.as_bytes() } else { new };
    Zeroizing::new(content.to_vec())
}

/// The line of the new file that has the key `path`. Only the end of the path must match, because a section may have
/// moved below another section.
fn line_of(path: &[&str], new_paths: &[Vec<&str>], lines_by_name: &BTreeMap<&str, Vec<usize>>) -> Option<usize> {
    let name: &str = path.last().copied()?;
    let mut lines = lines_by_name.get(name)?.iter().copied();
    lines.find(|at| new_paths.get(*at).is_some_and(|new| new.ends_with(path)))
}

fn indentation(line: &str) -> usize {
    line.len() - line.trim_start_matches(' ').len()
}

/// For each line, the path of the key that the line begins with. The path is empty for a line without a key.
fn key_paths(text: &str) -> Vec<Vec<&str>> {
    let mut open: Vec<(usize, &str)> = Vec::new();
    let mut paths = Vec::new();
    for line in text.lines() {
        let is_entry = has_content(line) && !line.trim_start().starts_with('-');
        let entry = if is_entry { line.split_once(':') } else { None };
        let Some((key, _)) = entry else {
            paths.push(Vec::new());
            continue;
        };

        open.retain(|(indent, _)| *indent < indentation(line));
        open.push((indentation(line), key.trim().trim_matches(['"', '\''])));
        paths.push(open.iter().map(|(_, name)| *name).collect());
    }
    paths
}

/// The comment of a line, with its `#`. In YAML that sign follows white space, and stands outside of quotes.
fn comment_of(line: &str) -> Option<&str> {
    let mut quote = None;
    let mut previous = ' ';
    for (at, letter) in line.char_indices() {
        match (quote, letter) {
            (None, '#') if previous.is_whitespace() => return line.get(at..).map(str::trim_end),
            // A quote opens only at the start of a word or item, or after another quote, as in `'Al''s'`.
            (None, '"' | '\'') if previous.is_whitespace() || "[{,'".contains(previous) => quote = Some(letter),
            // An escaped quote does not end the value.
            (Some('"'), '"') if previous == '\\' => {}
            (Some(opening), _) if opening == letter => quote = None,
            _ => {}
        }
        previous = letter;
    }
    None
}

#[cfg(test)]
mod tests {
    use crate::virtual_ip::stored_form;
    use crate::{NodeYaml, comments};

    #[test]
    fn comments_move_with_their_keys() {
        let old = "roles:\r\n  k3s: true # Al's\r\nalerts:\r\n  # my phone\r\n  url: 'http://a/b#c' # test it\r\n";
        let new = String::from_utf8(stored_form(old.as_bytes()).unwrap().to_vec()).unwrap();
        assert!(new.contains("  # Al's\n  k3s: true\n"), "{new}");
        assert!(new.contains("      # my phone\n      # test it\n      url: "), "{new}");
        assert!(NodeYaml::parse(new.as_bytes()).config == NodeYaml::parse(old.as_bytes()).config);
    }

    #[test]
    fn a_comment_outlives_its_key_and_is_written_once() {
        let old = "# top\na: 'x # y'\nb: 1 # gone\n# end\n";
        let new = "# top\na: z\n";
        let kept = comments::keep(old.as_bytes(), new.as_bytes());
        assert_eq!(String::from_utf8_lossy(&kept), "# top\na: z\n# gone\n# end\n");
        assert_eq!(comments::keep(&kept, new.as_bytes()), kept);
    }
}
