//! Sends direct requests to gossip's port on other nodes, and serves those that this node's gossip forwards.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{sleep, timeout};

use super::mailbox::Mailbox;
use crate::gossip_client::Own;
use cluster::membership::{Action, Event, NoResponse};
use cluster::reconciler::socket;
use gossip::wire::stream::{direct, direct_payload};
use node::rpc::{Client, Error};

/// Timeout for a connection. TCP retransmits the SYN after one and after three seconds.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(3_500);
/// Timeout for the response. The other gossip closes the connection after this time.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before reconnecting to gossip.
pub(super) const RECONNECT_DELAY: Duration = Duration::from_millis(250);

/// Answers the direct requests that are not about membership, and returns `None` for any other.
pub(crate) type Handler = Box<dyn FnMut(&[u8]) -> Option<Vec<u8>> + Send>;

/// Sends a request, and waits for the response.
pub(crate) async fn send(address: SocketAddr, request: &[u8]) -> Result<Vec<u8>, NoResponse> {
    let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    let Ok(Ok(stream)) = connected else { return Err(NoResponse::Unreachable) };

    match timeout(RESPONSE_TIMEOUT, exchange(stream, request)).await {
        Ok(Some(response)) => Ok(response),
        _ => Err(NoResponse::NoAgent),
    }
}

/// Writes the request, and reads until the response is complete; `None` if it is invalid, or the connection ends.
async fn exchange(mut stream: TcpStream, request: &[u8]) -> Option<Vec<u8>> {
    stream.write_all(&direct(request)).await.ok()?;

    let mut bytes = Vec::new();
    while stream.read_buf(&mut bytes).await.ok()? > 0 {
        if let Some(response) = direct_payload(&bytes).ok()? {
            return Some(response.to_vec());
        }
    }
    None
}

/// The addresses of a target to join. `port` is that of a target without one.
pub async fn resolve(target: &str, port: u16) -> Vec<SocketAddr> {
    if let Some(address) = socket(target, port) {
        return vec![address];
    }
    let found = if target.contains(':') {
        lookup_host(target).await.map(Vec::from_iter)
    } else {
        lookup_host((target, port)).await.map(Vec::from_iter)
    };
    found.unwrap_or_default()
}

/// Passes the direct requests for this node to the reconciler, and its responses back. Reconnects whenever gossip
/// restarts, and returns when the reconciler is gone.
pub(super) async fn serve(own: Own, mailbox: Mailbox, mut other_handler: Handler) {
    while !mailbox.is_closed() {
        if let Ok(client) = Client::connect(&own.rpc, &own.password).await {
            // The task that follows the members logs why a connection has ended.
            drop(listen(client, &own, &mailbox, &mut other_handler).await);
        }
        sleep(RECONNECT_DELAY).await;
    }
}

async fn listen(mut client: Client, own: &Own, mailbox: &Mailbox, other_handler: &mut Handler) -> Result<(), Error> {
    let subscribed = client.take_direct_requests().await;
    if subscribed.as_ref().is_err_and(Error::is_unsupported) {
        mailbox.post(Event::Direct(false)).await;
        // This gossip will never support the request. An idle connection detects when it exits.
        return Client::connect(&own.rpc, &own.password).await?.next_event().await;
    }

    subscribed?;
    mailbox.post(Event::Direct(true)).await;
    loop {
        let question = tokio::select! {
            question = client.question() => question?,
            () = mailbox.closed() => return Ok(()),
        };

        if let Some(response) = other_handler(&question.payload) {
            client.respond(question.id, &response).await?;
        } else if let Some(Action::Respond(_, response)) =
            mailbox.ask(|ticket| Event::Request(ticket, question.payload)).await
        {
            client.respond(question.id, &response).await?;
        }
    }
}
