//! The channel by which the membership tasks reach the reconciler.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::{mpsc, oneshot};

use cluster::membership::{Action, Event, Ticket};
use cluster::reconciler;

/// The channel from a task to the reconciler, and for the reply.
#[derive(Clone)]
pub(crate) struct Mailbox {
    pub(crate) events: mpsc::Sender<reconciler::Event>,
    pub(crate) last_ticket: Arc<AtomicU64>,
    /// The tasks that wait for a reply, by the ticket of their request.
    pub(crate) waiting: Arc<Mutex<BTreeMap<Ticket, oneshot::Sender<Action>>>>,
}

impl Mailbox {
    pub(crate) async fn post(&self, event: Event) {
        drop(self.events.send(reconciler::Event::Membership(event)).await);
    }

    /// Sends an event with a new ticket, and waits for the action with that ticket; `None` if the reconciler is gone.
    pub(crate) async fn ask(&self, event: impl FnOnce(Ticket) -> Event) -> Option<Action> {
        let ticket = self.last_ticket.fetch_add(1, Ordering::Relaxed);
        let (sender, answer) = oneshot::channel();
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner).insert(ticket, sender);
        self.post(event(ticket)).await;
        tokio::select! {
            answer = answer => answer.ok(),
            () = self.closed() => None,
        }
    }

    pub(crate) fn answer(&self, ticket: Ticket, action: Action) {
        if let Some(sender) = self.waiting.lock().unwrap_or_else(PoisonError::into_inner).remove(&ticket) {
            drop(sender.send(action));
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.events.is_closed()
    }

    pub(crate) async fn closed(&self) {
        self.events.closed().await;
    }
}
