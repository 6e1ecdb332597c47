//! Synchronizes the list of expelled identities with nodes of version 0.1.0b, which compare digests and fetch pages.

use super::{Expelled, Expulsion};

impl Expelled {
    /// Whether this node has to fetch the list of a node with the digest `theirs`. If two sets differ, the node with
    /// the smaller digest fetches. A digest begins with the number of identities, so that node has no more of them than
    /// the other.
    pub fn should_fetch(&self, theirs: &str) -> bool {
        let is_digest = theirs.len() == 9 && theirs.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_digest && self.digest().is_none_or(|own| *own < *theirs)
    }

    /// The lines with ids after `last`, sorted by id, as many as fit into `max_bytes` bytes. An empty `last` returns
    /// the first ones.
    pub fn page(&self, last: &str, max_bytes: usize) -> String {
        let mut rest: Vec<&Expulsion> = self.0.iter().filter(|one| one.node_id.as_str() > last).collect();
        rest.sort_unstable_by(|one, other| one.node_id.cmp(&other.node_id));
        let mut text = String::new();
        for line in rest.iter().map(|one| format!("{one}\n")) {
            if text.len() + line.len() > max_bytes {
                break;
            }
            text += &line;
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::Expelled;
    use crate::expelled::tests::expulsion;

    #[test]
    fn nodes_compare_their_lists_until_both_refuse_the_same_identities() {
        let of = |seeds: &[u16]| {
            let mut all = Expelled::default();
            for seed in seeds {
                assert!(all.add(expulsion(*seed)));
            }
            all
        };

        let mut few = of(&[9]);
        let mut many = of(&[3, 4, 5, 6, 7, 8]);
        assert_eq!(Expelled::default().digest(), None);
        assert_eq!(of(&[3, 4]).digest(), of(&[4, 3]).digest());

        let mut fetched_pages = 0;
        // The two nodes take turns. Each fetches the other's list page by page, if its digest is the smaller one.
        for _ in 0..3 {
            for is_turn_of_many in [false, true] {
                let (asking, other) = if is_turn_of_many { (&mut many, &few) } else { (&mut few, &many) };
                if !asking.should_fetch(&other.digest().expect("a digest")) {
                    continue;
                }
                let mut last = String::new();
                loop {
                    let page = other.page(&last, 400);
                    let (got, wrong) = Expelled::parse(&page);
                    assert!(page.len() <= 400, "{page}");
                    assert_eq!(wrong, None);
                    let Some(end) = got.0.last() else { break };
                    last = end.node_id.to_string();
                    fetched_pages += 1;
                    for one in got.0 {
                        asking.add(one);
                    }
                }
            }
        }

        assert_eq!(few.digest(), many.digest());
        assert!(fetched_pages > 3, "{fetched_pages} pages");
        for nonsense in ["", "x", "0010000000", "00100000g"] {
            assert!(!Expelled::default().should_fetch(nonsense), "{nonsense}");
        }
    }
}
