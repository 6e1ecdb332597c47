//! A request to the API of Kubernetes, and its errors.

use std::fmt::{self, Display};
use std::net::SocketAddr;

use serde::Deserialize;
use serde_json::Value;

use base::text::printable;

/// The name under which the API records the fields that a node has set.
pub const FIELD_MANAGER: &str = "clusteros";
/// The API builds each page of a list in memory, and so does the node, so lists are read in pages of this many objects.
const PAGE_OBJECTS: usize = 250;
/// Length limit of the API's text in a message.
const MAX_MESSAGE_CHARS: usize = 400;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    pub method: Method,
    /// The path, with its query.
    pub path: String,
    pub body: Option<Value>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    Get,
    Post,
    Put,
    Delete,
    Patch(Patch),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Patch {
    /// RFC 6902: a list of operations.
    Json,
    /// RFC 7386: a list in the patch replaces the whole list in the object.
    Merge,
    /// A list is merged by the keys of its items. Custom resources do not support this kind of patch.
    Strategic,
}

impl Method {
    pub fn content_type(self) -> &'static str {
        match self {
            Method::Patch(Patch::Json) => "application/json-patch+json",
            Method::Patch(Patch::Merge) => "application/merge-patch+json",
            Method::Patch(Patch::Strategic) => "application/strategic-merge-patch+json",
            Method::Get | Method::Post | Method::Put | Method::Delete => "application/json",
        }
    }
}

impl Request {
    pub fn get(path: impl Into<String>) -> Request {
        Request { method: Method::Get, path: path.into(), body: None }
    }

    pub(crate) fn post(path: impl Into<String>, body: Value) -> Request {
        Request { method: Method::Post, path: path.into(), body: Some(body) }
    }

    pub(crate) fn put(path: impl Into<String>, body: Value) -> Request {
        Request { method: Method::Put, path: path.into(), body: Some(body) }
    }

    /// `options` are `DeleteOptions`.
    pub(crate) fn delete(path: impl Into<String>, options: Value) -> Request {
        Request { method: Method::Delete, path: path.into(), body: Some(options) }
    }

    pub(crate) fn patch(kind: Patch, path: &str, body: Value) -> Request {
        Request { method: Method::Patch(kind), path: format!("{path}?fieldManager={FIELD_MANAGER}"), body: Some(body) }
    }

    /// The request for one page of this list. `token` is the field `continue` of the previous page, or empty for the
    /// first page. The token needs no escaping in a URL.
    #[must_use]
    pub fn page(&self, token: &str) -> Request {
        let separator = if self.path.contains('?') { '&' } else { '?' };
        let rest = if token.is_empty() { String::new() } else { format!("&continue={token}") };
        Request::get(format!("{}{separator}limit={PAGE_OBJECTS}{rest}", self.path))
    }
}

/// A page of a list.
#[derive(Debug, Deserialize)]
pub struct Page<T> {
    pub items: Vec<T>,
    #[serde(default)]
    pub metadata: PageMetadata,
}

#[derive(Debug, Default, Deserialize)]
pub struct PageMetadata {
    /// The token for the next page; empty on the last one.
    #[serde(default, rename = "continue")]
    pub next: String,
}

/// Why a request has failed. Each variant has the message for the owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// The server was not reached, or has closed the connection.
    NoConnection(String),
    /// This node does not accept the server's certificate, or the server does not accept the node's.
    Certificate(String),
    /// The request has timed out. The API may still perform the request.
    Timeout(String),
    /// The API has answered with this status.
    Status(Status, String),
    /// A fault on this node, or an invalid answer.
    Other(String),
}

/// Why the API has refused a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The credentials do not allow it.
    Forbidden,
    /// There is no Node with this name.
    NodeNotFound,
    /// Any other object, or its whole kind, does not exist.
    NotFound,
    /// The object has changed since it was read.
    Conflict,
    /// The object was created meanwhile.
    AlreadyExists,
    /// The API has too many requests, or a budget forbids an eviction for now.
    TooManyRequests,
    /// etcd has its alarm NOSPACE.
    NoSpace,
    /// Any other status. No caller needs to tell these apart.
    Other,
}

impl Error {
    /// The error for an answer with this code of HTTP. The API sends a `Status` object, and k3s itself may send a text.
    pub fn of_answer(server: SocketAddr, code: u16, body: &[u8]) -> Error {
        let object: Value = serde_json::from_slice(body).unwrap_or_default();
        let text = object["message"].as_str().map_or_else(|| String::from_utf8_lossy(body), Into::into);
        let text: String = printable(text.trim()).chars().take(MAX_MESSAGE_CHARS).collect();

        let status = match code {
            401 => {
                let cause = "does not accept this node's credentials (HTTP 401); they may have expired";
                return Error::Certificate(format!("the API at {server} {cause}"));
            }
            504 => return Error::Timeout(format!("the API at {server} has given up on the request (HTTP 504)")),
            403 => Status::Forbidden,
            404 if object["details"]["kind"] == "nodes" => Status::NodeNotFound,
            404 => Status::NotFound,
            409 if object["reason"] == "AlreadyExists" => Status::AlreadyExists,
            409 => Status::Conflict,
            429 => Status::TooManyRequests,
            // The API passes this error of etcd on without a code of its own.
            _ if text.contains(ETCD_NO_SPACE) => Status::NoSpace,
            _ => Status::Other,
        };
        let separator = if text.is_empty() { "" } else { ": " };
        Error::Status(status, format!("the API at {server} answers with HTTP {code}{separator}{text}"))
    }

    /// The status, if the API has answered.
    pub fn status(&self) -> Option<Status> {
        match self {
            Error::Status(status, _) => Some(*status),
            Error::NoConnection(_) | Error::Certificate(_) | Error::Timeout(_) | Error::Other(_) => None,
        }
    }

    /// Whether the error may mean just that the API is busy.
    pub fn is_slow(&self) -> bool {
        matches!(self, Error::Timeout(_) | Error::Status(Status::TooManyRequests, _))
    }

    pub fn is_not_found(&self) -> bool {
        matches!(self.status(), Some(Status::NotFound | Status::NodeNotFound))
    }
}

/// The text of etcd's `ErrGRPCNoSpace`. etcd's own clients also recognize the error by its text.
const ETCD_NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

impl Display for Error {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Error::NoConnection(message)
        | Error::Certificate(message)
        | Error::Timeout(message)
        | Error::Status(_, message)
        | Error::Other(message)) = self;
        out.write_str(message)
    }
}

impl std::error::Error for Error {}

impl From<Error> for base::Error {
    fn from(error: Error) -> base::Error {
        base::Error::new(error)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{ETCD_NO_SPACE, Error, Request, Status};

    fn error(code: u16, body: &str) -> Error {
        Error::of_answer(([10, 42, 0, 1], 6443).into(), code, body.as_bytes())
    }

    #[test]
    fn an_answer_is_typed_by_its_code_and_fields() {
        for (code, body, status) in [
            (403, json!({"message": "nodes \"a\" not found"}), Status::Forbidden),
            (404, json!({"details": {"kind": "nodes"}}), Status::NodeNotFound),
            (404, json!({"details": {"kind": "pods"}}), Status::NotFound),
            (409, json!({"reason": "AlreadyExists"}), Status::AlreadyExists),
            (409, json!({"reason": "Conflict"}), Status::Conflict),
            (429, json!({}), Status::TooManyRequests),
            (500, json!({"message": ETCD_NO_SPACE}), Status::NoSpace),
            (503, json!([]), Status::Other),
        ] {
            assert_eq!(error(code, &body.to_string()).status(), Some(status), "{body}");
        }

        let found = error(401, "");
        assert!(matches!(found, Error::Certificate(_)), "{found:?}");
        assert!(error(429, "").is_slow());
        assert!(error(504, "").is_slow());
        assert!(!error(503, "").is_slow());
    }

    #[test]
    fn a_message_has_the_address_and_a_short_text() {
        let expected = "the API at 10.42.0.1:6443 answers with HTTP 503: starting";
        assert_eq!(error(503, "starting\n").to_string(), expected);
        assert_eq!(error(503, r#"{"message": "starting"}"#).to_string(), expected);
        assert!(error(502, &"<html>\n".repeat(1000)).to_string().lines().all(|line| line.len() < 500));
    }

    #[test]
    fn a_page_keeps_the_selector() {
        assert_eq!(Request::get("/pods").page("").path, "/pods?limit=250");
        assert_eq!(Request::get("/pods?a=b").page("t").path, "/pods?a=b&limit=250&continue=t");
    }
}
