//! Collects the reasons why this node cannot communicate with others. `node-agent status` shows them, so that an
//! operator need not search gossip's log.

pub(crate) mod closed_ports;
pub(crate) mod host_firewall;
pub(crate) mod isolation;
mod namesake;
pub(crate) mod nat_advice;
mod reasons;

use tokio::sync::watch;
use tokio::time::sleep;

use crate::gossip_client::{MAX_RECONNECT_DELAY, Own};
use gossip::problem::Problem;
use isolation::Declarations;
use mesh::NodeId;
use namesake::Namesake;
use node::clock;
use node::rpc::Problems;
pub use reasons::{REASON_LIFETIME, Reason, ReasonKind, Reasons, cause_text};

/// Follows gossip's problems, also after each restart of gossip, until `reasons` has no receiver any more.
pub async fn follow(own: Own, id: NodeId, reasons: watch::Sender<Reasons>) {
    let mut namesake = Namesake::new(id, clock::unix_time());
    while !reasons.is_closed() {
        if let Ok(mut subscription) = Problems::subscribe(&own.rpc, &own.password).await {
            // Gossip has restarted, so the other nodes were right to declare this node failed. The count starts again.
            reasons.send_if_modified(|reasons| {
                let had_declarations = reasons.declarations != Declarations::default();
                reasons.declarations = Declarations::default();
                had_declarations
            });
            while let Ok(problems) = subscription.receive().await {
                for problem in problems {
                    reasons.send_if_modified(|reasons| reasons.add(&problem, clock::uptime()));
                    closed_ports::start_test(&problem, &reasons);
                    if let Problem::OtherTags(tags) = &problem
                        && let Some(reason) = namesake.check(&own.name, tags, clock::unix_time())
                    {
                        let is_new =
                            reasons.send_if_modified(|reasons| reasons.insert(reason.clone(), clock::uptime()));
                        if is_new {
                            log::warn!("{}", reason.text);
                        }
                    }
                }
            }
        }
        sleep(MAX_RECONNECT_DELAY).await;
    }
}
