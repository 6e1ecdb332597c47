//! Collects the reasons why this node cannot communicate with others. `node-agent status` shows them, so that an
//! operator need not search gossip's log.

pub(crate) mod closed_ports;
pub(crate) mod nat_advice;
mod reasons;

use tokio::sync::watch;
use tokio::time::sleep;

use crate::gossip_client::{MAX_RECONNECT_DELAY, Own};
use node::clock;
use node::rpc::Problems;
pub use reasons::{REASON_LIFETIME_SECS, Reason, ReasonKind, Reasons, cause_text};

/// Follows gossip's problems, also after each restart of gossip, until `reasons` has no receiver any more.
pub async fn follow(own: Own, reasons: watch::Sender<Reasons>) {
    while !reasons.is_closed() {
        if let Ok(mut subscription) = Problems::subscribe(&own.rpc, &own.password).await {
            while let Ok(problems) = subscription.receive().await {
                for problem in problems {
                    reasons.send_if_modified(|reasons| reasons.add(&problem, clock::since_boot()));
                    closed_ports::follow(&problem, &reasons);
                }
            }
        }
        sleep(MAX_RECONNECT_DELAY).await;
    }
}
