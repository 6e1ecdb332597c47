//! The inits under test, and how each is started as PID 1.

use std::path::PathBuf;

use kit::Plan;

/// An init with fixed options.
pub struct Peer {
    /// The name of its column in the table.
    pub name: &'static str,
    program: &'static str,
    options: &'static [&'static str],
}

/// All inits under test; the first one is clusteros-init.
pub const PEERS: &[Peer] = &[
    Peer { name: "ours", program: "clusteros-init", options: &[] },
    Peer { name: "tini", program: "tini", options: &[] },
    Peer { name: "tini -g", program: "tini", options: &["-g"] },
    Peer { name: "dumb-init", program: "dumb-init", options: &[] },
    Peer { name: "catatonit", program: "catatonit", options: &[] },
];

impl Peer {
    /// The path of the program; `None` if it is not installed.
    pub fn path(&self) -> Option<PathBuf> {
        if self.name == "ours" { Some(kit::init()) } else { installed(self.program) }
    }

    /// A plan for the init as PID 1 with `arguments` as its command. `@` in a word stands for the node's directory.
    pub fn plan(&self, arguments: &[&str]) -> Plan {
        let arguments = [self.options, &["--"], arguments].concat();
        self.plan_without_dashes(&arguments)
    }

    /// A plan for the init with exactly these arguments, without its fixed options and without `--`.
    pub fn plan_without_dashes(&self, arguments: &[&str]) -> Plan {
        Plan::new("peer").program(&self.path().expect("it is installed")).arguments(arguments)
    }
}

/// The path of the program `name` in `PATH`; `None` if it is not installed.
pub fn installed(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path).map(|directory| directory.join(name)).find(|file| file.is_file())?;
    found.canonicalize().ok()
}
