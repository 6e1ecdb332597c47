//! A LAN with the owner's computer, and what the owner does from there.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::laptop::Laptop;
use super::web::{self, Receiver};
use super::{Machine, Outcome, Plan, outcome, release, succeeded};
use crate::internet::Internet;
use crate::router::KEY;
use kit::network::Namespace;

/// The number of the owner's computer on the LAN.
const OWNER: u8 = 100;

/// The client offers one key, and refuses a machine whose host key has changed.
const SSH_CONFIG: &str = "User root\nIdentitiesOnly yes\nIdentityAgent none\nBatchMode yes\nLogLevel error\n\
    StrictHostKeyChecking accept-new\nUserKnownHostsFile known_hosts\nConnectTimeout 20\nServerAliveInterval 10\n";

/// The network 203.0.113.0/24. The node with the number K has the name `nK`, and the address that ends in K.
pub struct Site {
    pub laptop: Laptop,
    pub receiver: Receiver,
    /// The directory of the channel, which is also `/shared` on each machine.
    pub shared: PathBuf,
    lan: Internet,
    owner: Namespace,
}

fn address(number: u8) -> String {
    format!("203.0.113.{number}")
}

impl Site {
    /// Creates the LAN, and starts the owner's servers.
    #[track_caller]
    pub fn new() -> Site {
        let lan = Internet::new();
        let owner = Namespace::new();
        lan.plug(&owner, OWNER);

        let shared = kit::directory("shared");
        web::serve(&owner, shared.clone());
        Site { laptop: Laptop::new(kit::directory("laptop")), receiver: Receiver::start(&owner), shared, lan, owner }
    }

    /// Plugs in a machine to which the key `a` can log in. The number 1 begins the cluster, and the others join it.
    pub fn plan(&self, number: u8) -> Plan {
        let namespace = Arc::new(Namespace::new());
        self.lan.plug(&namespace, number);

        let seed = if number == 1 { String::new() } else { address(1) };
        let node_yaml = format!(
            "cluster: {{auth_key: '{}'}}\ndiscovery: {{node_name: n{number}, bootstrap_peers: [{seed}]}}\n",
            STANDARD.encode(KEY),
        );
        Plan {
            node_yaml,
            login: self.laptop.login(&["a"]),
            image: ":".to_owned(),
            reboot_time: Duration::from_secs(1),
            name: format!("n{number}"),
            address: address(number),
            namespace,
            shared: self.shared.clone(),
            units: String::new(),
            boot_script: String::new(),
            is_container: false,
        }
    }

    /// The section `alerts` for the receiver, with the shortest `after`.
    pub fn alerts(&self) -> String {
        let server = format!("http://{}:{}", address(OWNER), self.receiver.port);
        format!("alerts: {{url: '{server}/alert', heartbeat: '{server}/beat', after: 10s}}\n")
    }

    /// The section `upgrade` for the channel, with a window that is always open, and no soak.
    pub fn channel(&self, wait: &str) -> String {
        let url = format!("http://me:secret@{}:8080/c", address(OWNER));
        format!("upgrade: {{channel: '{url}', window: '* * * * *', wait: {wait}, soak: 0s}}\n")
    }

    /// Makes an image the release of the channel, and signs it with an SSH key.
    pub fn release(&self, key: &str, version: &str, image: &str) {
        // A machine that reads an unsigned release leaves the channel alone for hours, so the index comes last.
        release::publish(&self.laptop.directory, version, image);
        self.laptop.run(&format!(
            "ssh-keygen -q -Y sign -n clusteros-upgrade -f {key} new.upgrade &&
            mv new.upgrade new.upgrade.sig channel.txt {}",
            self.shared.display()
        ));
    }

    /// Runs a script on a machine, by OpenSSH's client with this key.
    pub fn ssh(&self, key: &str, machine: &Machine, script: &str) -> Outcome {
        self.ssh_to(key, &[&machine.address], script, Stdio::null())
    }

    /// Like [`Site::ssh`], with input. `destination` may have options, as in `["-J", ADDRESS, "n2.mesh"]`.
    pub fn ssh_to(&self, key: &str, destination: &[&str], script: &str, input: Stdio) -> Outcome {
        let config = self.laptop.write(&format!("{key}.config"), &format!("{SSH_CONFIG}IdentityFile {key}\n"));
        let mut command = Command::new("ssh");
        command.args(["-F", &config]).args(destination).arg(script).current_dir(&self.laptop.directory).stdin(input);
        self.owner.enter(|| outcome(&mut command))
    }

    /// Signs and applies a cluster.yaml by SSH, and confirms its trial. Returns the outcome of the last command.
    pub fn share(&self, key: &str, destination: &[&str], text: &str) -> Outcome {
        let send = |script, path: &str| self.ssh_to(key, destination, script, File::open(path).expect("a file").into());
        let statement = |path: &str| succeeded("the statement", send("node-agent config statement -", path));
        let signed = self.laptop.signed(text, &format!("-n clusteros-config -f {key}"), statement);

        match send("node-agent config apply --all -", &signed) {
            (Some(0), said, _) if said.contains("on trial") => {
                self.ssh_to(key, destination, "node-agent config confirm", Stdio::null())
            }
            applied => applied,
        }
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for directory in [&self.shared, &self.laptop.directory] {
            drop(fs::remove_dir_all(directory));
        }
    }
}
