//! The command line of `supervisorctl`. Root and the user of the init need no socket. For other users, the server performs
//! the action.

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};

use clap::{Arg, ArgMatches, Command};

use super::actions::{self, STATUS_UNKNOWN};
use super::methods::{ACTION, ActionResult};
use super::session::Session;
use super::supervisord::{self, USAGE};
use super::translation::{host, own_context, read_all};
use super::{http, record};
use crate::exit_code::{Error, FAILURE, OK, report};
use crate::output::{print, print_ok};
use crate::readers::table_files::read_node_files;
use crate::target::Target;
use base::logging::reason;
use import::host::join;
use import::server::{Address, Login};
use import::supervisor::{client, xml_rpc};
use units::logs::line::escape_keeping_colours;

const ACTIONS: &str = "\
Actions:
  status [NAME...]              show the state of programs
  start|stop|restart NAME...    do that, and wait for the result
  signal SIGNAL NAME...         send a signal
  pid [NAME...]                 print the pid of programs, or of the init
  tail [-f|-BYTES] NAME [stdout|stderr]
                                print the end of a log
  maintail [-f|-BYTES]          print the end of the log of supervisord
  clear NAME...                 empty the log files of programs
  avail                         list the programs of the files
  add|remove GROUP...           add a group of the files, or remove a stopped one
  reread                        show which groups have changed in the files
  update [GROUP...]             apply these changes
  reload                        read the files, and restart all programs
  shutdown                      stop all programs, and the init
  version                       print the matching version of Supervisor

A NAME is PROGRAM, GROUP:PROGRAM, GROUP:* or all.
Without an action, each line of the standard input is one.
";

/// Runs as `supervisorctl`, and returns the exit code.
pub(crate) fn run(program: &Path, arguments: Vec<OsString>) -> u8 {
    let options = [("serverurl", 's'), ("username", 'u'), ("password", 'p')];
    let command = Command::new("supervisorctl")
        .about("Controls the programs of supervisord or initctl run in this container.")
        .args(options.map(|(name, letter)| Arg::new(name).short(letter).long(name)))
        .arg(Arg::new("ACTION").num_args(1..).trailing_var_arg(true))
        .after_help(ACTIONS);
    let matches = match supervisord::parse(command, arguments) {
        Ok(matches) => matches,
        Err(code) => return code,
    };
    let is_local_url = |url: &str| Address::from_url(url).as_ref().is_some_and(is_local);
    if matches.get_one::<String>("serverurl").is_some_and(|url| !is_local_url(url)) {
        let text = "unable to reach another host; run supervisorctl in that container";
        return report(Err(Error::new(USAGE, text.to_owned())));
    }

    let client = Client::new(program, &matches);
    if let Some(words) = matches.get_many::<String>("ACTION") {
        return client.run(&words.cloned().collect::<Vec<_>>().join(" "));
    }
    let prompt = || {
        if io::stdin().is_terminal() {
            drop(print("supervisor> "));
        }
    };
    prompt();
    for line in io::stdin().lines().map_while(Result::ok).take_while(|line| !["exit", "quit"].contains(&line.trim())) {
        if !line.trim().is_empty() {
            client.run(&line);
        }
        prompt();
    }
    OK
}

/// Whether `address` is in this container.
fn is_local(address: &Address) -> bool {
    match address {
        Address::Unix(_) => true,
        Address::Tcp(host, _) => ["localhost", "127.0.0.1", "0.0.0.0"].contains(&host.as_str()),
    }
}

/// Prints the output of a program. Returns whether it could be written.
fn show(text: &[u8]) -> bool {
    if !io::stdout().is_terminal() {
        return print(text).is_ok();
    }
    let mut escaped = Vec::new();
    for line in text.split(|byte| *byte == b'\n') {
        escape_keeping_colours(line, &mut escaped);
        escaped.push(b'\n');
    }
    escaped.pop();
    print(escaped).is_ok()
}

/// Performs the action in `words` without the server, as the owner of `directory`.
fn perform_directly(target: Target, directory: &Path, words: &[&str]) -> Result<u8, xml_rpc::Fault> {
    record::become_owner(directory)?;
    let session = Session::open(target, directory, true)?;
    actions::perform(&session, words, &show)
}

/// Which supervisord is meant, and how to reach its socket.
struct Client {
    file: Option<PathBuf>,
    address: Option<Address>,
    login: Option<Login>,
    /// Whether the command line names the file or the address.
    is_exact: bool,
}

impl Client {
    fn new(program: &Path, matches: &ArgMatches) -> Client {
        let option = |name: &str| matches.get_one::<String>(name).cloned();
        let context = own_context();
        let file = option("configuration").map(PathBuf::from).or_else(|| supervisord::default_file(program).ok());
        // A health check has to work while the file is being edited, and without the variables that it names.
        let settings = file.as_ref().and_then(|file| {
            let path = join(&context.directory, &file.to_string_lossy());
            let (path, text) = read_all(&[path], &context, read_node_files).ok()?.pop()?;
            client(&path, &text, &host(&context)).ok()
        });
        let (address, login) = settings.unwrap_or_default();

        let typed = option("serverurl").and_then(|url| Address::from_url(&url));
        let inherited = || Address::from_url(context.variables.get("SUPERVISOR_SERVER_URL")?);
        let user = option("username").or_else(|| Some(login.clone()?.user));
        let password = option("password").or_else(|| Some(login?.password)).unwrap_or_default();
        Client {
            is_exact: typed.is_some() || option("configuration").is_some(),
            file: if typed.is_none() { file } else { None },
            address: typed.or(address).or_else(inherited),
            login: user.map(|user| Login { user, password }),
        }
    }

    /// Performs the action in `line`, and returns its exit code.
    fn run(&self, line: &str) -> u8 {
        let words: Vec<&str> = line.split_whitespace().collect();
        if words.first() == Some(&"help") {
            return report(print_ok(ACTIONS));
        }
        let result = match record::find(self.file.as_deref(), self.address.as_ref(), self.is_exact) {
            Some((target, directory)) => {
                perform_directly(target, &directory, &words).map_err(|fault| fault.detail.into())
            }
            None => self.ask_server(line),
        };
        let failure_code = if words.first() == Some(&"status") { STATUS_UNKNOWN } else { FAILURE };
        report(result.map_err(|text| Error::new(failure_code, text)))
    }

    fn ask_server(&self, line: &str) -> base::Result<u8> {
        let address = self.address.as_ref().filter(|address| is_local(address)).ok_or(
            "unable to reach supervisord: it does not run, does not answer, or belongs to another user; try initctl status",
        )?;
        let unable = |cause: String| format!("unable to reach supervisord at {}: {cause}", address.url());
        let call = xml_rpc::call(ACTION, &[line.into()]);
        let response = http::post(address, self.login.as_ref(), &call).map_err(|cause| unable(reason(&cause)))?;
        let (_, mut values) = xml_rpc::parse(&response).map_err(|cause| unable(cause.into()))?;
        let result: ActionResult = serde_json::from_value(values.pop().unwrap_or_default())
            .map_err(|_| unable("it is shutting down, or is not clusteros-init".to_owned()))?;
        show(result.output.as_bytes());
        Ok(result.code?)
    }
}
