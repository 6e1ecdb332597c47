//! Records which secrets the nodes that `expel` has thrown out still hold. An expulsion changes only the cluster key:
//! the credentials of Kubernetes and the password of the backups stay on the stolen disk.
//!
//! A [`Theft`] has the digests of those secrets. Each node compares them with the secrets that it uses now. So a node
//! is protected until its own k3s runs with new credentials, and again if a restore of etcd brings the old ones back.
//!
//! The members merge their copies, and a merge only adds. Nothing is signed. A theft has a random id instead, which
//! only members learn, so the expelled node cannot alter its own entry through a member that was offline.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::identity::NodeId;
use crate::keyring::derive_hex;

const DIGEST_LABEL: &[u8] = b"clusteros-init stolen secret 1";
const DIGEST_DIGITS: usize = 32;
/// Maximum number of thefts. The earliest is dropped: a later one has the secrets that were still in use.
const MAX_THEFTS: usize = 100;

/// The digest of a secret.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub struct Digest(String);

impl Digest {
    pub fn of(secret: impl AsRef<[u8]>) -> Digest {
        Digest(derive_hex(secret.as_ref(), DIGEST_LABEL).chars().take(DIGEST_DIGITS).collect())
    }
}

/// The credentials of k3s. A set is empty while they are unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Credentials {
    pub tokens: BTreeSet<Digest>,
    /// Each certificate of a CA, and each key for the tokens of service accounts.
    pub authorities: BTreeSet<Digest>,
}

/// The secrets of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Secrets {
    pub k3s: Credentials,
    /// `backup.password`
    pub password: Option<Digest>,
    /// The password of its last backup.
    pub used_password: Option<Digest>,
}

/// Whether this node has added its secrets to a theft. Each node has a value of its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Testimony {
    /// This node does not have the expulsion, and so not the new cluster key either.
    #[default]
    Undecided,
    Due,
    /// It has added them, or has none to add.
    Done,
}

/// One run of `expel NAME`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Theft {
    pub names: BTreeSet<String>,
    /// Empty for a member of gossip without a record.
    pub nodes: BTreeSet<NodeId>,
    /// When it was recorded, in seconds since 1970.
    at: u64,
    k3s: Credentials,
    passwords: BTreeSet<Digest>,
    /// Whether the owner has opened the ports of Kubernetes although the credentials are unchanged.
    pub is_accepted: bool,
    /// Whether the expulsion was before 0.5.0. No node adds its password, which the owner may have changed since.
    pub is_imported: bool,
    testimony: Testimony,
}

impl Theft {
    pub fn new(names: BTreeSet<String>, nodes: BTreeSet<NodeId>, at: u64) -> Theft {
        Theft { names, nodes, at, ..Theft::default() }
    }

    /// A theft from before 0.5.0, of which only these credentials are known.
    #[must_use]
    pub fn imported(self, k3s: Credentials) -> Theft {
        Theft { k3s, is_imported: true, ..self }
    }

    /// A copy that the owner has not accepted. Under a new id it shuts the ports again, which no merge can undo.
    #[must_use]
    pub fn renewed(&self) -> Theft {
        Theft { is_accepted: false, ..self.clone() }
    }

    /// The names, for a message.
    pub fn name(&self) -> String {
        Vec::from_iter(self.names.iter().map(String::as_str)).join(", ")
    }

    /// Whether the thief may have a token among `own`.
    pub fn has_token(&self, own: &Credentials) -> bool {
        may_overlap(&self.k3s.tokens, &own.tokens)
    }

    /// Whether the thief may have the key of a CA among `own`. An agent's disk has none, but its token fetches them.
    pub fn has_authority(&self, own: &Credentials) -> bool {
        may_overlap(&self.k3s.authorities, &own.authorities)
    }

    /// Whether the thief may be able to read a backup with this password.
    pub fn has_password(&self, password: &Digest) -> bool {
        self.testimony == Testimony::Due || self.passwords.contains(password)
    }

    /// Adds the secrets of this node, as far as the thief may share them.
    ///
    /// The owner may have given new secrets to a node that was off. So such a node adds only its password of the last
    /// backup, and its CAs only if it still has a stolen token.
    fn testify(&mut self, own: &Secrets) {
        let is_due = self.testimony == Testimony::Due;
        if self.k3s.tokens.is_empty() {
            self.k3s.tokens.clone_from(&own.k3s.tokens);
        }
        let has_stolen_token = !self.k3s.tokens.is_disjoint(&own.k3s.tokens);
        if self.k3s.authorities.is_empty() || (is_due && has_stolen_token) {
            self.k3s.authorities.extend(own.k3s.authorities.iter().cloned());
        }

        if is_due {
            if self.passwords.is_empty() || own.used_password.is_none() {
                self.passwords.extend(own.password.clone());
            }
            self.passwords.extend(own.used_password.clone());
            self.testimony = Testimony::Done;
        }
    }
}

fn may_overlap(stolen: &BTreeSet<Digest>, own: &BTreeSet<Digest>) -> bool {
    stolen.is_empty() || own.is_empty() || !stolen.is_disjoint(own)
}

/// All thefts, by their ids.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Thefts(BTreeMap<Digest, Theft>);

impl Thefts {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = &Theft> {
        self.0.values()
    }

    /// Whether a theft has this identity.
    pub fn has(&self, node: &NodeId) -> bool {
        self.iter().any(|theft| theft.nodes.contains(node))
    }

    /// Adds a theft as the latest one, even if the clock is behind.
    pub fn add(&mut self, id: Digest, mut theft: Theft) {
        theft.at = self.iter().map(|earlier| earlier.at.saturating_add(1)).fold(theft.at, u64::max);
        self.0.entry(id).or_insert(theft);
        self.drop_earliest();
    }

    /// Adds what another member knows.
    pub fn merge(&mut self, other: Thefts) {
        for (id, theirs) in other.0 {
            let ours = self.0.entry(id).or_insert_with(|| Theft::new(theirs.names, theirs.nodes, theirs.at));
            ours.at = ours.at.max(theirs.at);
            ours.k3s.tokens.extend(theirs.k3s.tokens);
            ours.k3s.authorities.extend(theirs.k3s.authorities);
            ours.passwords.extend(theirs.passwords);
            ours.is_accepted |= theirs.is_accepted;
            ours.is_imported |= theirs.is_imported;
        }
        self.drop_earliest();
    }

    fn drop_earliest(&mut self) {
        let mut by_age = Vec::from_iter(self.0.iter().map(|(id, theft)| (theft.at, id.clone())));
        by_age.sort();
        for (_, id) in by_age.iter().take(by_age.len().saturating_sub(MAX_THEFTS)) {
            self.0.remove(id);
        }
    }

    pub fn retain(&mut self, keeps: impl Fn(&Theft) -> bool) {
        self.0.retain(|_, theft| keeps(theft));
    }

    /// Decides to which thefts this node has to add its secrets. `was_member` is `None` while it lacks the expulsion.
    pub fn summon(&mut self, was_member: impl Fn(&Theft) -> Option<bool>) {
        for theft in self.0.values_mut().filter(|theft| theft.testimony == Testimony::Undecided) {
            theft.testimony = match was_member(theft) {
                Some(true) if !theft.is_imported => Testimony::Due,
                Some(_) => Testimony::Done,
                None => Testimony::Undecided,
            };
        }
    }

    /// Adds the secrets of this node. Returns whether the other members have anything to learn.
    pub fn testify(&mut self, own: &Secrets) -> bool {
        let mut has_news = false;
        for theft in self.0.values_mut() {
            let before = theft.clone();
            theft.testify(own);
            has_news |= theft.k3s != before.k3s || theft.passwords != before.passwords;
        }
        has_news
    }

    /// Records that the owner opens the ports of Kubernetes. A later theft shuts them again.
    pub fn accept(&mut self) {
        for theft in self.0.values_mut() {
            theft.is_accepted = true;
        }
    }

    /// The theft that a run of `expel` has recorded for this identity; one that the owner has not accepted, if any.
    pub fn recorded_for(&self, node: &NodeId) -> Option<&Theft> {
        self.iter().filter(|theft| !theft.is_imported && theft.nodes.contains(node)).min_by_key(|it| it.is_accepted)
    }

    /// Whether a node with these credentials has to shut the ports of Kubernetes.
    pub fn shut_kubernetes(&self, own: &Credentials) -> bool {
        self.iter().any(|theft| !theft.is_accepted && (theft.has_token(own) || theft.has_authority(own)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::{Credentials, Digest, MAX_THEFTS, Secrets, Theft, Thefts};

    fn k3s(token: &str, authorities: &[&str]) -> Credentials {
        Credentials { tokens: [Digest::of(token)].into(), authorities: authorities.iter().map(Digest::of).collect() }
    }

    fn secrets(k3s: Credentials, password: &str, used_password: Option<&str>) -> Secrets {
        Secrets { k3s, password: Some(Digest::of(password)), used_password: used_password.map(Digest::of) }
    }

    fn add(thefts: &mut Thefts, name: &str) {
        thefts.add(Digest::of(name), Theft::new([name.to_owned()].into(), BTreeSet::new(), 1));
    }

    /// The copy of a node that has learnt of `known`, and has added its secrets.
    fn seen(known: &Thefts, was_member: bool, own: &Secrets) -> Thefts {
        let mut thefts = Thefts::default();
        thefts.merge(known.clone());
        thefts.summon(|_| Some(was_member));
        thefts.testify(own);
        thefts
    }

    fn stolen() -> Thefts {
        let mut thefts = Thefts::default();
        add(&mut thefts, "node3");
        seen(&thefts, true, &secrets(k3s("token", &["ca"]), "password", None))
    }

    fn has_password(thefts: &Thefts, password: &str) -> bool {
        thefts.iter().any(|theft| theft.has_password(&Digest::of(password)))
    }

    #[test]
    fn kubernetes_is_shut_until_the_token_and_every_ca_have_changed() {
        let thefts = stolen();

        assert!(thefts.shut_kubernetes(&k3s("token", &["ca"])));
        assert!(thefts.shut_kubernetes(&k3s("new", &["ca"])));
        assert!(thefts.shut_kubernetes(&k3s("token", &["new ca"])));
        assert!(thefts.shut_kubernetes(&k3s("new", &["new ca", "ca"])));
        assert!(thefts.shut_kubernetes(&Credentials::default()));
        assert!(!thefts.shut_kubernetes(&k3s("new", &["new ca"])));
    }

    #[test]
    fn a_server_adds_the_keys_that_an_agent_lacks() {
        let thefts = seen(&stolen(), true, &secrets(k3s("token", &["ca", "service key"]), "password", None));

        assert!(thefts.shut_kubernetes(&k3s("new", &["new ca", "service key"])));
    }

    #[test]
    fn new_secrets_of_a_new_node_or_of_one_that_was_off_are_not_stolen() {
        for (was_member, used_password) in [(false, None), (true, Some("password"))] {
            let thefts = seen(&stolen(), was_member, &secrets(k3s("new", &["new ca"]), "new", used_password));

            assert!(!thefts.shut_kubernetes(&k3s("new", &["new ca"])));
            assert!(!has_password(&thefts, "new"));
            assert!(has_password(&thefts, "password"));
        }
    }

    #[test]
    fn every_password_counts_as_stolen_until_this_node_has_added_its_own() {
        let mut thefts = Thefts::default();
        thefts.merge(stolen());
        thefts.summon(|_| Some(true));
        assert!(has_password(&thefts, "any"));

        thefts.testify(&secrets(Credentials::default(), "own", Some("own")));

        assert!(has_password(&thefts, "own"));
        assert!(!has_password(&thefts, "any"));
    }

    #[test]
    fn the_owner_accepts_only_the_thefts_so_far_and_not_for_the_backups() {
        let own = k3s("token", &["ca"]);
        let mut thefts = stolen();
        thefts.accept();
        thefts.merge(stolen());
        assert!(!thefts.shut_kubernetes(&own));
        assert!(has_password(&thefts, "password"));

        add(&mut thefts, "node4");

        assert!(thefts.shut_kubernetes(&own));
    }

    #[test]
    fn a_full_list_drops_the_earliest_theft() {
        let mut thefts = stolen();
        for number in 0..MAX_THEFTS {
            add(&mut thefts, &number.to_string());
        }
        thefts.merge(stolen());

        assert_eq!(thefts.iter().count(), MAX_THEFTS);
        assert!(thefts.iter().all(|theft| theft.name() != "node3"));
    }
}
