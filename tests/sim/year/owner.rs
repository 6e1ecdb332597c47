//! The owner's edits of cluster.yaml. A byte stands for an SSH key.

use clusteros_init::base::rng::Rng;
use clusteros_init::upkeep::settings::change::CONFIRM_TIMEOUT_SECONDS;
use clusteros_init::upkeep::settings::shared_config::authoring::{self, Draft};
use clusteros_init::upkeep::settings::shared_config::link::{Link, Statement};
use clusteros_init::upkeep::settings::way_in::Lockout;
use clusteros_init::upkeep::upgrade::ssh_format::line_of_key;
use clusteros_init::upkeep::upgrade::ssh_signature::SshSignature;
use ed25519_dalek::{Signer, SigningKey};

use crate::binary::Build;
use crate::configuration::CLUSTER;
use crate::machine::NAMES;
use crate::world::World;

/// The key in the node.yaml of every machine.
pub const FIRST_KEY: u8 = b'A';

/// Each edit that is confirmed also replaces an SSH key. All but [`Edit::Keys`] also undo an earlier wrong edit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Edit {
    Keys,
    Firewall,
    Option,
    Patch,
    /// The next minor version, if the servers have the present one.
    Minor,
    /// The firewall, an option and a patch release at once.
    Everything,
    /// A firewall that the owner forgets to confirm.
    Unconfirmed,
    /// A misspelled setting, which cluster.yaml does not have.
    Typo,
    /// A firewall without port 22, which the owner confirms through the mesh.
    ClosedSsh,
    /// An option with which k3s does not start.
    WrongOption,
    /// A wrong option in the section of the agents only, so the servers keep the version.
    WrongAgentOption,
    /// A wrong option together with a good patch release.
    WrongOptionAndPatch,
    BrokenPatch,
    BrokenMinor,
    SkippedMinor,
}

/// The settings that the edits change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Values {
    /// The open ports. Without any there is no firewall.
    pub ports: Vec<u64>,
    /// An option of the agents, and one of the servers. k3s refuses a negative one.
    pub options: [i64; 2],
    pub build: Build,
}

/// A version that the owner has confirmed.
pub struct Published {
    pub time: u64,
    pub file: String,
    pub keys: Vec<String>,
    pub values: Values,
    pub is_wrong: bool,
}

pub fn key_line(key: u8) -> String {
    line_of_key(SigningKey::from_bytes(&[key; 32]).verifying_key().as_bytes())
}

pub fn sign(statement: Statement, signer: u8) -> Link {
    let key = SigningKey::from_bytes(&[signer; 32]);
    let signature = key.sign(&statement.signed_data()).to_bytes().into();
    Link::new(statement, SshSignature { key: key.verifying_key().to_bytes(), signature })
}

pub fn login(keys: &[u8]) -> String {
    keys.iter().fold("login:\n  ssh_authorized_keys:\n".to_owned(), |text, key| text + "  - " + &key_line(*key) + "\n")
}

pub fn node_yaml(keys: &[u8]) -> Vec<u8> {
    format!("cluster: {{auth_key: 8Jp0nq3mYv1cXo5Zk2Tg7LwRb4HdUe9sAf6Ni+KxMVE=}}\n{}", login(keys)).into_bytes()
}

impl World {
    /// Makes an edit on a random machine that has the last version and lets the owner log in.
    pub fn edit_config(&mut self, edit: Edit) {
        let is_fit = |at: &usize| {
            let machine = &self.machines[*at];
            let is_usable = machine.agent.is_some() && machine.system().trial.is_none() && self.runs_ssh(*at);
            is_usable && machine.script.forged.is_none() && machine.disk.history.chain().links.len() == self.edits.len()
        };
        let fit = Vec::from_iter(self.all().filter(is_fit));
        let index = self.rng.below(fit.len().max(1));
        if let Some(&at) = fit.get(index) {
            self.edit_on(at, edit);
        }
    }

    pub fn edit_on(&mut self, at: usize, edit: Edit) {
        // Each published version adds the next letter as a key, and that key signs the following version.
        let signer = FIRST_KEY + self.edits.len() as u8;
        let keys = if edit == Edit::Unconfirmed { [signer - 1, signer] } else { [signer, signer + 1] };
        let (values, is_wrong) = self.edited(edit);
        let file = login(&keys) + &self.settings_text(&values) + if edit == Edit::Typo { "firewal: {}\n" } else { "" };

        self.audit.changes.editing = Some(at);
        let result = self.apply(at, signer, &file);
        self.audit.changes.editing = None;

        match result {
            Err(cause) => {
                self.log(NAMES[at], format_args!("refuses the edit: {cause}"));
                assert!(is_wrong, "a good edit is refused");
            }
            Ok(()) if edit == Edit::Unconfirmed => {}
            Ok(()) => {
                self.log(NAMES[at], format_args!("publishes {values:?}"));
                let keys = keys.map(key_line).to_vec();
                self.edits.push(Published { time: self.now, file: file.clone(), keys, values, is_wrong });
                self.audit_arrival(at, &file);
                self.confirm(at);
            }
        }
    }

    /// The values after an edit, and whether they are wrong.
    fn edited(&self, edit: Edit) -> (Values, bool) {
        let base = if edit == Edit::Keys { self.edits.last() } else { self.edits.iter().rfind(|it| !it.is_wrong) };
        let old = base.map(|it| it.values.clone()).unwrap_or_default();

        let serial = self.edits.len() as u8 + 1;
        let ports = vec![22, 8000 + u64::from(serial)];
        let option = i64::from(serial);
        let build = |minor_step: u8, is_broken| Build { minor: old.build.minor + minor_step, patch: serial, is_broken };
        let is_current = self.servers().all(|at| self.machines[at].disk.k3s.last.minor == old.build.minor);

        match edit {
            Edit::Keys => (old, base.is_some_and(|it| it.is_wrong)),
            Edit::Firewall | Edit::Unconfirmed => (Values { ports, ..old }, false),
            Edit::Option => (Values { options: [option; 2], ..old }, false),
            Edit::Patch => (Values { build: build(0, false), ..old }, false),
            Edit::Minor if is_current => (Values { build: build(1, false), ..old }, false),
            Edit::Minor => (Values { build: build(0, false), ..old }, false),
            Edit::Everything => (Values { ports, options: [option; 2], build: build(0, false) }, false),
            Edit::Typo => (old, true),
            Edit::ClosedSsh => (Values { ports: vec![80, 443], ..old }, true),
            Edit::WrongOption => (Values { options: [-option; 2], ..old }, true),
            Edit::WrongAgentOption => (Values { options: [-option, old.options[1]], ..old }, true),
            Edit::WrongOptionAndPatch => (Values { options: [-option; 2], build: build(0, false), ..old }, true),
            Edit::BrokenPatch => (Values { build: build(0, true), ..old }, true),
            Edit::BrokenMinor => (Values { build: build(1, true), ..old }, true),
            Edit::SkippedMinor => (Values { build: build(2, false), ..old }, true),
        }
    }

    fn settings_text(&self, Values { ports, options, build }: &Values) -> String {
        let window = self.calendar.window.map(|it| format!(", window: '{it}', wait: {}s", self.calendar.wait_secs));
        let soak = self.calendar.soak_secs;
        let mut lines = vec![
            "alerts: {url: 'https://alerts.example/topic', heartbeat: 'https://alerts.example/beat'}".to_owned(),
            format!("upgrade: {{channel: 'https://files.example', soak: {soak}s{}}}", window.unwrap_or_default()),
            format!("firewall: {{allow: {ports:?}}}"),
        ];

        if *options != [0; 2] {
            lines.push(format!("k3s: {{agent: {{v: {}}}, server: {{v: {}}}}}", options[0], options[1]));
        }
        if *build != Build::default() {
            let binary = format!("{{source: 'https://files.example/k3s', sha256: {}}}", build.checksum());
            lines.push(format!("roles: {{capabilities: {{k3s_binary: {binary}}}}}"));
        }
        lines.join("\n") + "\n"
    }

    /// `node-agent config apply --all`.
    pub fn apply(&mut self, at: usize, signer: u8, file: &str) -> Result<(), String> {
        let judge = self.judge_of_settings(at);
        let deadline = base::Time::from_secs(self.uptime(at) + CONFIRM_TIMEOUT_SECONDS);
        let (disk, system) = self.machines[at].running();
        let history = &mut disk.history;
        let state = &mut system.config;

        let draft = Draft::new(file.as_bytes(), history, state, &system.config_view, &CLUSTER)?;
        if let Some(lockout) = Lockout::by_shared(file, history, state) {
            return Err(lockout.advice().to_owned());
        }
        judge(file.as_bytes())?;

        draft.submit(sign(draft.statement.clone(), signer), history, state, &CLUSTER, deadline)?;
        self.audit_interruption(at);
        self.config_changed(at);
        Ok(())
    }

    /// `node-agent config confirm`, if a version waits for that.
    pub fn confirm(&mut self, at: usize) {
        let (disk, system) = self.machines[at].running();
        if system.config.confirm(base::Time::from_secs(self.now - system.booted), None).is_ok() {
            authoring::confirm(&mut disk.history, &mut system.config, &CLUSTER).expect("a confirmation");
            self.config_changed(at);
        }
    }
}
