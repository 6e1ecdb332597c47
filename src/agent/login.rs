//! `login:` of node.yaml: the logins that a disk appliance allows. Without this section no login is possible.
//!
//! The section is parsed separately, so that an error elsewhere in the file does not lock the operator out.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_saphyr::Spanned;
use zeroize::Zeroizing;

use super::config::read;
use super::yaml::{lines, or_default};

/// Advice for a password that is not a hash.
const HASH_ADVICE: &str = "write password_hash with what 'openssl passwd -6' prints";

/// The types of SSH keys that dropbear accepts. It also accepts ssh-dss, which is broken.
const SSH_KEY_TYPES: &[&str] = &[
    "ssh-ed25519",
    "ssh-rsa",
    "ecdsa-sha2-nistp256",
    "ecdsa-sha2-nistp384",
    "ecdsa-sha2-nistp521",
    "sk-ssh-ed25519@openssh.com",
    "sk-ecdsa-sha2-nistp256@openssh.com",
];

/// The logins that node.yaml allows.
#[derive(Default)]
pub struct Login {
    /// SSH keys, each as `TYPE BASE64 COMMENT`.
    pub keys: Vec<String>,
    /// The hash of the password for the screen and the serial port.
    pub password_hash: Option<Zeroizing<String>>,
}

/// The only section of node.yaml that is parsed here.
#[derive(Default, Deserialize)]
#[serde(default)]
struct LoginOnly {
    #[serde(deserialize_with = "or_default")]
    login: LoginKeys,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct LoginKeys {
    #[serde(deserialize_with = "lines")]
    ssh_authorized_keys: Vec<String>,
    password_hash: Option<Spanned<Zeroizing<String>>>,
}

impl Login {
    /// Parses the section from the text of node.yaml. Returns the valid logins, and each error with its line number but
    /// without the value, which may be a secret.
    pub fn read(text: &str) -> (Login, Vec<String>) {
        let mut login = Login::default();
        if text.trim().is_empty() {
            return (login, Vec::new());
        }
        let keys = match read::<LoginOnly>(text) {
            Ok(file) => file.login,
            Err(cause) if cause.contains("unknown field `password`,") => {
                return (login, vec![format!("{cause}; {HASH_ADVICE}")]);
            }
            Err(cause) => return (login, vec![cause]),
        };
        let mut mistakes = Vec::new();
        // Search for each key after the previous one, so that its line number is right even if two share a line.
        let mut end = text.find("ssh_authorized_keys").unwrap_or(0);
        for key in keys.ssh_authorized_keys {
            end = text[end..].find(&key).map_or(end, |start| end + start + key.len());
            match public_key(&key) {
                Ok(key) => login.keys.push(key),
                Err(cause) => {
                    let line = text[..end].matches('\n').count() + 1;
                    mistakes.push(format!("line {line}: login.ssh_authorized_keys: {cause}"));
                }
            }
        }
        match keys.password_hash {
            Some(hash) if hash.value.is_empty() => {}
            Some(hash) => match password_hash(&hash.value) {
                Ok(()) => login.password_hash = Some(hash.value),
                Err(cause) => {
                    let line = hash.referenced.line();
                    mistakes.push(format!("line {line}: login.password_hash: {cause}; {HASH_ADVICE}"));
                }
            },
            None => {}
        }
        (login, mistakes)
    }

    /// Describes the allowed logins, one per line, without secrets.
    pub fn described(&self) -> String {
        let mut text = String::new();
        for key in &self.keys {
            let mut parts = key.splitn(3, ' ');
            let (kind, comment) = (parts.next().unwrap_or_default(), parts.nth(1).unwrap_or("a key without a name"));
            text += &format!("login by SSH: {comment} ({kind})\n");
        }
        if self.password_hash.is_some() {
            text += "login on the screen and the serial port: by password\n";
        }
        text
    }
}

/// Validates a line of `authorized_keys`, and returns it with normalized white space. A line that dropbear would skip
/// is an error.
fn public_key(line: &str) -> Result<String, String> {
    if line.contains("PRIVATE KEY") {
        return Err("this is a private key; write the line in the file that ends with .pub".to_owned());
    }
    let fields: Vec<&str> = line.split_whitespace().collect();
    let kind = fields.first().copied().unwrap_or_default();
    if !SSH_KEY_TYPES.contains(&kind) {
        return Err(match SSH_KEY_TYPES.iter().find(|kind| fields.contains(kind)) {
            Some(kind) => format!("options in front of the key are not supported; begin with {kind}"),
            None => format!(
                "not a public key such as 'ssh-ed25519 AAAA... name'; its type must be one of {}",
                SSH_KEY_TYPES.join(", ")
            ),
        });
    }
    let blob = fields.get(1).and_then(|text| STANDARD.decode(text).ok());
    if blob.is_some_and(|blob| is_valid_blob(&blob, kind)) {
        Ok(fields.join(" "))
    } else {
        Err("the key is damaged or not complete; copy the whole line".to_owned())
    }
}

/// Whether the blob is a sequence of length-prefixed fields (RFC 4253, section 6.6) whose first is the key type.
fn is_valid_blob(mut blob: &[u8], kind: &str) -> bool {
    let mut fields = Vec::new();
    while let Some((length, rest)) = blob.split_first_chunk::<4>() {
        let Some((field, rest)) = rest.split_at_checked(u32::from_be_bytes(*length) as usize) else { return false };
        fields.push(field);
        blob = rest;
    }
    blob.is_empty() && fields.len() > 1 && fields[0] == kind.as_bytes()
}

/// Validates a SHA-512 or SHA-256 crypt(3) hash. These are the kinds that busybox supports.
fn password_hash(text: &str) -> Result<(), &'static str> {
    let fits = |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'/'));
    let parts: Vec<&str> = text.split('$').collect();
    let (kind, salt, hash) = match parts.as_slice() {
        ["", kind, salt, hash] => (*kind, *salt, *hash),
        ["", kind, rounds, salt, hash] if rounds.starts_with("rounds=") => (*kind, *salt, *hash),
        ["", "y" | "gy" | "7" | "2a" | "2b" | "2y" | "1", ..] => return Err("hashes of this kind are not supported"),
        _ => return Err("not the hash of a password"),
    };
    let length = match kind {
        "6" => 86,
        "5" => 43,
        _ => return Err("hashes of this kind are not supported"),
    };
    if hash.len() == length && fits(hash) && (1..=16).contains(&salt.len()) && fits(salt) {
        Ok(())
    } else {
        Err("the hash is damaged or not complete")
    }
}

#[cfg(test)]
mod tests {
    use super::{Login, password_hash};

    const KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIGtQTFVwGzYzXWwGvZdUOyNn5rJqhQc5rCzTRQbSCcbX";
    const HASH: &str =
        "$6$3skIwDgRETTG1PPU$LSMnRptY6fYgQhbx5ztFeslg0.jiUtJIer1TdmS5rE/xCozTiJAmGBvbKt/7v.U8P.M8S4dO.UpCEdMdcjuO/.";

    fn output(section: &str) -> String {
        let (login, mistakes) = Login::read(&format!("login:\n  {section}\n"));
        login.described() + &mistakes.join("\n")
    }

    #[test]
    fn without_the_section_there_is_no_login() {
        for text in [
            "",
            "# login:\n",
            "login:\n",
            "login: {}\n",
            "login:\n  ssh_authorized_keys:\n  password_hash:\n",
            "roles: {}\n",
        ] {
            let (login, mistakes) = Login::read(text);
            assert_eq!((login.described(), mistakes), (String::new(), Vec::new()), "{text}");
        }
    }

    #[test]
    fn keys_are_written_as_a_list_or_copied_as_lines() {
        for section in [
            format!("ssh_authorized_keys: {KEY} me@laptop"),
            format!("ssh_authorized_keys: [\"{KEY} me@laptop\"]"),
            format!("ssh_authorized_keys:\n    - {KEY} me@laptop   # mine"),
            format!("ssh_authorized_keys: |\n    # mine\n    {KEY} me@laptop\n\n"),
        ] {
            assert_eq!(output(&section), "login by SSH: me@laptop (ssh-ed25519)\n", "{section}");
        }
    }

    #[test]
    fn a_mistake_elsewhere_does_not_lock_out() {
        let (login, mistakes) =
            Login::read(&format!("discovery: {{bind_prot: 1}}\nlogin: {{password_hash: {HASH}}}\n"));
        assert_eq!((login.password_hash.as_deref().map(String::as_str), mistakes), (Some(HASH), Vec::new()));
        assert_eq!(login.described(), "login on the screen and the serial port: by password\n");
    }

    #[test]
    fn each_mistake_has_its_line_and_opens_nothing() {
        let keys = |more: &str| format!("ssh_authorized_keys:\n    - {KEY} a b\n    - {more}");
        let good = "login by SSH: a b (ssh-ed25519)\n";
        for (section, expected) in [
            (
                "password: hunter2".to_owned(),
                "line 2, column 3: unknown field `password`, expected one of ssh_authorized_keys, password_hash; write password_hash \
                 with what 'openssl passwd -6' prints"
                    .to_owned(),
            ),
            (
                "password_hash: hunter2".to_owned(),
                "line 2: login.password_hash: not the hash of a password; write password_hash with what 'openssl passwd -6' prints"
                    .to_owned(),
            ),
            (
                "ssh_authorised_keys: x".to_owned(),
                "line 2, column 3: unknown field `ssh_authorised_keys`, expected one of ssh_authorized_keys, password_hash"
                    .to_owned(),
            ),
            (
                keys(&KEY[..60]),
                good.to_owned()
                    + "line 4: login.ssh_authorized_keys: the key is damaged or not complete; copy the whole line",
            ),
            (
                keys(&format!("restrict {KEY}")),
                good.to_owned()
                    + "line 4: login.ssh_authorized_keys: options in front of the key are not supported; begin with ssh-ed25519",
            ),
            (
                keys("-----BEGIN OPENSSH PRIVATE KEY-----"),
                good.to_owned()
                    + "line 4: login.ssh_authorized_keys: this is a private key; write the line in the file that ends with .pub",
            ),
            (
                keys("~/.ssh/id_ed25519.pub"),
                good.to_owned()
                    + "line 4: login.ssh_authorized_keys: not a public key such as 'ssh-ed25519 AAAA... name'; its type must be \
                       one of ssh-ed25519, ssh-rsa, ecdsa-sha2-nistp256, ecdsa-sha2-nistp384, ecdsa-sha2-nistp521, \
                       sk-ssh-ed25519@openssh.com, sk-ecdsa-sha2-nistp256@openssh.com",
            ),
        ] {
            assert_eq!(output(&section), expected);
        }
    }

    #[test]
    fn only_whole_hashes_that_busybox_knows_are_good() {
        assert_eq!(password_hash(HASH), Ok(()));
        assert_eq!(password_hash(&HASH.replace("$6$", "$6$rounds=100000$")), Ok(()));
        for text in
            ["$1$abcdefgh$abcdefghijklmnopqrstuv", "$y$j9T$abc$def", "*", "!", "x", "$6$$", "root:x", &HASH[..90]]
        {
            assert!(password_hash(text).is_err(), "{text}");
        }
    }
}
