//! restic's REST protocol, version 2. A path is `/SOURCE/NAME/FILE`, where only the id `SOURCE` selects the copy.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};

use log::warn;
use serde_json::json;

use super::http::{Request, Response};
use super::peers::{Peer, Peers};
use super::store::{Name, Shelf};
use base::logging::reason;
use base::text::number;
use mesh::NodeId;
use node::Paths;

const LIST_TYPE: &str = "application/vnd.x.restic.rest.v2";

/// Performs a request of the member `client`.
pub(super) fn respond(paths: &Paths, peers: &Peers, client: &Peer, request: &Request, body: &mut dyn Read) -> Response {
    let error = match perform(paths, peers, client, request, body) {
        Ok(response) => return response,
        Err(error) => error,
    };
    Response::empty(match error.kind() {
        ErrorKind::NotFound => "404 Not Found",
        ErrorKind::PermissionDenied => "403 Forbidden",
        ErrorKind::InvalidData | ErrorKind::UnexpectedEof => "400 Bad Request",
        ErrorKind::InvalidInput => "416 Requested Range Not Satisfiable",
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => "507 Insufficient Storage",
        _ => {
            warn!("unable to serve a copy to {}: {}; that node tries again", client.id, reason(&error));
            "500 Internal Server Error"
        }
    })
}

fn perform(
    paths: &Paths,
    peers: &Peers,
    client: &Peer,
    request: &Request,
    body: &mut dyn Read,
) -> io::Result<Response> {
    let mut parts = request.path.splitn(4, '/').skip(1);
    let source: NodeId = parts.next().and_then(|id| id.parse().ok()).ok_or(ErrorKind::NotFound)?;
    let file = parts.nth(1).unwrap_or_default();
    let name = || Name::parse(file).ok_or(ErrorKind::NotFound);
    let shelf = Shelf::new(paths, &source);
    // A source that is gone may have been stolen, so its readers also get what it has deleted.
    let with_deleted = client.id != source && peers.living(&source).is_none();

    match (request.method.as_str(), file.strip_suffix('/')) {
        ("GET", Some(kind)) => {
            let files =
                shelf.list(kind, with_deleted)?.into_iter().map(|(name, size)| json!({"name": name, "size": size}));
            Ok(Response { content_type: LIST_TYPE, ..Response::of(serde_json::to_vec(&Vec::from_iter(files))?) })
        }
        ("GET" | "HEAD", _) => part_of(shelf.read(name()?, with_deleted)?, request.range.as_deref()),
        _ if client.id != source => Err(ErrorKind::PermissionDenied.into()),
        // The request `Open` has created the directories.
        ("POST", _) if file == "?create=true" => Ok(Response::empty(Response::OK)),
        ("POST", _) => shelf.write(name()?, request.body_bytes, body).map(|()| Response::empty(Response::OK)),
        ("DELETE", _) => shelf.delete(name()?).map(|()| Response::empty(Response::OK)),
        _ => Ok(Response::empty("405 Method Not Allowed")),
    }
}

fn part_of(mut file: File, range: Option<&str>) -> io::Result<Response> {
    let size = file.metadata()?.len();
    let (status, (start, length)) = match range {
        Some(range) => ("206 Partial Content", parse_range(range, size).ok_or(ErrorKind::InvalidInput)?),
        None => (Response::OK, (0, size)),
    };
    file.seek(SeekFrom::Start(start))?;
    Ok(Response { length, body: Box::new(file), ..Response::empty(status) })
}

/// The start and the length of `bytes=FIRST-LAST` or `bytes=FIRST-`, within a file of `size` bytes.
fn parse_range(header: &str, size: u64) -> Option<(u64, u64)> {
    let (first, last) = header.strip_prefix("bytes=")?.split_once('-')?;
    let start: u64 = number(first)?;
    let end = if last.is_empty() { size } else { number::<u64>(last)?.saturating_add(1).min(size) };
    Some((start, end.checked_sub(start)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_ends_with_the_file() {
        assert_eq!(parse_range("bytes=0-", 10), Some((0, 10)));
        assert_eq!(parse_range("bytes=2-4", 10), Some((2, 3)));
        assert_eq!(parse_range("bytes=8-99", 10), Some((8, 2)));
        assert_eq!(parse_range("bytes=11-", 10), None);
        assert_eq!(parse_range("bytes=-3", 10), None);
    }
}
