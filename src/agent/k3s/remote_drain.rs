//! Drains another node before it reboots into a new image. Only a server can do this. A marker on the Kubernetes node
//! records that it was cordoned for an upgrade, so that any server can uncordon it.

use std::time::{Duration, Instant};

use super::drain::{Kubectl, names};
use crate::agent::Failure;
use crate::agent::paths::Paths;
use crate::cluster::k3s::drain::{self, DrainResult, Removal};

/// Timeout for every kubectl command except `drain`.
const KUBECTL_TIMEOUT: Duration = Duration::from_secs(20);

/// Whether this node is a server, and so can drain others.
pub fn is_server(paths: &Paths) -> Result<bool, Failure> {
    Ok(Kubectl::find(paths)?.is_some())
}

/// The kubectl of this server.
fn kubectl(paths: &Paths) -> Result<Kubectl, String> {
    let found = Kubectl::find(paths).map_err(|failure| failure.text)?;
    found.ok_or_else(|| "this node is not a k3s server".to_owned())
}

/// Drains `node`. Returns false, without a change, if no other node is schedulable. If the drain fails, the node is
/// uncordoned again unless it was cordoned before.
pub fn drain_remote(paths: &Paths, node: &str, within: Duration) -> Result<bool, String> {
    let kubectl = kubectl(paths)?;
    let run = |arguments: &[String]| kubectl.run(arguments, Instant::now() + KUBECTL_TIMEOUT);
    let (others, is_cordoned) = drain::schedulable_others(node, &run(&drain::list_nodes())?);
    if others == 0 {
        return Ok(false);
    }
    // A node that an operator has cordoned stays so.
    if !is_cordoned {
        run(&drain::annotate(node, true))?;
    }
    let Err(cause) =
        kubectl.run(&drain::drain(node, Removal::Evicted, within), Instant::now() + within + KUBECTL_TIMEOUT)
    else {
        return Ok(true);
    };
    let stay = match kubectl.moved(node, Instant::now() + KUBECTL_TIMEOUT) {
        DrainResult::All | DrainResult::Terminating(_) => return Ok(true),
        DrainResult::Remaining(pods) if pods.is_empty() => String::new(),
        DrainResult::Remaining(pods) => format!(" (left there: {})", names(&pods)),
    };
    if !is_cordoned {
        uncordon_and_unmark(&kubectl, node)?;
    }
    Err(format!("{cause}{stay}"))
}

/// Uncordons all nodes that [`drain_remote`] has cordoned.
pub fn uncordon_drained(paths: &Paths) -> Result<(), String> {
    let kubectl = kubectl(paths)?;
    let answer = kubectl.run(&drain::list_annotations(), Instant::now() + KUBECTL_TIMEOUT)?;
    drain::annotated(&answer).into_iter().try_for_each(|node| uncordon_and_unmark(&kubectl, node))
}

fn uncordon_and_unmark(kubectl: &Kubectl, node: &str) -> Result<(), String> {
    // The marker is removed last: if this fails, the next run repeats it.
    for arguments in [drain::uncordon(node), drain::annotate(node, false)] {
        kubectl.run(&arguments, Instant::now() + KUBECTL_TIMEOUT)?;
    }
    Ok(())
}
