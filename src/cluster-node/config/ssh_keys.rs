//! The syntax of SSH keys in node.yaml, which the YAML parser needs, too.

use zeroize::Zeroizing;

/// The key that holds the SSH keys.
pub(super) const KEYS: &str = "ssh_authorized_keys";

/// The types of SSH keys that dropbear accepts. It also accepts ssh-dss, which is broken.
pub(crate) const SSH_KEY_TYPES: &[&str] = &[
    "ssh-ed25519",
    "ssh-rsa",
    "ecdsa-sha2-nistp256",
    "ecdsa-sha2-nistp384",
    "ecdsa-sha2-nistp521",
    "sk-ssh-ed25519@openssh.com",
    "sk-ecdsa-sha2-nistp256@openssh.com",
];

/// Doubles the backslash of `DOMAIN\user` in the comment of an SSH key in double quotes. Windows writes such comments,
/// and YAML would take the backslash for the start of an escape sequence.
pub(super) fn escape_backslashes(text: &str) -> Zeroizing<String> {
    let begins_key = |text: &str| SSH_KEY_TYPES.iter().any(|kind| text.starts_with(kind));

    // Allocated at full size: a buffer that grows would leave an unwiped copy of the secrets in memory.
    let mut escaped = Zeroizing::new(String::with_capacity(text.len() + text.matches('\\').count()));
    // The number of the key's fields that have ended; `None` outside of a key.
    let mut fields: Option<usize> = None;
    let mut previous = '\n';
    let mut letters = text.chars();

    while let Some(letter) = letters.next() {
        let rest = letters.as_str();
        escaped.push(letter);
        match (letter, fields) {
            // A key has the fields type, base64 and comment, so the comment begins when two fields have ended.
            ('"', None) if begins_key(rest) => fields = Some(0),
            ('"' | '\n', Some(_)) => fields = None,
            (' ', Some(count)) if previous != ' ' => fields = Some(count + 1),
            // The escape `\n` separates two keys in one string.
            ('\\', Some(_)) if rest.strip_prefix('n').is_some_and(begins_key) => fields = Some(0),
            ('\\', Some(2..)) if previous != ' ' && begins_user_name(rest) => escaped.push('\\'),
            // Any other escape is copied whole, so that `\"` does not end the key.
            ('\\', Some(_)) => escaped.extend(letters.next()),
            _ => {}
        }
        previous = letter;
    }

    escaped
}

/// Whether the text behind a backslash is a name, and not an escape sequence that a program has written.
pub(crate) fn begins_user_name(text: &str) -> bool {
    let word = text.split(|letter: char| !letter.is_alphanumeric()).next().unwrap_or_default();
    let is_escape = is_hex_escape(word, 'x', 2) || is_hex_escape(word, 'u', 4) || is_hex_escape(word, 'U', 8);
    !matches!(word, "" | "n" | "r" | "t") && !is_escape
}

/// Whether `word` begins with `prefix` and this many hexadecimal digits.
fn is_hex_escape(word: &str, prefix: char, digits: usize) -> bool {
    let code = word.strip_prefix(prefix).and_then(|code| code.get(..digits));
    code.is_some_and(|code| code.bytes().all(|digit| digit.is_ascii_hexdigit()))
}
