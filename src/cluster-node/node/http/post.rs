//! Posts an alert, or requests a heartbeat URL. No result contains a part of the URL.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ureq::Error;
use ureq::http::Request;

use super::Route;
use super::download::{agent, explain};
use crate::Paths;
use cluster::alerts::post::{self, Outcome};
use config::url::Url;

/// Timeout for a whole request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for a connection to a peer. TCP retransmits the SYN after one and after three seconds.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(3_500);
/// The pause after HTTP 429, if the service names none in seconds.
const DEFAULT_PAUSE_SECS: u64 = 60;
/// Size limit for the body of an answer. A refusal is short, so a longer body counts as success.
const MAX_ANSWER_BYTES: u64 = 4096;

/// Posts `text` in the form that the service at `url` takes. Without a text it is a GET.
pub fn notify(paths: &Paths, url: &str, text: Option<&str>) -> Outcome {
    request(paths, url, text).unwrap_or_else(|error| Outcome::Failed(error.to_string()))
}

fn request(paths: &Paths, url: &str, text: Option<&str>) -> base::Result<Outcome> {
    let url = Url::parse(url)?;
    let agent = agent(paths, url.is_https, Route::Environment)?;
    let mut request = Request::builder().uri(url.location());
    if let Some(credentials) = url.credentials() {
        request = request.header("Authorization", format!("Basic {}", STANDARD.encode(credentials)));
    }

    // Sends a request without following redirects: a redirect would turn a POST into a GET, whose success proves
    // nothing. This is a macro because the bodies of the two requests have different types.
    macro_rules! run {
        ($request:expr) => {{
            let request = agent.configure_request($request.map_err(|error| explain(error.into()))?);
            let request = request.max_redirects(0).http_status_as_error(false).timeout_global(Some(REQUEST_TIMEOUT));
            agent.run(request.build())
        }};
    }

    let body = text.map(|text| post::body(url.server.host(), text));
    let is_plain_text = body.as_ref().is_some_and(|(content_type, _)| content_type.starts_with("text/"));
    let response = match body {
        Some((content_type, body)) => run!(request.method("POST").header("Content-Type", content_type).body(body)),
        None => run!(request.body(())),
    };
    let mut response = response.map_err(|error| match error {
        Error::Timeout(_) => format!("no answer for {} s; check the server and the network", REQUEST_TIMEOUT.as_secs()),
        error => explain(error),
    })?;

    match response.status().as_u16() {
        200..300 => {
            let answer = response.body_mut().with_config().limit(MAX_ANSWER_BYTES).read_to_vec();
            judge_answer(answer.unwrap_or_default().trim_ascii())
        }
        code @ (400 | 415 | 422) if is_plain_text => Err(format!(
            "the service has not understood the alert (HTTP {code}), which was plain text; use a topic of ntfy, or a \
             webhook of Slack or Discord"
        )
        .into()),
        code @ 300..400 => Err(format!("the server redirects (HTTP {code}); write the URL that it leads to").into()),
        429 => {
            let header = response.headers().get("Retry-After").and_then(|value| value.to_str().ok());
            let seconds = header.and_then(|text| text.trim().parse::<f64>().ok());
            Ok(Outcome::Limited(seconds.map_or(DEFAULT_PAUSE_SECS, |seconds| seconds.ceil() as u64)))
        }
        code => Err(explain(Error::StatusCode(code)).into()),
    }
}

/// Checks the body of a successful response, since some services refuse with HTTP 200. The two texts are those of
/// healthchecks.io.
fn judge_answer(answer: &[u8]) -> base::Result<Outcome> {
    match answer {
        b"OK (not found)" => Err("the service has no such check (\"not found\"); copy its URL again".into()),
        b"OK (rate limited)" => Ok(Outcome::Limited(DEFAULT_PAUSE_SECS)),
        _ if serde_json::from_slice::<serde_json::Value>(answer).is_ok_and(|json| json["ok"] == false) => {
            Err("the service refuses it (\"ok\": false); copy its URL again".into())
        }
        _ => Ok(Outcome::Delivered),
    }
}

/// Posts `body` to a peer of the mesh, and returns the body of its answer.
pub fn exchange(paths: &Paths, url: &str, body: &[u8], timeout: Duration) -> base::Result<Vec<u8>> {
    let request = agent(paths, false, Route::Peer)?.post(url).config();
    let request = request.timeout_connect(Some(CONNECT_TIMEOUT)).timeout_global(Some(timeout)).build();
    Ok(request.send(body).and_then(|mut response| response.body_mut().read_to_vec()).map_err(explain)?)
}
