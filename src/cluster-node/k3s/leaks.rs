//! Stores the [`Leaks`] of a server.

use std::path::Path;

use log::warn;

use crate::installation::enabled_role;
use crate::settings::TOKEN_PATH;
use config::Config;
use findings::{Finding, Kind};
use k3s_policy::Role;
use k3s_policy::leaks::Leaks;
use k3s_policy::removal::record::Record;
use k3s_policy::token::Token;
use node::Paths;
use node::files::{self, Location};
use node::state::expelled;

/// The expelled nodes that know the token which this server accepts.
pub fn leaked_token_findings(paths: &Paths, config: Option<&Config>) -> Vec<Finding> {
    let is_server = config.and_then(enabled_role) == Some(Role::Server);
    let Some(token) = token_in_use(paths).filter(|_| is_server) else { return Vec::new() };

    read(paths).map_or_else(
        |cause| {
            vec![Finding::warning(
                Kind::StoredFile,
                format!("unable to read {}: {cause}; delete it", paths.k3s_leaks().display()),
            )]
        },
        |leaks| leaks.unwrap_or_default().findings(&token),
    )
}

/// Creates the file, unless it exists.
pub(crate) fn begin(paths: &Paths) {
    if !paths.k3s_leaks().exists()
        && let Some(expelled) = expelled::Reader::new(paths).read()
    {
        write(paths, &Leaks::beginning_after(&expelled));
    }
}

/// Records the nodes that were expelled since the last call.
pub(crate) fn update(paths: &Paths, removals: &Record) {
    let Ok(Some(old)) = read(paths) else { return };
    let Some((token, expelled)) = token_in_use(paths).zip(expelled::Reader::new(paths).read()) else { return };

    let mut leaks = old.clone();
    leaks.update(&expelled, removals, &token);
    if leaks != old {
        write(paths, &leaks);
    }
}

/// The token with which k3s was last started.
fn token_in_use(paths: &Paths) -> Option<Token> {
    Token::parse(&files::read(&paths.resolve(Path::new(TOKEN_PATH))).ok()??).ok()
}

fn read(paths: &Paths) -> std::io::Result<Option<Leaks>> {
    Ok(files::read(&paths.k3s_leaks())?.map(|text| serde_json::from_str(&text)).transpose()?)
}

fn write(paths: &Paths, leaks: &Leaks) {
    let path = paths.k3s_leaks();
    if let Err(error) = files::replace(&path, &serde_json::json!(leaks).to_string(), true, Location::State) {
        warn!("unable to write {}: {error}; trying again", path.display());
    }
}
