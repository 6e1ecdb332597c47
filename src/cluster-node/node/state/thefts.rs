//! `/var/lib/cluster-os/thefts.json`: this node's copy of the [thefts](mesh::thefts), and the secrets of this node with
//! which they are compared. They are not in membership.json, from which 0.4.1 would drop them after a rollback.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use zeroize::Zeroizing;

use crate::Paths;
use crate::files::{self, json::JsonFile};
use k3s_policy::token::Token;
use mesh::thefts::{Credentials, Digest, Theft, Thefts};

pub const NAME: &str = "thefts.json";
pub const FILE: JsonFile<Thefts> = JsonFile::new(
    |paths| paths.state(NAME),
    "Kubernetes is shut to the LAN here; without other members, repeat each 'node-agent expel'",
)
.secret();
/// Stands in while the disk is slow, or takes no writes.
const UNSAVED: JsonFile<Thefts> = JsonFile::volatile(|paths| paths.runtime(NAME)).secret();

/// The token with which k3s was started, and the one in the data of a server.
const TOKENS: [&str; 2] = ["/run/cluster-os/k3s-token", "/var/lib/rancher/k3s/server/token"];
/// The files by which k3s and its clients verify each other. k3s updates them only when it starts.
const AUTHORITIES: [&str; 6] = [
    "/var/lib/rancher/k3s/agent/client-ca.crt",
    "/var/lib/rancher/k3s/agent/server-ca.crt",
    "/var/lib/rancher/k3s/server/tls/client-ca.crt",
    "/var/lib/rancher/k3s/server/tls/server-ca.crt",
    "/var/lib/rancher/k3s/server/tls/request-header-ca.crt",
    "/var/lib/rancher/k3s/server/tls/service.key",
];

pub fn read(paths: &Paths) -> Thefts {
    UNSAVED.intact(paths).or_else(|| FILE.intact(paths)).unwrap_or_default()
}

/// Stores the thefts, unless they are unchanged.
pub fn write(paths: &Paths, thefts: &Thefts) -> io::Result<()> {
    FILE.update(paths, |stored| stored.clone_from(thefts)).map(drop)
}

/// Makes the thefts apply until the next boot, if the disk does not have them.
pub fn publish(paths: &Paths, thefts: &Thefts) -> io::Result<()> {
    if FILE.intact(paths).unwrap_or_default() == *thefts {
        return files::ignore_missing(fs::remove_file(UNSAVED.path(paths)));
    }
    if UNSAVED.intact(paths).as_ref() == Some(thefts) { Ok(()) } else { UNSAVED.write(paths, thefts) }
}

/// The files that change at a theft, and when k3s starts.
pub fn triggers(paths: &Paths) -> [PathBuf; 3] {
    [FILE.path(paths), UNSAVED.path(paths), paths.resolve(Path::new(TOKENS[0]))]
}

/// Whether this node has to shut the ports of its k3s.
pub fn shuts_kubernetes(paths: &Paths) -> bool {
    let thefts = read(paths);
    FILE.finding(paths).is_some() || (!thefts.is_empty() && thefts.shut_kubernetes(&credentials(paths)))
}

/// The thefts after which backups with this password must get no new secret.
pub fn with_password(paths: &Paths, password: &str) -> Vec<Theft> {
    let password = Digest::of(password);
    read(paths).iter().filter(|theft| theft.has_password(&password)).cloned().collect()
}

/// The credentials that k3s on this node accepts.
pub fn credentials(paths: &Paths) -> Credentials {
    let tokens = tokens(paths).iter().map(|token| Digest::of(token.as_str())).collect();
    Credentials { tokens, authorities: authorities(paths, |_| true) }
}

pub fn tokens(paths: &Paths) -> Vec<Token> {
    let texts = TOKENS.iter().filter_map(|path| text_of(&paths.resolve(Path::new(path))));
    texts.filter_map(|text| Token::parse(&text).ok()).collect()
}

/// The certificates and keys in the selected files. Each counts by itself, since k3s also accepts an old one that
/// stands beside a new one.
pub fn authorities(paths: &Paths, selects: impl Fn(&Path) -> bool) -> BTreeSet<Digest> {
    let mut all = BTreeSet::new();
    for path in AUTHORITIES.map(|path| paths.resolve(Path::new(path))) {
        if selects(&path)
            && let Some(text) = text_of(&path)
        {
            // The dashes of PEM separate the labels from the base64, which alone has no space.
            let bodies = text.split("-----").filter(|part| !part.trim().is_empty() && !part.trim().contains(' '));
            all.extend(bodies.map(|body| Digest::of(Zeroizing::new(String::from_iter(body.split_whitespace())))));
        }
    }
    all
}

fn text_of(path: &Path) -> Option<Zeroizing<String>> {
    fs::read_to_string(path).ok().map(Zeroizing::new)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::{AUTHORITIES, Digest, authorities};
    use crate::Paths;

    #[test]
    fn each_certificate_of_a_bundle_counts_whatever_its_line_ends() {
        let scratch = tempfile::tempdir().unwrap();
        let paths = Paths::new(scratch.path().to_owned());
        let path = paths.resolve(Path::new(AUTHORITIES[0]));
        let pem = |body: &str| format!("-----BEGIN CERTIFICATE-----\n{body}\n-----END CERTIFICATE-----\n");
        fs::create_dir_all(path.parent().unwrap()).unwrap();

        fs::write(&path, pem("bmV3\nIENB") + &pem("b2xk\nIENB").replace('\n', "\r\n")).unwrap();

        assert_eq!(authorities(&paths, |_| true), ["bmV3IENB", "b2xkIENB"].map(Digest::of).into());
    }
}
