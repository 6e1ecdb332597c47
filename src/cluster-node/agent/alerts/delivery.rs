//! Sends an alert or a heartbeat. The agent leaves that to a child process, so that TLS and the CA certificates take no
//! memory at rest.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use base::logging::reason;
use cluster::alerts::post::Outcome;
use k3s::subprocess;
use node::state::config_file;
use node::{Paths, http};

/// Timeout for the child, which ends its request earlier by itself.
const CHILD_TIMEOUT: Duration = Duration::from_secs(30);

/// Posts `text` to the configured URL, or sends a heartbeat without one.
pub(crate) fn send(paths: &Paths, text: Option<&str>) -> Outcome {
    let url = config_file::load(paths).map(|config| config.alerts());
    match url.map(|alerts| if text.is_some() { alerts.url } else { alerts.heartbeat }) {
        Ok(Some(url)) => http::notify(paths, &url, text),
        Ok(None) => Outcome::Failed("this node has no URL; set NODE_ALERT_URL".to_owned()),
        Err(_) => Outcome::Failed("the configuration is not valid; run 'node-agent config'".to_owned()),
    }
}

/// Has `node-agent alerts send` do [`send`], and waits for it.
pub(super) fn send_in_child(paths: &Paths, text: Option<&str>) -> Outcome {
    // This path also works after an upgrade of the package has replaced the program.
    let mut command = Command::new("/proc/self/exe");
    command.arg("--root").arg(paths.resolve(Path::new("/"))).args(["alerts", "send"]).env_remove("NOTIFY_SOCKET");
    let cause = match subprocess::output(&mut command, text.unwrap_or_default(), Instant::now() + CHILD_TIMEOUT) {
        Ok(Some(output)) => match serde_json::from_str(&output.out) {
            Ok(outcome) => return outcome,
            Err(_) => output.status.to_string(),
        },
        Ok(None) => format!("no result within {} s", CHILD_TIMEOUT.as_secs()),
        Err(error) => reason(&error),
    };
    Outcome::Failed(format!("unable to run node-agent ({cause}); check this node's memory and load"))
}
