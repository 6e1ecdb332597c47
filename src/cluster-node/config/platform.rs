//! The words for a setting, which differ between a machine and a container.

use std::path::Path;

use crate::environment::VARIABLES;
use crate::{Mistake, joined};

/// The kind of node for which advice is written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Platform {
    /// A machine that boots from `clusteros.img`. Its owner edits node.yaml, and cannot set a variable.
    Machine,
    /// Any other node. Variables override its node.yaml.
    #[default]
    Container,
}

impl Platform {
    /// The name of a machine's configuration. The file in `/etc` is only a copy of it.
    pub const MACHINE_FILE: &str = "node.yaml on the partition config";

    /// Adapts advice to this kind of node. Advice is written with the variables, such as `set NODE_NAME`. On a machine
    /// each becomes its key: `set discovery.node_name in node.yaml`.
    pub fn advice(self, text: &str) -> String {
        if self == Platform::Container {
            return text.to_owned();
        }
        text.split_inclusive(is_separator).map(|piece| reword(piece).unwrap_or_else(|| piece.to_owned())).collect()
    }

    /// The error for the mistakes of the node's own file, which is at `path` in a container.
    pub fn unusable(self, path: &Path, mistakes: &[Mistake]) -> String {
        let mistakes = joined(mistakes);
        match self {
            Platform::Machine => {
                format!(
                    "unable to use {}: {mistakes}; correct it with 'node-agent config edit'",
                    Platform::MACHINE_FILE
                )
            }
            Platform::Container => {
                format!("unable to use {}: {mistakes}; correct it and start the node again", path.display())
            }
        }
    }
}

fn is_separator(letter: char) -> bool {
    !letter.is_ascii_alphanumeric() && !"_=-".contains(letter)
}

/// Replaces `VARIABLE` or `VARIABLE=VALUE` by its key of node.yaml; `None` for any other word. `piece` is one word and
/// the separator after it.
fn reword(piece: &str) -> Option<String> {
    let word = piece.trim_end_matches(is_separator);
    let (variable, value) = match word.split_once('=') {
        Some((name, value)) => (name, Some(value)),
        None => (word, None),
    };
    let mut keys = VARIABLES.into_iter().chain([("NODE_K3S_IGNORE", "k3s.ignore")]);
    let (_, key) = keys.find(|(name, _)| *name == variable)?;

    let setting = match value {
        Some("lan") => "'discovery.lan: true'".to_owned(),
        Some(value) => format!("'{key}: {value}'"),
        None => key.to_owned(),
    };
    let separator = piece.strip_prefix(word)?;
    Some(format!("{setting} in node.yaml{separator}"))
}

#[cfg(test)]
mod tests {
    use super::Platform;

    #[test]
    fn advice_names_the_key_on_a_machine_and_the_variable_in_a_container() {
        for (written, on_machine) in [
            ("set NODE_NAME", "set discovery.node_name in node.yaml"),
            ("(see CLUSTER_AUTH_KEY), or", "(see cluster.auth_key in node.yaml), or"),
            ("or NODE_JOIN=lan on one", "or 'discovery.lan: true' in node.yaml on one"),
            ("with NODE_K3S_IGNORE=node-ip.\n", "with 'k3s.ignore: node-ip' in node.yaml.\n"),
            ("K3S_NODE_NAME, NODE_NAMES, Küche", "K3S_NODE_NAME, NODE_NAMES, Küche"),
        ] {
            assert_eq!(Platform::Machine.advice(written), on_machine);
            assert_eq!(Platform::Container.advice(written), written);
        }
    }
}
