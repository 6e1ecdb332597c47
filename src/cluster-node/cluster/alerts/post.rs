//! The text of a post, and its body for each service.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::journal::{Item, News};
use base::text::printable;
use findings::{Kind, title};

/// Discord takes 2,000 characters, a section of Slack 3,000, and ntfy 4,096 bytes.
pub const MAX_TEXT_BYTES: usize = 1900;
/// How many bytes of a post may be full lines, and how many are reserved for the final line that counts the omitted
/// items.
const MAX_LINES_BYTES: usize = 1400;
const COUNT_BYTES: usize = 80;
const MAX_NAME_CHARS: usize = 63;
/// Begins the text of a fault that fails the health check, as in the journals of 0.2.0.
pub(super) const ERROR_PREFIX: &str = "unhealthy: ";
/// Discord's flag `SUPPRESS_EMBEDS`.
const SUPPRESS_EMBEDS: u32 = 1 << 2;

/// One message to the owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Post {
    /// What it covers. The post of a node that was cut off covers nothing.
    pub items: Vec<Item>,
    pub text: String,
}

/// The result of a request to a service.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The service has taken it.
    Delivered,
    /// It has answered with HTTP 429, and wants a pause of this many seconds.
    Limited(u64),
    /// The cause and the remedy, without the URL.
    Failed(String),
}

impl Outcome {
    /// Why the request has failed.
    pub fn cause(&self) -> Option<String> {
        match self {
            Outcome::Delivered => None,
            Outcome::Limited(seconds) => Some(format!("the service asks for a pause of {seconds} s (HTTP 429)")),
            Outcome::Failed(cause) => Some(cause.clone()),
        }
    }
}

impl Post {
    /// The post of `sender`. Faults and recoveries that do not fit are only named or counted. Events that do not fit
    /// stay due.
    pub(super) fn new(sender: &str, due: Vec<Item>) -> Post {
        let mut text = String::new();
        let mut items = Vec::new();
        let mut rest = Vec::new();
        for item in due {
            let line = full_line(&item);
            if items.is_empty() || text.len() + line.len() <= MAX_LINES_BYTES {
                text += &line;
                items.push(item);
            } else if item.news != News::Event {
                rest.push(item);
            }
        }

        let signature = signature(sender);
        let mut unnamed = 0;
        for item in &rest {
            let state = if item.news == News::Recovery { "ended" } else { "fault" };
            let line = format!("{state}: {}\n", item.subject.id_for(&item.text));
            if text.len() + line.len() + COUNT_BYTES + signature.len() <= MAX_TEXT_BYTES {
                text += &line;
            } else {
                unnamed += 1;
            }
        }
        if unnamed > 0 {
            text += &format!("and {unnamed} more; 'node-agent alerts' lists the open ones\n");
        }

        items.extend(rest);
        Post { items, text: text + &signature }
    }

    /// The post of a `sender` that has been unable to post, and misses `lost` members.
    pub(super) fn cut_off(sender: &str, lost: usize) -> Post {
        let name = plain_name(sender);
        let signature = signature(sender);
        let problem = format!("has been unable to send alerts, and is cut off from {lost} of the members");
        Post { items: Vec::new(), text: format!("{name}: {problem}; check the network\n{signature}") }
    }
}

/// The text of `node-agent alerts test`.
pub fn test_text(sender: &str) -> String {
    format!("This is a test: alerts arrive here.\n{}", signature(sender))
}

fn signature(sender: &str) -> String {
    format!("(sent by {})", plain_name(sender))
}

fn full_line(item: &Item) -> String {
    // Apps make a link of a URL even in plain text, so each URL is broken up.
    let text = printable(&item.text).replace("://", ":/ /");
    let title = title(text.trim_prefix(ERROR_PREFIX));
    let text = match item.news {
        News::Recovery => {
            let what = match item.subject.kind {
                Kind::Missing => "it is back",
                Kind::Unhealthy if text.starts_with(ERROR_PREFIX) => "it is healthy again",
                Kind::Unhealthy => "it answers again",
                _ => title,
            };
            format!("recovered{}: {what}", item.lasted.map(duration_suffix).unwrap_or_default())
        }
        News::Reminder => {
            format!("still open: {title}; to accept it: node-agent alerts mute {}", item.subject.id_for(&item.text))
        }
        News::Flapping => format!("again and again: {text}"),
        News::Fault | News::Event => text,
    };
    match place(item) {
        Some(place) => format!("{place}: {text}\n"),
        None => format!("{text}\n"),
    }
}

/// How long a fault has lasted, rounded: in seconds up to 90 s, in minutes up to 90 min, in hours up to two days.
fn duration_suffix(lasted: Duration) -> String {
    match lasted.as_secs() {
        secs @ ..90 => format!(" after {secs} s"),
        secs @ 90..5400 => format!(" after {} min", (secs + 30) / 60),
        secs @ 5400..172_800 => format!(" after {} h", (secs + 1800) / 3600),
        secs => format!(" after {} days", (secs + 43_200) / 86_400),
    }
}

/// The prefix of a line: the affected node, or Kubernetes. A cluster-wide finding does not name the node that found it.
fn place(item: &Item) -> Option<String> {
    let kind = &item.subject.kind;
    if !item.subject.node.is_empty() || matches!(kind, Kind::NewMember | Kind::NewGuest) {
        Some(plain_name(&item.node))
    } else if kind.is_of_kubernetes() || *kind == Kind::K3s {
        Some("Kubernetes".to_owned())
    } else {
        None
    }
}

/// Makes `name` safe for a shell. Another node has chosen the name, and the owner pastes the advice.
pub(super) fn plain_name(name: &str) -> String {
    let plain = |letter: char| if letter.is_ascii_alphanumeric() || "-_.".contains(letter) { letter } else { '_' };
    name.chars().take(MAX_NAME_CHARS).map(plain).collect()
}

/// The content type and the body with which the service at `host` shows `text` as it is.
pub fn body(host: &str, text: &str) -> (&'static str, String) {
    // The added dot makes `slack.com` match `.slack.com`.
    let host = format!(".{}", host.to_ascii_lowercase());
    let is_below = |domains: [&str; 2]| domains.iter().any(|domain| host.ends_with(domain));

    let json = if is_below([".slack.com", ".slack-gov.com"]) {
        // Slack's mentions and links are in angle brackets. Escaping the brackets as HTML entities could exceed the
        // section's limit, so similar characters replace them.
        let text = text.replace('<', "‹").replace('>', "›");
        let section = json!({"type": "section", "text": {"type": "plain_text", "text": text, "emoji": false}});
        json!({"text": text.replace('&', "&amp;"), "mrkdwn": false, "blocks": [section]})
    } else if is_below([".discord.com", ".discordapp.com"]) {
        // Discord has no plain text. A code block shows no markup, and only a backtick ends it.
        let content = format!("```\n{}\n```", text.replace('`', "'"));
        json!({"content": content, "allowed_mentions": {"parse": []}, "flags": SUPPRESS_EMBEDS})
    } else {
        return ("text/plain; charset=utf-8", text.to_owned());
    };
    ("application/json", json.to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::{Duration, Item, Kind, MAX_TEXT_BYTES, News, Post, body};
    use crate::alerts::journal::Subject;
    use findings::Finding;

    fn item(news: News, node: &str, text: &str) -> Item {
        let subject = Subject { kind: Kind::Smart, node: node.to_owned(), key: String::new() };
        Item {
            news,
            subject,
            node: node.to_owned(),
            text: Finding::from_message(findings::Severity::Warning, Kind::Smart, "", text).sanitized().to_string(),
            lasted: None,
            posts: 0,
        }
    }

    /// Markup, links and mentions are neutralised for each service.
    #[test]
    fn names_and_messages_stay_text() {
        let text = Post::new("a", vec![item(News::Fault, "@here\n", "<!channel> ``` [x](http://e) & @everyone")]).text;
        assert_eq!(text, "_here_: <!channel> ``` [x](http:/ /e) & @everyone\n(sent by a)");

        for host in ["ntfy.sh", "notslack.com", "discord.com.example"] {
            assert_eq!(body(host, &text), ("text/plain; charset=utf-8", text.clone()));
        }

        let parsed = |host| {
            let (content_type, body) = body(host, &text);
            assert_eq!(content_type, "application/json");
            serde_json::from_str::<Value>(&body).unwrap()
        };
        let slack = parsed("Hooks.Slack.com");
        assert!(!slack.to_string().contains(['<', '>']), "{slack}");
        assert!(slack["text"].as_str().unwrap().contains(" &amp; "), "{slack}");
        assert_eq!(&slack["mrkdwn"], &json!(false));
        assert_eq!(&slack["blocks"][0]["text"]["type"], &json!("plain_text"));

        let content = "```\n_here_: <!channel> ''' [x](http:/ /e) & @everyone\n(sent by a)\n```";
        let discord = json!({"content": content, "allowed_mentions": {"parse": []}, "flags": 4});
        assert_eq!(parsed("discord.com"), discord);
    }

    #[test]
    fn a_recovery_shows_only_the_title_and_a_cluster_wide_fault_names_no_node() {
        let line = |item| Post::new("a", vec![item]).text.replace("\n(sent by a)", "");
        let full = item(News::Recovery, "b", "unhealthy: /var is full, so this node stores nothing: delete files");
        assert_eq!(line(full.clone()), "b: recovered: /var is full");
        assert_eq!(
            line(Item { lasted: Some(Duration::from_mins(130)), ..full }),
            "b: recovered after 2 h: /var is full"
        );

        let mut blocked = item(News::Fault, "b", "the upgrade is blocked: c is off; start it");
        blocked.subject.node.clear();
        assert_eq!(line(blocked), "the upgrade is blocked: c is off; start it");
    }

    #[test]
    fn many_faults_make_one_bounded_post_and_events_wait() {
        for text in ["🚀".repeat(999), "://".repeat(999), "short".to_owned()] {
            let name = "n".repeat(999);
            let due = [News::Flapping, News::Event, News::Recovery].map(|news| vec![item(news, &name, &text); 300]);
            let post = Post::new(&name, due.concat());
            assert!(post.text.len() <= MAX_TEXT_BYTES, "{}", post.text);
            assert!(post.text.contains(" more; "), "{}", post.text);
            assert_eq!(post.items.iter().filter(|item| item.news != News::Event).count(), 600);
            assert!(post.items.len() < 602, "{}", post.items.len());
        }
    }
}
