//! Generates the reference pages of the commands and of the unit keys, and fails if one in `src/docs/reference` is out
//! of date. `BLESS=1 cargo test --test table reference` rewrites them.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use clusteros_init::base::duration::SYNTAX_HINT;
use clusteros_init::units::unit::parser::keys::KEYS;

use kit::generated::assert_generated;

/// A program, with the facts for its reference page that its help does not show.
struct Program {
    name: &'static str,
    path: &'static str,
    /// The directory with the definition of its command line.
    source: &'static str,
    /// The options that the help leaves out: the command, the option, and its meaning.
    hidden: &'static [(&'static str, &'static str, &'static str)],
}

const INITCTL: Program = Program {
    name: "initctl",
    path: env!("CARGO_BIN_EXE_initctl"),
    source: "src/init/initctl",
    hidden: &[(
        "check",
        "--json",
        "Print the findings as JSON. This option is for internal use, and cannot be combined with FILE",
    )],
};

#[cfg(feature = "agent")]
const NODE_AGENT: Program = Program {
    name: "node-agent",
    path: env!("CARGO_BIN_EXE_node-agent"),
    source: "src/cluster-node/agent",
    hidden: &[
        ("alerts", "send", "Send stdin as an alert, and print the outcome as JSON. This action is for internal use"),
        (
            "backup",
            "scheduled",
            "Make a backup if one is due, or go on with a restore. This action is for internal use",
        ),
        ("backup", "copy", "Copy this node's data to its holder if that is due. This action is for internal use"),
        ("backup", "adopt", "Take over the data of removed nodes. This action is for internal use"),
    ],
};

/// The groups of the unit keys: the first key of each in [`KEYS`], and the title.
const GROUPS: &[(&str, &str)] = &[
    ("type", "The program"),
    ("needs", "Dependencies and conditions"),
    ("ready", "Readiness and health"),
    ("restart", "Failures and restarts"),
    ("stop-timeout", "Stopping and reloading"),
    ("notify-from", "Notifications"),
    ("env", "Environment and directories"),
    ("user", "The process and its rights"),
    ("memory-max", "Cgroup limits"),
    ("log", "Output"),
    ("forward", "Forwarded signals"),
    ("schedule", "Jobs"),
    ("enabled", "Other keys"),
];

/// A name and its meaning.
type Row = (String, String);

/// A help page, without the line breaks that fit it to a terminal.
#[derive(Default)]
struct Help {
    paragraphs: Vec<String>,
    usage: String,
    commands: Vec<Row>,
    /// The arguments, and then the options.
    options: Vec<Row>,
    exit_codes: Vec<Row>,
}

impl Help {
    /// Runs `program`, and parses the help of `command`, or without a command the program's main help.
    fn of(program: &Program, command: Option<&str>) -> Help {
        let mut process = Command::new(program.path);
        let output = process.args(command).arg("--help").env_clear().stdin(Stdio::null()).output().expect("it runs");
        assert!(output.status.success(), "{} {command:?}: {output:?}", program.name);
        let mut help = Help::default();
        for block in String::from_utf8(output.stdout).expect("UTF-8").split_terminator("\n\n") {
            match block.split_once(":\n  ") {
                Some(("Arguments" | "Options", lines)) => help.options.extend(rows(lines)),
                Some(("Exit codes", lines)) => help.exit_codes = rows(lines),
                // The main help may list the commands under several headings, which all come before the options. The
                // help of a command lists its actions among its arguments.
                Some((_, lines)) if command.is_none() && help.options.is_empty() => {
                    help.commands.extend(rows(lines).into_iter().filter(|(name, _)| !name.contains(' ')));
                }
                Some((title, _)) => panic!("the reference has no place for the section {title:?} of the help"),
                None => match block.strip_prefix("Usage: ") {
                    Some(usage) => help.usage = one_line(usage),
                    None => help.paragraphs.push(one_line(block)),
                },
            }
        }
        assert!(help.usage.starts_with(program.name), "{} {command:?}", program.name);
        assert!(!help.options.is_empty(), "{} {command:?}", program.name);
        help
    }
}

fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Reads a section with two columns. A line with only one column continues the row above it.
fn rows(lines: &str) -> Vec<Row> {
    let mut rows: Vec<Row> = Vec::new();
    for line in lines.lines().map(str::trim) {
        match line.split_once("  ") {
            Some((name, meaning)) => rows.push((name.to_owned(), meaning.trim().to_owned())),
            None => rows.last_mut().expect("a row with two columns").1.push_str(&format!(" {line}")),
        }
    }
    rows
}

/// The length of the code at the start of `text`; `None` if it does not start with code. Code is a text in quotes, a
/// list, a table, an option, a path or a variable.
fn code_length(text: &str) -> Option<usize> {
    let first = text.chars().next()?;
    if "`\"'".contains(first) {
        return text[1..].find(first).map(|end| end + 2);
    }
    if "[{".contains(first) {
        let mut depth = 0;
        for (at, letter) in text.char_indices() {
            match letter {
                '[' | '{' => depth += 1,
                ']' | '}' => depth -= 1,
                _ => {}
            }
            if depth == 0 {
                return Some(at + 1);
            }
        }
        return None;
    }
    let word = text.split(' ').next()?;
    let word = if word.ends_with("...") { word } else { word.trim_end_matches(['.', ',', ';', ':', ')']) };
    let is_code =
        word.starts_with("--") || word.starts_with(['/', '~', '?']) || word.contains(['_', '*', '<', '$', '@']);
    is_code.then_some(word.len())
}

/// Marks the code in `text`, so that Markdown does not take it for emphasis, a link or a tag.
fn markdown(text: &str) -> String {
    let mut marked = String::new();
    let mut rest = text;
    while !rest.is_empty() {
        if !rest.starts_with('(')
            && let Some(length) = code_length(rest)
        {
            marked += &code(rest[..length].trim_matches(['`', '\'']));
            rest = &rest[length..];
        } else {
            // Plain text is copied up to and including the next space or opening parenthesis.
            let length = rest.find([' ', '(']).map_or(rest.len(), |gap| gap + 1);
            marked += &rest[..length];
            rest = &rest[length..];
        }
    }
    marked
}

/// `text` as a sentence in Markdown. Each of clap's notes in brackets becomes a separate sentence.
fn sentence(text: &str) -> String {
    for (note, label) in [(" [possible values: ", "One of"), (" [default: ", "Default")] {
        if let Some((before, values)) = text.strip_suffix(']').and_then(|text| text.rsplit_once(note)) {
            return format!("{} {label}: `{}`.", sentence(before), values.replace(", ", "`, `"));
        }
    }
    let mut text = markdown(text);
    // A value or a command keeps its case, because the reader may type it.
    let literals = [
        "true",
        "false",
        "k3s",
        "initctl",
        "systemctl",
        "list-",
        "is-",
        "show:",
        "status:",
        "cat",
        "start,",
        "enable,",
        "poweroff",
    ];
    let is_literal = literals.iter().any(|word| text.starts_with(word));
    if !is_literal && let Some(first) = text.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    if text.ends_with('.') { text } else { text + "." }
}

/// A table with two columns; empty without rows.
fn table(title: &str, rows: &[Row], name: fn(&str) -> String) -> String {
    let row = |(key, meaning): &Row| {
        format!("| {} | {} |\n", name(key).replace('|', "\\|"), sentence(meaning).replace('|', "\\|"))
    };
    let rows: String = rows.iter().map(row).collect();
    if rows.is_empty() { rows } else { format!("\n| {title} | meaning |\n|---|---|\n{rows}") }
}

fn code(name: &str) -> String {
    format!("`{name}`")
}

fn link(name: &str) -> String {
    format!("[`{name}`](#{name})")
}

fn commands_page(program: &Program) -> String {
    let name = program.name;
    let top = Help::of(program, None);
    assert!(top.commands.len() > 10, "the commands of {name} were not found in its help");
    let mut page = format!("\n## Commands\n{}", table("command", &top.commands, link));
    // The programs handle `--version` before clap does, so the help does not list it.
    let version = ("-V, --version".to_owned(), "Print the version".to_owned());
    let common = [top.options.as_slice(), &[version]].concat();
    page += &format!("\n## Options of every command\n{}", table("option", &common, code));
    page += &format!("\n## Exit codes\n{}", table("exit code", &top.exit_codes, str::to_owned));

    for (command, _) in &top.commands {
        let mut help = Help::of(program, Some(command));
        assert!(help.commands.is_empty(), "the reference has no place for the subcommands of {name} {command}");
        help.options.retain(|option| !common.contains(option));
        let hidden = program.hidden.iter().filter(|(of, ..)| of == command);
        help.options.extend(hidden.map(|&(_, option, meaning)| (option.to_owned(), meaning.to_owned())));
        page += &format!("\n## {command}\n\n```text\n{}\n```\n", help.usage);
        for paragraph in &help.paragraphs {
            page += &format!("\n{}\n", sentence(paragraph));
        }
        page += &table("argument or option", &help.options, code);
        page += &table("exit code", &help.exit_codes, str::to_owned);
    }
    page
}

fn keys_page() -> String {
    let starts = GROUPS.iter().map(|(first, _)| KEYS.iter().position(|key| key.name == *first).expect(first));
    let bounds: Vec<usize> = starts.chain([KEYS.len()]).collect();
    assert_eq!(bounds[0], 0, "GROUPS must begin with the first key");
    assert!(bounds.is_sorted(), "GROUPS must follow the order of KEYS: {bounds:?}");

    let mut index = String::new();
    let mut sections = String::new();
    for ((_, title), range) in GROUPS.iter().zip(bounds.windows(2)) {
        let keys = &KEYS[range[0]..range[1]];
        index += &format!("| {title} | {} |\n", keys.iter().map(|key| link(key.name)).collect::<Vec<_>>().join(", "));
        sections += &format!("\n## {title}\n");
        for key in keys {
            let what = sentence(key.what);
            let values = markdown(key.values);
            let default = markdown(key.default);
            sections += &format!("\n### {}\n\n{what}\n\n- Values: {values}\n- Default: {default}\n", key.name);
        }
    }

    format!(
        "
A duration is {}.

| topic | keys |
|---|---|
{index}{sections}",
        markdown(SYNTAX_HINT)
    )
}

fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Counts the options and commands that the source in `path` hides from the help.
fn hidden_in(path: PathBuf) -> usize {
    // These are the command lines of `systemctl` and `journalctl`, which have man pages of their own.
    if path.ends_with("systemd_compat") {
        0
    } else if path.is_dir() {
        fs::read_dir(path).expect("a directory").map(|entry| hidden_in(entry.expect("an entry").path())).sum()
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        let text = fs::read_to_string(path).expect("a source file");
        ["hide = true", ".hide(true)"].iter().map(|mark| text.matches(mark).count()).sum()
    } else {
        0
    }
}

#[track_caller]
fn assert_complete(program: &Program) {
    // The help does not show hidden options. So the test counts them in the source, to check that `hidden` lists all.
    let hidden = hidden_in(repository().join(program.source));
    let name = program.name;
    assert_eq!(hidden, program.hidden.len(), "list what {name} hides from its help in tests/init/table/reference.rs");
    assert_generated("table", name, "the program's help", &commands_page(program));
}

#[test]
fn the_page_of_initctl_is_current() {
    assert_complete(&INITCTL);
}

#[cfg(feature = "agent")]
#[test]
fn the_page_of_node_agent_is_current() {
    assert_complete(&NODE_AGENT);
}

#[test]
fn the_page_of_the_unit_keys_is_current() {
    assert_generated("table", "unit-keys", "src/init/units/unit/parser/keys.rs", &keys_page());
}

/// A line of roff without its escapes. `bold` replaces the beginning and the end of bold text.
fn unescaped(line: &str, bold: &str) -> String {
    let escapes = [("\\fB", bold), ("\\fR", bold), ("\\fI", bold), ("\\-", "-"), ("\\(aq", "'"), ("\\&", "")];
    let text = escapes.iter().fold(line.to_owned(), |text, (escape, letter)| text.replace(escape, letter));
    assert!(!text.contains('\\'), "the reference does not know an escape in {line}");
    text
}

/// The man page that the program at `path` prints with these `arguments`, as Markdown.
fn man_page(path: &str, arguments: &[&str]) -> String {
    let roff = String::from_utf8(Command::new(path).args(arguments).output().expect("it runs").stdout).expect("UTF-8");
    let mut page = String::new();
    for section in roff.split("\n.SH ").skip(1) {
        let mut lines = section.lines().filter(|line| *line != ".PP").peekable();
        let title = lines.next().expect("a title").trim_matches('"');
        if ["NAME", "SEE ALSO"].contains(&title) {
            continue;
        }
        page += &format!("\n## {}{}\n", &title[..1], title[1..].to_lowercase());
        loop {
            let mut rows = Vec::new();
            // `.TP` is followed by two lines: the name of an item, and its meaning.
            while lines.next_if_eq(&".TP").is_some() {
                let name = unescaped(lines.next().expect("an item"), "");
                let meaning = unescaped(lines.next().expect("an item"), "`");
                rows.push((name, meaning));
            }
            page += &table(if title == "EXIT STATUS" { "status" } else { "name" }, &rows, code);

            let Some(line) = lines.next() else { break };
            page += &match line {
                ".nf" => {
                    let example = lines.by_ref().take_while(|line| *line != ".fi");
                    let example: String = example.map(|line| format!("{}\n", unescaped(line, "").trim())).collect();
                    format!("\n```text\n{example}```\n")
                }
                _ if title == "SYNOPSIS" => format!("\n```text\n{}\n```\n", unescaped(line, "")),
                _ => format!("\n{}\n", markdown(&unescaped(line, "`"))),
            };
        }
    }
    assert!(page.contains("\n## Options\n"), "{path} {arguments:?}: {roff}");
    page
}

#[test]
fn the_pages_of_the_other_programs_are_current() {
    let page_of = |name| man_page(INITCTL.path, &["man", name]);
    assert_generated("table", "clusteros-init", "the man page", &page_of("clusteros-init"));

    let section_of = |name| format!("\n## {name}\n{}", page_of(name).replace("\n## ", "\n### "));
    assert_generated("table", "systemctl", "the man pages", &(section_of("systemctl") + &section_of("journalctl")));

    #[cfg(feature = "gossip")]
    assert_generated("table", "gossipd", "the man page", &man_page(env!("CARGO_BIN_EXE_gossipd"), &["-man"]));
}
