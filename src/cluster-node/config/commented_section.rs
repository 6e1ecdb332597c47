//! Recognises a key that the owner has uncommented, while the header line of its section is still commented out.

use std::collections::BTreeMap;

use crate::Mistake;
use crate::document::{SECTIONS, has_content};
use crate::encoding::decode_lossy;

/// Replaces the remedy of each of `mistakes` that stands below a commented-out section header in the file `bytes`.
pub(super) fn advise<'a>(bytes: &[u8], mistakes: impl Iterator<Item = &'a mut Mistake>) {
    let mut mistakes = mistakes.peekable();
    if mistakes.peek().is_none() {
        return;
    }

    // Maps the first line of each block to the name of its commented-out section, or to `None` for any other block.
    let (text, _) = decode_lossy(bytes);
    let mut starts = BTreeMap::new();
    for (line, number) in text.lines().zip(1..) {
        let name = line.strip_prefix('#').and_then(|rest| rest.trim_end().strip_suffix(':'));
        if let Some(name) = name.filter(|name| SECTIONS.contains(name)) {
            starts.insert(number, Some(name));
        } else if line.trim().is_empty() || (has_content(line) && !line.starts_with([' ', '\t'])) {
            starts.insert(number, None);
        }
    }

    for mistake in mistakes {
        let Some(line) = mistake.line else { continue };
        let enclosing_block = starts.range(..=line).next_back();
        if let Some((number, Some(name))) = enclosing_block {
            mistake.invalid.remedy = Some(format!("if it belongs to '{name}:', remove the # in line {number} too"));
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{NodeYaml, joined};

    const TEMPLATE: &str = include_str!("../../../images/appliance/disk/config/node.yaml");

    fn mistakes(text: &str) -> String {
        joined(&NodeYaml::parse(text.as_bytes()).mistakes)
    }

    #[test]
    fn a_key_of_the_template_without_its_section_names_the_line() {
        let installing = TEMPLATE.replace("#install:", "install:");
        for template in [TEMPLATE, &installing, &installing.replace('\n', "\r\n")] {
            for (section, key) in [("roles", "k3s"), ("alerts", "url"), ("backup", "to"), ("backup", "env")] {
                let line = template.lines().position(|line| line == format!("#{section}:")).unwrap() + 1;
                let found = mistakes(&template.replace(&format!("#  {key}:"), &format!("  {key}:")));
                assert!(found.contains(&format!("'{section}:', remove the # in line {line} too")), "{key}: {found}");
            }
        }
    }

    #[test]
    fn other_mistakes_keep_their_remedy() {
        for text in [
            "#roles:\nnetwork:\n  gatway: 10.0.0.1\n",
            "network:\n#roles:\n\n  gatway: 10.0.0.1\n",
            "network:\n#notes:\n  gatway: 10.0.0.1\n",
            "network:\n#roles:\n  mtu: many\n",
        ] {
            let found = mistakes(text);
            assert!(!found.is_empty(), "{text}: {found}");
            assert!(!found.contains('#'), "{text}: {found}");
        }
    }
}
