//! Writes man pages in roff.

use super::{Flag, Program};

/// The package and its version, for the footer of the pages.
const SOURCE: &str = concat!("clusteros\\-init ", env!("CARGO_PKG_VERSION"));

/// A man page that is being written.
#[derive(Debug)]
pub struct Roff(String);

impl Roff {
    /// Begins the page `name` in this section of the manual; `about` is its short description.
    pub fn new(name: &str, section: u8, about: &str) -> Roff {
        let mut roff = Roff(String::new());
        roff.line(&format!(".TH {} {section} \"\" \"{SOURCE}\" \"clusteros\\-init\"", escape(&name.to_uppercase())));
        // Left-aligned and without hyphenation: a hyphen would change the names of options and files.
        roff.line(".ad l");
        roff.line(".nh");
        roff.heading("NAME");
        roff.line(&format!("{} \\- {}", escape(name), escape(about)));
        roff
    }

    /// Appends a line of roff without escaping it.
    pub fn line(&mut self, line: &str) {
        self.0.push_str(line);
        self.0.push('\n');
    }

    /// Begins a section of the page.
    pub fn heading(&mut self, name: &str) {
        self.line(&format!(".SH \"{name}\""));
    }

    /// Appends a paragraph, with the markup of [`words`](Roff::words).
    pub fn paragraph(&mut self, text: &str) {
        self.line(".PP");
        self.words(text);
    }

    /// Appends text, in which parts between backticks become bold.
    pub fn words(&mut self, text: &str) {
        let flat = text.split_whitespace().collect::<Vec<_>>().join(" ");
        let mut line = String::new();
        for (index, part) in flat.split('`').enumerate() {
            line.push_str(&if index % 2 == 1 { format!("\\fB{}\\fR", escape(part)) } else { escape(part) });
        }
        // roff interprets a line that begins with a dot or a quote as a request.
        self.line(&if line.starts_with(['.', '\'']) { format!("\\&{line}") } else { line });
    }

    /// Appends a list item: `tag` in bold, then `text`.
    pub fn tagged(&mut self, tag: &str, text: &str) {
        self.line(".TP");
        self.line(&format!("\\fB{}\\fR", escape(tag)));
        self.words(text);
    }

    /// Appends preformatted lines.
    pub fn example(&mut self, text: &str) {
        self.line(".PP");
        self.line(".nf");
        for line in text.lines() {
            self.line(&format!("\\&    {}", escape(line)));
        }
        self.line(".fi");
    }

    /// Appends a list of exit codes and their meanings.
    pub fn codes(&mut self, codes: &[(u8, &str)]) {
        for (code, text) in codes {
            self.tagged(&code.to_string(), text);
        }
    }

    /// Appends the section SYNOPSIS: the usage of each command.
    pub fn synopsis(&mut self, program: &Program) {
        self.heading("SYNOPSIS");
        for command in program.commands {
            self.line(".br");
            self.line(&format!("\\fB{}\\fR {}", escape(program.name), escape(&command.usage().join(" "))));
        }
    }

    /// Appends every command of a program with its options, then the options that all commands have.
    pub fn commands(&mut self, program: &Program) {
        self.heading("COMMANDS");
        for command in program.commands {
            self.line(&format!(".SS \"{}\"", escape(&command.usage().join(" "))));
            self.paragraph(&sentence(command.brief));
            command.text.split("\n\n").for_each(|paragraph| self.paragraph(paragraph));
            command.options.iter().for_each(|flag| self.tagged(&flag.signature(), &sentence(flag.text)));
            if !command.codes.is_empty() {
                self.paragraph("Exit status:");
                self.line(".RS");
                self.codes(command.codes);
                self.line(".RE");
            }
        }
        if !program.options.is_empty() {
            self.heading("OPTIONS");
            program.options.iter().for_each(|flag| self.tagged(&flag.signature(), &sentence(flag.text)));
        }
    }

    /// Appends a list of options and their descriptions.
    pub fn options(&mut self, options: &[Flag]) {
        options.iter().for_each(|flag| self.tagged(&flag.signature(), flag.text));
    }

    /// Appends the references to other pages, each with name and section. Returns the text of the whole page.
    pub fn see_also(mut self, pages: impl Iterator<Item = (&'static str, u8)>) -> String {
        self.heading("SEE ALSO");
        let others: Vec<String> = pages.map(|(name, section)| format!("\\fB{}\\fR({section})", escape(name))).collect();
        self.line(&others.join(", "));
        self.0
    }
}

/// Makes a sentence of `text`: a capital letter first, a full stop last. A first word that is `lo` or has a digit is a
/// name and keeps its case.
fn sentence(text: &str) -> String {
    let is_name = |word: &str| word == "lo" || word.contains(|letter: char| letter.is_ascii_digit());
    let (first, rest) = text.split_at_checked(1).unwrap_or_default();
    let first =
        if text.split([' ', ',']).next().is_some_and(is_name) { first.to_owned() } else { first.to_uppercase() };
    format!("{first}{rest}.")
}

/// Escapes `text` for roff.
pub fn escape(text: &str) -> String {
    text.replace('\\', "\\e").replace('-', "\\-").replace('~', "\\(ti").replace('^', "\\(ha").replace('\'', "\\(aq")
}
