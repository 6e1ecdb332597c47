//! Names the peers whose programs are too old to share a cluster with this one.

use cluster::membership;
use findings::{Finding, Kind};
use mesh::record::{self, SOFTWARE_TAG, Tags};

/// The releases before the last one. A machine adds the date of its image, after a hyphen.
const OLD_RELEASES: [&str; 4] = ["0.1.0", "0.2.0", "0.3.0", "0.4.0"];

fn is_old(tags: &Tags) -> bool {
    match record::announced(tags, SOFTWARE_TAG) {
        Some(version) => OLD_RELEASES.contains(&version.split_once('-').map_or(&version, |(release, _)| release)),
        // A later node leaves its version out if its tags are full.
        None => tags.get(membership::TAG).is_none_or(|value| value != membership::TAG_VALUE),
    }
}

/// The warning about these peers, each with its name and its tags.
pub(super) fn finding<'a>(peers: impl Iterator<Item = (&'a str, &'a Tags)>) -> Option<Finding> {
    let mut names: Vec<&str> = peers.filter(|(_, tags)| is_old(tags)).map(|(name, _)| name).collect();
    if names.is_empty() {
        return None;
    }

    names.sort_unstable();
    let text = format!("a version before 0.4.1 runs on {}", names.join(", "));
    let remedy = "upgrade there: until then, a new key or cluster.yaml may not reach it";
    Some(Finding::warning(Kind::Membership, "old-versions", text, remedy).cluster_wide())
}

#[cfg(test)]
mod tests {
    use super::{Tags, finding};

    fn tags(pairs: &[(&str, &str)]) -> Tags {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn one_warning_names_all_old_peers_and_no_other() {
        let peers = [
            ("machine", tags(&[("m", "2"), ("ver", "0.4.0-20270101.000000")])),
            ("container", tags(&[("m", "2"), ("ver", "0.2.0")])),
            ("first", tags(&[])),
            ("third", tags(&[("m", "1")])),
            ("last", tags(&[("m", "2"), ("ver", "0.4.1-20270101.000000")])),
            ("serf", tags(&[("ver", "0.5.0")])),
            ("full", tags(&[("m", "2")])),
        ];
        let warning = |from: usize| finding(peers[from..].iter().map(|(name, tags)| (*name, tags)));

        assert_eq!(warning(0).unwrap().text, "a version before 0.4.1 runs on container, first, machine, third");
        assert_eq!(warning(4), None);
    }
}
