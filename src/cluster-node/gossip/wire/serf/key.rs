//! The requests to list or change the keys of all members, and the responses.

use std::fmt;

use zeroize::Zeroizing;

use crate::Name;
use crate::wire::msgpack::{Malformed, Pack, Reader, Unpack, Writer, record};

/// A request about the keyring of each member: the payload of a query. The name of the query tells what to do.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct KeyRequest {
    /// The key; empty in a request to list the keys.
    pub key: Zeroizing<Vec<u8>>,
}

/// Omits the key, so that it does not get into a log.
impl fmt::Debug for KeyRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyRequest").finish_non_exhaustive()
    }
}

/// A missing key is encoded as empty bytes, not as nil.
impl Pack for KeyRequest {
    fn pack(&self, out: &mut Writer) {
        out.map(1);
        out.text(b"Key");
        out.bytes(&self.key);
    }
}

impl Unpack for KeyRequest {
    fn unpack(reader: &mut Reader<'_>) -> Result<KeyRequest, Malformed> {
        let mut request = KeyRequest::default();
        reader.fields(&["Key"], |_, reader| {
            request.key = Zeroizing::new(reader.get()?);
            Ok(())
        })?;
        Ok(request)
    }
}

/// The result of a request: the payload of a response.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct KeyResponse {
    /// Whether the request succeeded.
    pub result: bool,
    /// The error; empty if the request succeeded.
    pub message: Name,
    /// All keys in base64, in the response to a request to list them.
    pub keys: Option<Vec<Name>>,
    /// The primary key in base64, in the same response.
    pub primary: Name,
}
record!(KeyResponse { "Result" => result, "Message" => message, "Keys" => keys, "PrimaryKey" => primary });

/// Omits the keys, so that they do not get into a log.
impl fmt::Debug for KeyResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("KeyResponse");
        shown.field("result", &self.result).field("message", &self.message).finish_non_exhaustive()
    }
}
