//! `login:` of node.yaml: the logins that a disk appliance allows. Without this section no login is possible.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use zeroize::Zeroizing;

use crate::Invalid;
use crate::reader::{Field, HASH_ADVICE, Reader};
use crate::ssh_keys::{KEYS, SSH_KEY_TYPES};
use base::text;

/// The values of `rounds=` that crypt(3) leaves as they are. It clamps any other, so the hash could never match.
const ROUNDS: std::ops::RangeInclusive<u32> = 1000..=999_999_999;

/// The logins that node.yaml allows.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Login {
    /// SSH keys, each as `TYPE BASE64 COMMENT`.
    pub keys: Vec<String>,
    /// The hash of the password for the screen and the serial port.
    pub password_hash: Option<Zeroizing<String>>,
}

impl Login {
    /// Returns the valid logins. If the section has an unknown key, no login is allowed, because that key may be meant
    /// to restrict them.
    pub(super) fn read(reader: &mut Reader, section: &Field) -> Login {
        let before = reader.count();
        let fields = reader.fields(section, &[KEYS, "password_hash"]);
        let has_unknown_key = reader.count() > before;

        let mut keys = Vec::new();
        for item in fields.get(KEYS).items() {
            // The lines of a block scalar follow the line of its key.
            let first = item.node.map(|node| node.line);
            for (offset, line) in reader.text(&item).unwrap_or_default().lines().map(str::trim).enumerate() {
                if !line.is_empty() && !line.starts_with('#') {
                    let field = Field { line: first.map(|first| first + offset), ..item.clone() };
                    if let Some(normalized) = reader.check(&field, public_key(line)) {
                        keys.extend(split_keys(&normalized));
                    }
                }
            }
        }

        let password_hash = reader.unless_empty(&fields.get("password_hash"), |text| {
            check_password_hash(text).map_err(|cause| Invalid::new(cause, HASH_ADVICE))?;
            Ok(Zeroizing::new(text.to_owned()))
        });

        if has_unknown_key { Login::default() } else { Login { keys, password_hash } }
    }

    /// Whether the comment of a key contains another key. That key was not split off, because it is damaged or has
    /// options.
    pub(super) fn has_key_in_comment(&self) -> bool {
        self.keys.iter().any(|key| key.split(' ').skip(2).any(|word| word.starts_with("AAAA")))
    }

    /// Describes the allowed logins, one per line, without secrets.
    pub fn described(&self) -> String {
        let mut text = String::new();
        for key in &self.keys {
            let mut parts = key.splitn(3, ' ');
            let kind = parts.next().unwrap_or_default();
            let comment = parts.nth(1).unwrap_or("a key without a name");
            text += &format!("login by SSH: {comment} ({kind})\n");
        }
        if self.password_hash.is_some() {
            text += "login on the screen and the serial port: by password\n";
        }
        text
    }
}

/// Splits a line before each further key, because YAML joins the lines of a plain value with spaces. A key that follows
/// an option or a `#` stays a part of the comment: as a login, it would lose its restriction.
fn split_keys(line: &str) -> Vec<String> {
    let mut keys = Vec::<Vec<&str>>::new();
    let mut words = line.split_whitespace().peekable();
    while let Some(word) = words.next() {
        let begins_key = words.peek().is_some_and(|blob| public_key(&format!("{word} {blob}")).is_ok());
        match keys.last_mut() {
            Some(key) if !begins_key || has_option_in_comment(key) => key.push(word),
            _ => keys.push(vec![word]),
        }
    }

    keys.iter().map(|key| key.join(" ").trim_end_matches(" -").to_owned()).collect()
}

/// `key` has the words of one key: its type, its base64, and its comment.
fn has_option_in_comment(key: &[&str]) -> bool {
    key.iter().copied().skip(2).any(is_option)
}

/// Whether a word may be an option of `authorized_keys`, or the start of a comment.
fn is_option(word: &str) -> bool {
    word.contains(['"', '#', '=']) || word.starts_with('@') || word.split(',').any(is_option_name)
}

fn is_option_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    matches!(name.as_str(), "restrict" | "cert-authority" | "verify-required")
        || (name.starts_with("no-") && !name.contains('@'))
}

/// Validates a line of `authorized_keys`, and returns it with normalized white space. A line that dropbear would skip
/// is an error.
fn public_key(line: &str) -> Result<String, Invalid> {
    if line.contains("PRIVATE KEY") {
        return Err(Invalid::new("this is a private key", "write the line in the file that ends with .pub"));
    }

    let fields: Vec<&str> = line.split_whitespace().collect();
    let kind = fields.first().copied().unwrap_or_default();
    if !SSH_KEY_TYPES.contains(&kind) {
        return Err(match SSH_KEY_TYPES.iter().find(|kind| fields.contains(kind)) {
            Some(kind) => Invalid::new("options in front of the key are not supported", format!("begin with {kind}")),
            None => Invalid::new(
                "not a public key such as 'ssh-ed25519 AAAA... name'",
                format!("its type must be one of {}", SSH_KEY_TYPES.join(", ")),
            ),
        });
    }

    let blob = fields.get(1).and_then(|text| STANDARD.decode(text).ok());
    if blob.is_some_and(|blob| is_valid_blob(&blob, kind)) {
        Ok(text::printable(&fields.join(" ")))
    } else {
        Err(Invalid::new("the key is damaged or not complete", "copy the whole line"))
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
    blob.is_empty() && fields.len() > 1 && fields.first() == Some(&kind.as_bytes())
}

/// Validates a SHA-512 or SHA-256 crypt(3) hash. These are the kinds that busybox supports.
fn check_password_hash(text: &str) -> Result<(), &'static str> {
    let fits = |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'/'));
    let parts: Vec<&str> = text.split('$').collect();
    let (kind, salt, hash) = match parts.as_slice() {
        ["", kind, salt, hash] => (*kind, *salt, *hash),
        ["", kind, rounds, salt, hash] if rounds.starts_with("rounds=") => {
            let digits = rounds.strip_prefix("rounds=").unwrap_or_default();
            let is_in_range = text::number::<u32>(digits).is_some_and(|count| ROUNDS.contains(&count));
            if digits.starts_with('0') || !is_in_range {
                return Err("rounds= is not a number from 1000 to 999999999");
            }
            (*kind, *salt, *hash)
        }
        ["", "y" | "gy", ..] => return Err("yescrypt hashes are not supported"),
        ["", "7" | "2a" | "2b" | "2y" | "1", ..] => return Err("hashes of this kind are not supported"),
        _ => return Err("not the hash of a password"),
    };

    // The length of the encoded hash: `$6$` is SHA-512, and `$5$` is SHA-256.
    let length = match kind {
        "6" => 86,
        "5" => 43,
        _ => return Err("hashes of this kind are not supported"),
    };

    let is_hash_valid = hash.len() == length && fits(hash);
    let is_salt_valid = (1..=16).contains(&salt.len()) && fits(salt);
    if is_hash_valid && is_salt_valid { Ok(()) } else { Err("the hash is damaged or not complete") }
}

#[cfg(test)]
mod tests {
    use super::{Login, check_password_hash};
    use crate::{NodeYaml, Part};

    fn read(text: &str) -> (Login, Vec<String>) {
        let file = NodeYaml::parse(text.as_bytes());
        (file.login.clone(), file.mistakes_in(Part::Login).iter().map(ToString::to_string).collect())
    }

    const KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIGtQTFVwGzYzXWwGvZdUOyNn5rJqhQc5rCzTRQbSCcbX";
    const HASH: &str =
        "$6$3skIwDgRETTG1PPU$LSMnRptY6fYgQhbx5ztFeslg0.jiUtJIer1TdmS5rE/xCozTiJAmGBvbKt/7v.U8P.M8S4dO.UpCEdMdcjuO/.";

    fn output(section: &str) -> String {
        let (login, mistakes) = read(&format!("login:\n  {section}\n"));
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
            let (login, mistakes) = read(text);
            assert_eq!(login.described(), String::new(), "{text}");
            assert_eq!(mistakes, Vec::<String>::new(), "{text}");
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
        let (login, mistakes) = read(&format!("discovery: {{bind_prot: 1}}\nlogin: {{password_hash: {HASH}}}\n"));
        assert_eq!(login.password_hash.as_deref().map(String::as_str), Some(HASH));
        assert_eq!(mistakes, Vec::<String>::new());
        assert_eq!(login.described(), "login on the screen and the serial port: by password\n");
    }

    #[test]
    fn each_mistake_has_its_line_and_opens_nothing() {
        let keys = |more: &str| format!("ssh_authorized_keys:\n    - {KEY} a b\n    - {more}");
        let good = "login by SSH: a b (ssh-ed25519)\n";

        for (section, expected) in [
            (
                "password: hunter2".to_owned(),
                "line 2: login.password: unknown key, expected ssh_authorized_keys or password_hash; write password_hash \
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
                "line 2: login.ssh_authorised_keys: unknown key, expected ssh_authorized_keys or password_hash; write \
                 ssh_authorized_keys if that is meant"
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
    fn the_comment_of_a_key_may_have_a_windows_name() {
        for user in ["user", "nick", "tom", "admin", "xaver", "Ute", "robert", "0815", "jörg"] {
            let key = format!("{KEY} DESKTOP\\{user}@DESKTOP-1");
            for written in [format!("[\"{key}\"]"), format!("['{key}']"), format!("[{key}]"), format!("{key:?}")] {
                let (login, mistakes) = read(&format!("login:\n  ssh_authorized_keys: {written}\n"));
                assert_eq!(login.keys, vec![key.clone()], "{written}");
                assert_eq!(mistakes, Vec::<String>::new(), "{written}");
            }
        }

        let (login, _) = read(&format!(r#"login: {{ssh_authorized_keys: "{KEY} j\u00f6rg\r\n{KEY} \"b\"\n"}}"#));
        assert_eq!(login.keys, [format!("{KEY} jörg"), format!("{KEY} \"b\"")]);
    }

    #[test]
    fn invalid_rounds_and_yescrypt_hashes_are_refused() {
        for rounds in ["", "999", "01000", "+1000", "1000000000", "1:x\\nother", "5000 "] {
            let hash = HASH.replace("$6$", &format!("$6$rounds={rounds}$"));
            let expected = "line 2: login.password_hash: rounds= is not a number from 1000 to 999999999; write \
                            password_hash with what 'openssl passwd -6' prints";
            assert_eq!(output(&format!("password_hash: \"{hash}\"")), expected);
        }

        let yescrypt = output("password_hash: $y$j9T$abc$def");
        assert!(yescrypt.contains("yescrypt"), "{yescrypt}");
        assert!(yescrypt.contains("'openssl passwd -6'"), "{yescrypt}");
    }

    #[test]
    fn only_whole_hashes_that_busybox_knows_are_good() {
        assert_eq!(check_password_hash(HASH), Ok(()));
        assert_eq!(check_password_hash(&HASH.replace("$6$", "$6$rounds=100000$")), Ok(()));
        for text in
            ["$1$abcdefgh$abcdefghijklmnopqrstuv", "$y$j9T$abc$def", "*", "!", "x", "$6$$", "root:x", &HASH[..90]]
        {
            assert!(check_password_hash(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_key_on_the_next_line_is_a_login_or_causes_a_warning() {
        let file =
            |more: &str| NodeYaml::parse(format!("login:\n  ssh_authorized_keys: {KEY} a\n    {more}").as_bytes());
        for more in [format!("{KEY} b\n    {KEY}"), format!("- {KEY} b\n    - {KEY}")] {
            assert_eq!(file(&more).login.keys, [format!("{KEY} a"), format!("{KEY} b"), KEY.to_owned()]);
        }

        let options = ["restrict", "command=\"a b\",pty", "from='10.0.0.1'", "command=backup", "@revoked"];
        let mut unusable = options.map(|option| format!("{option} {KEY}")).to_vec();
        unusable.push(KEY[..60].to_owned());
        for more in &unusable {
            assert_eq!(file(more).login.keys.len(), 1, "{more}");
            assert_eq!(file(more).warnings.len(), 1, "{more}");
        }
    }
}
