//! The record of a change of cluster.yaml that has failed on one machine. The machines pass it on, and try no version
//! that has the same values, until the owner signs an unchanged file again.

use serde::{Deserialize, Serialize};

use super::link::{Digest, Link, digest_of};
use crate::settings::difference::{tried_keys, values};
use base::text::printable;
use config::NodeYaml;
use config::forms::top_level_key;

/// The limits for what a peer sends, and for what a message shows.
const MAX_KEYS: usize = 64;
const MAX_TEXT_CHARS: usize = 600;

/// A failed change.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Stop {
    /// The serial of the version that has failed.
    serial: u64,
    /// The machine that has tried it.
    node: String,
    /// What did not work there.
    cause: String,
    /// The keys that it has changed there, and the digest of their values.
    keys: Vec<String>,
    values: Digest,
}

fn digest_of_values(file: &str, keys: &[String]) -> Digest {
    let values = values(&NodeYaml::parse(file.as_bytes()));
    let selected = Vec::from_iter(keys.iter().map(|key| values.get(key)));
    digest_of(&serde_json::json!(selected).to_string())
}

fn shortened(text: &str) -> String {
    printable(text).chars().take(MAX_TEXT_CHARS).collect()
}

impl Stop {
    /// The stop for the version `link`, which `node` tries in place of the file `former`. It has no cause yet.
    pub fn new(node: &str, link: &Link, former: &str, file: &str) -> Stop {
        let keys = Vec::from_iter(tried_keys(former.as_bytes(), file.as_bytes()).into_iter().take(MAX_KEYS));
        let values = digest_of_values(file, &keys);
        Stop { serial: link.statement.serial, node: node.to_owned(), cause: String::new(), keys, values }
    }

    /// The same with its cause.
    #[must_use]
    pub fn because(self, cause: &str) -> Stop {
        Stop { cause: shortened(cause), ..self }
    }

    /// Whether it stops the last of `links`, which has `file`.
    pub fn applies(&self, links: &[Link], file: &str) -> bool {
        let Some(head) = links.last().map(|link| link.statement.serial) else { return false };

        let covers_head = head == self.serial || (head > self.serial && !self.keys.is_empty());
        if self.keys.len() > MAX_KEYS || !covers_head {
            return false;
        }

        let was_retried = links.windows(2).any(|pair| matches!(pair, [old, new] if self.is_retry(old, new)));
        !was_retried && self.has_all_values(file)
    }

    /// Whether the owner has signed the file of `old` again as `new`, after the failure.
    fn is_retry(&self, old: &Link, new: &Link) -> bool {
        new.statement.serial > self.serial && new.statement.file == old.statement.file
    }

    fn has_all_values(&self, file: &str) -> bool {
        digest_of_values(file, &self.keys) == self.values
    }

    /// What has failed, where, and why.
    pub fn text(&self) -> String {
        let keys = shortened(&Vec::from_iter(self.keys.iter().map(|key| top_level_key(key))).join(", "));
        let keys = if keys.is_empty() { keys } else { format!(" ({keys})") };
        let serial = self.serial;
        let node = shortened(&self.node);
        let cause = shortened(&self.cause);
        format!("version {serial}{keys} has failed on {node}: {cause}")
    }

    /// What the owner must know before signing `file` in place of `stopped`; `None` if it has none of the failed values.
    pub fn warning(&self, stopped: &str, file: &str) -> Option<String> {
        let changed = tried_keys(stopped.as_bytes(), file.as_bytes());
        let kept = Vec::from_iter(self.keys.iter().filter(|key| !changed.contains(key)).map(|key| top_level_key(key)));

        let consequence = if file == stopped {
            "this file is unchanged, so one machine tries it again".to_owned()
        } else if self.keys.is_empty() {
            "one machine tries it again with this file".to_owned()
        } else if kept.is_empty() {
            return None;
        } else if self.has_all_values(file) {
            "this file has the same values, so it stays stopped, and only its SSH keys are sure to take effect"
                .to_owned()
        } else {
            format!("this file keeps {}, so one machine tries that again", shortened(&kept.join(", ")))
        };
        Some(format!("{}\n{consequence}", self.text()))
    }
}
