//! The owner's SSH keys, with OpenSSH's `ssh-agent` and `ssh-keygen`.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use crate::running_node::Process;
use kit::{EVENTUALLY, wait_until};

/// The owner's computer.
pub struct Laptop {
    /// It has the keys, and the socket `agent`.
    pub directory: PathBuf,
    _agent: Process,
}

impl Laptop {
    /// Makes the keys `a` and `b`, and starts an SSH agent that has `a`.
    #[track_caller]
    pub fn new(directory: PathBuf) -> Laptop {
        fs::create_dir_all(&directory).expect("a directory");
        let socket = directory.join("agent");
        let agent = Command::new("ssh-agent").arg("-Da").arg(&socket).stdout(Stdio::null()).spawn().expect("ssh-agent");
        let laptop = Laptop { directory, _agent: Process(agent) };
        for name in ["a", "b"] {
            laptop.run(&format!("ssh-keygen -q -t ed25519 -N '' -C {name} -f {name}"));
        }
        wait_until("the SSH agent listens", EVENTUALLY, || std::os::unix::net::UnixStream::connect(&socket).is_ok());
        laptop.run("ssh-add -q a");
        laptop
    }

    /// Runs a script in the directory of the keys, and checks that it succeeds.
    #[track_caller]
    pub fn run(&self, script: &str) {
        let mut shell = Command::new("sh");
        shell.args(["-c", script]).current_dir(&self.directory).env("SSH_AUTH_SOCK", self.directory.join("agent"));
        assert!(shell.status().expect("a shell").success(), "{script}");
    }

    /// The section `login` with these keys.
    pub fn login(&self, names: &[&str]) -> String {
        let line = |name| format!("  - {}", kit::read(self.directory.join(format!("{name}.pub"))).expect("a key"));
        format!("login:\n  ssh_authorized_keys:\n{}", names.iter().map(line).collect::<String>())
    }

    /// Writes a file, and returns its path.
    pub fn write(&self, name: &str, text: &str) -> String {
        fs::write(self.directory.join(name), text).expect("a file");
        self.directory.join(name).to_str().expect("a path").to_owned()
    }

    /// Writes a cluster.yaml with the signature that `ssh-keygen` makes of its statement, and returns its path.
    /// `statement` gets the path of the unsigned file.
    pub fn signed(&self, text: &str, options: &str, statement: impl FnOnce(&str) -> String) -> String {
        let path = self.write("cluster.yaml", text);
        self.write("statement", &statement(&path));
        self.run(&format!("ssh-keygen -q -Y sign {options} <statement >>cluster.yaml"));
        path
    }
}
