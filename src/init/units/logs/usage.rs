//! The command line of `logd`, in one table for its `--help` and its man page.

/// The line that follows "usage:".
pub const USAGE: &str =
    "logd --dir DIR [--stdout] [--console] [--max-pause=MS] [--stage=FD] FD=NAME[:SIZE:KEEP[:bare]] ...";

/// Every argument and its description.
pub const OPTIONS: &[(&str, &str)] = &[
    ("--dir DIR", "The directory of the log files."),
    ("--stdout", "Show the lines on standard output, too, each after the name of its unit."),
    ("--console", "Standard output is a machine's console: leave lines out rather than slow the units down."),
    ("--max-pause=MS", "How long the units wait for a reader that takes nothing. The default is 65 s."),
    ("--stage=FD", "The descriptor of the shared memory in which logd buffers lines."),
    (
        "FD=NAME[:SIZE:KEEP[:bare]]",
        "A pipe to read, the name of its unit, how large its file may be in bytes, and how many older files are kept. With :bare its lines are shown without the name.",
    ),
    ("-V, --version", "Print the version."),
    ("-h, --help", "Print the usage."),
];

pub fn help() -> String {
    let mut page = format!(
        "usage: {USAGE}\n\nclusteros-init starts it: it reads the pipes of the units, shows their lines\n\
         and keeps them in files.\n\n"
    );
    for (names, text) in OPTIONS {
        page.push_str(&format!("  {names}\n      {text}\n"));
    }
    page
}
