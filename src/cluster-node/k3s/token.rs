//! Finds the token of k3s for this node: in the file that `k3s.token_file` names, with a server's data, or by
//! `cluster.auth_key`.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use config::Config;
use config::auth_key::AuthKey;
use k3s_policy::address_change::DATABASE_DIR;
use k3s_policy::token::Token;
use node::failure::is_temporary;
use node::{Failure, Paths, files};

/// k3s on a server writes its token here at each start, and at `k3s token rotate`.
const SERVER_TOKEN_PATH: &str = "/var/lib/rancher/k3s/server/token";

/// The token for k3s; `None` if this node has none.
pub fn token(paths: &Paths, config: &Config) -> Result<Option<Token>, Failure> {
    if let Some(token) = in_file(paths, config)? {
        return Ok(Some(token));
    }

    // A join key of this node's own cluster brings the token after `k3s token rotate` on another server.
    let key = config.cluster.auth_key.as_ref();
    if let Some(AuthKey::Join { token: Some(token), .. }) = key
        && !paths.previous_membership().exists()
    {
        return Ok(Some(token.clone()));
    }
    Ok(token_of_data(paths).or_else(|| key?.token()))
}

/// The token with which this server's datastore is encrypted. The directory also exists while a restore has set the
/// datastore aside.
fn token_of_data(paths: &Paths) -> Option<Token> {
    if paths.resolve(Path::new(DATABASE_DIR)).exists() { server_token(paths) } else { None }
}

/// The token that k3s last used on this server; `None` on other nodes.
pub fn server_token(paths: &Paths) -> Option<Token> {
    let text = files::read(&paths.resolve(Path::new(SERVER_TOKEN_PATH))).ok()??;
    Token::parse(&text).ok()
}

/// The token in `k3s.token_file`; `None` if node.yaml names no file. A file that cannot be used is an error: with the
/// derived token instead, k3s would fail later and not name the cause.
pub(super) fn in_file(paths: &Paths, config: &Config) -> Result<Option<Token>, Failure> {
    let Some(named) = config.k3s.token_file.as_deref().filter(|named| !named.is_empty()) else {
        return Ok(None);
    };
    if !named.is_absolute() {
        // The message does not show the value, which may be the token itself.
        return Err(Failure::configuration(
            "unable to read k3s.token_file: it is not an absolute path; name a file such as /var/lib/cluster-os/k3s-token",
        ));
    }

    let path = paths.resolve(named);
    let failed = |error: io::Error| unreadable(&path, named, &error);
    // Container engines mount secrets as symbolic links, which `files::read` does not follow.
    let target = fs::canonicalize(&path).map_err(failed)?;
    let Some(text) = files::read(&target).map_err(failed)? else { return Err(failed(ErrorKind::NotFound.into())) };

    Token::parse(&text).map(Some).map_err(|cause| {
        let remedy = format!("{}{}", remedy(), base::text::advice(&text, 1));
        Failure::configuration(format!("unable to use {} (k3s.token_file): {cause}; {remedy}", path.display()))
    })
}

fn remedy() -> String {
    format!("write only the token into it, as {SERVER_TOKEN_PATH} on a server has it")
}

/// The error for the token file at `path`, which node.yaml has as `named`.
fn unreadable(path: &Path, named: &Path, error: &io::Error) -> Failure {
    let text = |cause: &str| format!("unable to read {} (k3s.token_file): {cause}", path.display());
    if is_temporary(error) {
        return Failure::internal(text(&format!("{error}; trying again")));
    }

    let copy = format!("no such file; copy {SERVER_TOKEN_PATH} from a server to it");
    let cause = match error.kind() {
        ErrorKind::NotFound if named.starts_with("/var") => copy,
        ErrorKind::NotFound => format!(
            "{copy}, and on a machine that boots from a disk name a file below /var, since nothing else survives a reboot"
        ),
        ErrorKind::PermissionDenied => "permission denied; run as root, and let root read the file".to_owned(),
        _ => format!("{error}; {}", remedy()),
    };
    Failure::configuration(text(&cause))
}

/// The token for k3s. Fails if the configuration has none.
pub(super) fn required_token(paths: &Paths, config: &Config) -> Result<Token, Failure> {
    token(paths, config)?.ok_or_else(|| {
        let cause = match config.cluster.auth_key {
            Some(_) => {
                "the join key has none; take one from 'node-agent invite' on a server, or set k3s.token_file".to_owned()
            }
            None => format!("CLUSTER_AUTH_KEY is not set; {}", config::value::KEY_ADVICE),
        };
        Failure::configuration(format!("unable to make the token of k3s: {cause}"))
    })
}
