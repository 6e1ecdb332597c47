//! Links the log of the unit k3s to the names that ClusterOS gave it. PID 1 writes the log.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::symlink;
use std::path::Path;

use log::warn;

use k3s_policy::Role;
use node::Paths;

/// The directory of the units' logs.
const LOG_DIRECTORY: &str = "/var/log/cluster-os";
const LOG_NAME: &str = "k3s.log";

/// Makes `k3s-server.log` or `k3s-agent.log`, by the node's role, a link to the log, and removes the other link. A file
/// with such a name that is not our link stays.
pub(super) fn link_log(paths: &Paths, role: Role) {
    let directory = paths.resolve(Path::new(LOG_DIRECTORY));
    if !directory.is_dir() {
        return;
    }
    for known in [Role::Server, Role::Agent] {
        let path = directory.join(format!("k3s-{}.log", known.word()));
        if let Err(error) = link(&path, known == role) {
            warn!("unable to link {} to {LOG_NAME}: {error}; look into {LOG_NAME}", path.display());
        }
    }
}

/// Creates the link at `path` if it is `wanted`, and removes it otherwise.
fn link(path: &Path, wanted: bool) -> io::Result<()> {
    let ours = match fs::read_link(path) {
        Ok(target) => target == Path::new(LOG_NAME),
        Err(error) if error.kind() == ErrorKind::NotFound => false,
        // It is not a link, but a file.
        Err(error) if error.kind() == ErrorKind::InvalidInput => return Ok(()),
        Err(error) => return Err(error),
    };
    match (ours, wanted) {
        (false, true) => match symlink(LOG_NAME, path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
            other => other,
        },
        (true, false) => fs::remove_file(path),
        (true, true) | (false, false) => Ok(()),
    }
}
