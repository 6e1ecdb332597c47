//! Translates the files of a volume into settings of node.yaml.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::network_keys::{Keys, Offer};
use super::setting::Setting;
use super::{field, is_on, items, network, other_keys, text};
use base::suggest::nearest;
use config::{Invalid, NodeYaml, joined, tree, value};

/// The keys of cloud-config that are used, or that ask for nothing that this machine lacks. Proxmox always writes
/// `manage_etc_hosts` and `package_upgrade`.
const CLOUD_CONFIG_KEYS: [&str; 13] = [
    "chpasswd",
    "disable_root",
    "fqdn",
    "hostname",
    "manage_etc_hosts",
    "package_update",
    "package_upgrade",
    "password",
    "preserve_hostname",
    "ssh_authorized_keys",
    "ssh_pwauth",
    "user",
    "users",
];
/// How the other formats of user data begin: scripts, includes, templates, MIME and gzip.
const OTHER_FORMATS: [&str; 8] = [
    "#!",
    "#include",
    "#cloud-boothook",
    "#cloud-config-",
    "## template:",
    "Content-Type:",
    "MIME-Version:",
    // gzip begins with 1F 8B, and 8B is not UTF-8.
    "\x1f\u{fffd}",
];

/// The files of a volume. A missing one is empty.
#[derive(Clone, Copy, Default)]
pub struct Files<'a> {
    pub user_data: &'a [u8],
    pub meta_data: &'a [u8],
    pub network_config: &'a [u8],
    pub vendor_data: &'a [u8],
}

/// What a volume says.
#[derive(Default)]
pub struct Seed {
    /// A whole node.yaml without mistakes.
    pub(super) file: Option<Vec<u8>>,
    pub(super) settings: BTreeMap<Setting, Value>,
    /// The settings that stay as they are, mostly because the volume has them with a mistake.
    pub(super) invalid: BTreeSet<Setting>,
    pub(super) network: Offer,
    /// Which of the files `user-data` and `meta-data` cannot be used.
    pub(super) unusable: BTreeSet<String>,
    /// Valid SSH keys.
    pub(super) keys: Vec<String>,
    /// Whether an SSH key, or the name of their list, has a mistake.
    pub(super) has_invalid_key: bool,
    /// What is ignored, each with its file, cause and remedy.
    pub ignored: Vec<String>,
}

/// The content of `user-data` or `vendor-data`.
enum Data<'a> {
    Node(&'a [u8], Value),
    CloudConfig(Value),
}

impl<'a> Data<'a> {
    fn parse(bytes: &'a [u8]) -> base::Result<Data<'a>> {
        let (text, _) = config::encoding::decode_lossy(bytes);
        let start = text.trim_ascii_start();
        if OTHER_FORMATS.iter().any(|format| start.starts_with(format)) {
            base::bail!("it is a script, an archive or a template; write a node.yaml or #cloud-config");
        }

        let tree = parse(bytes)?;
        // Some tools put the line `#cloud-config` before any user data, even before a node.yaml.
        let is_cloud_config = start.starts_with("#cloud-config") && tree.get("cluster").is_none();
        if tree.is_null() || is_cloud_config {
            return Ok(Data::CloudConfig(tree));
        }

        let file = NodeYaml::parse(bytes);
        match (file.is_bootable(), tree.get("cluster")) {
            (true, _) => Ok(Data::Node(bytes, tree)),
            (false, Some(_)) => Err(format!("it has a mistake: {}", joined(&file.mistakes_alone())).into()),
            (false, None) => Err("it has neither `cluster:` nor the first line #cloud-config; add one".into()),
        }
    }
}

fn parse(bytes: &[u8]) -> base::Result<Value> {
    tree::parse_leniently(bytes).map_err(|mistakes| format!("it has a mistake: {}", joined(&mistakes)).into())
}

/// Parses a tree as node.yaml, and returns its first mistake without the line number, which would not match the
/// volume's file.
fn validate(file: &Value) -> Result<NodeYaml, Invalid> {
    let mut file = NodeYaml::parse(file.to_string().as_bytes());
    let mistakes = std::mem::take(&mut file.mistakes);
    match mistakes.into_iter().next() {
        Some(mistake) => Err(mistake.invalid),
        None => Ok(file),
    }
}

impl Seed {
    /// Translates a volume. User data takes precedence over `meta-data` and `network-config`, and those over vendor
    /// data.
    pub fn read(files: Files) -> Seed {
        let mut seed = Seed::default();
        let user = seed.usable("user-data", Data::parse(files.user_data)).unwrap_or(Data::CloudConfig(Value::Null));
        let meta = seed.usable("meta-data", parse(files.meta_data)).unwrap_or_default();

        match (Data::parse(files.vendor_data), &user) {
            (Ok(Data::CloudConfig(Value::Null)), _) => {}
            (Ok(Data::Node(file, tree)), Data::CloudConfig(_)) => seed.set_file(file, &tree),
            (Ok(Data::Node(..)), Data::Node(..)) => {
                seed.ignore("vendor-data", "user-data is a node.yaml, too; remove one")
            }
            (Ok(Data::CloudConfig(_)), _) => {
                seed.ignore("vendor-data", "it is no node.yaml; move its keys to user-data")
            }
            (Err(cause), _) => seed.ignore("vendor-data", cause),
        }

        seed.read_meta_data(&meta);
        seed.read_network(files.network_config);
        match user {
            Data::CloudConfig(config) => seed.read_cloud_config(&config),
            Data::Node(file, tree) => {
                seed.set_file(file, &tree);
                seed.network.file_wins = true;
                if tree.pointer("/discovery/node_name").is_some_and(|name| !name.is_null()) {
                    seed.settings.remove(&Setting::Name);
                }
            }
        }

        for (what, why) in seed.network.conflicts() {
            seed.ignore(&what, why);
        }
        seed
    }

    /// The content of the file `name`. If it is an error, the file is recorded as unusable.
    fn usable<T>(&mut self, name: &str, content: base::Result<T>) -> Option<T> {
        match content {
            Ok(content) => Some(content),
            Err(cause) => {
                self.unusable.insert(name.to_owned());
                self.ignore(name, cause);
                None
            }
        }
    }

    fn set_file(&mut self, file: &[u8], tree: &Value) {
        self.file = Some(file.to_vec());
        self.network.file = Keys::of(tree.get("network"));
    }

    /// Replaces the name on the volume by the name in the node.yaml `current`. Kubernetes takes a renamed node for a
    /// new node, which lacks the local volumes of the old one. Only a `node_name` in the volume's node.yaml can rename
    /// the node.
    pub fn keep_name_of(&mut self, current: &[u8]) {
        let name_in = |file: &[u8]| NodeYaml::parse(file).config.discovery.node_name.map(Value::from);
        let name = name_in(current);
        match self.settings.remove(&Setting::Name) {
            Some(wanted) if name.as_ref() != Some(&wanted) => {
                self.ignore("the host name", "k3s knows this node by its present one; give that on the volume");
            }
            Some(_) => {}
            // The volume's node.yaml has no name, and may replace `current`. So the name is set again below.
            None if self.file.as_deref().is_some_and(|file| name_in(file).is_none()) => {}
            None => {
                self.invalid.insert(Setting::Name);
                return;
            }
        }
        self.settings.extend(name.map(|name| (Setting::Name, name)));
    }

    pub(super) fn ignore(&mut self, what: &str, why: impl std::fmt::Display) {
        let text = format!("{what} is ignored: {why}");
        if !self.ignored.contains(&text) {
            self.ignored.push(text);
        }
    }

    fn set(&mut self, setting: Setting, what: &str, value: Result<Value, Invalid>) {
        match value {
            Ok(value) => {
                self.invalid.remove(&setting);
                self.settings.insert(setting, value);
            }
            Err(invalid) => {
                self.ignore(what, invalid);
                if !self.settings.contains_key(&setting) {
                    self.invalid.insert(setting);
                }
            }
        }
    }

    fn set_name(&mut self, what: &str, name: Option<String>) {
        if let Some(name) = name {
            let without_domain = name.split('.').next().unwrap_or_default();
            self.set(Setting::Name, what, value::name(without_domain).map(Value::from));
        }
    }

    fn set_password(&mut self, hash: &str) {
        let checked = validate(&json!({"login": {"password_hash": hash}})).map(|_| hash.into());
        let remedy = "write what 'openssl passwd -6' prints in its place, or use an SSH key";
        self.set(Setting::Password, "the password", checked.map_err(|invalid| Invalid::new(invalid.cause, remedy)));
    }

    /// Adds the keys in a text, a list or a map of these.
    fn add_keys(&mut self, keys: &Value) {
        match keys {
            Value::Array(keys) => {
                for key in keys {
                    self.add_keys(key);
                }
            }
            Value::Object(keys) => {
                for (name, key) in keys {
                    // In a list, YAML takes a key with a colon in its comment for a map.
                    if name.contains(' ') {
                        self.add_keys(&name.as_str().into());
                    } else {
                        self.add_keys(key);
                    }
                }
            }
            _ => {
                for line in text(keys).unwrap_or_default().lines() {
                    match validate(&json!({"login": {"ssh_authorized_keys": line}})) {
                        Ok(file) if file.login.keys.iter().any(|key| self.keys.contains(key)) => {}
                        Ok(file) => self.keys.extend(file.login.keys),
                        Err(invalid) => {
                            self.has_invalid_key = true;
                            self.ignore("an SSH key", invalid);
                        }
                    }
                }
            }
        }
    }

    fn add_keys_of(&mut self, user: &Value) {
        for keys in ["ssh_authorized_keys", "ssh-authorized-keys"].iter().filter_map(|name| user.get(name)) {
            self.add_keys(keys);
        }
    }

    fn read_meta_data(&mut self, meta: &Value) {
        self.set_name("local-hostname", field(meta, "local-hostname").or_else(|| field(meta, "hostname")));
        self.add_keys(meta.get("public-keys").unwrap_or(&Value::Null));
        if meta.get("seedfrom").is_some() {
            self.ignore("seedfrom", "this machine asks no metadata service; put user-data on the volume");
        }
        if meta.get("network-interfaces").or_else(|| meta.get("interfaces")).is_some() {
            self.ignore("network-interfaces", "its format is not supported; write the file network-config");
        }
    }

    fn read_network(&mut self, bytes: &[u8]) {
        let mut ignored = Vec::new();
        let config = tree::parse_leniently(bytes).map_err(|mistakes| Invalid::from(joined(&mistakes)));
        match config.and_then(|config| network::translate(&config, &mut ignored)) {
            Ok(Some(translation)) => {
                let section = self.offer_network(translation);
                self.set(Setting::Network, "network-config", section);
            }
            Ok(None) => {}
            Err(invalid) => self.set(Setting::Network, "network-config", Err(invalid)),
        }
        for (what, why) in ignored {
            self.ignore(&format!("{what} in network-config"), why);
        }
    }

    /// Validates a translated `network-config`, and records its keys for the merge. Returns the section `network:`.
    fn offer_network(&mut self, translation: network::Translation) -> Result<Value, Invalid> {
        let network::Translation { section, aliases } = translation;
        validate(&json!({"network": section}))?;
        self.network.keys = Keys::of(Some(&section));
        self.network.aliases = aliases;
        Ok(section)
    }

    fn read_cloud_config(&mut self, config: &Value) {
        self.set_name("hostname", field(config, "hostname").or_else(|| field(config, "fqdn")));
        if is_on(config, "preserve_hostname") {
            self.settings.remove(&Setting::Name);
        }

        // These keys are for the default user of a cloud image, who may do all that root may. So root gets them.
        self.add_keys_of(config);
        if let Some(hash) = field(config, "password") {
            self.set_password(&hash);
        }
        for user in items(config, "user") {
            let is_default = true;
            self.read_user(user, is_default);
        }
        for user in items(config, "users") {
            let is_default = false;
            self.read_user(user, is_default);
        }

        let passwords = config.get("chpasswd").unwrap_or(&Value::Null);
        // Each item of `list` has one or more lines `NAME:HASH`.
        let blocks: Vec<String> = items(passwords, "list").iter().filter_map(text).collect();
        let listed = blocks
            .iter()
            .flat_map(|block| block.lines())
            .filter_map(|line| line.trim().split_once(':'))
            .map(|(name, hash)| (name.to_owned(), hash.to_owned()));
        let users =
            items(passwords, "users").iter().filter_map(|user| field(user, "name").zip(field(user, "password")));
        for (name, hash) in listed.chain(users) {
            match name.as_str() {
                "root" => self.set_password(&hash),
                _ => self.ignore("a password in chpasswd", "this machine has no user but root; name root"),
            }
        }

        let others = other_keys(config, &CLOUD_CONFIG_KEYS);
        // A misspelt `ssh_authorized_keys` counts as an invalid key.
        self.has_invalid_key |= others.iter().any(|key| nearest(key, ["ssh_authorized_keys"]).is_some());
        if !others.is_empty() {
            let why = "only the host name, SSH keys and the password apply; remove the rest, or write a node.yaml";
            self.ignore(&format!("{} in user-data", others.join(", ")), why);
        }
    }

    /// Gives root the logins of a user that could become root. virt-install writes the default user without a name.
    fn read_user(&mut self, user: &Value, is_default: bool) {
        // `None` for root and for the default user.
        let name = text(user).or_else(|| field(user, "name")).filter(|name| name != "default" && name != "root");
        // Only a rule without any restriction counts, such as `ALL=(ALL) NOPASSWD:ALL`.
        let has_sudo = items(user, "sudo").iter().filter_map(text).any(|rule| {
            let words: Vec<&str> = rule.split([' ', ':', '=', '(', ')']).filter(|word| !word.is_empty()).collect();
            words.len() > 1 && words.iter().all(|word| matches!(*word, "ALL" | "NOPASSWD" | "root"))
        });
        let mut groups = items(user, "groups").iter().filter_map(text);
        let is_admin = groups.any(|list| list.split(',').any(|name| matches!(name.trim(), "sudo" | "wheel" | "admin")));
        let may_be_root = name.is_none() || is_default || has_sudo || is_admin;

        if let Some(name) = name {
            let why = if may_be_root {
                "this machine has no user but root, who gets the logins; log in as root, and name root there"
            } else {
                "this machine has no user but root; name root to give these keys a login"
            };
            self.ignore(&format!("the user {name}"), why);
        }

        if may_be_root {
            self.add_keys_of(user);
            let hash = ["hashed_passwd", "passwd", "plain_text_passwd"].iter().find_map(|key| field(user, key));
            let lock = field(user, "lock_passwd").or_else(|| field(user, "lock-passwd")).unwrap_or_default();
            match (hash, lock.to_ascii_lowercase().as_str()) {
                (Some(hash), "false" | "no" | "off") => self.set_password(&hash),
                (Some(_), _) => self.ignore("a user's password", "it is locked; add 'lock_passwd: false'"),
                (None, _) => {}
            }
        }
    }
}
