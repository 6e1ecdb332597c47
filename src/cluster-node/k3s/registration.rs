//! The name and the password by which the servers know this node.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use crate::address_change::has_etcd;
use crate::installation::{enabled_role, extra, name_suffix};
use config::Config;
use k3s_policy::certificates;
use k3s_policy::rename::{self, KUBELET_CERTIFICATE};
use mesh::hosts::is_hostname;
use node::state::node_restore;
use node::{Paths, files};

const PASSWORD_PATH: &str = "/etc/rancher/node/password";
const SAVED_PASSWORD: &str = "k3s-node-password";
const SAVED_ID: &str = "k3s-node-id";
/// The files by which the servers know this node, each with its name in a backup.
pub const REGISTRATION_FILES: [(&str, &str); 2] = [(PASSWORD_PATH, SAVED_PASSWORD), (rename::NODE_ID_FILE, SAVED_ID)];

/// The name under which this node has joined Kubernetes.
pub(crate) fn registered_name(paths: &Paths) -> Option<String> {
    let pem = files::read(&paths.resolve(Path::new(KUBELET_CERTIFICATE))).ok()??;
    certificates::node_name(&pem).filter(|name| is_hostname(name))
}

/// Why k3s would not start on this node with `config` and this name, with the remedy.
pub fn refused_name(paths: &Paths, config: &Config, name: &str) -> Option<String> {
    let id = name_suffix(paths, extra(config, enabled_role(config)?));
    let (cause, remedy) = rename::refusal(&registered_name(paths)?, name, id.as_deref(), has_etcd(paths))?;
    Some(format!("{cause}; {remedy}"))
}

/// Whether the password's file exists without a password. A power cut may leave it empty, or full of zeros.
pub(crate) fn is_password_empty(paths: &Paths) -> bool {
    let content = fs::read(paths.resolve(Path::new(PASSWORD_PATH)));
    content.is_ok_and(|bytes| bytes.iter().all(|byte| *byte == 0 || byte.is_ascii_whitespace()))
}

/// Writes a new password as k3s would, but durably. The file is written in place, because it may be a mount point.
///
/// A node that is restored from a backup takes the password and the id of its predecessor, because a restored etcd
/// still has them.
pub(crate) fn write_password(paths: &Paths) -> io::Result<()> {
    let path = paths.resolve(Path::new(PASSWORD_PATH));
    let mut bytes = [0; 32];
    node::random(&mut bytes).map_err(|failure| io::Error::other(failure.text))?;

    let is_successor = node_restore::FILE.intact(paths).is_some();
    let saved = |name| if is_successor { saved_file(paths, name) } else { None };
    let id = paths.resolve(Path::new(rename::NODE_ID_FILE));
    if let Some(content) = saved(SAVED_ID)
        && !id.exists()
    {
        fs::write(id, content)?;
    }

    let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&path)?;
    let password = saved(SAVED_PASSWORD).unwrap_or_else(|| (base::text::to_hex(&bytes[..16]) + "\n").into_bytes());
    file.write_all(&password)?;
    file.sync_all()?;
    File::open(path.parent().unwrap_or(&path))?.sync_all()
}

/// The content of a file in the predecessor's backup; `None` if it is unreadable or empty.
fn saved_file(paths: &Paths, name: &str) -> Option<Vec<u8>> {
    fs::read(node_restore::saved(paths, name)).ok().filter(|content| !content.is_empty())
}
