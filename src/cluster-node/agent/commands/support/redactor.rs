//! Removes secrets from text. Three rules apply, because each misses some:
//!
//! - a part of a known secret, in any usual encoding;
//! - a word that looks like a key, such as a former one, unless it is known to be public;
//! - a value whose name marks it as secret, the credentials of a URL, and a PEM block of a private key.

use std::collections::HashSet;
use std::ops::Range;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use serde_json::Value;

use config::value;

/// What stands in place of a secret.
const REDACTED: &str = "[redacted]";
/// Any run of this many characters of a known secret is recognised. So a secret is also found if it is wrapped or
/// truncated.
const WINDOW_BYTES: usize = 12;
/// A shorter secret is not searched for: it would match ordinary words.
const MIN_SECRET_BYTES: usize = 6;
/// The length of 16 bytes in base64, and in hexadecimal.
const MIN_BASE64_CHARS: usize = 22;
const MIN_HEX_CHARS: usize = 32;

/// A name that contains one of these, without case and punctuation, is that of a secret.
const SECRET_NAMES: &[&str] = &[
    "password",
    "passwd",
    "passphrase",
    "secret",
    "token",
    "credential",
    "authorization",
    "authkey",
    "apikey",
    "accesskey",
    "privatekey",
    "presharedkey",
    "encryptkey",
    "joinkey",
    "rpcauth",
    "vpnauth",
    "psk",
    "alerturl",
    "alertheartbeat",
];
/// A name that ends with one of these is that of a path.
const PATH_NAMES: &[&str] = &["file", "path", "dir"];

/// The keys of a unit that have a command.
const COMMAND_KEYS: &[&str] = &["exec", "stop", "finish", "probe"];
/// The programs that take no secret as an argument.
const OWN_PROGRAMS: &[&str] = &["node-agent", "applianced", "initctl"];

/// The known secrets, and the known public keys.
#[derive(Default)]
pub(super) struct Redactor {
    /// Every run of [`WINDOW_BYTES`] bytes of every known secret, in each encoding.
    windows: HashSet<Vec<u8>>,
    /// The secrets that are shorter than a window.
    short: HashSet<String>,
    public: HashSet<String>,
}

impl Redactor {
    /// Learns a key, in each encoding.
    pub(super) fn add_bytes(&mut self, secret: &[u8]) {
        if secret.len() < MIN_SECRET_BYTES {
            return;
        }

        let hex = base::text::to_hex(secret);
        let list = format!("{secret:?}");
        let mut forms = vec![hex.to_uppercase(), hex, list.replace(' ', ""), list, bs58::encode(secret).into_string()];
        forms.push(String::from_utf8_lossy(secret).into_owned());
        // Base64 encodes groups of three bytes, and inside a longer value a secret may begin at each byte of a group.
        for rest in (0..3).filter_map(|start| secret.get(start..)) {
            let base64 = STANDARD_NO_PAD.encode(rest);
            forms.extend([base64.replace('+', "%2B").replace('/', "%2F"), base64, URL_SAFE_NO_PAD.encode(rest)]);
        }

        for form in forms {
            self.windows.extend(form.as_bytes().windows(WINDOW_BYTES).map(<[u8]>::to_vec));
            if (MIN_SECRET_BYTES..WINDOW_BYTES).contains(&form.len()) {
                self.short.insert(form);
            }
        }
    }

    /// Learns a password or a token, and the key that it stands for if it is in base64 or hexadecimal.
    pub(super) fn add_text(&mut self, secret: &str) {
        let secret = secret.trim();
        self.add_bytes(secret.as_bytes());

        if secret.len() >= MIN_BASE64_CHARS
            && let Some(decoded) = decode_key(secret)
        {
            self.add_bytes(&decoded);
        }
    }

    /// Learns the values of the secret names in lines of `NAME=VALUE` or `NAME: VALUE`.
    pub(super) fn add_assignments(&mut self, text: &str) {
        for (name, value) in text.split(['\n', '\0']).filter_map(|line| line.split_once(['=', ':'])) {
            if is_secret_name(name.trim().rsplit(' ').next().unwrap_or_default()) {
                self.add_text(value.trim().trim_matches(['"', '\'', ',']));
            }
        }
    }

    /// Learns a node id or a public key, which is then kept.
    pub(super) fn add_public(&mut self, word: &str) {
        self.public.insert(word.trim_end_matches('=').to_owned());
    }

    /// Replaces the secrets of a configuration, and learns them. Every value of an `env` is replaced, and every
    /// argument of a foreign program, because these may be secret without any sign of it.
    pub(super) fn strip(&mut self, value: &mut Value) {
        match value {
            Value::Object(entries) => {
                for (name, value) in entries {
                    self.strip_entry(name, value);
                }
            }
            Value::Array(items) => {
                let mut follows_flag = false;
                for item in items {
                    let is_flag = item.as_str().is_some_and(is_secret_flag);
                    if follows_flag {
                        self.learn_and_hide(item);
                    }
                    follows_flag = is_flag;
                    self.strip(item);
                }
            }
            Value::String(text) => {
                for range in named_values(text).into_iter().chain(credentials(text)) {
                    if let Some(secret) = text.get(range)
                        && !secret.starts_with('$')
                    {
                        self.add_text(secret);
                    }
                }
                *text = self.redact(text);
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }

    /// Like [`Redactor::strip`], for the value of the key `name`.
    fn strip_entry(&mut self, name: &str, value: &mut Value) {
        // A proxy's password may have a space, and its URL may lack the scheme.
        if name.ends_with("proxy") && value.as_str().is_some_and(|url| url.contains('@')) {
            self.strip(value);
            *value = REDACTED.into();
            return;
        }

        if name == "alerts" {
            for key in ["url", "heartbeat"] {
                if let Some(url) = value.get_mut(key) {
                    self.learn_and_hide(url);
                }
            }
        }
        // `backup.to` is hidden as a whole, but only its password is learnt: log messages may still name the server.
        if name == "backup"
            && let Some(to) = value.get_mut("to")
        {
            self.strip(to);
            *to = REDACTED.into();
        }
        // The query of a channel's URL may be a token.
        if name == "channel"
            && let Some(url) = value.as_str().map(str::to_owned)
        {
            self.strip(value);
            if let Some((_, query)) = url.split_once('?') {
                self.add_text(query);
            }
            *value = config::url::redacted(&url).into();
        }

        // A secret name hides its value, with two exceptions: a unit may have any name, and the values of a unit's
        // `secrets` are paths.
        if !is_secret_name(name) || has_unit_keys(value) {
            self.strip(value);
        } else if name != "secrets" {
            self.learn_and_hide(value);
        }

        // Every value of these tables is hidden. Only the long ones that are not paths are learnt as secrets.
        if ["env", "wifi"].contains(&name) && !value.is_string() && !has_unit_keys(value) {
            for_each_scalar(value, &mut |scalar| {
                let original = std::mem::replace(scalar, REDACTED.into());
                if let Some(text) = original.as_str()
                    && text.len() >= WINDOW_BYTES
                    && !text.starts_with('/')
                    && text != REDACTED
                {
                    self.add_text(text);
                }
            });
        }

        if COMMAND_KEYS.contains(&name) {
            strip_command(value);
        }
    }

    /// Learns and replaces every string and number in `value`.
    fn learn_and_hide(&mut self, value: &mut Value) {
        for_each_scalar(value, &mut |scalar| match std::mem::replace(scalar, REDACTED.into()) {
            Value::String(text) => self.add_text(&text),
            number => self.add_text(&number.to_string()),
        });
    }

    /// The text without its secrets.
    pub(super) fn redact(&self, text: &str) -> String {
        // First, mark the bytes of known secrets, and of values that their context shows to be secret.
        let bytes = text.as_bytes();
        let mut hidden = vec![false; bytes.len()];
        for (at, window) in bytes.windows(WINDOW_BYTES).enumerate() {
            if self.windows.contains(window) {
                hidden[at..at + WINDOW_BYTES].fill(true);
            }
        }
        for secret in &self.short {
            for (at, _) in text.match_indices(secret.as_str()) {
                hidden[at..at + secret.len()].fill(true);
            }
        }
        let mut by_context = named_values(text);
        by_context.extend(credentials(text));
        by_context.extend(private_key_blocks(text));
        for range in by_context {
            hidden[range].fill(true);
        }

        // Then decide for whole words: a public key is shown, and a word that is partly secret is hidden entirely.
        for word in words(text, |byte| byte.is_ascii_alphanumeric() || b"+/_-%".contains(&byte)) {
            let letters = &text[word.clone()];
            if self.public.contains(letters) {
                hidden[word].fill(false);
            } else if hidden[word.clone()].contains(&true) || looks_like_key(letters) {
                hidden[word].fill(true);
            }
        }

        // Finally, replace each hidden run, together with its base64 padding.
        let mut clean = String::with_capacity(text.len());
        let mut was_hidden = false;
        for (at, letter) in text.char_indices() {
            let is_padding = was_hidden && letter == '=';
            let is_hidden = is_padding || (hidden[at] && letter != '\n');
            if !is_hidden {
                clean.push(letter);
            } else if !was_hidden {
                clean.push_str(REDACTED);
            }
            was_hidden = is_hidden;
        }
        clean
    }
}

/// Decodes `text` as hexadecimal, or else as base64.
fn decode_key(text: &str) -> Option<Vec<u8>> {
    if let Some(bytes) = decode_hex(text) {
        return Some(bytes);
    }
    let bytes = value::bytes(text).ok()?;
    Some(bytes.to_vec())
}

fn decode_hex(text: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    for at in (0..text.len()).step_by(2) {
        let digits = text.get(at..at + 2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
    }
    Some(bytes)
}

/// Replaces the arguments of a unit's command, unless it runs one of [`OWN_PROGRAMS`].
fn strip_command(value: &mut Value) {
    if let Some([program, arguments @ ..]) = value.as_array_mut().map(Vec::as_mut_slice) {
        let words = program.as_str().unwrap_or_default();
        let is_own = words.rsplit('/').next().is_some_and(|name| OWN_PROGRAMS.contains(&name));
        if !is_own {
            arguments.fill(REDACTED.into());
        }
        // A user may have written a whole command line as one word. A bug report may well be about that mistake, so the
        // program stays visible.
        if let Some((first, _)) = words.split_once(char::is_whitespace) {
            *program = format!("{first} {REDACTED}").into();
        }
    } else if value.is_string() {
        *value = REDACTED.into();
    }
}

/// Whether this is an option whose next argument is a secret.
fn is_secret_flag(word: &str) -> bool {
    word.starts_with('-') && !word.contains('=') && is_secret_name(word)
}

/// Whether this is the table of a unit, whose name may be anything.
fn has_unit_keys(value: &Value) -> bool {
    value.get("exec").is_some()
}

fn for_each_scalar(value: &mut Value, action: &mut impl FnMut(&mut Value)) {
    match value {
        Value::Object(entries) => entries.values_mut().for_each(|value| for_each_scalar(value, action)),
        Value::Array(items) => items.iter_mut().for_each(|value| for_each_scalar(value, action)),
        Value::String(_) | Value::Number(_) => action(value),
        Value::Null | Value::Bool(_) => {}
    }
}

fn is_secret_name(name: &str) -> bool {
    let plain: String = name.chars().filter(char::is_ascii_alphanumeric).collect::<String>().to_ascii_lowercase();
    let is_variable = ["_KEY", "_PASS", "_PWD"].iter().any(|end| name.ends_with(end));
    let has_secret_word = SECRET_NAMES.iter().any(|part| plain.contains(part));
    let is_path = PATH_NAMES.iter().any(|end| plain.ends_with(end));
    (is_variable || has_secret_word) && !is_path
}

/// The ranges of the longest runs of bytes that `belong`, which must be ASCII.
fn words(text: &str, belong: fn(u8) -> bool) -> impl Iterator<Item = Range<usize>> {
    let mut end = 0;
    text.as_bytes().chunk_by(move |one, next| belong(*one) == belong(*next)).filter_map(move |run| {
        let start = end;
        end += run.len();
        belong(run[0]).then_some(start..end)
    })
}

/// Whether a word looks like a key: it is long enough, and is either hexadecimal or has the mix of cases of random
/// base64. Paths and identifiers have few capitals.
fn looks_like_key(word: &str) -> bool {
    // A class of letters is common if it makes up at least a sixth of the word.
    let is_common = |class: fn(&u8) -> bool| word.bytes().filter(class).count() * 6 >= word.len();
    let is_base64 =
        word.len() >= MIN_BASE64_CHARS && is_common(u8::is_ascii_uppercase) && is_common(u8::is_ascii_lowercase);
    is_base64 || words(word, |byte| byte.is_ascii_hexdigit()).any(|run| run.len() >= MIN_HEX_CHARS)
}

/// The values in `NAME=VALUE`, `NAME: VALUE`, `"NAME": "VALUE"`, `--NAME VALUE` and `Bearer VALUE`, for secret names.
fn named_values(text: &str) -> Vec<Range<usize>> {
    let names = words(text, |byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
    names.filter_map(|name| value_after(text, name)).collect()
}

/// The value that follows the word at `name`, if that word marks it as secret.
fn value_after(text: &str, name: Range<usize>) -> Option<Range<usize>> {
    let word = &text[name.clone()];
    let after = &text[name.end..];
    let is_scheme = ["Bearer", "Basic"].contains(&word);
    if !after.starts_with(['=', ':', '"', ' ']) {
        return None;
    }
    if !is_scheme && !is_secret_name(word) {
        return None;
    }

    let rest = match after.trim_start_matches(['"', ' ']).strip_prefix(['=', ':']) {
        Some(assigned) => assigned,
        None if is_scheme || word.starts_with("--") => after.strip_prefix(' ')?,
        None => return None,
    };
    let rest = rest.trim_start_matches(' ');
    let (rest, length) = match rest.strip_prefix(['"', '\'']) {
        Some(quoted) => (quoted, closing_quote(quoted, rest.as_bytes()[0])),
        // After a quoted name, as in JSON, only a quoted value is replaced. Otherwise the JSON would become invalid.
        None if after.starts_with('"') => return None,
        None => (rest, rest.find([' ', '\t', '\n', '"', '\\']).unwrap_or(rest.len())),
    };
    let start = text.len() - rest.len();
    Some(start..start + length)
}

/// The position of the first `quote` that is not escaped, or else of the end of the line.
fn closing_quote(text: &str, quote: u8) -> usize {
    let mut is_escaped = false;
    for (at, byte) in text.bytes().enumerate() {
        if byte == b'\n' || (byte == quote && !is_escaped) {
            return at;
        }
        is_escaped = byte == b'\\' && !is_escaped;
    }
    text.len()
}

/// The passwords in URLs, or the user if there is no password: it may be a token.
fn credentials(text: &str) -> impl Iterator<Item = Range<usize>> {
    text.match_indices("://").filter_map(|(at, scheme)| {
        let start = at + scheme.len();
        let after_scheme = text[start..].split([' ', '\t', '\n', '"']).next()?;
        let (user, _) = after_scheme.rsplit_once('@')?;
        let offset = user.find(':').map_or(0, |colon| colon + 1);
        Some(start + offset..start + user.len())
    })
}

/// The bodies of the PEM blocks of private keys.
fn private_key_blocks(text: &str) -> impl Iterator<Item = Range<usize>> {
    text.match_indices("PRIVATE KEY-----").filter_map(|(at, mark)| {
        let start = at + mark.len();
        if !text[..at].rsplit("-----").next()?.starts_with("BEGIN") {
            return None;
        }
        Some(start..start + text[start..].find("-----END")?)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::Redactor;

    #[test]
    fn secrets_that_the_node_does_not_know_are_recognised_by_their_form() {
        let redact = |text| Redactor::default().redact(text);
        for (text, clean) in [
            ("was 3q2+7wQx0Zk9TbVn1LmA8sYd/hJc4RfGuE6iOpXw5Ks=.", "was [redacted]."),
            ("K10b09b91d32f4e869919db0203d1ad12bc::server", "[redacted]::server"),
            ("DB_PASS=ä1 user=me", "DB_PASS=[redacted] user=me"),
            (r#"{"password": "a \" b", "token": null}"#, r#"{"password": "[redacted]", "token": null}"#),
            ("run --token abc --token-file /run/t", "run --token [redacted] --token-file /run/t"),
            ("postgres://me:p@ss@db/x", "postgres://me:[redacted]@db/x"),
            ("Bearer abc", "Bearer [redacted]"),
            (
                "-----BEGIN EC PRIVATE KEY-----\nab\n-----END EC",
                "-----BEGIN EC PRIVATE KEY-----\n[redacted]\n-----END EC",
            ),
        ] {
            assert_eq!(redact(text), clean);
        }

        let plain = "/var/lib/rancher/k3s/server/db/etcd ValidatingAdmissionPolicyBinding: the cluster's key: 1a2b3c4d";
        assert_eq!(redact(plain), plain);
    }

    #[test]
    fn a_secret_without_a_telling_name_is_removed_from_a_unit() {
        let mut redactor = Redactor::default();
        let mut unit = json!({
            "exec": ["sh", "-c", "mysql -pone"], "stop": ["curl -u bob:two"], "finish": ["node-agent", "leave"],
            "health": {"probe": ["redis-cli", "-a", "three"]}, "env": {"WEBHOOK": "https://h.example/four"},
        });

        redactor.strip(&mut unit);
        let text = format!("{unit} {}", redactor.redact("posting to https://h.example/four"));

        assert!(["one", "two", "three", "four"].iter().all(|secret| !text.contains(secret)), "{text}");
        assert!(text.contains("leave"), "{text}");
        assert!(text.contains("redis-cli"), "{text}");
    }

    #[test]
    fn the_secrets_of_a_channel_are_learned() {
        let mut redactor = Redactor::default();
        let mut upgrade = json!({"channel": "https://me:hunter2@h/c?sesame7"});

        redactor.strip(&mut upgrade);
        let text = format!("{upgrade} {}", redactor.redact("hunter2 and sesame7"));

        assert!(!text.contains("hunter2"), "{text}");
        assert!(!text.contains("sesame7"), "{text}");
        assert!(text.contains("h/c"), "{text}");
    }

    #[test]
    fn the_password_of_a_proxy_is_removed_in_any_form() {
        for (url, shown) in [("http://me:a b@p:1", "[redacted]"), ("me:ab@p:1", "[redacted]"), ("p:1", "p:1")] {
            let mut network = json!({"proxy": url});
            Redactor::default().strip(&mut network);
            assert_eq!(network, json!({"proxy": shown}));
        }
    }

    #[test]
    fn a_secret_of_the_configuration_is_also_removed_from_logs() {
        let mut redactor = Redactor::default();
        let id = "FAe4sisG95oZ42w7buUn5qEE4TAnfTTFPiguZUHmhiF";
        redactor.add_public(id);
        let mut unit =
            json!({"exec": ["db", "--password", "hunter2", "-v"], "env": {"A": "b", "API_KEY": "correct horse"}});

        redactor.strip(&mut unit);

        let env = json!({"A": "[redacted]", "API_KEY": "[redacted]"});
        assert_eq!(unit, json!({"exec": ["db", "[redacted]", "[redacted]", "[redacted]"], "env": env}));
        assert_eq!(redactor.redact(&format!("{id} hunter2, correct horse")), format!("{id} [redacted], [redacted]"));
    }
}
