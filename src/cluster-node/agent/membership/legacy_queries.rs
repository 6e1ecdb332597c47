//! The queries through which nodes of version 0.1.0b expel a node, and compare their lists of expelled identities.

use std::time::Duration;

use log::warn;
use tokio::time::sleep;

use super::direct::RECONNECT_DELAY;
use super::mailbox::Mailbox;
use crate::gossip_client::Own;
use base::Context;
use base::text::printable;
use cluster::membership::{Action, Event};
use mesh::{Expelled, expelled};
use node::Paths;
use node::rpc::{Client, Error};
use node::state::expelled::Reader;

/// Name of the query that carries a sealed order for one node.
const ORDER_QUERY: &str = "clusteros-expel";
/// Name of the query for the identities that a node refuses. Its payload is the last id of the previous page.
const LIST_QUERY: &str = "clusteros-expelled";
/// The answer of a node that has obeyed an order.
const DONE: &str = "done";

/// Size limit of an answer in bytes: Serf allows 1,024, including its own fields.
const MAX_ANSWER_BYTES: usize = 800;
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// Sends a sealed order to the node `name`. The error is the cause; `None` if no answer came.
pub(super) async fn order(own: &Own, name: &str, sealed: &[u8]) -> Result<(), Option<String>> {
    let asked =
        async { Client::connect(&own.rpc, &own.password).await?.query(ORDER_QUERY, sealed, name, QUERY_TIMEOUT).await };
    match asked.await.map_err(|error| Some(error.to_string()))? {
        Some(answer) if answer == DONE.as_bytes() => Ok(()),
        Some(cause) => Err(Some(printable(&String::from_utf8_lossy(&cause)))),
        None => Err(None),
    }
}

/// Fetches the identities that the node `name` refuses, page by page; `None` if it does not answer.
pub(super) async fn list(own: &Own, name: &str) -> Option<Expelled> {
    let mut all = Expelled::default();
    let mut last = String::new();
    for _ in 0..expelled::MAX_ENTRIES {
        let mut client = Client::connect(&own.rpc, &own.password).await.ok()?;
        let page = client.query(LIST_QUERY, last.as_bytes(), name, QUERY_TIMEOUT).await.ok()??;
        let page = Expelled::parse(&String::from_utf8_lossy(&page)).0.into_vec();
        let Some(end) = page.last() else { break };
        last = end.node_id.to_string();
        for one in page {
            all.add(one);
        }
    }
    Some(all)
}

/// Answers the queries of older nodes. Reconnects whenever gossip restarts, and returns when the reconciler is gone.
pub(super) async fn serve(paths: Paths, own: Own, mailbox: Mailbox) {
    while !mailbox.is_closed() {
        if let Ok(client) = Client::connect(&own.rpc, &own.password).await {
            drop(listen(client, &paths, &own, &mailbox).await);
        }
        sleep(RECONNECT_DELAY * 4).await;
    }
}

async fn listen(mut client: Client, paths: &Paths, own: &Own, mailbox: &Mailbox) -> Result<(), Error> {
    client.offer(&[ORDER_QUERY, LIST_QUERY]).await?;
    loop {
        let question = tokio::select! {
            question = client.question() => question?,
            () = mailbox.closed() => return Ok(()),
        };

        let answer = if question.name == LIST_QUERY {
            let expelled = Reader::new(paths).read().unwrap_or_default();
            let last_id = String::from_utf8_lossy(&question.payload);
            expelled.page(&last_id, MAX_ANSWER_BYTES)
        } else {
            match obey(own, mailbox, question.payload).await {
                Ok(()) => DONE.to_owned(),
                Err(cause) => {
                    warn!("unable to take an order to expel a node: {cause}; nothing was changed");
                    // A character takes up to four bytes.
                    cause.to_string().chars().take(MAX_ANSWER_BYTES / 4).collect()
                }
            }
        };

        client.respond(question.id, answer.as_bytes()).await?;
    }
}

async fn obey(own: &Own, mailbox: &Mailbox, sealed: Vec<u8>) -> base::Result<()> {
    let Some(Action::AnswerOrder(_, verdict)) = mailbox.ask(|ticket| Event::Order(ticket, sealed)).await else {
        return Err("node-agent is ending".into());
    };
    let Some((step, key)) = verdict? else { return Ok(()) };
    // The key is set over a new connection. A `serf agent` closes the connection at this request, and the answer to the
    // order must still be sent on the first connection.
    let done = async { Client::connect(&own.rpc, &own.password).await?.own_key(step.word(), &key.text()).await };
    done.await.context("its gossip does not take the key")
}
