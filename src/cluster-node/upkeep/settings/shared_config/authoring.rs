//! Makes a new version of cluster.yaml, on the machine on which the owner runs the command.

use std::collections::BTreeSet;

use super::history::{Cluster, History, Refusal};
use super::link::{Key, Link, MAX_ENDED, MAX_SIGNERS, Statement, digest_of, key_tag, only_ed25519, signers_of};
use super::view::{View, listed};
use crate::settings::change::{Procedure, Proof, SharedTrial, State};
use crate::settings::difference::{Difference, changed_keys, tried_keys, values};
use crate::upgrade::ssh_format;
use base::Time;
use config::forms::top_level_key;
use config::shared_config::{self, Layer};
use config::{NodeYaml, common_values, inherited, joined};

/// A checked file that waits for its signature.
pub struct Draft {
    /// The text of the file.
    pub file: String,
    /// What has to be signed.
    pub statement: Statement,
    /// The keys that can sign: they may log in now, and the file keeps them.
    pub signers: BTreeSet<Key>,
    /// How it differs from the newest version.
    pub shared: Difference,
    /// What changes on this machine.
    pub own: Difference,
    /// The changed keys for which this machine's node.yaml has other values.
    pub overridden: Vec<String>,
    /// Whether the owner has to confirm it here.
    pub procedure: Procedure,
}

/// The file that the owner changes: the newest version, or else one with the machine's SSH keys.
pub fn current_file(history: &History, state: &State) -> Vec<u8> {
    let keys = NodeYaml::parse(state.confirmed()).login.keys;
    let file = history.chain().file.as_bytes();
    let start: &[u8] = b"# What all machines share. The node.yaml of a machine overrides all but the SSH keys.\n";
    match history.head() {
        Some(_) if !history.is_repaired() => file.to_vec(),
        Some(_) => shared_config::with_keys(file, &keys).unwrap_or_default(),
        None => shared_config::with_keys(start, &keys).unwrap_or_default(),
    }
}

/// The keys that `new` changes, and whose values do not reach the `merged` file.
fn overridden_keys(old: &[u8], new: &[u8], merged: &[u8]) -> Vec<String> {
    let [shared, merged] = [new, merged].map(|content| values(&NodeYaml::parse(content)));
    let is_overridden = |key: &&String| shared.get(*key).is_some_and(|value| merged.get(*key) != Some(value));
    changed_keys(old, new).iter().filter(is_overridden).map(|key| top_level_key(key).to_owned()).collect()
}

/// The text that tells the owner what happens next with the version that this machine has just published.
pub fn outlook(history: &History) -> String {
    match history.stop() {
        Some(stop) => format!("the machines take its SSH keys, and the rest stays stopped: {}", stop.text()),
        None if history.pending().is_some() => "the machines take it: see 'node-agent nodes'".to_owned(),
        None => "the other machines follow one at a time: see 'node-agent nodes'".to_owned(),
    }
}

impl Draft {
    /// Checks a file, and makes its statement. The statement supersedes the concurrent versions in `view`.
    ///
    /// # Errors
    /// The cause and the remedy.
    pub fn new(
        content: &[u8],
        history: &History,
        state: &State,
        view: &View,
        cluster: &Cluster,
    ) -> base::Result<Draft> {
        let mistakes = shared_config::mistakes(content);
        if !mistakes.is_empty() {
            return Err(joined(&mistakes).into());
        }

        if history.head().is_none()
            && let Some(key) = common_values::changed_too_early(state.confirmed(), content)
        {
            base::bail!(
                "the first version takes {key} over from the machines' node.yaml, and cannot change it yet; save and \
                 confirm it as it was, and change it in a second version"
            );
        }

        let file = config::encoding::decode_lossy(content).0.to_string();
        let merged = Layer::new(&file)
            .below(state.confirmed())
            .map_err(|mistakes| format!("with this machine's node.yaml: {}", joined(&mistakes)))?;

        // Only the owner's trial on this machine can show a lockout: the other machines keep a version as long as they
        // still reach their peers.
        let closes_ssh = |content: &[u8]| NodeYaml::parse(content).firewall.closes_ssh();
        if closes_ssh(content) && !closes_ssh(&merged) && !closes_ssh(&current_file(history, state)) {
            base::bail!(
                "it closes port 22, which this machine cannot try, because its node.yaml overrides the \
                        firewall; add 22 to firewall.allow, or use a machine that follows cluster.yaml"
            );
        }

        let file_signers = signers_of(content);
        let ed25519_count = only_ed25519(&file_signers).len();
        if ed25519_count > MAX_SIGNERS {
            base::bail!("it has more than {MAX_SIGNERS} keys of the type ed25519; remove some");
        }

        let signers: BTreeSet<Key> = history.trusted(state.confirmed()).intersection(&file_signers).copied().collect();
        if signers.is_empty() {
            base::bail!(
                "it keeps no SSH key that may log in now, so none could sign it; add the new key first, \
                        and remove the old one in a second version"
            );
        }

        // A machine that has never had the cluster's file must not replace it with its own, nearly empty one.
        let has_version = history.head().is_some() && !history.has_moved(cluster);
        if !has_version && inherited::version(state.confirmed()).is_some() {
            base::bail!(
                "this machine has not got the cluster.yaml of its invitation yet; use a machine that has it, or, if none \
                 is left, delete {}.{} with 'node-agent config edit'",
                inherited::KEY,
                inherited::VERSION
            );
        }

        // The versions that this one supersedes, each with its distance from the newest version of its branch.
        let mut concurrent = Vec::new();
        let mut untrusted = Vec::new();
        for rival in &view.rivals {
            match &rival.refusal {
                Refusal::Concurrent { removed, branch } => match removed.intersection(&file_signers).next() {
                    Some(key) => {
                        let version = &rival.version;
                        let key = ssh_format::name_of_key(&key.0);
                        base::bail!("the concurrent version {version} has removed {key}; remove it here, too");
                    }
                    None => concurrent.extend(branch.iter().enumerate()),
                },
                Refusal::Untrusted { branch } if has_version => untrusted.extend(branch.iter().enumerate()),
                _ => {}
            }
        }

        // If not all fit into the statement, the newest versions of the branches come first: they are the ones that the
        // peers have now.
        concurrent.sort();
        untrusted.sort();
        // The signers of other kinds share the limit with the superseded versions.
        let room = MAX_ENDED - (file_signers.len() - ed25519_count);
        let file_digest = digest_of(&file);
        let mut ended = BTreeSet::new();
        for (_, digest) in concurrent.into_iter().chain(untrusted) {
            // A digest that begins with the key tag is left out, because it would be read as a key.
            if ended.len() < room && !digest.0.starts_with(key_tag(&file_digest)) {
                ended.insert(*digest);
            }
        }

        let head = history.head();
        let cluster_id = match head {
            Some(head) if has_version => &head.statement.cluster,
            _ => &cluster.id,
        };
        let statement = Statement {
            cluster: cluster_id.clone(),
            serial: head.map_or(1, |head| head.statement.serial.saturating_add(1)),
            parent: head.map(Link::digest),
            ends: ended,
            signers: file_signers,
            file: file_digest,
        };

        let shared = Difference::between(&current_file(history, state), content);
        let own = Difference::between(&state.effective_with(state.confirmed()), &merged);
        // Other machines may have other keys, or a concurrent version, and so change more than this one.
        let is_risky = shared.can_cut_off || own.can_cut_off || head.is_none() || !statement.ends.is_empty();
        let procedure = if is_risky { Procedure::Try } else { Procedure::Store };
        let overridden = overridden_keys(&current_file(history, state), content, &merged);
        Ok(Draft { file, statement, signers, shared, own, overridden, procedure })
    }

    /// What the owner must know before signing if the newest version has failed, or may still fail.
    pub fn warning(&self, history: &History, view: &View) -> Option<String> {
        let serial = history.head()?.statement.serial;
        let newest = &history.chain().file;
        if let Some(stop) = history.stop() {
            return stop.warning(newest, &self.file);
        }

        let mut undecided = view.undecided.clone();
        if history.pending().is_some() {
            undecided.insert(0, "this machine".to_owned());
        }
        let machines = listed(undecided.into_iter())?;

        let consequence = if self.file != *newest && tried_keys(newest.as_bytes(), self.file.as_bytes()).is_empty() {
            "only the SSH keys of this file are sure to take effect"
        } else {
            "one machine may try the values that this file keeps a second time"
        };
        Some(format!("version {serial} has no result from {machines} yet; if it fails, {consequence}"))
    }

    /// Publishes the signed version, or begins its trial, which ends at `deadline`. Afterwards the caller stores
    /// `history`, and then `state`.
    ///
    /// # Errors
    /// The cause and the remedy.
    pub fn submit(
        &self,
        link: Link,
        history: &mut History,
        state: &mut State,
        cluster: &Cluster,
        deadline: Time,
    ) -> base::Result<()> {
        if link.statement != self.statement || !link.is_authentic() {
            base::bail!("its signature is for another file, or an earlier state of the cluster; sign it again");
        }
        if !self.signers.contains(&link.signer) {
            let key = ssh_format::name_of_key(&link.signer.0);
            base::bail!("{key} may not log in here, or is not in the file; sign with a key that is both");
        }

        let accepted = with_own(history, &link, &self.file, state, cluster)?;
        match self.procedure {
            Procedure::Store => *history = accepted,
            Procedure::Try => {
                let trial = SharedTrial { link, layer: Layer::new(&self.file), proof: Proof::Owner };
                state.begin_shared_trial(trial, deadline);

                // If the version is stopped, the trial has only its SSH keys. But a machine with an older image ignores
                // the stop and takes everything, so the owner still has to try a new firewall or password.
                let changed = changed_keys(history.chain().file.as_bytes(), self.file.as_bytes());
                let needs_trial = changed.iter().any(|key| key.starts_with("firewall") || key.starts_with("login"));
                if accepted.stop().is_some() && !needs_trial {
                    state.try_only_keys();
                }
            }
        }
        Ok(())
    }
}

/// Keeps and publishes the version on trial, after [`State::confirm`] has allowed that. Afterwards the caller stores
/// `history`, and then `state`.
///
/// # Errors
/// The cause and the remedy.
pub fn confirm(history: &mut History, state: &mut State, cluster: &Cluster) -> base::Result<()> {
    let SharedTrial { link, layer, .. } = state.shared_trial().cloned().ok_or("no cluster.yaml is on trial")?;
    *history = with_own(history, &link, &layer.file, state, cluster)?;

    // The owner's trial has not changed k3s. A version that concerns k3s stays pending, and this machine tries that
    // part in its turn.
    let whole = shared_config::effective(state.confirmed(), Some(&layer));
    if history.stop().is_some() {
        state.stored_shared(state.shared().cloned());
    } else if Difference::between(state.effective(), &whole).restarts_k3s() {
        history.keep_part(link, layer.with_k3s_of(state.shared()));
        state.stored_shared(history.layer().cloned());
    } else {
        history.keep(link, layer.clone());
        state.stored_shared(Some(layer));
    }
    state.follow_keys(history);
    Ok(())
}

/// The history with a version that this machine has made. The version is validated like one from a peer.
fn with_own(history: &History, link: &Link, file: &str, state: &State, cluster: &Cluster) -> base::Result<History> {
    let mut changed = history.clone();
    match changed.accept_since(None, history.extended(link, file), cluster, state.confirmed()) {
        Ok(()) => Ok(changed),
        Err(_) => Err("another version has arrived meanwhile; repeat 'node-agent config edit --all'".into()),
    }
}
