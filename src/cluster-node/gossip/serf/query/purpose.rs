//! The purpose of a query that this node has sent, with the responses that it has collected so far.

use crate::serf::output::KeyReport;

#[derive(Debug)]
pub(in crate::serf) enum Purpose {
    /// A client of this node requested it.
    Client,
    /// The vote on this node's name.
    Conflict(Votes),
    /// A cluster-wide key operation.
    Keys(KeyResponses),
}

/// The responses so far to the vote on this node's name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::serf) struct Votes {
    pub responses: usize,
    /// Responses that name this node.
    pub matching: usize,
    /// Responses that name another node.
    pub against: usize,
}

impl Votes {
    /// Whether most responses name this node.
    pub(super) fn majority(self) -> bool {
        self.matching > self.responses / 2
    }

    /// Whether most responses name another node.
    pub(super) fn minority(self) -> bool {
        self.against > self.responses / 2
    }
}

/// The responses so far to a cluster-wide key operation.
#[derive(Debug)]
pub(in crate::serf) struct KeyResponses(pub KeyReport);

impl KeyResponses {
    /// The report with its summary of errors.
    pub fn report(self) -> KeyReport {
        let KeyReport { nodes, errors, responses, .. } = self.0;
        let error = if errors > 0 {
            format!("{errors}/{nodes} nodes reported failure")
        } else if responses != nodes {
            format!("{responses}/{nodes} nodes reported success")
        } else {
            String::new()
        };
        KeyReport { error, ..self.0 }
    }
}
