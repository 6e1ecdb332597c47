//! The work that only a server of k3s can do: the removal of nodes from Kubernetes. A command on any node asks for it
//! (`client`), a server answers (`responder`), and completes it (`remover`).

pub(crate) mod census;
pub(crate) mod client;
pub(crate) mod envelope;
pub(crate) mod remover;
pub(crate) mod responder;
