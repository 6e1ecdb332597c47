//! Generates the help, the completion scripts and the commands of a man page, with clap, clap_complete and clap_mangen.

use std::fmt::Display;
use std::io;

use clap::builder::PossibleValuesParser;
use clap::{Command, ValueEnum};
use clap_mangen::Man;

use render::columns::{width, wrap_words};
use render::roff::{Roff, backticks_to_bold};

/// The width of a help page in columns.
pub const PAGE_COLUMNS: usize = 80;

/// Exit codes and their meanings.
pub type ExitCodes = &'static [(u8, &'static str)];

/// The headings of a program's commands. A row is the name of a command, or an action of one with its description.
pub type Groups = &'static [(&'static str, &'static [(&'static str, Option<&'static str>)])];

/// A shell that has a completion script.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[expect(missing_docs, reason = "clap would add the comments to the help")]
pub enum Shell {
    Bash,
    Zsh,
    Fish,
}

/// Builds `program` and all its commands.
pub fn built(program: Command) -> Command {
    let mut program = program.disable_help_subcommand(true);
    program.build();
    program
}

/// A parser of the operand of `help`: a command of `program`, or one of `more`.
pub fn topics(program: &Command, more: &[&'static str]) -> PossibleValuesParser {
    // The names are leaked because clap takes only static text. Its feature `string` would lift that limit, but slow
    // down every command.
    let names = program.get_subcommands().map(|command| &*command.get_name().to_owned().leak());
    PossibleValuesParser::new(names.chain(more.iter().copied()).collect::<Vec<_>>())
}

/// The help of the command `name`, or else of `program`, followed by `sections`.
pub fn page(program: Command, name: &str, sections: &str) -> String {
    let is_command = program.find_subcommand(name).is_some();
    let mut program = built(if is_command { program.mut_subcommand(name, compact) } else { compact(program) });
    let help = match program.find_subcommand_mut(name) {
        Some(command) => command.render_help(),
        None => program.render_help(),
    };
    format!("{help}{sections}").lines().map(wrapped).collect()
}

/// Makes the help of `command` have clap's long description, but its short form of the options: one row each.
fn compact(command: Command) -> Command {
    match command.get_long_about().cloned() {
        Some(description) => command.about(description).long_about(None),
        None => command,
    }
}

/// The help of `program` with its commands under several headings, which clap does not offer, followed by `sections`.
pub fn grouped_page(program: Command, groups: Groups, sections: &str) -> String {
    let widest = groups.iter().flat_map(|(_, rows)| *rows).map(|(name, _)| name.len()).max().unwrap_or(0);
    let row = |(name, action): &(&str, Option<&str>)| {
        let about = || program.find_subcommand(name).and_then(Command::get_about).map(ToString::to_string);
        (format!("{name:widest$}"), action.map(str::to_owned).or_else(about).unwrap_or_default())
    };
    let commands: String =
        groups.iter().map(|(title, rows)| section(title, &Vec::from_iter(rows.iter().map(row)))).collect();

    let template = format!("{{about}}\n\n{{usage-heading}} {{usage}}\n{commands}\nOptions:\n{{options}}{{after-help}}");
    page(program.help_template(template), "", sections)
}

/// A section of a help page with two columns; empty without rows.
pub fn section<N: Display>(title: &str, rows: &[(N, impl Display)]) -> String {
    let rows: Vec<_> = rows.iter().map(|(name, text)| (name.to_string(), text)).collect();
    let Some(widest) = rows.iter().map(|(name, _)| name.len()).max() else { return String::new() };
    rows.iter().fold(format!("\n{title}:\n"), |page, (name, text)| format!("{page}  {name:widest$}  {text}\n"))
}

/// Wraps a line of a help page within its last column. clap's own wrapping would link three more crates.
fn wrapped(line: &str) -> String {
    let line = line.trim_end();
    let (columns, text) = line.split_at(line.rfind("  ").map_or(0, |gap| gap + 2));
    wrap_words(text.split(' '), PAGE_COLUMNS, columns, &" ".repeat(width(columns)))
}

/// The completion script of `program` for `shell`.
pub fn completions(program: Command, shell: Shell) -> String {
    // With a long description, clap would describe `-h` as the short form of `--help`.
    let program = program.mut_subcommands(|command| command.long_about(None));
    let name = program.get_name().to_owned();
    let mut program = built(program);

    let mut script = Vec::new();
    match shell {
        Shell::Bash => clap_complete::generate(clap_complete::aot::Bash, &mut program, &name, &mut script),
        Shell::Zsh => clap_complete::generate(clap_complete::aot::Zsh, &mut program, &name, &mut script),
        Shell::Fish => clap_complete::generate(clap_complete::aot::Fish, &mut program, &name, &mut script),
    }

    let mut script = String::from_utf8_lossy_owned(script);
    // For bash, clap_complete 4.6 spells a hyphen of the program's name in two ways, and then finds no command.
    if shell == Shell::Bash {
        script = script.replace(&name.replace('-', "__subcmd__"), &name.replace('-', "__"));
    }

    // For fish, clap_complete leaves out the possible values of operands, so they are added here.
    if shell == Shell::Fish {
        for command in program.get_subcommands() {
            let values: Vec<_> = command.get_positionals().flat_map(|operand| operand.get_possible_values()).collect();
            let words: Vec<&str> = values.iter().map(|value| value.get_name()).collect();
            if !words.is_empty() {
                let condition = format!("__fish_{}_using_subcommand {}", name.replace('-', "_"), command.get_name());
                script += &format!("complete -c {name} -n '{condition}' -f -a '{}'\n", words.join(" "));
            }
        }
    }

    script
}

/// Appends the section COMMANDS of a man page. clap_mangen writes a page for each command; here each is a subsection.
pub fn append_commands(roff: &mut Roff, program: Command, exit_codes: fn(&str) -> ExitCodes) {
    roff.heading("COMMANDS");
    for command in built(program).get_subcommands() {
        roff.line(&format!(".SS {}", command.get_name()));
        let command = command.clone().mut_args(|option| {
            let is_common = option.is_global_set() || option.get_id() == "help";
            if is_common { option.hide(true) } else { option }
        });

        append(roff, &command, Man::render_synopsis_section);
        append(roff, &command, Man::render_description_section);
        append(roff, &command, Man::render_options_section);

        let codes = exit_codes(command.get_name());
        if !codes.is_empty() {
            roff.paragraph("Exit status:");
            roff.line(".RS");
            roff.codes(codes);
            roff.line(".RE");
        }
    }
}

/// Appends the section OPTIONS of a man page.
pub fn append_options(roff: &mut Roff, program: Command) {
    roff.heading("OPTIONS");
    append(roff, &built(program), Man::render_options_section);
}

/// Appends a section that clap_mangen renders, without its heading, and in the markup of the rest of the page.
fn append(roff: &mut Roff, command: &Command, render: fn(&Man, &mut dyn io::Write) -> io::Result<()>) {
    let mut section = Vec::new();
    // A write to a vector does not fail.
    let _ = render(&Man::new(command.clone()), &mut section);
    // The lines before the heading are dropped. They only define the string `Aq`, so an apostrophe replaces its uses.
    let section = String::from_utf8_lossy(&section).replace("\\*(Aq", "\\(aq").replace('~', "\\(ti");
    let mut lines = section.lines().skip_while(|line| !line.starts_with(".SH")).skip(1).peekable();
    if lines.peek().is_some_and(|line| *line != ".TP") {
        roff.line(".PP");
    }
    for line in lines.filter(|line| !line.is_empty()) {
        roff.line(&backticks_to_bold(line.trim_end()));
    }
}
