//! Reads the files of the repository, and parses the little Rust that the rules need.

use std::fs;
use std::path::{Path, PathBuf};

/// The directories below `src` that contain crates.
pub const PRODUCTS: [&str; 3] = ["init", "cluster-node", "machine"];

/// A text file of the repository.
pub struct Source {
    /// The path from the root of the repository.
    pub path: String,
    pub text: String,
}

/// One violation of a rule, with its location.
#[derive(Debug, PartialEq, Eq)]
pub struct Finding(pub String);

/// A violation in this line of a file.
pub fn finding(source: &Source, line: usize, what: &str) -> Finding {
    Finding(format!("{}:{line}: {what}", source.path))
}

pub fn repo() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

/// All text files below `directory`, sorted; `directory` may also be one file.
pub fn files(directory: &str) -> Vec<Source> {
    let mut found = Vec::new();
    walk(&repo().join(directory), &mut found);
    found.sort_by(|a, b| a.path.cmp(&b.path));
    found
}

/// Adds the text files below `path`, without links, `target` and `.git`.
fn walk(path: &Path, found: &mut Vec<Source>) {
    let top = repo();
    let name = path.strip_prefix(&top).expect("below the top").to_string_lossy().into_owned();
    if path.is_symlink() || ["target", ".git"].contains(&name.as_str()) {
        return;
    }
    if path.is_dir() {
        for entry in fs::read_dir(path).expect("listed") {
            walk(&entry.expect("an entry").path(), found);
        }
    } else if let Ok(text) = fs::read_to_string(path) {
        found.push(Source { path: name, text });
    }
}

/// All Rust files below `directory`.
pub fn rust(directory: &str) -> Vec<Source> {
    files(directory).into_iter().filter(|source| source.path.ends_with(".rs")).collect()
}

/// All shell scripts: files whose first line names a shell.
pub fn scripts() -> Vec<Source> {
    let is_script = |source: &Source| {
        let first = source.text.lines().next().unwrap_or_default();
        first.starts_with("#!") && first.ends_with("sh")
    };
    files("").into_iter().filter(is_script).collect()
}

impl Source {
    /// A file that exists only in a test of a rule.
    pub fn planted(path: &str, text: &str) -> Source {
        Source { path: path.to_owned(), text: text.to_owned() }
    }

    /// The path without `src` and the directory of the product, so that it begins with the name of the crate.
    pub fn path_from_crate(&self) -> &str {
        let below = self.path.strip_prefix("src/").unwrap_or_default();
        match below.split_once('/') {
            Some((product, rest)) if PRODUCTS.contains(&product) => rest,
            _ => below,
        }
    }

    /// The directory of the file's crate, or the name of a file directly in `src`.
    pub fn crate_name(&self) -> &str {
        let below = self.path_from_crate();
        below.split_once('/').map_or(below.trim_end_matches(".rs"), |(module, _)| module)
    }

    /// The source with comments, strings and character literals replaced by spaces. Line numbers stay the same.
    pub fn code(&self) -> String {
        code(&self.text)
    }

    /// Like `code`, but without the tests at the end of the file.
    pub fn product(&self) -> String {
        code(self.before_tests())
    }

    /// The text before the tests at the end of the file, with its comments and literals.
    pub fn before_tests(&self) -> &str {
        // A declaration such as `#[cfg(test)] mod tests;` may stand before the product's code.
        for (newline, _) in self.text.match_indices("\n#[cfg(test)]\n") {
            let (before, rest) = self.text.split_at(newline + 1);
            let is_inline = rest.lines().nth(1).is_some_and(|line| line.contains('{'));
            if is_inline {
                return before;
            }
        }
        &self.text
    }

    /// The path of its module from the root of its crate.
    pub fn module(&self) -> Vec<&str> {
        let mut module: Vec<&str> = vec!["crate"];
        let below = self.path_from_crate().trim_end_matches(".rs");
        module.extend(below.split('/').skip(1).filter(|part| *part != "mod" && *part != "lib"));
        module
    }

    /// Every path that the code before the tests uses, with its line. Groups are expanded, and `super`
    /// and `self` are resolved.
    pub fn paths(&self) -> Vec<(usize, String)> {
        let module = self.module();
        let mut found = Vec::new();
        for (number, tree) in trees(&self.product()) {
            let mut flat = Vec::new();
            expand("", &tree, &mut flat);
            found.extend(flat.into_iter().map(|path| (number, resolve(&path, &module))));
        }
        found
    }
}

/// The path from the crate root, if it begins with `super` or `self` in `module`.
fn resolve(path: &str, module: &[&str]) -> String {
    let mut base = module.to_vec();
    let mut parts = path.split("::").peekable();
    let mut relative = false;
    while let Some(part) = parts.next_if(|part| *part == "super" || *part == "self") {
        relative = true;
        if part == "super" {
            base.pop();
        }
    }
    if !relative {
        return path.to_owned();
    }
    base.extend(parts);
    base.join("::")
}

/// Every path in the code, such as `a::b` or `a::{b, c::d}`, with its line. The braces may span several lines.
fn trees(code: &str) -> Vec<(usize, String)> {
    let letters: Vec<char> = code.chars().collect();
    let mut found = Vec::new();
    let mut line = 1;
    let mut at = 0;

    while let Some(&letter) = letters.get(at) {
        if !(letter.is_alphabetic() || letter == '_') {
            if letter == '\n' {
                line += 1;
            }
            at += 1;
            continue;
        }

        let start = at;
        let first = line;
        let mut depth = 0_usize;
        while let Some(&letter) = letters.get(at) {
            let colons = letter == ':' && (letters.get(at + 1) == Some(&':') || letters.get(at - 1) == Some(&':'));
            let opens = letter == '{' && letters.get(at - 1) == Some(&':');
            let inside = depth > 0 && (letter.is_whitespace() || "{},*".contains(letter));
            // The path ends at the first character that is neither part of a name, of `::` nor of a group in braces.
            if !(letter.is_alphanumeric() || letter == '_' || colons || opens || inside) {
                break;
            }
            match letter {
                '{' => depth += 1,
                '}' => depth = depth.saturating_sub(1),
                _ => {}
            }
            if letter == '\n' {
                line += 1;
            }
            at += 1;
        }

        let tree: String = letters[start..at].iter().collect();
        if tree.contains("::") {
            found.push((first, tree));
        }
    }

    found
}

/// Adds each path of a group such as `a::{b, c::d}` to `flat`.
fn expand(prefix: &str, tree: &str, flat: &mut Vec<String>) {
    let tree = tree.trim();
    let Some((head, rest)) = tree.split_once('{') else {
        if !tree.is_empty() {
            let name = tree.split(" as ").next().unwrap_or(tree).trim();
            flat.push(format!("{prefix}{name}"));
        }
        return;
    };

    let rest = rest.trim_suffix('}');
    let mut depth = 0_usize;
    let mut start = 0;
    for (at, letter) in rest.char_indices() {
        match letter {
            '{' => depth += 1,
            '}' => depth = depth.saturating_sub(1),
            ',' if depth == 0 => {
                expand(&format!("{prefix}{head}"), &rest[start..at], flat);
                start = at + 1;
            }
            _ => {}
        }
    }
    expand(&format!("{prefix}{head}"), &rest[start..], flat);
}

/// Replaces comments, strings and character literals by spaces.
fn code(text: &str) -> String {
    let letters: Vec<char> = text.chars().collect();
    let mut out = String::with_capacity(text.len());
    let mut at = 0;
    while at < letters.len() {
        let end = literal_end(&letters, at);
        if end == at {
            out.push(letters[at]);
            at += 1;
        } else {
            out.extend(letters[at..end].iter().map(|&letter| if letter == '\n' { '\n' } else { ' ' }));
            at = end;
        }
    }
    out
}

/// The end of the comment or literal that starts at `at`; `at` itself if none starts there.
fn literal_end(letters: &[char], at: usize) -> usize {
    let is = |offset: usize, letter: char| letters.get(at + offset) == Some(&letter);
    // The index just after the next `end`, or the end of the text.
    let until = |from: usize, end: &[char]| {
        (from..letters.len()).find(|&index| letters[index..].starts_with(end)).map_or(letters.len(), |p| p + end.len())
    };

    if is(0, '/') && is(1, '/') {
        return until(at, &['\n']).saturating_sub(1).max(at);
    }
    if is(0, '/') && is(1, '*') {
        return until(at + 2, &['*', '/']);
    }

    // A raw string: `r` or `br`, any number of `#`, and a quotation mark.
    let after_a_name = at > 0 && letters.get(at - 1).is_some_and(|&l| l.is_alphanumeric() || l == '_');
    let has_raw_prefix = is(0, 'r') || (is(0, 'b') && is(1, 'r'));
    if has_raw_prefix && !after_a_name {
        let start = at + if is(0, 'b') { 2 } else { 1 };
        let hashes = letters[start..].iter().take_while(|&&letter| letter == '#').count();
        if letters.get(start + hashes) == Some(&'"') {
            let mut end = vec!['"'];
            end.extend(std::iter::repeat_n('#', hashes));
            return until(start + hashes + 1, &end);
        }
    }

    if is(0, '"') {
        let mut index = at + 1;
        while index < letters.len() && letters[index] != '"' {
            index += if letters[index] == '\\' { 2 } else { 1 };
        }
        return (index + 1).min(letters.len());
    }

    // A character literal. A lifetime or label has no closing quote.
    if is(0, '\'') && (is(1, '\\') || is(2, '\'')) {
        return if is(1, '\\') { until(at + 3, &['\'']) } else { at + 3 };
    }
    at
}

#[test]
fn comments_and_literals_are_blanked() {
    let source =
        Source::planted("src/x/y.rs", "let a = \"un\\\"safe\"; // unsafe\nlet b = 'x'; r#\"pa\"nic\"# 'a: loop {}");
    let code = source.code();

    assert!(!code.contains("safe"), "{code}");
    assert!(!code.contains("nic"), "{code}");
    assert!(code.contains("'a: loop"), "{code}");
    assert_eq!(code.lines().count(), 2);

    let tested = Source::planted("src/x.rs", "//!\n#[cfg(test)]\nmod c;\nfn a() {}\n#[cfg(test)]\nmod tests { b() }\n");
    kit::assert_contains(tested.product(), "a()");
    kit::assert_contains(tested.code(), "b()");
    kit::assert_lacks(tested.product(), "b()");
}

#[test]
fn paths_are_expanded_and_resolved() {
    let source = Source::planted(
        "src/init/units/unit/deep.rs",
        "use std::{env,\n  fs::{self, File}};\nuse super::super::boot::Plan;\nfn f() { std::thread::spawn(g) }\n",
    );
    let paths: Vec<_> = source.paths().into_iter().map(|(line, path)| format!("{line} {path}")).collect();
    let expected = ["1 std::env", "1 std::fs::self", "1 std::fs::File", "3 crate::boot::Plan", "4 std::thread::spawn"];
    assert_eq!(paths, expected);
    assert_eq!(source.crate_name(), "units");
}
