//! The command line of `supervisord`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::{Arg, ArgAction, ArgMatches, Command};

use super::start;
use super::translation::{host, own_context};
use crate::exit_code::{Error, OK, report};
use crate::output::print_ok;
use import::supervisor::packaged_file;

/// The version of Supervisor whose behaviour these programs have. Scripts compare it.
pub(super) const VERSION: &str = "4.2.5";
/// Supervisor's exit code for a wrong command line or configuration.
pub(super) const USAGE: u8 = 2;

/// The options that override the key of `[supervisord]` with the same name, and their letters.
const VALUES: [(&str, Option<char>); 12] = [
    ("user", Some('u')),
    ("umask", Some('m')),
    ("directory", Some('d')),
    ("logfile", Some('l')),
    ("logfile_maxbytes", Some('y')),
    ("logfile_backups", Some('z')),
    ("loglevel", Some('e')),
    ("pidfile", Some('j')),
    ("identifier", Some('i')),
    ("childlogdir", Some('q')),
    ("minfds", Some('a')),
    ("minprocs", None),
];
/// The options that set such a key to true.
const FLAGS: [(&str, char); 4] = [("nodaemon", 'n'), ("silent", 's'), ("nocleanup", 'k'), ("strip_ansi", 't')];

/// Runs as `supervisord`. Returns the exit code, unless this process becomes the init.
pub(crate) fn run(program: &Path, arguments: Vec<OsString>) -> u8 {
    let command = Command::new("supervisord")
        .about("Runs a supervisord.conf under clusteros-init. An option overrides the same key of [supervisord].")
        .arg(Arg::new("version").short('v').long("version").action(ArgAction::SetTrue))
        .args(FLAGS.map(|(key, letter)| Arg::new(key).short(letter).long(key).action(ArgAction::SetTrue)))
        .args(VALUES.map(|(key, letter)| Arg::new(key).short(letter).long(key)));
    let code = match parse(command, arguments) {
        Ok(matches) => report(start(program, &matches)),
        Err(code) => code,
    };
    if code == OK { OK } else { USAGE }
}

/// Parses `arguments` as Python's `getopt` does, with the further option `-c`. The error is the exit code after the
/// help or a mistake has been printed.
pub(super) fn parse(command: Command, arguments: Vec<OsString>) -> Result<ArgMatches, u8> {
    let command = command.arg(Arg::new("configuration").short('c').long("configuration").value_name("FILE"));
    let command = command.no_binary_name(true).infer_long_args(true).args_override_self(true);
    command.try_get_matches_from(arguments).map_err(|error| {
        drop(error.print());
        if error.use_stderr() { USAGE } else { OK }
    })
}

fn start(program: &Path, matches: &ArgMatches) -> Result<u8, Error> {
    if matches.get_flag("version") {
        return print_ok(&format!("{VERSION}\n"));
    }
    let mut context = own_context();
    let values =
        VALUES.iter().filter_map(|(key, _)| Some(((*key).to_owned(), matches.get_one::<String>(key)?.clone())));
    let flags =
        FLAGS.iter().filter(|(key, _)| matches.get_flag(key)).map(|(key, _)| ((*key).to_owned(), "true".to_owned()));
    context.options = values.chain(flags).collect();
    // As PID 1 it stays in the foreground, because a container ends with its first process.
    context.may_detach = std::process::id() != 1;
    let file = match matches.get_one::<String>("configuration") {
        Some(file) => PathBuf::from(file),
        None => default_file(program)?,
    };
    // The real supervisord is a script, whose command line shows its whole path. The init gets the same name.
    let name = host(&context).program(&program.to_string_lossy()).map_or_else(|| program.to_owned(), PathBuf::from);
    start::start(&[file], context, None, Some(&name))
}

/// The first of supervisord's default files that exists. Two of them are relative to the directory above `program`.
pub(super) fn default_file(program: &Path) -> Result<PathBuf, Error> {
    let program = if program.is_absolute() { program.to_owned() } else { std::env::current_exe().unwrap_or_default() };
    let prefix = program.ancestors().nth(2).unwrap_or(Path::new("/"));
    let directories =
        [prefix.join("etc"), prefix.to_owned(), ".".into(), "etc".into(), "/etc".into(), "/etc/supervisor".into()];
    let files = directories.map(|directory| directory.join("supervisord.conf"));
    if let Some(file) = files.iter().find(|file| file.exists()) {
        return Ok(file.clone());
    }

    let is_packaged = |file: &&PathBuf| packaged_file(&file.to_string_lossy(), &host(&own_context())).is_some();
    files.iter().find(is_packaged).cloned().ok_or_else(|| {
        let text = "unable to find supervisord.conf in ., etc, /etc or /etc/supervisor; name the file with -c";
        Error::new(USAGE, text.to_owned())
    })
}
