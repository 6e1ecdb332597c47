//! Performs the membership actions of a simulated agent, as `src/cluster-node/agent/membership` does, and passes
//! commands to that agent.

use clusteros_init::cluster::membership::{Action, Command, Event, Reply};
use clusteros_init::cluster::reconciler::{self, socket};

use super::agent::GOSSIP_PORT;
use super::client::Purpose;
use super::cluster::Cluster;
use super::journal::JournalEntry;

impl Cluster {
    /// Performs an action of the agent `at`. Returns its answer if that is due at once.
    pub(super) fn perform_membership(&mut self, at: usize, action: Action) -> Option<Event> {
        if let Some(answer) = self.regress_action(at, &action) {
            return Some(answer);
        }
        let agent = &mut self.agents[at];
        let host = &mut self.world.hosts[at];
        match action {
            Action::Store(_) if agent.disk.is_older => return Some(Event::Stored(Ok(()))),
            _ if agent.disk.is_older => {}
            Action::Log(_, text) => self.add_to_journal(|| JournalEntry::Log(at, text)),
            Action::Store(stored) => {
                if !host.try_write() {
                    return Some(Event::Stored(Err("no space left on device".into())));
                }
                agent.disk.stored = Some((*stored).clone());
                self.add_to_journal(|| JournalEntry::Wrote(at, stored));
                return Some(Event::Stored(Ok(())));
            }
            Action::StoreExpelled(all) => {
                if host.try_write() {
                    agent.disk.expelled = all;
                    agent.files_changed = true;
                }
            }
            Action::Send(ticket, to, bytes) => self.send(at, ticket, to, bytes),
            Action::Respond(_, bytes) => agent.response = Some(bytes),
            Action::Resolve(target) => {
                let addresses = Vec::from_iter(socket(&target, GOSSIP_PORT));
                return Some(Event::Resolved(target, addresses));
            }
            Action::Reply(_, reply) => agent.reply = Some(*reply),
            Action::SetKey(step, key) => {
                let key = key.text();
                let word = step.word();
                self.call(at, Purpose::SetKey(step), "own-key", &mut [("Key", &key.as_str()), ("Step", &word)]);
            }
            Action::Broadcast(step, key) => self.broadcast(at, Purpose::Broadcast, step, &key),
            Action::Join(address) => self.join(at, address.to_string()),
            Action::MarkLeft(name) => {
                self.call(at, Purpose::Other, "force-leave", &mut [("Node", &name.as_str()), ("Prune", &false)]);
            }
            Action::Forget(name) => self.forget(at, &name),
        }
        None
    }

    /// Gives a command to the agent `at`. `None` if it does not run, or ends before its reply.
    pub fn command(&mut self, at: usize, command: Command) -> Option<Reply> {
        self.agents[at].commanded_run = Some(self.agents[at].run);
        let keys = self.read_keys(at);
        self.handle(at, keys);
        self.handle(at, reconciler::Event::Membership(Event::Command(0, command)));
        self.agents[at].reply.take()
    }
}
