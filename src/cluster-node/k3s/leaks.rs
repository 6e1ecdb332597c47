//! Stores a server's [`Leaks`]: the record of which expelled nodes know the token of k3s.

use std::path::Path;

use log::warn;

use crate::installation::enabled_role;
use crate::settings::TOKEN_PATH;
use config::Config;
use findings::Finding;
use k3s_policy::Role;
use k3s_policy::leaks::Leaks;
use k3s_policy::removal::record::Record;
use k3s_policy::token::Token;
use node::Paths;
use node::files;
use node::state::expelled;
use node::state::stored::K3S_LEAKS;

/// The expelled nodes that know the token which this server accepts.
pub fn leaked_token_findings(paths: &Paths, config: Option<&Config>) -> Vec<Finding> {
    if config.and_then(enabled_role) != Some(Role::Server) {
        return Vec::new();
    }
    let Some(token) = token_in_use(paths) else { return Vec::new() };

    K3S_LEAKS.intact(paths).unwrap_or_default().findings(&token)
}

/// Creates the file, unless it exists.
pub(crate) fn begin(paths: &Paths) {
    if matches!(K3S_LEAKS.read_for_update(paths), Ok(None))
        && let Some(expelled) = expelled::Reader::new(paths).read()
    {
        write(paths, &Leaks::beginning_after(&expelled));
    }
}

/// Records the nodes that were expelled since the last call.
pub(crate) fn update(paths: &Paths, removals: &Record) {
    let Some(old) = K3S_LEAKS.intact(paths) else { return };
    let (Some(token), Some(expelled)) = (token_in_use(paths), expelled::Reader::new(paths).read()) else { return };

    let mut leaks = old.clone();
    leaks.update(&expelled, removals, &token);
    if leaks != old {
        write(paths, &leaks);
    }
}

/// The token with which k3s was last started.
fn token_in_use(paths: &Paths) -> Option<Token> {
    let text = files::read(&paths.resolve(Path::new(TOKEN_PATH))).ok()??;
    Token::parse(&text).ok()
}

fn write(paths: &Paths, leaks: &Leaks) {
    if let Err(error) = K3S_LEAKS.write(paths, leaks) {
        warn!("unable to write {}: {error}; trying again", K3S_LEAKS.path(paths).display());
    }
}
