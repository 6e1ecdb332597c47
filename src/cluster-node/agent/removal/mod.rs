//! The removal of nodes from Kubernetes, which only a k3s server can do. A command on any node requests it (`client`).
//! A server answers the request (`responder`), and completes the removal (`remover`).

pub(crate) mod census;
pub(crate) mod client;
pub(crate) mod last_copy;
pub(crate) mod remover;
pub(crate) mod responder;

use k3s_policy::removal::messages::Answer;

/// The first byte of a request, and of its response. The messages of membership begin with 1 to 4.
const REQUEST: u8 = 16;
const RESPONSE: u8 = 17;

/// The body of a response; `None` while the server works.
type Outcome = Option<Result<Answer, String>>;
