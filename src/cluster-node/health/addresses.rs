//! Tests the URLs that an edit gives to `alerts.url` and `upgrade.channel`. A trial would not notice a typo there, and
//! the owner would only notice that no alerts or upgrades arrive.

use crate::checks;
use cluster::alerts::post::test_text;
use config::{Config, NodeYaml};
use findings::{Finding, Kind, Severity};
use network::report::Document;
use node::machine::appliance_status;
use node::{Failure, Paths, http, print_text};

const KEY_PREFIX: &str = "new-url/";

/// The result of testing an edit's URLs. Pass it to [`Tried::publish`] once the edit is made.
pub struct Tried {
    has_new_url: bool,
    post_failure: Option<Finding>,
}

/// Tests the URLs that differ between the settings `old` and `new`, and warns of each failure.
pub fn try_new(paths: &Paths, old: &[u8], new: &[u8]) -> Result<Tried, Failure> {
    let [old, new] = [old, new].map(|content| NodeYaml::parse(content).config);
    let url = new.alerts().url;
    let has_new_url = url != old.alerts().url;
    let has_new_channel = new.upgrade().channel != old.upgrade().channel;

    let post_failure = if has_new_url { url.and_then(|url| post(paths, &url)) } else { None };
    let channel_failure = if has_new_channel { checks::channel(paths, &new).and_then(Result::err) } else { None };
    for failure in post_failure.iter().chain(&channel_failure) {
        print_text(&format!("warning: {failure}\n"))?;
    }
    Ok(Tried { has_new_url, post_failure })
}

fn post(paths: &Paths, url: &str) -> Option<Finding> {
    let own = Document::read(paths).ok().flatten().map(|document| document.own.name);
    let text = test_text(own.as_deref().unwrap_or("node-agent"));
    let cause = http::notify(paths, url, Some(&text)).cause()?;
    let message =
        format!("a test alert to the new alerts.url has failed: {cause}; 'node-agent alerts test' tries again");
    Some(Finding::from_message(Severity::Warning, Kind::Alerts, key(url), message))
}

/// The key of the finding about `url`. The URL is a secret, so the key has only 16 bits of its hash.
fn key(url: &str) -> String {
    format!("{KEY_PREFIX}{:04x}", base::text::hash(url.bytes()) & 0xffff)
}

/// Whether this is the finding about a URL that has been replaced since, as by an edit on another machine.
pub(crate) fn is_outdated(finding: &Finding, config: Option<&Config>) -> bool {
    let url = config.and_then(|config| config.alerts().url);
    finding.key.starts_with(KEY_PREFIX) && url.is_none_or(|url| finding.key != key(&url))
}

impl Tried {
    /// Lists a failed test post as a finding. The node that sends the alerts then has an alert that it cannot post, and
    /// so stops its heartbeat. A failure of the channel is not listed, because the machines that read the channel
    /// report it.
    pub fn publish(self, paths: &Paths) {
        if self.has_new_url {
            appliance_status::publish(paths, &Kind::Alerts, Vec::from_iter(self.post_failure));
        }
    }
}

/// Whether the test post to `url` has failed, and no later post has arrived there.
pub fn has_failed(paths: &Paths, url: &str) -> bool {
    let problems = appliance_status::read(paths).unwrap_or_default().problems;
    problems.iter().any(|finding| finding.kind == Kind::Alerts && finding.key == key(url))
}

/// Ends the finding, after a post that has worked.
pub fn clear(paths: &Paths) {
    appliance_status::publish(paths, &Kind::Alerts, Vec::new());
}
