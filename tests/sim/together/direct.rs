//! Carries direct requests and their responses from agent to agent, with delay, loss and partitions.

use std::net::SocketAddr;
use std::time::Duration;

use clusteros_init::base::rng::Rng;
use clusteros_init::cluster::membership::{Event, NoResponse, Ticket};
use clusteros_init::cluster::reconciler;
use clusteros_init::mesh::sealed;
use clusteros_init::units::unit::Time;

use super::cluster::Cluster;
use super::journal::{JournalEntry, expelled_by, open};
use kit::gossip_world::address;

/// The timeouts of the program for a connection, and for the response.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(3_500);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum delay of a message.
const MAX_DELAY: Duration = Duration::from_millis(200);

/// A request or a response in flight.
pub struct InFlight {
    due: Time,
    /// The machine that has sent the request.
    from: usize,
    /// The run of that machine's agent. A restarted agent does not get the response.
    run: u64,
    ticket: Ticket,
    leg: Leg,
}

/// The stage that an exchange has reached.
enum Leg {
    Request(SocketAddr, Vec<u8>),
    /// The machine that has responded, and its response.
    Response(usize, Vec<u8>),
    Timeout(NoResponse),
}

impl Cluster {
    /// Sends a direct request of the agent `from`.
    pub(super) fn send(&mut self, from: usize, ticket: Ticket, to: SocketAddr, bytes: Vec<u8>) {
        let due = self.world.now + MAX_DELAY.mul_f64(self.rng.fraction());
        let run = self.agents[from].run;
        self.add_to_journal(|| JournalEntry::Direct(bytes.clone()));
        self.in_flight.push(InFlight { due, from, run, ticket, leg: Leg::Request(to, bytes) });
    }

    /// Delivers the requests and responses that are due.
    pub(super) fn deliver(&mut self) {
        let now = self.world.now;
        let mut due: Vec<InFlight> = self.in_flight.extract_if(.., |flight| flight.due <= now).collect();
        due.sort_by_key(|flight| flight.due);
        for InFlight { from, run, ticket, leg, .. } in due {
            let response = |result| reconciler::Event::Membership(Event::Response(ticket, result));
            let (delay, leg) = match leg {
                Leg::Request(to, bytes) => self.serve(from, to, bytes),
                Leg::Response(responder, _) if !self.passes(from, responder) => {
                    (RESPONSE_TIMEOUT, Leg::Timeout(NoResponse::NoAgent))
                }
                Leg::Response(responder, bytes) => {
                    let bytes = self.receive(responder, from, bytes);
                    self.answer(from, run, response(Ok(bytes)));
                    continue;
                }
                Leg::Timeout(silence) => {
                    self.answer(from, run, response(Err(silence)));
                    continue;
                }
            };
            self.in_flight.push(InFlight { due: now + delay, from, run, ticket, leg });
        }
    }

    /// Passes a request to the agent at `to`. Returns what its sender gets, and after which time.
    fn serve(&mut self, from: usize, to: SocketAddr, bytes: Vec<u8>) -> (Duration, Leg) {
        let listens = |at: &usize| address(*at) == to && self.world.hosts[*at].node.is_some();
        let is_open = !self.world.nat_drops(address(from), to);
        let listener = (0..self.agents.len()).find(listens);
        let at = match listener {
            Some(at) if is_open && self.passes(from, at) => at,
            _ => return (CONNECT_TIMEOUT, Leg::Timeout(NoResponse::Unreachable)),
        };
        let bytes = self.receive(from, at, bytes);

        self.handle(at, reconciler::Event::Membership(Event::Request(0, bytes)));
        let response = self.agents[at].response.take();
        if let Some(bytes) = &response {
            self.add_to_journal(|| JournalEntry::Direct(bytes.clone()));
        }
        let leg = response.map_or(Leg::Timeout(NoResponse::NoAgent), |bytes| Leg::Response(at, bytes));
        (MAX_DELAY.mul_f64(self.rng.fraction()), leg)
    }

    /// The message as the agent `at` receives it. A thief may have edited it: as the receiver it removes the statements
    /// of its own expulsion, and as the sender it falsely reports that it holds the old key.
    fn receive(&mut self, from: usize, at: usize, message: Vec<u8>) -> Vec<u8> {
        self.regress_message(at, &message);
        let agent = &self.agents[at];
        let ignored = agent.ignores.as_deref();
        let stalls = self.agents[from].stalls;
        if ignored.is_none() && !stalls {
            return message;
        }
        let Some(mut content) = open(&agent.disk.own.identity, &message) else { return message };

        let statements = content["statements"].as_array_mut().expect("a list");
        statements.retain(|statement| expelled_by(statement).all(|node| Some(node) != ignored));
        if stalls && content["report"].is_object() {
            content["report"]["holding"] = true.into();
        }

        // Seals the edited content again, as its sender would.
        let kind = &message[..1];
        let mut salt = [0; 32];
        self.rng.fill(&mut salt);
        let text = [kind, content.to_string().as_bytes()].concat();
        [kind, &sealed::seal(&self.agents[from].disk.own.identity, agent.key, &salt, &text).expect("a good key")]
            .concat()
    }

    /// Whether a message between the two machines arrives.
    fn passes(&mut self, one: usize, other: usize) -> bool {
        self.world.hosts[one].side == self.world.hosts[other].side && self.rng.below(100) >= self.world.loss
    }
}
