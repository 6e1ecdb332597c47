//! The work that only a server of k3s can do: the removal of nodes from Kubernetes. A command on any node asks for it
//! (`client`), a server answers (`responder`), and completes it (`remover`).

pub(crate) mod census;
pub(crate) mod client;
pub(crate) mod remover;
pub(crate) mod responder;

use k3s_policy::removal::messages::Answer;

/// The first byte of a request, and of its response. The messages of membership begin with 1 to 4.
const REQUEST: u8 = 16;
const RESPONSE: u8 = 17;

/// The body of a response; `None` while the server works.
type Outcome = Option<Result<Answer, String>>;
