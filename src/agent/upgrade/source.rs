//! Opens the file or the URL of an upgrade, and keeps the secrets of a URL out of messages and process arguments.

use std::env;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;

use super::super::paths::Paths;
#[cfg(feature = "https")]
use super::download::download;
use super::{Failure, read_manifest, refused};
use crate::logging::reason;
use crate::upgrade::Version;
use crate::upgrade::manifest::claimed_version;
use crate::upgrade::progress::Transfer;
use crate::upgrade::url::{is_plain_http, is_url, redacted};

/// Has the whole URL, while the command line has the redacted one.
pub(super) const URL_VARIABLE: &str = "CLUSTEROS_UPGRADE_URL";

/// How a web server is reached.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    /// Through the proxy that the environment names, if any.
    Environment,
    /// Without a proxy, which could not reach the mesh.
    Direct,
}

/// A path or a URL.
pub(super) struct Source {
    /// The text for messages.
    pub name: String,
    whole: OsString,
}

/// An upgrade file that is not verified yet.
pub(super) struct UpgradeFile {
    pub source: Source,
    pub file: File,
}

impl Source {
    pub fn new(whole: OsString) -> Source {
        Source { name: redacted(&whole.to_string_lossy()), whole }
    }

    /// The source that the command line names. Every user can read the arguments of a process, but not its environment.
    /// So if a URL has a secret, the program executes itself again with the URL in [`URL_VARIABLE`].
    pub fn from_command_line(operand: &OsStr) -> Source {
        if let Some(source) = env::var_os(URL_VARIABLE).map(Source::new).filter(|source| *source.name == *operand) {
            return source;
        }
        let source = Source::new(operand.to_owned());
        if source.url().is_some_and(|url| url != source.name)
            && let Ok(program) = env::current_exe()
        {
            let hide = |argument| if argument == operand { OsString::from(&source.name) } else { argument };
            // If that fails, the command goes on with its arguments.
            drop(Command::new(program).args(env::args_os().skip(1).map(hide)).env(URL_VARIABLE, operand).exec());
        }
        source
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

impl UpgradeFile {
    /// The version that the manifest names.
    pub fn version(&self) -> Result<Version, Failure> {
        let version = claimed_version(&self.manifest()?);
        version.ok_or_else(|| refused(&self.source.name, "it is no upgrade; name a file clusteros.upgrade"))
    }

    fn manifest(&self) -> Result<Vec<u8>, Failure> {
        read_manifest(&self.file).map_err(|error| refused(&self.source.name, unreadable(&error)))
    }
}

fn unreadable(error: &io::Error) -> String {
    format!("{}; name a file, or an http or https URL", reason(error))
}

#[cfg(not(feature = "https"))]
fn download(_: &Paths, _: &str, _: Route, _: &mut dyn FnMut(Transfer)) -> Result<File, String> {
    Err("this node-agent was built without the feature https; download the file, and name that".to_owned())
}
