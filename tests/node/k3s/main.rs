//! Tests `node-agent k3s` in its own namespaces: what it repairs, what it rejects, how it configures k3s, and that it
//! replaces itself by k3s. The k3s here is the fake of `tests/kit/k3s.sh`. Tests that need cgroup v2 run in a
//! machine, by `tests/node/k3s/machine.sh`.

mod api;
mod container;
mod election;
mod kmsg;
mod life;
mod machine;
mod needs;
mod pods;
mod refusals;
mod start;
mod token;
mod transition;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

const KEY: &str = "AQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyA=";

/// The preflight checks that are overridden, because their repair would change this host or is impossible here. All
/// other repairs only change the test's own namespaces.
const IGNORED_FINDINGS: &str = "cgroup-v2 cgroup-namespace controllers evacuated kernel-sysctls inotify modules pids";

/// The settings of a k3s that writes no data. It serves an API only if both `STAND_IN_API` and `STAND_IN_STAYS` are
/// set: otherwise the first `api_server` in `start` replaces the shell. `STAND_IN_API` names the file that lists the
/// requests. The script `STAND_IN_API.sh` may answer them; without it the cluster has no nodes or pods.
const K3S: &str = r#"
version="${STAND_IN_VERSION:-$version} (stand-in)"
start() {
    [ -n "$STAND_IN_API" ] && [ -n "$STAND_IN_STAYS" ] || api_server as-k3s "$*"
    ip link set lo up && api_server as-k3s "$*" "$program" api
}
answer() {
    echo "$CLIENT_USER $1 $2" >>"$STAND_IN_API"
    [ ! -e "$STAND_IN_API.sh" ] || . "$STAND_IN_API.sh"
    exit 0
}
"#;

/// The files of a node. Its commands run in their own network and mount namespaces, with a fake `wg0`.
struct Sandbox {
    root: PathBuf,
    variables: Vec<(String, String)>,
    /// Whether the fake `wg0` is created.
    wg0: bool,
    /// Shell commands that run first inside the namespaces.
    before: String,
    /// A wrapper command that starts `node-agent`.
    wrapper: String,
}

/// The exit code and the output of a command.
struct CommandResult {
    code: Option<i32>,
    out: String,
    err: String,
}

impl Sandbox {
    /// Creates the files of a node, and runs `node-agent init` on them.
    fn new(name: &str, variables: &[(&str, &str)]) -> Sandbox {
        let root = kit::directory(&format!("k3s-{name}"));
        let mut sandbox =
            Sandbox { root, variables: Vec::new(), wg0: true, before: String::new(), wrapper: String::new() };
        let given = [("CLUSTER_AUTH_KEY", KEY), ("NODE_NAME", "Node1"), ("NODE_ADVERTISE", "10.0.0.1")];
        for (name, value) in given.iter().chain(variables) {
            sandbox.set(name, value);
        }
        sandbox.set("NODE_K3S_IGNORE", IGNORED_FINDINGS);
        sandbox.set("PATH", &format!("{}/bin:/usr/sbin:/usr/bin:/sbin:/bin", sandbox.root.display()));
        sandbox.set("STAND_IN_REPORT", &sandbox.path("report").display().to_string());
        sandbox.set("STAND_IN_HOLD", &sandbox.path("hold").display().to_string());
        fs::create_dir(sandbox.path("bin")).expect("a directory");
        kit::write_program(sandbox.path("bin/k3s"), kit::fake_k3s(K3S));
        let result = sandbox.run(&["init"]);
        assert_eq!(result.code, Some(0), "{}", result.err);
        sandbox
    }

    /// Sets an environment variable for all further commands.
    fn set(&mut self, name: &str, value: &str) {
        self.variables.retain(|(known, _)| known != name);
        self.variables.push((name.to_owned(), value.to_owned()));
    }

    /// Runs the stand-in's API during each further command. It also answers for other servers, at 10.42.0.2 to
    /// 10.42.0.9.
    fn serve_api(&mut self) {
        self.set("STAND_IN_API", &self.path("api").display().to_string());
        // Waits until the API listens: 192B is the port 6443 in hexadecimal.
        self.before += &format!(
            "ip link set lo up || exit 99
            for at in 2 3 4 5 6 7 8 9; do ip address add 10.42.0.$at/32 dev lo || exit 99; done
            setpriv --pdeathsig KILL {} k3s api >/dev/null 2>&1 &
            until grep -qs ':192B ' /proc/net/tcp /proc/net/tcp6; do sleep 0.01; done\n",
            kit::api_server()
        );
    }

    /// A path below the node's root.
    fn path(&self, path: &str) -> PathBuf {
        self.root.join(path)
    }

    /// The contents of a file; empty if there is none.
    fn text(&self, path: &str) -> String {
        kit::seen(path, fs::read_to_string(self.path(path)).unwrap_or_default())
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.path(path);
        fs::create_dir_all(path.parent().expect("a directory")).expect("a directory");
        fs::write(path, text).expect("a file");
    }

    /// Runs `act` while the stand-in can neither become ready nor finish its stop.
    fn holding<T>(&self, act: impl FnOnce() -> T) -> T {
        self.write("hold", "");
        let result = act();
        fs::remove_file(self.path("hold")).expect("removed");
        result
    }

    /// The permissions of a file.
    fn mode(&self, path: &str) -> u32 {
        fs::metadata(self.path(path)).expect("a file").permissions().mode() & 0o777
    }

    /// Shell commands that create a wg0 with this node's address.
    fn link(&self) -> String {
        let info = self.text("var/lib/cluster-os/address.json");
        let address =
            info.split("\"address\": \"").nth(1).and_then(|rest| rest.split('"').next()).unwrap_or("10.42.0.1");
        format!(
            "ip link add wg0 type veth peer name wg0-other && ip address add {address}/16 dev wg0 && ip link set wg0 up || exit 99\n"
        )
    }

    /// `node-agent` with these arguments, in new network and mount namespaces.
    fn command(&self, arguments: &[&str]) -> Command {
        let link = self.link();
        let script = format!(
            "{}{}exec {} {} --root {} {}",
            if self.wg0 { &link } else { "" },
            self.before,
            self.wrapper,
            env!("CARGO_BIN_EXE_node-agent"),
            self.root.display(),
            arguments.join(" ")
        );
        let mut command = Command::new("unshare");
        command.args(["--mount", "--net", "--propagation", "private", "sh", "-c", &script]);
        command.env_clear().envs(self.variables.iter().map(|(name, value)| (name, value)));
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Runs `node-agent` with these arguments, and waits for it to exit.
    fn run(&self, arguments: &[&str]) -> CommandResult {
        let output = self.command(arguments).output().expect("unshare runs");
        let output = kit::seen_output(format_args!("node-agent {}", arguments.join(" ")), output);
        // The directory differs in each run, so it is removed from the text.
        let text = |bytes| String::from_utf8_lossy(bytes).replace(&*self.root.to_string_lossy(), "");
        CommandResult { code: output.status.code(), out: text(&output.stdout), err: text(&output.stderr) }
    }

    /// Starts `node-agent` with these arguments. Its errors go to the file `err`.
    fn start(&self, arguments: &[&str]) -> Child {
        let mut command = self.command(arguments);
        let err = fs::File::create(self.path("err")).expect("a file");
        command.stdout(Stdio::null()).stderr(err).spawn().expect("unshare runs")
    }

    /// The value of `name` in the report that the stand-in has written.
    #[track_caller]
    fn reported(&self, name: &str) -> String {
        let report = self.text("report");
        let line = report.lines().find_map(|line| line.strip_prefix(&format!("{name}: ")));
        let Some(value) = line else { panic!("no {name} in the report: {report:?}; {}", self.text("err")) };
        value.to_owned()
    }
}

/// All files and directories below `directory`, with the contents of the files.
fn files(directory: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).expect("a directory").flatten() {
        let path = entry.path();
        if entry.file_type().expect("a type").is_dir() {
            found.push((path.clone(), Vec::new()));
            found.extend(files(&path));
        } else {
            found.push((path.clone(), fs::read(&path).unwrap_or_default()));
        }
    }
    // A refused start leaves its error for `node-agent status`.
    found.retain(|(path, _)| !path.ends_with("run/cluster-os/k3s.failure"));
    found.sort();
    found
}
