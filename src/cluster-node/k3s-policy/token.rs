//! The token with which a node joins k3s. It is derived from the cluster key, so that it need not be distributed, or
//! parsed from a text that the owner provides.

use std::fmt::{self, Display, Formatter};

use zeroize::Zeroizing;

use mesh::keyring::derive_hex;

/// Separates the token from other secrets that are derived from the cluster key.
const LABEL: &[u8] = b"clusteros-init k3s token 1";

/// The prefix of k3s's full form, `K10<CA hash>::<user>:<password>` (`pkg/clientaccess/token.go`).
const FULL_PREFIX: &str = "K10";

/// The limit keeps a join key, which contains the token, short enough for a kernel command line.
const MAX_TOKEN_BYTES: usize = 512;

/// A token in k3s's short form: only the password. It has no `Debug` and no `Display`, so that no log line can have it.
#[derive(Clone, PartialEq, Eq)]
pub struct Token(Zeroizing<String>);

/// Why a text is not a token. No variant contains a part of the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Invalid {
    /// The text has only white space.
    Empty,
    /// The text has white space between other characters.
    SeveralWords,
    /// The text has a quote, or a character that is not printable ASCII.
    Character,
    /// The password is longer than 512 bytes.
    TooLong,
    /// The text begins like the full form, and does not have its parts.
    Incomplete,
    /// The text is a bootstrap token, which expires, and with which no server starts.
    Bootstrap,
}

impl Display for Invalid {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Invalid::Empty => f.write_str("it is empty"),
            Invalid::SeveralWords => f.write_str("it has more than one word or line"),
            Invalid::Character => f.write_str("it has a quote, or a character that is not printable ASCII"),
            Invalid::TooLong => write!(f, "it is longer than {MAX_TOKEN_BYTES} characters"),
            Invalid::Incomplete => f.write_str("it begins with K10, but is not K10HASH::USER:PASSWORD"),
            Invalid::Bootstrap => f.write_str("it is a bootstrap token, with which no server starts"),
        }
    }
}

impl Token {
    /// Derives the token from the cluster key: 64 hexadecimal digits.
    pub fn derive(cluster_key: &[u8]) -> Token {
        Token(derive_hex(cluster_key, LABEL))
    }

    /// Parses a token in the short or the full form, with any white space around it.
    ///
    /// Only the password of the full form counts. WireGuard already authenticates the server, and a stale CA hash would
    /// keep every node from starting after `k3s certificate rotate-ca`.
    pub fn parse(text: &str) -> Result<Token, Invalid> {
        let text = text.trim();
        if text.is_empty() {
            return Err(Invalid::Empty);
        }
        if text.contains(char::is_whitespace) {
            return Err(Invalid::SeveralWords);
        }
        if !text.chars().all(|letter| letter.is_ascii_graphic() && !matches!(letter, '"' | '\'')) {
            return Err(Invalid::Character);
        }

        let password = if text.starts_with(FULL_PREFIX) {
            let (_, credentials) = text.split_once("::").ok_or(Invalid::Incomplete)?;
            match credentials.split_once(':') {
                Some((_, password)) => password,
                None if is_bootstrap(credentials) => credentials,
                None => "",
            }
        } else {
            text
        };

        if password.is_empty() || password.starts_with(FULL_PREFIX) {
            Err(Invalid::Incomplete)
        } else if is_bootstrap(password) {
            Err(Invalid::Bootstrap)
        } else if password.len() > MAX_TOKEN_BYTES {
            Err(Invalid::TooLong)
        } else {
            Ok(Token(Zeroizing::new(password.to_owned())))
        }
    }

    /// The secret itself.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Whether the text has the form of `k3s token generate`: `[a-z0-9]{6}.[a-z0-9]{16}`.
fn is_bootstrap(text: &str) -> bool {
    let fits = |part: &str, length: usize| {
        part.len() == length && part.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
    };
    text.split_once('.').is_some_and(|(id, secret)| fits(id, 6) && fits(secret, 16))
}

#[cfg(test)]
mod tests {
    use super::{Invalid, Token};

    fn parsed(text: &str) -> Result<String, Invalid> {
        Token::parse(text).map(|token| token.as_str().to_owned())
    }

    #[test]
    fn the_derived_token_depends_only_on_the_cluster_key() {
        // The expected value was computed with Python's hmac: extract with 32 zero bytes as salt, expand with the label
        // and 1.
        let expected = "72b690b70c6bb10bd5f57dc54f8b901052a96cd9be58013be328eba4aa9f71ea";
        assert_eq!(Token::derive(&[7; 32]).as_str(), expected);
        assert!(Token::derive(&[7; 32]) != Token::derive(&[8; 32]));
    }

    #[test]
    fn both_forms_give_the_password() {
        let full = format!("K10{}::server:s3:cr+t/=\n", "ab".repeat(32));
        for text in ["s3:cr+t/=", " s3:cr+t/=\r\n\r\n", &full] {
            assert_eq!(parsed(text).as_deref(), Ok("s3:cr+t/="), "{text}");
        }
    }

    #[test]
    fn what_k3s_would_misread_is_refused() {
        for (text, cause) in [
            (" \n", Invalid::Empty),
            ("old\nnew\n", Invalid::SeveralWords),
            ("token: secret", Invalid::SeveralWords),
            ("\"secret\"", Invalid::Character),
            ("secret\u{200b}", Invalid::Character),
            (&"a".repeat(513), Invalid::TooLong),
            ("K10abcd", Invalid::Incomplete),
            ("K10abcd::server", Invalid::Incomplete),
            ("K10abcd::server:", Invalid::Incomplete),
            ("abc123.0123456789abcdef", Invalid::Bootstrap),
            ("K10abcd::abc123.0123456789abcdef", Invalid::Bootstrap),
        ] {
            assert_eq!(parsed(text), Err(cause), "{text}");
        }
    }
}
