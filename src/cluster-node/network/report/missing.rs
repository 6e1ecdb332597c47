//! The findings about missing members.

use cluster::sightings::Missing;
use findings::{Finding, Kind, Severity};
use mesh::NodeId;
use node::clock;

/// Further members are only counted, so that the console and the line of the health check stay readable.
const MAX_NAMED: usize = 8;
/// The cause and the remedy for a member that has missed a change of the cluster's key.
const LEFT_OUT: &str = "the key was changed on a node that did not know it, so if it is yours, configure it with the key \
                        of 'node-agent invite'; ";

/// A finding for each missing member. Its severity is only that of a note, because the node that sends alerts is the
/// only one to report missing members. Its text has a date and no age, because a machine logs each change of a finding,
/// and an age changes all the time.
pub fn findings(missing: &[Missing]) -> Vec<Finding> {
    let mut findings: Vec<Finding> = missing.iter().take(MAX_NAMED).map(missing_member).collect();
    if missing.len() > MAX_NAMED {
        let text = format!("further missing members: {}", missing.len() - MAX_NAMED);
        findings.push(Finding::note(Kind::Missing, "further-missing-members", text, "'node-agent nodes' lists all"));
    }
    findings
}

fn missing_member(Missing { name, last_seen, left, is_left_out, .. }: &Missing) -> Finding {
    let seen = match last_seen.map(clock::date) {
        Some(date) if *left => format!("last seen {date}, when it left"),
        Some(date) => format!("last seen {date}"),
        None => "last seen at an unknown time".to_owned(),
    };
    let cause = if *is_left_out { LEFT_OUT } else { "" };
    let message =
        format!("{name} is missing, {seen}; {cause}if it is gone for good: node-agent remove {}", shell_word(name));
    Finding::from_message(Severity::Note, Kind::Missing, name, message)
}

/// The warning while the absent identity `id` is a member with this node's name. No other node can report `id` as
/// missing, because gossip shows its name as alive.
pub fn predecessor(id: &NodeId) -> Finding {
    let text = "another member has this node's name";
    let remedy = format!("rename one of the two, or, if that one is gone for good, type: node-agent remove {id}");
    Finding::warning(Kind::Membership, id.as_str(), text, remedy)
}

/// Whether [`predecessor`] has made this finding. All other findings about the membership are errors.
pub fn is_predecessor(finding: &Finding) -> bool {
    finding.kind == Kind::Membership && finding.is_warning()
}

/// Quotes a name for a shell. Another node has chosen the name, and the owner pastes the advice into a shell.
pub fn shell_word(name: &str) -> String {
    let is_plain = name.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_.".contains(letter));
    if is_plain { name.to_owned() } else { format!("'{}'", name.replace('\'', "'\\''")) }
}

#[cfg(test)]
mod tests {
    use super::{Missing, findings};

    #[test]
    fn a_name_is_quoted_and_a_long_list_is_cut() {
        let name = "Al's pc".to_owned();
        let node_id = mesh::Identity::from_seed(&[1; 32]).node_id().clone();

        let member = Missing { name, node_id, last_seen: None, left: false, is_left_out: false, addresses: Vec::new() };
        let all = findings(&vec![member; 11]);

        let all: Vec<String> = all.iter().map(ToString::to_string).collect();
        assert!(all[0].ends_with(r"node-agent remove 'Al'\''s pc'"), "{all:?}");
        assert_eq!(all[8..], ["further missing members: 3; 'node-agent nodes' lists all"]);
    }
}
