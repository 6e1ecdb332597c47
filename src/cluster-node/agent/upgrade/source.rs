//! Opens the file or the URL of an upgrade, and keeps the secrets of a URL out of messages and process arguments.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::{env, io, iter};

use base::logging::reason;
use config::url::{is_plain_http, is_url, redacted};
use node::http::{Route, download};
use node::machine::image::read_manifest;
use node::{Failure, Paths};
use upkeep::upgrade::manifest::Claim;
use upkeep::upgrade::progress::Transfer;

/// The variable that holds the whole URL, while the command line has the redacted one.
const URL_VARIABLE: &str = "CLUSTEROS_UPGRADE_URL";

/// The names of the variables for the URLs of a command line, in their order.
fn url_variables() -> impl Iterator<Item = String> {
    iter::once(URL_VARIABLE.to_owned()).chain((2_usize..).map(|number| format!("{URL_VARIABLE}_{number}")))
}

/// Removes the variables with the whole URLs from the environment of `command`.
pub(super) fn hide_urls(command: &mut Command) {
    for name in url_variables().take_while(|name| env::var_os(name).is_some()) {
        command.env_remove(name);
    }
}

/// A path or a URL.
pub(crate) struct Source {
    /// The text for messages.
    pub name: String,
    whole: OsString,
}

/// An upgrade file that is not verified yet.
pub(crate) struct UpgradeFile {
    pub source: Source,
    pub file: File,
}

impl Source {
    pub fn new(whole: OsString) -> Source {
        Source { name: redacted(&whole.to_string_lossy()), whole }
    }

    /// The sources that the command line names. Every user can read the arguments of a process, but not its environment.
    /// So if a URL has a secret, the program executes itself again with the URLs in [`url_variables`].
    pub fn from_command_line(operands: &[OsString]) -> Vec<Source> {
        let sources: Vec<Source> = operands
            .iter()
            .zip(url_variables())
            .map(|(operand, variable)| Source::restored(operand, &variable))
            .collect();
        if operands.iter().any(|operand| with_secret(&sources, operand).is_some()) {
            exec_with_hidden_urls(&sources);
        }
        sources
    }

    /// The source of `operand`. If that is a redacted URL, `variable` has the whole one.
    fn restored(operand: &OsStr, variable: &str) -> Source {
        match env::var_os(variable).map(Source::new) {
            Some(hidden) if *hidden.name == *operand => hidden,
            _ => Source::new(operand.to_owned()),
        }
    }

    /// The URL with its secrets; `None` for a path.
    pub fn url(&self) -> Option<&str> {
        self.whole.to_str().filter(|text| is_url(text))
    }

    /// The URL, if other nodes are to fetch it themselves.
    pub fn shared_url(&self) -> Option<&str> {
        self.url().filter(|url| is_plain_http(url))
    }

    /// Opens the file, or downloads the URL.
    pub fn open(self, paths: &Paths, route: Route, progress: &mut dyn FnMut(Transfer)) -> Result<UpgradeFile, Failure> {
        let file = match self.url() {
            Some(url) => download(paths, url, route, progress),
            None => File::open(&self.whole).map_err(|error| unreadable(&error)),
        };
        let upgrade = UpgradeFile { file: file.map_err(|cause| refused(&self.name, cause))?, source: self };
        // A directory can be opened, but not read.
        upgrade.manifest()?;
        Ok(upgrade)
    }
}

/// The source that `argument` names, if that is a URL with a secret.
fn with_secret<'a>(sources: &'a [Source], argument: &OsStr) -> Option<&'a Source> {
    sources.iter().find(|source| source.whole == argument && source.url().is_some_and(|url| url != source.name))
}

/// Executes this command again, with redacted URLs in its arguments and the whole ones in its environment.
fn exec_with_hidden_urls(sources: &[Source]) {
    let Ok(program) = env::current_exe() else { return };
    let mut command = Command::new(program);
    for argument in env::args_os().skip(1) {
        match with_secret(sources, &argument) {
            Some(source) => command.arg(&source.name),
            None => command.arg(&argument),
        };
    }
    for (variable, source) in url_variables().zip(sources) {
        command.env(variable, &source.whole);
    }

    // If the exec fails, the command goes on with the secrets in its arguments.
    drop(command.exec());
}

impl UpgradeFile {
    /// The architecture and the version that the manifest names.
    pub fn claim(&self) -> Result<Claim, Failure> {
        let claim = Claim::parse(&self.manifest()?);
        claim.ok_or_else(|| refused(&self.source.name, "it is no upgrade; name the .upgrade file of a release"))
    }

    fn manifest(&self) -> Result<Vec<u8>, Failure> {
        read_manifest(&self.file).map_err(|error| refused(&self.source.name, unreadable(&error)))
    }
}

fn unreadable(error: &io::Error) -> base::Error {
    format!("{}; name a file, or an http or https URL", reason(error)).into()
}

/// The error for a refused upgrade. `name` has no password.
pub(crate) fn refused(name: &str, cause: impl std::fmt::Display) -> Failure {
    Failure::failed(format!("unable to upgrade to {name}: {cause}"))
}
