//! Executes the operator's commands. Each one only records a statement: the nodes complete the change even if the
//! caller exits.

use std::collections::BTreeSet;
use std::time::Duration;

use super::command::{Command, NodeProgress, Progress, Reach, Recorded, Refused};
use super::contacts::Contact;
use super::event::NoResponse;
use super::message::Report;
use super::observation::Observation;
use super::statement::{Join, Reason, is_name};
use super::status::Standing;
use super::{Action, Membership};
use mesh::{Expulsion, NodeId, WgKey, keyring};

/// A node that was alone waits at most this long for a member's statements before it accepts commands. A barrier
/// excludes every identity that its author does not know.
const FIRST_SYNC_TIMEOUT: Duration = Duration::from_secs(8);

impl Membership {
    pub(super) fn execute(&mut self, command: Command) -> Result<Recorded, Refused> {
        let replaced = self.ring().iter().map(super::Secret::fingerprint).collect();
        let mut expelled = Vec::new();
        let mut guest = None;
        match command {
            Command::Progress => self.ask_for_storage(),
            Command::Invite => self.record_invitation(),
            Command::Expel { node, force } => {
                let known = self.ledger.expelled_ids().clone();
                expelled = self.expel(&node, force, false)?;
                self.record_theft(&node, &expelled, &known);
            }
            Command::Remove { node, force, dry_run } => expelled = self.remove(&node, force, dry_run)?,
            Command::ExpelLeft { dry_run, force } => expelled = self.expel_left(dry_run, force)?,
            Command::Testify { secrets } => self.testify(&secrets),
            Command::ImportTheft { node, k3s } => self.import_theft(&node, k3s),
            Command::AcceptThefts => {
                self.check_authority()?;
                self.accept_thefts();
            }
            Command::Rotate { serf_agents, force } => self.rotate(serf_agents, force)?,
            Command::Stepped { removed } => self.stepped(removed)?,
            Command::Probe { targets } => self.actions.extend(targets.into_iter().map(Action::Resolve)),
            Command::AddGuest { request } => guest = Some(self.add_guest(request)?),
            Command::RemoveGuest { name } => self.remove_guest(&name)?,
            Command::SurveyGuests { before_change } => {
                if before_change {
                    self.check_authority()?;
                }
                self.survey_guests();
            }
        }

        Ok(Recorded { expelled, replaced, guest })
    }

    /// Fails unless this node is a member and knows enough of the cluster to sign statements.
    pub(super) fn check_authority(&mut self) -> Result<(), Refused> {
        self.record_joins();
        let standing = self.status().standing;
        if standing != Standing::Member {
            return Err(Refused::Outsider(standing));
        }
        if self.stored.damaged {
            return Err(Refused::Damaged);
        }

        let has_peers = self.live_peers().any(|peer| peer.seen.direct);
        let may_still_sync = self.contacts.met_at.is_none_or(|met_at| self.now.boot() < met_at + FIRST_SYNC_TIMEOUT);
        let awaits_sync = !self.contacts.synced && has_peers && may_still_sync;
        let primary = self.primary().id();
        let is_foreign = !self.own_keys().contains(primary) && !self.rollout.gossiped_keys.contains(primary);
        let is_ready = self.connected_since.is_some() && self.is_member() && !awaits_sync && !is_foreign;
        if is_ready { Ok(()) } else { Err(Refused::NotYet) }
    }

    /// Forgets `node` if it is an absent ephemeral member, and expels it otherwise. Forgetting needs no new key, and
    /// returns no expulsion.
    fn remove(&mut self, node: &NodeId, force: bool, dry_run: bool) -> Result<Vec<Expulsion>, Refused> {
        if self.is_forgotten(node) {
            return Ok(Vec::new());
        }
        let forgets = if dry_run { self.may_forget(node) } else { self.forget(node) };
        if forgets {
            return Ok(Vec::new());
        }

        // Unless forced, a member is not expelled while its identity is alive under another name.
        if !force
            && self.ledger.is_member(node)
            && let Some(clone) = self.live_clone(node, &self.name_of(node))
        {
            return Err(Refused::Copy(clone, node.clone()));
        }
        self.expel(node.as_str(), force, dry_run)
    }

    fn expel(&mut self, wanted: &str, force: bool, dry_run: bool) -> Result<Vec<Expulsion>, Refused> {
        self.check_authority()?;
        let mut joins = self.resolve(wanted)?;
        if joins.is_empty() {
            joins.extend(self.left_out().filter(|join| join.name == wanted || join.node.as_str() == wanted).cloned());
        }

        let name = joins.first().map_or(wanted, |join| &join.name).to_owned();
        // A stranger is listed by gossip, but has no join.
        let lacks_join = |seen: &Observation| seen.node.as_ref().is_none_or(|node| self.ledger.join_of(node).is_none());
        let is_stranger = is_name(wanted) && self.observed.get(wanted).is_some_and(lacks_join);

        let (expelled_joins, new): (Vec<&Join>, Vec<&Join>) =
            joins.iter().partition(|join| self.ledger.is_expelled(&join.node));
        let mut earlier: Vec<Expulsion> = Vec::new();
        for expulsion in self.ledger.expelled().iter() {
            let is_named = expulsion.name == wanted || expulsion.node_id.as_str() == wanted;
            if is_named || expelled_joins.iter().any(|join| join.node == expulsion.node_id) {
                earlier.push(expulsion.clone());
            }
        }
        // A repeated expulsion needs a new key only if an expelled node holds the settled key, and no change is under
        // way.
        let repeat_needs_key = self.ledger.leaks(self.stored.key.id()).next().is_some() && self.is_settled();
        let has_no_new_target = new.is_empty() && !is_stranger;
        if has_no_new_target && earlier.is_empty() {
            return Err(Refused::Unknown);
        }
        if has_no_new_target && !repeat_needs_key {
            return Ok(earlier);
        }

        let mut expels: Vec<Expulsion> = new.iter().map(|join| self.expulsion(join, &joins)).collect();
        if repeat_needs_key {
            expels.extend(earlier);
        }
        self.check_attendance(&expels, force)?;
        if dry_run {
            return Ok(expels);
        }

        let signed = self.sign_barrier(Reason::Expulsion { name }, expels.clone()) && self.sign_new_key();
        if signed { Ok(expels) } else { Err(Refused::Full) }
    }

    /// One join of each permanent member that a barrier has omitted, and that was not expelled.
    pub(crate) fn left_out(&self) -> impl Iterator<Item = &Join> {
        let omitted = self.ledger.omitted();
        let mut seen = BTreeSet::new();
        let permanent = omitted.filter(|join| !self.ledger.is_expelled(&join.node) && !self.is_ephemeral(&join.node));
        permanent.filter(move |join| join.node != *self.own_id() && seen.insert(&join.node))
    }

    /// The expulsion of `join`, which is one of the `expelled`.
    pub(super) fn expulsion(&self, join: &Join, expelled: &[Join]) -> Expulsion {
        // A record can name any WireGuard key, even that of a remaining member, which must not be refused. The
        // expulsion then gets a key of zeros.
        let is_shared =
            self.ledger.members().any(|other| other.wireguard == join.wireguard && !expelled.contains(other));
        let key = if is_shared { WgKey([0; 32]) } else { join.wireguard };
        let node_id = join.node.clone();
        let name = join.name.clone();
        Expulsion { node_id, key, at: self.now.unix_secs(), by: self.name.clone(), name }
    }

    /// Resolves a node id or a name to identities, the one that joined last first. A name matches every identity whose
    /// latest name it is, because an attacker with a stolen node can create new identities.
    fn resolve(&self, wanted: &str) -> Result<Vec<Join>, Refused> {
        if wanted == self.name || wanted == self.own_id().as_str() {
            return Err(Refused::Own);
        }
        if let Some(join) = self.ledger.identities().find(|join| join.node.as_str() == wanted) {
            return Ok(vec![join.clone()]);
        }

        let listed = self.observed.get(wanted).and_then(|seen| seen.node.as_ref());
        let named: BTreeSet<&NodeId> =
            self.ledger.joins().filter(|join| join.name == wanted).map(|join| &join.node).chain(listed).collect();
        // An id in gossip is unauthenticated: an expelled node could announce a member's id under its own name.
        let has_signed = |node: &NodeId| self.ledger.joins().any(|join| join.node == *node && join.name == wanted);

        let mut matched = Vec::new();
        let mut renamed = None;
        // Gossip shows the name with an identity that never joined under it, and another identity did.
        let is_contested = listed.is_some_and(|node| !has_signed(node)) && named.len() > 1;
        for join in named.into_iter().filter_map(|node| self.ledger.join_of(node)) {
            let clone = self.live_clone(&join.node, wanted);
            let is_listed = listed == Some(&join.node);
            let is_confirmed = is_listed && has_signed(&join.node);
            match clone {
                Some(clone) if is_listed && !is_contested => {
                    return Err(Refused::Copy(clone, join.node.clone()));
                }
                Some(clone) => renamed = Some(clone),
                None if join.name != wanted && !is_confirmed => renamed = Some(join.name.clone()),
                None if join.node == *self.own_id() => return Err(Refused::Own),
                None => matched.push(join.clone()),
            }
        }

        let generation =
            |join: &Join| self.ledger.statement_of(&join.node).map(super::statement::Statement::generation);
        matched.sort_by_key(|join| std::cmp::Reverse((listed == Some(&join.node), generation(join))));
        match renamed {
            Some(name) if matched.is_empty() && !self.observed.contains_key(wanted) => Err(Refused::Renamed(name)),
            _ => Ok(matched),
        }
    }

    /// The name, other than `own_name`, under which the identity `node` is alive in gossip.
    fn live_clone(&self, node: &NodeId, own_name: &str) -> Option<String> {
        let mut others = self.observed.iter().filter(|(name, _)| name.as_str() != own_name);
        let (name, _) = others.find(|(_, seen)| seen.is_alive() && seen.node.as_ref() == Some(node))?;
        Some(name.clone())
    }

    /// The strangers to report to the owner. Expelled nodes are left out, even after a summary has dropped their joins.
    fn unexpelled_strangers(&self) -> impl Iterator<Item = &String> {
        self.strangers().filter(move |name| !self.claims_expelled_id(name))
    }

    fn claims_expelled_id(&self, name: &str) -> bool {
        let Some(seen) = self.observed.get(name) else { return false };
        seen.node.as_ref().is_some_and(|node| self.ledger.is_expelled(node))
    }

    /// Whether this entry of gossip is of a member that accepts no direct requests.
    fn runs_serf(&self, seen: &Observation) -> bool {
        !seen.direct && seen.node.as_ref().is_some_and(|node| self.ledger.is_member(node))
    }

    fn rotate(&mut self, serf_agents: Vec<String>, force: bool) -> Result<(), Refused> {
        self.check_authority()?;
        let is_excluded =
            |name: &String| self.ledger.rekeying().any(|(_, barrier)| barrier.expelled_name() == Some(name));
        let strangers: Vec<String> = self
            .unexpelled_strangers()
            .filter(|name| !serf_agents.contains(name) && !is_excluded(name))
            .cloned()
            .collect();
        if !strangers.is_empty() {
            return Err(Refused::Strangers(strangers));
        }

        let is_serf_agent = |(name, seen): &(&String, &Observation)| self.runs_serf(seen) || serf_agents.contains(name);
        let (present, away): (Vec<_>, Vec<_>) =
            self.observed.iter().filter(is_serf_agent).partition(|(_, seen)| seen.is_alive());
        // Gossip forgets a failed member when it restarts. A node that was reinstalled under its name does not return.
        let unlisted = self
            .ledger
            .members()
            .filter(|join| !self.observed.contains_key(&join.name))
            .filter(|join| self.stored.facts.runs_serf(&join.node))
            .map(|join| &join.name);
        let away: BTreeSet<&String> = away.into_iter().map(|(name, _)| name).chain(unlisted).collect();

        if !away.is_empty() {
            return Err(Refused::OlderAway(away.into_iter().cloned().collect()));
        }
        if !present.is_empty() && self.ring().len() >= keyring::MAX_KEYS {
            return Err(Refused::TooManyKeys(self.ring().len()));
        }

        self.check_attendance(&[], force)?;
        let signed = self.sign_barrier(Reason::Rotation { serf_agents }, Vec::new()) && self.sign_new_key();
        if signed { Ok(()) } else { Err(Refused::Full) }
    }

    /// Executes [`Command::Stepped`].
    fn stepped(&mut self, removed: bool) -> Result<(), Refused> {
        self.check_authority()?;
        let key = self.primary().clone();
        if !self.is_settled() || !self.exposure().is_empty() {
            return Err(Refused::NotYet);
        }

        // A barrier is needed if the primary key is now the only one, and an earlier key is not yet superseded.
        let is_only_key = removed && self.own_keys().iter().all(|other| other == key.id());
        let is_unsuperseded = |other: &super::KeyId| other != key.id() && self.ledger.superseding(other).is_empty();
        let rekeys = is_only_key && self.ledger.keys().into_iter().any(is_unsuperseded);
        if rekeys && !self.sign_barrier(Reason::Rotation { serf_agents: Vec::new() }, Vec::new()) {
            return Err(Refused::Full);
        }
        if (rekeys || key != self.stored.key) && !self.sign_key(key, true) {
            return Err(Refused::Full);
        }
        Ok(())
    }

    /// The members that gossip shows with the target key, and that have not reported it as stored. Gossip also shows a
    /// key that a node holds only in its memory. A member that does not answer is left out, since it cannot report
    /// anything.
    fn unconfirmed(&self) -> BTreeSet<WgKey> {
        let Some(key) = self.target_key() else { return BTreeSet::new() };
        let mut unconfirmed = BTreeSet::new();
        for peer in self.live_peers().filter(|peer| peer.seen.direct && peer.seen.uses(key)) {
            let Some(join) = self.ledger.join_of(peer.node) else { continue };
            if let Some(contact) = self.contacts.peers.get(&join.wireguard)
                && needs_no_poll(contact, key)
            {
                continue;
            }
            unconfirmed.insert(join.wireguard);
        }
        unconfirmed
    }

    /// Asks the unconfirmed members whether they have stored the target key.
    fn ask_for_storage(&mut self) {
        for wireguard in self.unconfirmed() {
            self.push_to(wireguard);
        }
    }

    /// The progress of one member towards the key `target`. `seen` is its entry in gossip.
    fn node_progress(&self, join: &Join, seen: Option<&Observation>, target: Option<&super::Secret>) -> NodeProgress {
        let contact = self.contacts.peers.get(&join.wireguard);
        let report = contact.and_then(|contact| contact.report.as_ref());
        let is_alive = seen.is_some_and(|seen| seen.is_alive());
        let is_own = join.node == *self.own_id();
        let is_direct = seen.is_some_and(|seen| seen.direct);
        let announces_target = seen.zip(target).is_some_and(|(seen, key)| seen.uses(key));
        let reports_target = report.zip(target).is_some_and(|(report, key)| report.uses == *key.id());

        let reach = if is_own {
            if self.is_settled() { Reach::Current } else { Reach::Behind }
        } else if is_alive && announces_target {
            Reach::Current
        } else if reports_target {
            Reach::Switched
        } else {
            match contact.and_then(|contact| contact.outcome) {
                Some(Err(NoResponse::NoAgent)) if is_direct => Reach::NoAgent,
                Some(Err(NoResponse::Unreachable)) if is_direct => Reach::Away,
                _ if is_alive || report.is_some() => Reach::Behind,
                _ => Reach::Away,
            }
        };

        let unsaved = if is_own {
            self.unsaved_cause().map(str::to_owned)
        } else {
            report.and_then(|report| report.unsaved.clone())
        };
        let is_storing = if is_own { self.is_storing() } else { report.is_some_and(|report| report.is_storing) };
        let older = match seen {
            Some(seen) => !seen.direct,
            None => self.stored.facts.runs_serf(&join.node),
        };
        NodeProgress { name: join.name.clone(), node_id: join.node.clone(), reach, older, unsaved, is_storing }
    }

    /// The progress of the key change on all members.
    pub fn progress(&self) -> Progress {
        let listed = self.by_node();
        let status = self.status();
        let target = if self.is_settled() { Some(self.primary()) } else { self.target_key() };
        let unconfirmed = self.unconfirmed();

        let mut nodes: Vec<NodeProgress> = self
            .ledger
            .members()
            .map(|join| self.node_progress(join, listed.get(&join.node).copied(), target))
            .collect();
        nodes.sort_by(|a, b| (&a.name, a.reach).cmp(&(&b.name, b.reach)));
        let is_excluded = |node: &NodeId| self.ledger.is_expelled(node) || self.barred.contains_key(node);
        let outsiders =
            self.observed.iter().filter(|(_, seen)| seen.is_alive() && seen.node.as_ref().is_some_and(is_excluded));

        Progress {
            target: target.map(super::Secret::fingerprint),
            nodes,
            absent_majority: self.absent_majority(&[]),
            left_out: self.left_out().map(|join| (join.node.clone(), join.name.clone())).collect(),
            unconfirmed: unconfirmed
                .iter()
                .filter_map(|key| Some(self.ledger.member_with(*key)?.name.clone()))
                .collect(),
            strangers: self.unexpelled_strangers().cloned().collect(),
            outsiders: outsiders.map(|(name, _)| name.clone()).collect(),
            guests: self.guest_overview(),
            is_synced: self.contacts.synced,
            status,
        }
    }
}

/// Whether the member has reported `key` as stored, or has failed to answer.
fn needs_no_poll(contact: &Contact, key: &super::Secret) -> bool {
    let has_stored = |report: &Report| report.uses == *key.id() && report.unsaved.is_none();
    matches!(contact.outcome, Some(Err(_))) || contact.report.as_ref().is_some_and(has_stored)
}
