//! Asks the owner's SSH agent for a signature. The protocol is that of draft-ietf-sshm-ssh-agent.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use base::logging::reason;
use upkeep::settings::shared_config::link::{Hex, Key};
use upkeep::upgrade::ssh_format::encoding::{Decode, Decoder, Encode};
use upkeep::upgrade::ssh_format::{is_ed25519, key_of_blob};
use upkeep::upgrade::ssh_signature::SshSignature;

const REQUEST_IDENTITIES: u8 = 11;
const IDENTITIES_ANSWER: u8 = 12;
const SIGN_REQUEST: u8 = 13;
const SIGN_RESPONSE: u8 = 14;
/// Without this flag an RSA key signs with SHA-1.
const RSA_SHA2_512: u32 = 4;
/// The size limit of a message, as in OpenSSH.
const MAX_MESSAGE_BYTES: usize = 256 << 10;
const REFUSED: &str = "the SSH agent has refused to sign";
/// An agent may ask its owner before it signs.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(120);

fn socket() -> Option<OsString> {
    std::env::var_os("SSH_AUTH_SOCK").filter(|path| !path.is_empty())
}

/// Whether this session has an agent.
pub(crate) fn is_forwarded() -> bool {
    socket().is_some()
}

/// Signs `data` with one of `keys`. Ed25519 keys are tried first, because an image before 0.3.0 verifies no others.
pub(super) fn sign(keys: &BTreeSet<Key>, data: &[u8]) -> base::Result<SshSignature> {
    let (key, signature) = sign_to_blobs(keys, data)?;
    SshSignature::of_blobs(&key, &signature).ok_or_else(|| REFUSED.into())
}

/// Like [`sign`]. Returns the key and the signature in SSH's wire format.
pub(crate) fn sign_to_blobs(keys: &BTreeSet<Key>, data: &[u8]) -> base::Result<(Vec<u8>, Vec<u8>)> {
    let path = socket().ok_or("there is no SSH agent")?;
    let failed = |error: io::Error| format!("the SSH agent does not answer: {}", reason(&error));
    let mut agent = UnixStream::connect(path).map_err(failed)?;
    agent.set_read_timeout(Some(ANSWER_TIMEOUT)).map_err(failed)?;

    let answer = ask(&mut agent, &[REQUEST_IDENTITIES]).map_err(failed)?;
    let blobs = identities(&answer).unwrap_or_default();
    let mut usable: Vec<_> = blobs.iter().filter_map(|blob| Some((key_of_blob(blob)?, blob))).collect();
    usable.retain(|(key, _)| keys.contains(&Hex(*key)));
    usable.sort_by_key(|(key, _)| !is_ed25519(key));

    let mut cause = "the SSH agent has no key that may log in here and is in the file";
    for (_, blob) in usable {
        let request = sign_request(blob, data).ok_or("the statement is too long")?;
        let response = ask(&mut agent, &request).map_err(failed)?;
        if let Some(signature) = parse_signature(&response)
            && SshSignature::of_blobs(blob, &signature).is_some()
        {
            return Ok((blob.clone(), signature));
        }
        cause = REFUSED;
    }
    Err(cause.into())
}

/// The public keys of an answer, without their comments.
fn identities(answer: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut decoder = Decoder::from_bytes(answer.strip_prefix(&[IDENTITIES_ANSWER])?).ok()?;
    let count = u32::decode(&mut decoder).ok()?;

    let mut keys = Vec::new();
    for _ in 0..count {
        keys.push(Vec::<u8>::decode(&mut decoder).ok()?);
        decoder.drain_prefixed().ok()?;
    }
    Some(keys)
}

fn sign_request(key: &[u8], data: &[u8]) -> Option<Vec<u8>> {
    // Some agents refuse the flag for a key of another kind.
    let is_rsa = key.starts_with(&"ssh-rsa".encode_vec().ok()?);
    let flags = if is_rsa { RSA_SHA2_512 } else { 0 };

    let mut request = vec![SIGN_REQUEST];
    request.extend(key.encode_vec().ok()?);
    request.extend(data.encode_vec().ok()?);
    request.extend(flags.encode_vec().ok()?);
    Some(request)
}

fn parse_signature(response: &[u8]) -> Option<Vec<u8>> {
    let body = response.strip_prefix(&[SIGN_RESPONSE])?;
    let mut decoder = Decoder::from_bytes(body).ok()?;
    Vec::<u8>::decode(&mut decoder).ok()
}

fn ask(agent: &mut UnixStream, request: &[u8]) -> io::Result<Vec<u8>> {
    agent.write_all(&request.encode_vec().map_err(io::Error::other)?)?;

    let mut length = [0; 4];
    agent.read_exact(&mut length)?;
    let length = u32::from_be_bytes(length) as usize;
    if length > MAX_MESSAGE_BYTES {
        return Err(io::ErrorKind::InvalidData.into());
    }

    let mut response = vec![0; length];
    agent.read_exact(&mut response)?;
    Ok(response)
}
