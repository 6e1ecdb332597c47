//! Has a node that leaves copy its data once more.

use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::copies::peers::Peers;
use mesh::NodeId;
use upkeep::copies::messages::{Answer, Request};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const MAX_WAIT: Duration = Duration::from_secs(30);

/// A number for one request. Only a run that begins after the node has first seen it counts.
pub(crate) fn number() -> base::Result<u64> {
    getrandom::u64().map_err(base::Error::new)
}

/// Whether the copy is made, or the node makes none. It waits for some time, and the caller then asks again.
pub(crate) fn is_made(peers: &Peers, id: &NodeId, number: u64) -> base::Result<bool> {
    let source = peers.living(id).ok_or("it is not up")?;
    let began = Instant::now();
    while began.elapsed() < MAX_WAIT {
        if !matches!(peers.ask(source, &Request::LastCopy(number))?, Answer::Pending) {
            return Ok(true);
        }
        sleep(POLL_INTERVAL);
    }
    Ok(false)
}

/// Fails if the node runs pods. Without a drain they would go on writing after the last copy.
pub(crate) fn require_no_pods(peers: &Peers, id: &NodeId) -> base::Result<()> {
    let source = peers.living(id).ok_or("it is not up")?;
    match peers.ask(source, &Request::NoPods) {
        Ok(_) => Ok(()),
        Err(cause) => {
            let remedy = "type there: initctl stop k3s-pods";
            Err(format!("it is not Ready, so nothing stops its pods ({cause}); {remedy}").into())
        }
    }
}
