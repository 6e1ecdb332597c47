//! Writes the sections of man pages that clap does not generate, in roff.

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
        let joined = text.split_whitespace().collect::<Vec<_>>().join(" ");
        let line = backticks_to_bold(&escape(&joined));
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

    /// Appends the references to other pages, each with name and section. Returns the text of the whole page.
    pub fn see_also(mut self, pages: impl Iterator<Item = (&'static str, u8)>) -> String {
        self.heading("SEE ALSO");
        let others: Vec<String> = pages.map(|(name, section)| format!("\\fB{}\\fR({section})", escape(name))).collect();
        self.line(&others.join(", "));
        self.0
    }
}

/// Makes the parts of a line of roff that are between backticks bold.
pub fn backticks_to_bold(line: &str) -> String {
    let part = |(index, part): (usize, &str)| if index % 2 == 1 { format!("\\fB{part}\\fR") } else { part.to_owned() };
    line.split('`').enumerate().map(part).collect()
}

/// Escapes `text` for roff.
pub fn escape(text: &str) -> String {
    text.replace('\\', "\\e").replace('-', "\\-").replace('~', "\\(ti").replace('^', "\\(ha").replace('\'', "\\(aq")
}
