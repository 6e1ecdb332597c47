//! Sends an alert or a heartbeat. A child process of the agent sends it, so that TLS and the CA certificates take no
//! memory at rest.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use base::logging::reason;
use cluster::alerts::post::Outcome;
use node::{Paths, http, run};

/// Timeout for the child. The child's HTTP request has a shorter timeout of its own.
const CHILD_TIMEOUT: Duration = Duration::from_secs(30);

/// An alert to post, or a heartbeat if `text` is `None`. The child reads the request from stdin, since the URL is a
/// secret.
#[derive(Deserialize, Serialize)]
pub(crate) struct Request {
    pub url: Option<String>,
    pub text: Option<String>,
}

/// Sends the request from this process.
pub(crate) fn send(paths: &Paths, request: &Request) -> Outcome {
    match &request.url {
        Some(url) => http::notify(paths, url, request.text.as_deref()),
        None => Outcome::Failed("this node has no URL; set NODE_ALERT_URL".to_owned()),
    }
}

/// Runs `node-agent alerts send`, which calls [`send`], and waits for its outcome.
pub(super) fn send_in_child(paths: &Paths, request: &Request) -> Outcome {
    // This path also works after an upgrade of the package has replaced the program.
    let mut command = Command::new("/proc/self/exe");
    command.arg("--root").arg(paths.resolve(Path::new("/"))).args(["alerts", "send"]).env_remove("NOTIFY_SOCKET");

    let input = serde_json::to_string(request).unwrap_or_default();
    let cause = match run::output(&mut command, &input, Instant::now() + CHILD_TIMEOUT) {
        Ok(Some(output)) => match serde_json::from_str(&output.out) {
            Ok(outcome) => return outcome,
            Err(_) => output.status.to_string(),
        },
        Ok(None) => format!("no result within {} s", CHILD_TIMEOUT.as_secs()),
        Err(error) => reason(&error),
    };
    Outcome::Failed(format!("unable to run node-agent ({cause}); check this node's memory and load"))
}
