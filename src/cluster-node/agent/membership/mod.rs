//! Performs the actions of [`Membership`](cluster::membership::Membership), and feeds it the requests of other
//! nodes and of the operator.

pub mod control;
pub(crate) mod direct;
pub(crate) mod key_answer;
mod mailbox;
mod unsigned_keys;

use std::sync::Arc;

use log::{log, warn};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::gossip_client::{self, Own};
use base::Context;
use cluster::membership::{Action, Event, Generator, KeySet, KeyUse, Secret, Setup, Stored};
use cluster::{KeyStep, reconciler};
pub(super) use direct::resolve;
use mailbox::Mailbox;
use mesh::keyring::Fingerprint;
use mesh::thefts::Thefts;
use node::files::writer;
use node::rpc::{Client, Error};
use node::state::{expelled, membership_file, node_restore, serf_config, stored, thefts};
use node::{Failure, Node, Paths, random};

/// Loads the initial state of this node's membership state machine.
pub(super) fn setup(paths: &Paths, node: &Node) -> Result<Setup, Failure> {
    let Some(primary) = node.keyring.keys().find_map(Secret::new) else {
        let cause = serf_config::gossip_key(&node.config).err().map(String::from).unwrap_or_default();
        return Err(Failure::configuration(format!("unable to start: {cause}")));
    };

    let previous = membership_file::read(&paths.previous_membership());
    let loaded = membership_file::load(&paths.membership(), &primary)?;
    let mut stored = match loaded.or_else(|| lost_state(paths, &primary)) {
        Some(stored) => stored,
        // A new state depends on the previous membership, so that file must be readable here.
        None => match &previous {
            Ok(Some(previous)) => Stored::arriving(primary.clone(), &previous.ledger()),
            Ok(None) => Stored::new(primary.clone()),
            Err(failure) => return Err(failure.clone()),
        },
    };

    if let Ok(Some(previous)) = previous {
        stored.recall_previous(previous);
    }
    unsigned_keys::recall(paths, node, &primary, &mut stored)?;

    stored.thefts = thefts::read(paths);
    stored.thefts.merge(restored_thefts(paths).unwrap_or_default());

    let configured = configured_keys(node);

    // A test draw: a kernel that gives no random bytes is reported here, since a later draw cannot return an error.
    random(&mut [0; 32])?;
    let identity = Arc::clone(&node.identity);
    let name = node.name.clone();
    let port = node.config.discovery.bind_port;
    Ok(Setup {
        identity,
        name,
        port,
        stored,
        configured,
        ephemeral: node.config.roles.is_ephemeral(),
        // The agent must not continue with a predictable key. PID 1 restarts it, and the test draw names the cause.
        generator: Generator::new(|bytes| random(bytes).unwrap_or_else(|_| std::process::abort())),
    })
}

/// The state of a node whose membership.json is missing, although it has seen other members.
fn lost_state(paths: &Paths, primary: &Secret) -> Option<Stored> {
    let stored = stored::LAST_SEEN.intact(paths)?.lost_state(primary)?;
    warn!("{} is missing; this node fetches the lost statements from the others", paths.membership().display());
    Some(stored)
}

/// The thefts in the backup that is being restored. No other member may be left to report them.
fn restored_thefts(paths: &Paths) -> Option<Thefts> {
    node_restore::unfinished(paths)?;
    serde_json::from_slice(&std::fs::read(node_restore::saved(paths, thefts::NAME)).ok()?).ok()
}

/// Stores the state. The thefts come first, so that no stored expulsion lacks its theft.
fn store(paths: &Paths, stored: &Stored) -> base::Result<()> {
    let path = thefts::FILE.path(paths);
    thefts::write(paths, &stored.thefts).with_context(|| format!("unable to write {}", path.display()))?;
    membership_file::write(paths, stored)
}

/// The fingerprints of the keys in the configuration.
fn configured_keys(node: &Node) -> Vec<Fingerprint> {
    // A key that `init` has yet to apply is left out, because it would be mistaken for an earlier key of the cluster.
    if node.has_waiting_key() {
        return Vec::new();
    }

    // `discovery.encrypt_key` overrides the key of `auth_key`. The overridden key counts too, because it applies again
    // if node.yaml is lost.
    let overridden = node.config.cluster.auth_key.as_ref().map(|key| key.gossip_key());
    let keys = serf_config::gossip_key(&node.config).into_iter().chain(overridden);
    keys.filter_map(|key| Some(Secret::new(&key)?.fingerprint())).collect()
}

/// The files and tasks with which the actions are performed.
pub(super) struct Performer {
    paths: Paths,
    own: Own,
    mailbox: Mailbox,
    /// Whether membership.json existed when it was last written or checked.
    is_stored: bool,
}

impl Performer {
    /// Starts the tasks that serve requests. They end when `events` is closed.
    pub(super) fn start(
        paths: &Paths,
        own: Own,
        events: mpsc::Sender<reconciler::Event>,
        other_handler: direct::Handler,
    ) -> Performer {
        let mailbox = Mailbox { events, last_ticket: Arc::default(), waiting: Arc::default() };
        tokio::spawn(direct::serve(own.clone(), mailbox.clone(), other_handler));
        tokio::spawn(control::serve(paths.clone(), own.clone(), mailbox.clone()));
        Performer { paths: paths.clone(), own, mailbox, is_stored: paths.membership().exists() }
    }

    /// Whether `node-agent init` has set membership.json aside since the last call.
    pub(super) fn was_reset(&mut self) -> bool {
        let exists = self.paths.membership().try_exists();
        self.is_stored |= matches!(exists, Ok(true));
        let is_gone = self.is_stored && matches!(exists, Ok(false));
        if !is_gone {
            return false;
        }

        self.is_stored = false;
        self.paths.previous_membership().exists()
    }

    /// Resolves `target`. The state machine then asks that host whether this node's key is superseded.
    pub(super) fn resolve(&self, target: String) {
        self.spawn(move |own| async move {
            Some(Event::Resolved(target.clone(), direct::resolve(&target, own.port).await))
        });
    }

    /// Performs an action. Returns the resulting event if it is available at once; otherwise the event arrives through
    /// the channel.
    pub(super) fn perform(&mut self, action: Action) -> Option<Event> {
        match action {
            Action::Log(level, text) => log!(level, "{text}"),
            Action::Store(stored) => return Some(self.store(stored)),
            Action::StoreExpelled(all) => {
                let paths = self.paths.clone();
                writer::write(paths.expelled(), move || {
                    expelled::write(&paths, &all).map_err(|error| {
                        let path = paths.expelled();
                        format!("unable to write {}: {error}; membership.json has the same expulsions", path.display())
                    })
                });
            }
            Action::Send(ticket, address, bytes) => {
                self.spawn(move |_| async move { Some(Event::Response(ticket, direct::send(address, &bytes).await)) });
            }
            Action::Resolve(target) => self.resolve(target),
            Action::Respond(ticket, _) | Action::Reply(ticket, _) => self.mailbox.answer(ticket, action),
            Action::SetKey(step, key) => {
                let path = self.paths.keyring();
                self.spawn(move |own| async move { Some(Event::KeySet(set_key(&own, step, &key, &path).await)) });
            }
            Action::Broadcast(step, key) => {
                self.spawn(move |own| async move { Some(Event::Broadcast(broadcast(&own, step, &key).await)) })
            }
            Action::Join(address) => {
                tokio::spawn(gossip_client::join(
                    self.own.clone(),
                    vec![address.to_string()],
                    self.mailbox.events.clone(),
                ));
            }
            Action::MarkLeft(name) => self.spawn(move |own| async move {
                // If this fails, the other nodes forget the member an hour later.
                drop(Client::connect(&own.rpc, &own.password).await.ok()?.mark_left(&name).await);
                None
            }),
            Action::Forget(name) => self.spawn(move |own| async move {
                // If this fails, gossip forgets the member after a day.
                drop(Client::connect(&own.rpc, &own.password).await.ok()?.forget(&name).await);
                None
            }),
        }
        None
    }

    fn store(&mut self, stored: Box<Stored>) -> Event {
        let (sender, mut result) = oneshot::channel();
        let paths = self.paths.clone();
        writer::write(paths.membership(), move || {
            // The state machine logs a failure.
            drop(sender.send(store(&paths, &stored)));
            Ok(())
        });

        let Ok(written) = result.try_recv() else {
            self.spawn(|_| async move { result.await.ok().map(Event::Stored) });
            return Event::StoreDelayed;
        };
        self.is_stored |= written.is_ok();
        Event::Stored(written)
    }

    /// Runs a task, and passes its event to the reconciler.
    fn spawn<F: Future<Output = Option<Event>> + Send + 'static>(&self, task: impl FnOnce(Own) -> F) {
        let task = task(self.own.clone());
        let mailbox = self.mailbox.clone();
        tokio::spawn(async move {
            if let Some(event) = task.await {
                mailbox.post(event).await;
            }
        });
    }
}

async fn set_key(own: &Own, step: KeyUse, key: &Secret, keyring: &std::path::Path) -> KeySet {
    // The key is put to use by a request of its own, whose answer does not wait for the disk.
    let switch = async {
        let mut client = Client::connect(&own.rpc, &own.password).await?;
        client.own_key(KeyUse::SwitchUnsaved.word(), &key.text()).await.map(|()| client)
    };
    let mut client = match switch.await {
        Ok(_) if step == KeyUse::SwitchUnsaved => return KeySet::Done,
        Ok(client) => client,
        Err(error) => return KeySet::Failed(error.to_string()),
    };

    match timeout(writer::MAX_WAIT, client.own_key(step.word(), &key.text())).await {
        Ok(Ok(())) => KeySet::Done,
        Ok(Err(error @ Error::Rejected(_))) => {
            KeySet::Unsaved(format!("unable to write {}: {error}", keyring.display()))
        }
        Ok(Err(error)) => KeySet::Failed(error.to_string()),
        Err(_) => KeySet::Delayed,
    }
}

async fn broadcast(own: &Own, step: KeyStep, key: &Secret) -> base::Result<()> {
    let asked = async { Client::connect(&own.rpc, &own.password).await?.keys(Some(step), &key.text()).await };
    let answer = asked.await.map_err(base::Error::new)?;
    key_answer::all_done(&answer).map(drop)
}
