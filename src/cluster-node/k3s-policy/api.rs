//! The errors of a request to the API of Kubernetes. Only this module knows the sentences of kubectl.

use std::fmt::{self, Display};

/// Why a request has failed. Each variant has the message for the owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// The server was not reached.
    NoConnection(String),
    /// The time was over. The API may still perform the request.
    Timeout(String),
    /// The API has answered with this status.
    Status(Status, String),
    /// A fault on this node, an invalid answer, or an error that has no class.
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
    /// etcd has its alarm NOSPACE. The API passes that on without a code.
    NoSpace,
    /// No caller decides by it.
    Other,
}

impl Error {
    /// Classifies the last line of kubectl's error output.
    pub fn from_kubectl(line: &str) -> Error {
        let message = line.to_owned();
        if let Some(status) = Status::from_kubectl(line) {
            Error::Status(status, message)
        } else if line.starts_with("Unable to connect to the server")
            || line.starts_with("The connection to the server")
        {
            Error::NoConnection(message)
        } else {
            Error::Other(message)
        }
    }

    /// The status, if the API has answered.
    pub fn status(&self) -> Option<Status> {
        match self {
            Error::Status(status, _) => Some(*status),
            Error::NoConnection(_) | Error::Timeout(_) | Error::Other(_) => None,
        }
    }
}

impl Status {
    fn from_kubectl(line: &str) -> Option<Status> {
        Some(match line {
            _ if line.contains("(Conflict)") => Status::Conflict,
            _ if line.contains("(AlreadyExists)") => Status::AlreadyExists,
            _ if line.contains("database space exceeded") => Status::NoSpace,
            _ if line.starts_with("Error from server (Forbidden)") => Status::Forbidden,
            _ if line.starts_with("Error from server (NotFound): nodes ") => Status::NodeNotFound,
            _ if line.starts_with("Error from server (NotFound)") => Status::NotFound,
            _ if line.starts_with("Error from server") => Status::Other,
            _ => return None,
        })
    }
}

impl Display for Error {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Error::NoConnection(message)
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
    use super::{Error, Status};

    #[test]
    fn a_line_of_kubectl_gets_its_status_and_keeps_its_text() {
        for (line, status) in [
            ("Error from server (Forbidden): pods is forbidden", Some(Status::Forbidden)),
            ("Error from server (NotFound): nodes \"a\" not found", Some(Status::NodeNotFound)),
            ("Error from server (NotFound): the server could not find the requested resource", Some(Status::NotFound)),
            ("Error from server (AlreadyExists): leases \"a\" already exists", Some(Status::AlreadyExists)),
            ("Error from server: etcdserver: mvcc: database space exceeded", Some(Status::NoSpace)),
            ("Error from server (ServiceUnavailable)", Some(Status::Other)),
            ("The connection to the server 127.0.0.1:6443 was refused", None),
        ] {
            let error = Error::from_kubectl(line);
            assert_eq!((error.status(), error.to_string().as_str()), (status, line));
        }
    }
}
