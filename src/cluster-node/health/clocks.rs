//! Compares this node's clock with those of its peers. On a machine the unit `time` does that.

use std::path::Path;
use std::time::Duration;

use base::Time;
use findings::Finding;
use network::probe::peer_clocks;
use network::report::Document;
use node::files::{self, Location};
use node::{Paths, clock, runtime};

/// Timeout for the time of the peers. It is short, because peers of older versions never answer.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// Stores the uptime at which the clocks last agreed.
const AGREED_FILE: &str = "/run/cluster-os/clocks-agreed";

/// The finding about a clock that differs. The peers are not asked if all agreed within `max_age`.
pub(crate) fn finding(paths: &Paths, document: &Document, max_age: Duration) -> Option<Finding> {
    let file = paths.resolve(Path::new(AGREED_FILE));
    let now = clock::uptime();
    let is_recent = |at: Time| at <= now && now.since(at).as_secs() < max_age.as_secs();
    if paths.is_machine() || last_agreement(&file).is_some_and(is_recent) {
        return None;
    }

    let comparison = runtime().ok()?.block_on(peer_clocks::compare(paths, Some(document), ANSWER_TIMEOUT));
    let finding = comparison.finding();
    // The file is only a cache. If it is missing the next check asks again, and a stale one expires after `max_age`.
    if finding.is_some() {
        drop(std::fs::remove_file(file));
    } else if !comparison.peers.is_empty() {
        drop(files::replace(&file, &now.secs().to_string(), false, Location::Run));
    }
    finding
}

/// The uptime in [`AGREED_FILE`]; `None` if the file is missing, unreadable or damaged.
fn last_agreement(file: &Path) -> Option<Time> {
    let text = files::read(file).ok().flatten()?;
    text.parse().ok().map(Time::from_secs)
}
