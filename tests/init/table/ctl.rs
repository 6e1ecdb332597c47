//! Runs `initctl` as a user does, and checks its output and exit code.

use std::fs;
use std::io::Read;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::{LazyLock, Mutex};
use std::time::{Duration, SystemTime};

use clusteros_init::initctl::display::status_table;
use clusteros_init::units::control::{Node, ReexecCounts, Reload, Status};
use clusteros_init::units::unit::{DependencyNames, History, RequestCounts, Time, UnitState, UnitView};

use kit::golden::{assert_golden, golden};
use tempfile::TempDir;

fn initctl(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_initctl"))
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .unwrap_or_else(|e| panic!("unable to run initctl: {e}"))
}

/// Exit code, standard output and standard error.
fn answer(output: &Output) -> (i32, String, String) {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (output.status.code().unwrap_or(-1), text(&output.stdout), text(&output.stderr))
}

/// Runs initctl. Returns exit code, standard output and standard error.
pub fn run(arguments: &[&str]) -> (i32, String, String) {
    answer(&initctl(arguments))
}

/// A temporary directory, which is deleted after the test.
pub struct TempRoot(TempDir);

impl TempRoot {
    pub fn new(name: &str) -> TempRoot {
        let root = TempDir::with_prefix(format!("initctl-{name}-")).expect("a directory");
        fs::create_dir_all(root.path().join("run/cluster-os")).expect("a directory for the test");
        TempRoot(root)
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub fn root(&self) -> &str {
        self.0.path().to_str().expect("UTF-8")
    }

    /// Replaces the status document atomically, as PID 1 does.
    pub fn put(&self, text: &str) {
        put(self.0.path(), text);
    }
}

fn put(root: &Path, text: &str) {
    let dir = root.join("run/cluster-os");
    fs::write(dir.join("status.new"), text).expect("written");
    fs::rename(dir.join("status.new"), dir.join("status.json")).expect("replaced");
}

static NO_HISTORY: LazyLock<History> = LazyLock::new(History::default);

/// A status document with one unit in this state, written `age` ago.
fn document(state: &'static str, age: Duration) -> Status {
    let asked = RequestCounts::default();
    let view = UnitView {
        name: "gossip",
        description: "",
        state: UnitState::named(state).expect("a state"),
        why: None,
        reason: None,
        pid: None,
        since: Time::ZERO,
        until: None,
        restarts: 0,
        last_exit: None,
        ready_after: None,
        failed_probes: None,
        schedule: None,
        catch_up: false,
        time_zone: None,
        gave_up: false,
        blocked: false,
        started: None,
        status: None,
        stop_failed: None,
        requests: &asked,
        pending: None,
        history: &NO_HISTORY,
        dependencies: DependencyNames::default(),
    };
    let wall = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().saturating_sub(age);
    let wall = u64::try_from(wall.as_millis()).unwrap_or(0);
    let node = Node {
        program: "test".to_owned(),
        pid: 1,
        started: Time::ZERO,
        requests: RequestCounts::default(),
        table: Reload { generation: 1, ..Reload::default() },
        renewals: ReexecCounts::default(),
        ..Node::default()
    };
    Status::new(&[view], None, Time::from_nanos(5_000_000_000), wall, &node)
}

#[test]
fn help_and_version() {
    let (code, out, err) = run(&["help"]);
    assert_eq!((code, err.as_str()), (0, ""));
    assert_golden("help.txt", &out);

    let mut pages = String::new();
    for command in
        ["status", "start", "shutdown", "logs", "graph", "boot-chart", "check", "list", "completions", "man", "help"]
    {
        let (code, out, err) = run(&[command, "--help"]);
        assert_eq!((code, err.as_str()), (0, ""), "{command}");
        assert_eq!(run(&["help", command]), (0, out.clone(), String::new()));
        pages.push_str(&format!("{out}\n"));
    }
    assert_golden("help-commands.txt", &pages);

    assert_eq!(run(&["help", "units"]), (0, golden("help-units.txt"), String::new()));
    let (code, out, _) = run(&["--version"]);
    assert_eq!((code, out), (0, format!("initctl {} (static)\n", env!("CARGO_PKG_VERSION"))));
}

#[test]
fn a_wrong_command_line() {
    assert_eq!(
        run(&["stauts"]),
        (
            64,
            String::new(),
            "initctl: error: unable to read the command line: there is no command \"stauts\" (did you mean \"status\"?); \"initctl help\" lists what there is\n"
                .to_owned()
        )
    );
}

#[test]
fn check_says_every_mistake() {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/data/golden/units-mistakes.toml");
    let (code, out, err) = run(&["check", path.to_str().expect("UTF-8")]);

    let full = format!("{}:", path.display());
    let expected: String = golden("units-mistakes.txt")
        .lines()
        .map(|line| format!("{}\n", line.replacen("units-mistakes.toml:", &full, 1)))
        .collect();
    let count = expected.lines().count();
    let last = format!("initctl: error: unable to use this table: {count} mistakes; PID 1 would refuse it whole\n");

    assert_eq!((code, out.as_str()), (78, ""));
    assert_eq!(err, expected + &last);
}

#[test]
fn check_says_the_order() {
    let root = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("rootfs");
    let root = root.to_str().expect("UTF-8");
    let good = "7 units, order: identity, wg0, gossip, node-agent, k3s-pods, k3s, k3s-node\n".to_owned();
    assert_eq!(run(&["check", "--root", root]), (0, good.clone(), String::new()));
    assert_eq!(run(&["check", &format!("{root}/etc/cluster-os/units.toml")]), (0, good, String::new()));
}

#[test]
fn check_reads_the_directory_in_name_order() {
    let dir = TempRoot::new("order");
    let units_dir = dir.path("etc/cluster-os/units.d");
    fs::create_dir_all(&units_dir).expect("made");
    fs::write(dir.path("etc/cluster-os/units.toml"), "[unit.a]\nexec = [\"a\"]\n").expect("written");
    fs::write(units_dir.join("20.toml"), "[unit.b]\nwants = [\"a\"]\n").expect("written");
    fs::write(units_dir.join("10.toml"), "[unit.b]\nexec = [\"b\"]\n").expect("written");
    fs::write(units_dir.join("30.toml.old"), "not read").expect("written");

    let good = (0, "2 units, order: a, b\n".to_owned(), String::new());
    assert_eq!(run(&["check", "--root", dir.root()]), good);

    // The file is checked as part of the whole table. Alone it would be invalid, because its unit `b` has no `exec`.
    assert_eq!(run(&["check", "--root", dir.root(), &units_dir.join("20.toml").display().to_string()]), good);
}

#[test]
fn check_reports_to_applianced_in_json() {
    let dir = TempRoot::new("json");
    fs::create_dir_all(dir.path("etc/cluster-os")).expect("made");
    let check = |table: &str| {
        fs::write(dir.path("etc/cluster-os/units.toml"), table).expect("written");
        let (code, out, err) = run(&["check", "--json", "--root", dir.root()]);
        assert_eq!(err, "");
        // The result is the exit code, and the numbers of errors and warnings.
        let report: clusteros_init::units::control::CheckReport = serde_json::from_str(&out).expect("a report");
        (code, report.mistakes.len(), report.warnings.len())
    };

    assert_eq!(check("[unit.a]\nexec = [\"a\"]\n"), (0, 0, 0));
    assert_eq!(check("# nothing yet\n"), (0, 0, 1));
    assert_eq!(check("[unit.a]\n"), (78, 1, 0));
}

#[test]
fn check_without_a_table() {
    let dir = TempRoot::new("none");
    let (code, out, err) = run(&["check", "--root", dir.root()]);
    assert_eq!((code, out.as_str()), (78, ""));
    let path = dir.path("etc/cluster-os/units.toml");
    let path = path.display();
    assert_eq!(err, format!("initctl: error: unable to read {path}: no such file or directory; nothing was checked\n"));

    let binary = dir.path("binary.toml");
    fs::write(&binary, b"\xff").expect("written");
    let (code, _, err) = run(&["check", binary.to_str().expect("UTF-8")]);
    let path = binary.display();
    assert_eq!(code, 78);
    assert_eq!(
        err,
        format!(
            "initctl: error: unable to read {path}: line 1 is neither UTF-8 nor UTF-16 with a byte order mark; save the file as UTF-8; nothing was checked\n"
        )
    );
}

#[test]
fn check_handles_utf_16_stray_files_and_dangling_links() {
    let dir = TempRoot::new("parts");
    let units_dir = dir.path("etc/cluster-os/units.d");
    fs::create_dir_all(&units_dir).expect("a directory");
    let table = dir.path("etc/cluster-os/units.toml");
    let wide: Vec<u8> = "\u{feff}[unit.a]\r\nexec = [\"a\"]\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(&table, wide).expect("written");
    for name in ["._b.toml", ".b.toml", "b.toml~", "b.toml.txt"] {
        fs::write(units_dir.join(name), "not TOML").expect("written");
    }
    std::os::unix::fs::symlink("user@host.1:2", units_dir.join(".#b.toml")).expect("an editor's lock");
    let named = format!(
        "initctl: warning: unable to read {}/b.toml.txt: only names with the right ending are read; rename it to b.toml\n",
        units_dir.display()
    );
    let check = || run(&["check", "--root", dir.root()]);
    assert_eq!(check(), (0, "1 unit: a\n".to_owned(), named.clone()));

    fs::write(&table, "# nothing yet\n").expect("written");
    let empty = "initctl: warning: unable to find a unit in this table; write a [unit.NAME], \"initctl help units\" lists its keys\n";
    assert_eq!(check(), (0, "0 units\n".to_owned(), format!("{named}{empty}")));

    fs::remove_file(&table).expect("removed");
    std::os::unix::fs::symlink("/nowhere/units.toml", &table).expect("a link");
    let dangling = format!(
        "{named}initctl: error: unable to read {}: it is a link to /nowhere/units.toml, and nothing is there; nothing was checked\n",
        table.display()
    );
    assert_eq!(check(), (78, String::new(), dangling));
}

#[test]
fn check_prints_a_unit_file_of_systemd_as_a_table() {
    let dir = TempRoot::new("systemd");
    let path = dir.path("web.service");
    fs::write(&path, "[Unit]\nDocumentation=man:web\n\n[Service]\nExecStart=/usr/bin/web -p 80\nRestart=always\n")
        .expect("written");
    let path = path.display().to_string();

    let (code, table, stderr) = run(&["check", &path]);
    assert_eq!(code, 78);
    assert_eq!(table.as_str(), "[unit.web]\nexec = [\"/usr/bin/web\", \"-p\", \"80\"]\nrestart = \"always\"\n");
    let cause = format!(
        "{path}:1:1: unable to read this file: it is a unit file of systemd; \"initctl check\" of this file prints it as a unit table\n"
    );
    assert!(stderr.starts_with(&cause), "{stderr}");
    assert_eq!(stderr.lines().count(), 2, "{stderr}");
    assert!(
        stderr.ends_with("standard output has it as a unit table: write that into a file that ends in .toml\n"),
        "{stderr}"
    );
    assert_eq!(run(&["convert", &path]), (0, table.clone(), String::new()));

    fs::write(&path, table).expect("written");
    assert_eq!(run(&["check", &path]), (0, "1 unit: web\n".to_owned(), String::new()));
    assert_eq!(run(&["convert", &path]).0, 78);

    fs::write(dir.path("job.service"), "[Service]\nExecStart=/job\n").expect("written");
    fs::write(dir.path("job.timer"), "[Unit]\nDescription=A job\n[Timer]\nOnCalendar=daily\n").expect("written");
    let (code, table, stderr) = run(&["check", &dir.path("job.timer").display().to_string()]);
    assert_eq!(code, 78, "{table}");
    assert!(table.contains("exec = [\"/job\"]\nschedule = \"0 0 * * *\"\n"), "{table}");
    assert!(stderr.contains("prints it as a oneshot with a schedule"), "{stderr}");
}

#[test]
fn check_reads_the_files_of_the_environment() {
    let dir = TempRoot::new("environment");
    fs::create_dir_all(dir.path("etc/cluster-os")).expect("a directory");
    let unit = |name: &str, file: &str| format!("[unit.{name}]\nexec = [\"a\"]\nenv-file = \"/etc/{file}\"\n");
    let table = unit("a", "a.env") + &unit("b", "b.env?") + &unit("c", "c.env");
    fs::write(dir.path("etc/cluster-os/units.toml"), table).expect("written");
    let lines: String = (3..10_000).map(|line| format!("A{line}=1\n")).collect();
    let file = dir.path("etc/a.env");
    let described =
        |name: &str| format!("{}, the env-file of unit {name}", dir.path(&format!("etc/{name}.env")).display());
    let missing = format!(
        "initctl: warning: unable to read {}: no such file or directory; without it the unit does not start\n",
        described("c")
    );

    // Each row: the second line of the environment file of `a`, and the error that it causes.
    for (second, cause) in [
        ("export B='it'\\''s' # good", None),
        ("export", Some("line 2 is not NAME=VALUE")),
        ("B=\"", Some("the quote in line 2 is not closed")),
        ("B=\0", Some("line 2 has a zero byte or invalid UTF-16: save the file as UTF-8")),
        ("\u{201c}B\u{201d}=1", Some("line 2 is not NAME=VALUE; it has typographic quotes: write \" in their place")),
        (
            &format!("B={}", "x".repeat(1 << 19)),
            Some("line 2 sets more than 128 KiB, and Linux passes no longer variable"),
        ),
    ] {
        fs::write(&file, format!("A=1\n{second}\n{lines}")).expect("written");
        let outcome = run(&["check", "--root", dir.root()]);
        let message = cause.map(|cause| format!("initctl: error: unable to read {}: {cause}\n", described("a")));
        let code = if cause.is_some() { 78 } else { 0 };
        let expected = (code, "3 units, order: a, b, c\n".to_owned(), message.unwrap_or_default() + &missing);
        assert_eq!(outcome, expected, "{:.40}", second);
    }
}

#[test]
fn the_exit_code_says_whether_all_is_well() {
    let dir = TempRoot::new("well");

    for (state, code) in [
        ("up", 0),
        ("done", 0),
        ("skipped", 0),
        ("off", 0),
        ("waiting", 1),
        ("backoff", 1),
        ("starting", 1),
        ("failed", 1),
    ] {
        let status = document(state, Duration::ZERO);
        dir.put(&status.to_json());
        assert_eq!(
            run(&["status", "--root", dir.root()]),
            (code, status_table::fitted(&status, 80, false), String::new()),
            "{state}"
        );
        let json = run(&["status", "--json", "--root", dir.root()]);
        assert_eq!(json, (code, status.to_json(), String::new()), "{state}");
    }
}

#[test]
fn the_exit_code_says_whether_the_named_units_are_up() {
    let dir = TempRoot::new("named");
    for (state, code) in [("up", 0), ("done", 0), ("skipped", 0), ("off", 3), ("waiting", 3), ("failed", 3)] {
        dir.put(&document(state, Duration::ZERO).to_json());
        let (found, _, err) = run(&["status", "gossip", "--root", dir.root()]);
        assert_eq!(found, code, "{state}");
        assert_eq!(err.as_str(), "", "{state}");
    }
    let error =
        "initctl: error: unable to find a unit called \"gosip\": the table has none; did you mean \"gossip\"?\n";
    let unknown = run(&["status", "gossip", "gosip", "--root", dir.root()]);
    assert_eq!(unknown, (64, String::new(), error.to_owned()));
}

#[test]
fn status_of_named_units_shows_their_details() {
    let dir = TempRoot::new("known");
    let status: Status = serde_json::from_str(&golden("status-units.json")).expect("a document");
    dir.put(&status.to_json());
    let logs = dir.path("var/log/cluster-os");
    fs::create_dir_all(&logs).expect("made");
    let lines: String =
        (0..12).map(|line| format!("2026-01-31T23:59:{:02}.000Z line {line}\u{1b}[2J\n", line)).collect();
    fs::write(logs.join("gossip.log"), lines).expect("written");

    let (code, out, err) = run(&["status", "gossip", "wg0", "--root", dir.root()]);
    assert_eq!((code, err.as_str()), (3, ""));
    assert_golden("status-units.txt", &out);

    let (code, out, _) = run(&["status", "wg0", "--json", "--root", dir.root()]);
    let one: Status = serde_json::from_str(&out).expect("a document");
    let names: Vec<&str> = one.units.iter().map(|unit| unit.name.as_str()).collect();
    assert_eq!(code, 0);
    assert_eq!(names, vec!["wg0"]);
}

/// The output of initctl on a terminal with this width.
fn on_a_terminal(columns: u16, arguments: &[&str], environment: &[(&str, &str)]) -> String {
    let size = nix::pty::Winsize { ws_row: 24, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
    let pair = nix::pty::openpty(&size, None).expect("a terminal");
    let mut child = Command::new(env!("CARGO_BIN_EXE_initctl"))
        .args(arguments)
        .env_remove("NO_COLOR")
        .env("TERM", "xterm")
        .envs(environment.iter().copied())
        .stdin(Stdio::null())
        .stdout(pair.slave)
        .spawn()
        .expect("initctl");
    let mut master = fs::File::from(pair.master);
    let mut text = Vec::new();
    let mut buffer = [0; 4096];
    // A read from a terminal whose other end is closed fails with EIO.
    while let Ok(count @ 1..) = master.read(&mut buffer) {
        text.extend_from_slice(&buffer[..count]);
    }
    drop(child.wait());
    String::from_utf8_lossy(&text).replace("\r\n", "\n")
}

#[test]
fn a_terminal_gets_its_width_and_colours() {
    let dir = TempRoot::new("terminal");
    let status: Status = serde_json::from_str(&golden("status-units.json")).expect("a document");
    dir.put(&status.to_json());
    let arguments = ["status", "--root", dir.root()];
    assert_eq!(on_a_terminal(60, &arguments, &[]), status_table::fitted(&status, 60, true));
    assert_eq!(on_a_terminal(200, &arguments, &[("NO_COLOR", "")]), status_table::fitted(&status, 200, true));
    assert_eq!(on_a_terminal(200, &arguments, &[("NO_COLOR", "1")]), status_table::fitted(&status, 200, false));
    assert_eq!(on_a_terminal(0, &arguments, &[("TERM", "dumb")]), status_table::fitted(&status, 80, false));
    let wide = ["status", "--wide", "--root", dir.root()];
    assert_eq!(run(&wide).1, status_table::fitted(&status, usize::MAX, false));
}

#[test]
fn no_document_and_bad_ones() {
    let dir = TempRoot::new("bad");
    let path = dir.path("run/cluster-os/status.json");
    let path = path.display().to_string();
    let error = |text: &str| format!("initctl: error: unable to read {path}: {text}\n");

    let (code, _, err) = run(&["status", "--root", dir.root()]);
    assert_eq!((code, err), (111, error("no such file or directory; is clusteros-init running there?")));

    dir.put("{");
    let (code, _, err) = run(&["status", "--root", dir.root()]);
    assert_eq!(code, 1, "{err}");
    assert!(err.starts_with(&format!("initctl: error: unable to read {path}: it is not a status document (")), "{err}");

    dir.put(&Status { version: 2, ..document("up", Duration::ZERO) }.to_json());
    let (code, _, err) = run(&["status", "--root", dir.root()]);
    assert_eq!((code, err), (1, error("its version is 2, not 1; use its own initctl")));

    let nowhere = dir.path("nowhere");
    let (code, _, err) = run(&["status", "--root", nowhere.to_str().expect("UTF-8")]);
    let path = nowhere.join("run/cluster-os");
    assert_eq!(code, 111);
    assert_eq!(
        err,
        format!(
            "initctl: error: unable to read {}: no such file or directory; is clusteros-init running here? For a container seen from outside there is --pid\n",
            path.display()
        )
    );
}

#[test]
fn a_foreign_process_gets_no_signal() {
    let dir = TempRoot::new("not-ours");
    dir.put(&document("up", Duration::ZERO).to_json());
    let mut child = Command::new("sleep").arg("600").spawn().expect("sleep");
    let pid = child.id().to_string();
    let to = ["--root", dir.root(), "--pid", &pid];

    let start = run(&[&["start", "gossip"][..], &to].concat());
    let shutdown = run(&[&["shutdown"][..], &to].concat());
    let alive = child.try_wait().expect("waited").is_none();
    drop(child.kill());
    drop(child.wait());

    assert!(alive, "initctl has killed the process with a signal");
    let error = |text: &str| (111, String::new(), format!("initctl: error: unable to ask process {pid} for {text}\n"));
    assert_eq!(start, error("its status: it does not wait for USR1, so it is not clusteros-init; nothing was asked"));
    assert_eq!(shutdown, error("a shutdown: it is not clusteros-init, or does not answer; nothing was changed"));
}

/// An earlier run of clusteros-init may leave its status document in /run on a machine with another init. initctl must
/// not send that init a signal.
#[test]
fn the_init_of_a_machine_is_not_asked() {
    let dir = TempRoot::new("machine");
    dir.put(&document("up", Duration::ZERO).to_json());
    let script = "trap 'echo harmed' USR1; mount -t tmpfs run /run && mkdir /run/cluster-os &&
        cp \"$1/run/cluster-os/status.json\" /run/cluster-os && { \"$2\" start gossip; echo \"code $?\"; }";

    let output = Command::new("unshare")
        .args(["--pid", "--fork", "--mount", "--mount-proc", "bash", "-c", script, "bash", dir.root()])
        .arg(env!("CARGO_BIN_EXE_initctl"))
        .output()
        .expect("unshare");
    let (code, out, err) = answer(&output);

    if err.starts_with("unshare:") {
        kit::skip::skip("the_init_of_a_machine_is_not_asked", &err);
        return;
    }
    let text = "initctl: error: unable to ask process 1 for its status: it is not clusteros-init; nothing was asked\n";
    assert_eq!((code, out.as_str(), err.as_str()), (0, "code 111\n", text));
}

#[test]
fn pid_1_is_known_whatever_its_file_is_called() {
    let dir = TempRoot::new("called");
    let init = dir.path("init");
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_clusteros-init"), &init).expect("a link");
    let output = Command::new(init).args(["--", "sh", "-c", "cat /proc/$PPID/comm"]).output().expect("ran");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "clusteros-init\n");
}

#[test]
fn status_sends_no_usr1_to_a_process_that_does_not_wait_for_it() {
    let dir = TempRoot::new("harm");
    // This age is shown in hours, so the time that the test takes does not change it.
    dir.put(&document("up", Duration::from_secs(36 * 3600)).to_json());
    let mut child = Command::new("sleep").arg("600").spawn().expect("sleep");
    let pid = child.id().to_string();

    let (code, out, err) = run(&["status", "--root", dir.root(), "--pid", &pid]);
    let alive = child.try_wait().expect("waited").is_none();
    drop(child.kill());
    drop(child.wait());

    assert!(alive, "initctl has killed the process with a signal");
    // Exit code 111, for health checks: the current state is unknown.
    assert_eq!(code, 111, "{out}");
    assert!(out.contains("1 of 1 units up"), "{out}");
    assert_eq!(
        err,
        format!(
            "initctl: warning: unable to ask process {pid} for its status: it does not wait for USR1, so it is not clusteros-init; showing what was written 1d12h ago\n"
        )
    );
}

/// The test process acts as PID 1, and answers SIGUSR1 by replacing the document. Only one test at a time can do this.
static FAKE_INIT_LOCK: Mutex<()> = Mutex::new(());

/// Acts as PID 1: answers each request of initctl with the next of `documents`, and then repeats the last one. Ends
/// when `signals` is closed.
fn act_as_pid_1(root: PathBuf, documents: Vec<String>, mut signals: UnixStream) -> std::thread::JoinHandle<()> {
    std::thread::spawn(move || {
        let mut documents = documents.into_iter();
        let mut last = documents.next().unwrap_or_default();
        let mut byte = [0];
        while signals.read(&mut byte).is_ok_and(|count| count == 1) {
            put(&root, &last);
            last = documents.next().unwrap_or(last);
        }
    })
}

#[test]
fn status_asks_pid_1_for_a_fresh_document() {
    let _lock = FAKE_INIT_LOCK.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    let dir = TempRoot::new("asked");
    let (near, far) = UnixStream::pair().expect("a pair");
    let hook = signal_hook::low_level::pipe::register(libc::SIGUSR1, far).expect("registered");
    dir.put(&document("starting", Duration::from_secs(90)).to_json());
    let now = document("up", Duration::ZERO);
    let player = act_as_pid_1(dir.0.path().to_owned(), vec![now.to_json()], near);

    let own_pid = std::process::id().to_string();
    let answer = run(&["status", "--root", dir.root(), "--pid", &own_pid]);
    signal_hook::low_level::unregister(hook);
    player.join().expect("played");

    assert_eq!(answer, (0, status_table::fitted(&now, 80, false), String::new()));
}

#[test]
fn watching_shows_every_change() {
    let _lock = FAKE_INIT_LOCK.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    let dir = TempRoot::new("watched");
    dir.put(&document("starting", Duration::ZERO).to_json());
    let mut child = Command::new(env!("CARGO_BIN_EXE_initctl"))
        .args(["status", "--watch", "--root", dir.root()])
        .stdout(Stdio::piped())
        .spawn()
        .expect("initctl");
    let mut out = child.stdout.take().expect("piped");
    let mut shown = String::new();
    let mut read_until = |part: &str| {
        let mut buffer = [0; 4096];
        while !shown.contains(part) {
            let count = out.read(&mut buffer).expect("read");
            assert!(count > 0, "initctl ended; it showed: {shown}");
            shown.push_str(&String::from_utf8_lossy(&buffer[..count]));
        }
    };

    read_until("0 of 1 units up; gossip is starting\n\n");
    dir.put(&document("up", Duration::ZERO).to_json());
    read_until("1 of 1 units up\n\n");
    dir.put(&document("failed", Duration::ZERO).to_json());
    read_until("gossip is failed\n\n");

    drop(child.kill());
    drop(child.wait());
}

/// PID 1 may have re-executed an older version, which does not hold the lock. So a free lock means that PID 1 has
/// exited only if the document names the lock.
#[test]
fn a_free_lock_means_that_pid_1_has_exited_only_if_the_document_names_it() {
    let dir = TempRoot::new("free-lock");
    fs::create_dir(dir.path("run/cluster-os/notify")).expect("a directory");
    fs::write(dir.path("run/cluster-os/notify/lock"), "").expect("a lock");
    let mut child = Command::new("sleep").arg("600").spawn().expect("sleep");
    let pid = child.id().to_string();
    let without_lock = document("up", Duration::ZERO);
    let with_lock = Status { lock: Some("notify/lock".to_owned()), ..without_lock.clone() };

    let outcomes = [without_lock, with_lock].map(|status| {
        dir.put(&status.to_json());
        run(&["start", "gossip", "--root", dir.root(), "--pid", &pid])
    });
    drop(child.kill());
    drop(child.wait());

    let [(code_without_lock, _, err_without_lock), (code_with_lock, _, err_with_lock)] = outcomes;
    assert_eq!(code_without_lock, 111, "{err_without_lock}");
    assert!(err_without_lock.contains("it does not wait for USR1"), "{err_without_lock}");
    assert_eq!(code_with_lock, 111, "{err_with_lock}");
    assert!(err_with_lock.contains("the PID 1 that wrote the document has ended"), "{err_with_lock}");
}

#[test]
fn check_warns_of_jobs_and_probes_that_would_not_do_what_they_say() {
    let root = TempRoot::new("job-lint");
    let job = "[unit.j]\ntype = \"oneshot\"\nexec = [\"j\"]\nschedule = \"0 3 * * *\"\n";
    let web = "[unit.web]\nexec = [\"web\"]\n";
    let probe = |words: &str| format!("{web}health = {{ probe = [{words}] }}");

    // Each row: a table, and a part of its one warning. An empty text means that there is no warning.
    for (table, expected) in [
        (format!("{job}{web}needs = [\"j\"]"), "web waits until its next time; write run-at-start = true in unit j"),
        (format!("{job}run-at-start = true\n{web}needs = [\"j\"]"), ""),
        (format!("{job}{web}needs = [\"j?\"]"), ""),
        (format!("{job}env = {{ TZ = \"JST-9\" }}"), "does not move its schedule; write time-zone = \"JST-9\", too"),
        (format!("{job}env = {{ TZ = \"JST-9\" }}\ntime-zone = \"JST-9\""), ""),
        (format!("{job}time-zone = \"Europe/Stokholm\""), "time zone Europe/Stokholm: job j runs by UTC"),
        (format!("{job}give-up = {{ after = 3, within = \"1h\" }}"), "give-up of unit j is never reached: 3 runs take"),
        (format!("{job}give-up = {{ after = 3 }}"), ""),
        (probe("\"test -e /ok || exit 1\""), "write probe = [\"sh\", \"-c\", \"test -e /ok || exit 1\"]"),
        (probe("\"CMD-SHELL\", \"test -e /ok\""), "write probe = [\"sh\", \"-c\", \"test -e /ok\"]"),
        (probe("\"CMD-SHELL pg_isready -q\""), "write probe = [\"pg_isready\", \"-q\"]"),
        (probe("\"CMD\", \"curl\", \"-f\""), "write probe = [\"curl\", \"-f\"]"),
        (format!("{web}ready = {{ probe = [\"pg_isready -q\"] }}"), "write probe = [\"pg_isready\", \"-q\"]"),
        (format!("{web}stop = [\"web --stop\"]"), "write stop = [\"web\", \"--stop\"]"),
    ] {
        fs::write(root.path("units.toml"), &table).expect("the table");
        let (code, _, err) = run(&["check", root.path("units.toml").to_str().expect("UTF-8")]);
        let warning_count = if expected.is_empty() { 0 } else { 1 };
        assert_eq!(code, 0, "{table}\n{err}");
        assert_eq!(err.lines().count(), warning_count, "{table}\n{err}");
        assert!(err.contains(expected), "{table}\n{err}");
    }
}

#[test]
fn check_refuses_a_huge_or_endless_file_at_once() {
    let root = TempRoot::new("huge");
    fs::File::create(root.path("huge.toml")).and_then(|file| file.set_len(1 << 40)).expect("a sparse file");
    for file in [root.path("huge.toml").to_str().expect("UTF-8"), "/dev/zero"] {
        let (code, _, err) = run(&["check", file]);
        assert_eq!(code, 78, "{err}");
        assert!(err.contains("may have 8 MiB together"), "{err}");
    }
}
