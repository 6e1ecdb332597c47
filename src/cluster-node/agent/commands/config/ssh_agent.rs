//! Has the owner's SSH agent sign. The protocol is that of draft-ietf-sshm-ssh-agent.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use appliance::config::shared_config::link::{Hex, Key};
use base::logging::reason;
use upgrade::ssh_format::{field, take, typed};
use upgrade::ssh_signature::SshSignature;

const REQUEST_IDENTITIES: u8 = 11;
const IDENTITIES_ANSWER: u8 = 12;
const SIGN_REQUEST: u8 = 13;
const SIGN_RESPONSE: u8 = 14;
/// The size limit of a message, as in OpenSSH.
const MAX_MESSAGE_BYTES: usize = 256 << 10;
/// An agent may ask its owner before it signs.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(120);

/// Signs `data` with one of `keys`. The error is the cause.
pub(super) fn sign(keys: &BTreeSet<Key>, data: &[u8]) -> Result<SshSignature, String> {
    let path = std::env::var_os("SSH_AUTH_SOCK").filter(|path| !path.is_empty()).ok_or("there is no SSH agent")?;
    let failed = |error: io::Error| format!("the SSH agent does not answer: {}", reason(&error));
    let mut agent = UnixStream::connect(path).map_err(failed)?;
    agent.set_read_timeout(Some(ANSWER_TIMEOUT)).map_err(failed)?;
    let identities = ask(&mut agent, &[REQUEST_IDENTITIES]).map_err(failed)?;
    // The number of keys follows the type. Each key has a comment.
    let mut rest = identities.strip_prefix(&[IDENTITIES_ANSWER]).and_then(|rest| rest.get(4..)).unwrap_or_default();
    let mut cause = "the SSH agent has no ed25519 key that may log in here and is in the file";
    while let (Some(blob), Some(_comment)) = (take(&mut rest), take(&mut rest)) {
        if typed(blob).and_then(|key| key.try_into().ok()).is_some_and(|key| keys.contains(&Hex(key))) {
            let request = [vec![SIGN_REQUEST], field(blob), field(data), vec![0; 4]].concat();
            let response = ask(&mut agent, &request).map_err(failed)?;
            let signature = response.strip_prefix(&[SIGN_RESPONSE]).and_then(|mut rest| take(&mut rest));
            if let Some(signature) = signature.and_then(|signature| SshSignature::of_blobs(blob, signature)) {
                return Ok(signature);
            }
            cause = "the SSH agent has refused to sign";
        }
    }
    Err(cause.to_owned())
}

fn ask(agent: &mut UnixStream, request: &[u8]) -> io::Result<Vec<u8>> {
    agent.write_all(&field(request))?;
    let mut length = [0; 4];
    agent.read_exact(&mut length)?;
    let length = Some(u32::from_be_bytes(length) as usize).filter(|length| *length <= MAX_MESSAGE_BYTES);
    let mut response = vec![0; length.ok_or(io::ErrorKind::InvalidData)?];
    agent.read_exact(&mut response).map(|()| response)
}
