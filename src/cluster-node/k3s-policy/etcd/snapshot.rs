//! Verifies a snapshot of etcd: a bbolt database, followed by its SHA-256.

use std::fmt::{self, Display, Formatter};

use sha2::{Digest, Sha256};

use crate::token::Token;

const HASH_BYTES: usize = 32;
/// The magic number of bbolt, which follows the header of the first page.
const MAGIC: [u8; 4] = 0xED0C_DAED_u32.to_le_bytes();
const MAGIC_OFFSET: usize = 16;

/// Why a file cannot be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defect {
    /// It is a zip archive, as k3s writes with `etcd-snapshot-compress`.
    Compressed,
    /// It is no database of etcd.
    NoSnapshot,
    /// Its checksum is wrong or missing.
    Damaged,
    /// Its CA keys are encrypted with another token.
    OtherToken,
}

impl Display for Defect {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Defect::Compressed => "it is a zip archive; unzip it first",
            Defect::NoSnapshot => "it is not a snapshot of etcd; name a file from 'node-agent etcd save'",
            Defect::Damaged => "its checksum does not match, so it is truncated or damaged; copy it again",
            Defect::OtherToken => {
                "it was saved with another token of k3s; put that token into k3s.token_file on every node"
            }
        })
    }
}

/// Verifies a snapshot that is passed in pieces of any size.
pub struct Verifier {
    /// The etcd key under which k3s stores the CA keys. It is derived from the token (`pkg/cluster/encrypt.go`).
    key: Vec<u8>,
    has_key: bool,
    head: Vec<u8>,
    /// The last bytes, which are not hashed yet. At the end they are the checksum. They are longer than `key`, so `key`
    /// is also found if it spans two pieces.
    tail: Vec<u8>,
    hash: Sha256,
}

impl Verifier {
    /// A verifier for a cluster with this token.
    pub fn new(token: &Token) -> Verifier {
        let hash = base::text::to_hex(&Sha256::digest(token.as_str())[..6]);
        let key = format!("/bootstrap/{hash}").into_bytes();
        Verifier { key, has_key: false, head: Vec::new(), tail: Vec::new(), hash: Sha256::new() }
    }

    /// Takes the next piece.
    pub fn update(&mut self, piece: &[u8]) {
        let missing_head_bytes = MAGIC_OFFSET + MAGIC.len() - self.head.len();
        self.head.extend(piece.iter().take(missing_head_bytes));
        self.tail.extend_from_slice(piece);
        self.has_key = self.has_key || self.tail.windows(self.key.len()).any(|part| part == self.key);

        let rest = self.tail.split_off(self.tail.len().saturating_sub(HASH_BYTES));
        self.hash.update(&self.tail);
        self.tail = rest;
    }

    /// The result after the last piece.
    pub fn finish(self) -> Result<(), Defect> {
        if self.head.starts_with(b"PK\x03\x04") {
            Err(Defect::Compressed)
        } else if self.head.get(MAGIC_OFFSET..) != Some(&MAGIC) {
            Err(Defect::NoSnapshot)
        } else if *self.hash.finalize() != *self.tail {
            Err(Defect::Damaged)
        } else if self.has_key {
            Ok(())
        } else {
            Err(Defect::OtherToken)
        }
    }
}

#[cfg(test)]
mod tests {
    use sha2::{Digest, Sha256};

    use super::{Defect, Token, Verifier};

    #[test]
    fn each_defect_is_found_in_pieces_of_any_size() {
        // `printf secret | sha256sum` begins with the digits of the key.
        let mut good = [&[0; 16][..], b"\xed\xda\x0c\xed", &[0; 100], b"/bootstrap/2bb80d537b1d", &[0; 99]].concat();
        good.extend(Sha256::digest(&good));
        let mut flipped = good.clone();
        flipped[50] = 1;

        for (file, token, result) in [
            (&good[..], "secret", Ok(())),
            (&good, "another", Err(Defect::OtherToken)),
            (&flipped, "secret", Err(Defect::Damaged)),
            (&good[..good.len() - 1], "secret", Err(Defect::Damaged)),
            (&good[1..], "secret", Err(Defect::NoSnapshot)),
            (b"", "secret", Err(Defect::NoSnapshot)),
            (b"PK\x03\x04", "secret", Err(Defect::Compressed)),
        ] {
            for size in [1, 7, 4096] {
                let mut verifier = Verifier::new(&Token::parse(token).ok().unwrap());
                for piece in file.chunks(size) {
                    verifier.update(piece);
                }
                assert_eq!(verifier.finish(), result);
            }
        }
    }
}
