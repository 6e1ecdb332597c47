//! Tests `initctl logs` on log files in the format of `logd`.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Instant;

use clusteros_init::logd::file::{LogFile, Retention};
use clusteros_init::units::control::Status;
use clusteros_init::units::control::status::{UnitStatus, VERSION};
use tempfile::TempDir;

/// The root of a node with only log files. It is removed when the test ends.
struct Node(TempDir);

impl Node {
    /// A new root with an empty directory for logs.
    fn new(name: &str) -> Node {
        let root = TempDir::with_prefix(format!("initctl-logs-{name}-")).expect("a directory");
        fs::create_dir_all(root.path().join("var/log/cluster-os")).expect("a directory for the test");
        Node(root)
    }

    fn log_dir(&self) -> PathBuf {
        self.0.path().join("var/log/cluster-os")
    }

    /// Writes a log file.
    fn put(&self, file: &str, text: &str) {
        fs::write(self.log_dir().join(file), text).expect("written");
    }

    /// Appends to a log file.
    fn add(&self, file: &str, text: &str) {
        let path = self.log_dir().join(file);
        let mut file = fs::File::options().create(true).append(true).open(path).expect("opened");
        file.write_all(text.as_bytes()).expect("written");
    }

    /// `initctl logs` with these arguments on this node.
    fn command(&self, arguments: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_initctl"));
        command.arg("logs").args(arguments.split_whitespace()).arg("--root").arg(self.0.path());
        command.stdin(Stdio::null());
        command
    }

    /// The exit code, the output and the errors of `initctl logs`. Errors are without the path of the root.
    fn run(&self, arguments: &str) -> (i32, String, String) {
        let output = self.command(arguments).output().expect("initctl");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let err = text(&output.stderr).replace(&self.0.path().display().to_string(), "");
        (output.status.code().unwrap_or(-1), text(&output.stdout), err)
    }

    /// Starts `initctl logs -f`, and reads its output in a thread.
    fn follow(&self, arguments: &str) -> Following {
        let mut command = self.command(arguments);
        let mut child = command.arg("-f").stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("initctl");
        let out = BufReader::new(child.stdout.take().expect("piped"));
        let (send, lines) = std::sync::mpsc::channel();
        thread::spawn(move || out.lines().map_while(Result::ok).try_for_each(|line| send.send(line)));
        Following { child, lines }
    }
}

/// A running `initctl logs -f`. It is killed at the end of the test.
struct Following {
    child: Child,
    lines: std::sync::mpsc::Receiver<String>,
}

impl Following {
    /// The next line of output.
    fn line(&self) -> String {
        self.lines.recv_timeout(kit::EVENTUALLY).expect("a line")
    }
}

impl Drop for Following {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// A log line with a time this many seconds after 12:00.
fn at(second: u32, text: &str) -> String {
    format!("2026-01-31T12:00:{second:02}.000Z {text}\n")
}

/// The result of a command that succeeds with this output.
fn shown(text: &str) -> (i32, String, String) {
    (0, text.to_owned(), String::new())
}

#[test]
fn lines_since_a_time_are_all_shown() {
    let node = Node::new("since");
    let many: String = (0..150).map(|number| at(number % 60, "x")).collect();
    node.put("web.log", &("2020-01-31T12:00:00.000Z old\n".to_owned() + &many));
    assert_eq!(node.run("web --since 2026-01-31"), shown(&many));
    assert_eq!(node.run("web --since=2026-01-31 --tail 1"), shown(&at(29, "x")));
    // A duration is relative to now, as in docker and kubectl.
    assert_eq!(node.run("web.service --since 1s"), shown(""));
    kit::assert_contains(
        node.run("web --since soon").2,
        "'soon' for '--since <TIME>': it is not a time (a time is \"10m\", ",
    );
}

#[test]
fn a_directory_that_is_removed_and_recreated_is_followed() {
    let node = Node::new("removed");
    node.put("web.log", &at(1, "one"));

    for arguments in ["web", ""] {
        let following = node.follow(arguments);
        assert!(following.line().ends_with("one"), "{arguments}");
        fs::remove_dir_all(node.log_dir()).expect("removed");
        fs::create_dir_all(node.log_dir()).expect("made again");
        node.put("web.log", &at(1, "two is one"));
        assert!(following.line().ends_with("two is one"), "{arguments}");
        node.add("web.log", &at(3, "three"));
        assert!(following.line().ends_with("three"), "{arguments}");
        node.put("web.log", &at(1, "one"));
    }
}

#[test]
fn the_last_lines_come_from_every_file() {
    let node = Node::new("files");
    node.put("web.log.10", &at(1, "one"));
    node.put("web.log.2", &(at(2, "two") + &at(3, "three")));
    node.put("web.log", &(at(4, "four") + "torn"));
    node.put("web.logs", "not a log");
    let all = at(1, "one") + &at(2, "two") + &at(3, "three") + &at(4, "four") + "torn\n";

    assert_eq!(node.run("web"), shown(&all));
    assert_eq!(node.run("web -n all"), shown(&all));
    assert_eq!(node.run("web -n 2"), shown(&(at(3, "three") + &at(4, "four") + "torn\n")));
    assert_eq!(node.run("-n 3 web"), shown(&(at(2, "two") + &at(3, "three") + &at(4, "four") + "torn\n")));
    assert_eq!(node.run("web -n 0"), shown("torn\n"));

    fs::remove_file(node.log_dir().join("web.log")).expect("removed");
    assert_eq!(node.run("web -n 1"), shown(&at(3, "three")), "within a rotation");
}

#[test]
fn more_lines_than_a_chunk() {
    let node = Node::new("chunks");
    let text: String = (0..60).map(|second| at(second, &"x".repeat(7000))).collect();
    node.put("web.log", &text);
    for count in [1, 10, 59, 60, 61] {
        let (code, out, _) = node.run(&format!("web -n {count}"));
        assert_eq!((code, out.lines().count()), (0, count.min(60)));
        assert!(text.ends_with(&out), "{count}");
    }
}

#[test]
fn several_units_are_merged_by_time() {
    let node = Node::new("merged");
    node.put("init.log", &(at(1, "start") + &at(4, "end")));
    node.put("web.log.1", &at(2, "hello"));
    node.put("web.log", &(at(3, "panic") + "  goes on without a time\n"));
    let line = |name: &str, line: &str| format!("{name:4} | {line}");
    let last_three =
        line("web", &at(3, "panic")) + &line("web", "  goes on without a time\n") + &line("init", &at(4, "end"));
    let all = line("init", &at(1, "start")) + &line("web", &at(2, "hello")) + &last_three;
    assert_eq!(node.run(""), shown(&all));
    assert_eq!(node.run("init web"), shown(&all));
    assert_eq!(node.run("-n 3"), shown(&last_three));
}

#[test]
fn a_link_is_no_unit() {
    let node = Node::new("link");
    node.put("k3s.log", &at(1, "ready"));
    for (link, to) in [("k3s-server.log", "k3s.log"), ("gone.log", "nothing.log")] {
        std::os::unix::fs::symlink(to, node.log_dir().join(link)).expect("a link");
    }
    assert_eq!(node.run(""), (0, format!("k3s | {}", at(1, "ready")), String::new()));
    let none = "initctl: error: unable to show the lines of k3s-server: none are kept in /var/log/cluster-os; lines are kept of k3s\n";
    assert_eq!(node.run("k3s-server"), (1, String::new(), none.to_owned()));
}

#[test]
fn a_directory_is_not_a_unit() {
    let node = Node::new("directory");
    node.put("web.log", &at(1, "ready"));
    std::fs::create_dir_all(node.log_dir().join("archive.log")).expect("a directory");
    assert_eq!(node.run(""), (0, format!("web | {}", at(1, "ready")), String::new()));
}

#[test]
fn many_units_take_many_descriptors() {
    let node = Node::new("many");
    let mut all = String::new();
    for unit in 10..50 {
        node.put(&format!("u{unit}.log"), &at(unit, "ready"));
        all.push_str(&format!("u{unit} | {}", at(unit, "ready")));
    }

    let initctl = node.command("");
    let output = Command::new("bash")
        .args(["-c", "ulimit -Sn 20; exec \"$@\"", "bash"])
        .arg(initctl.get_program())
        .args(initctl.get_args())
        .output()
        .expect("bash");

    assert_eq!(String::from_utf8_lossy(&output.stdout).as_ref(), all.as_str());
    assert_eq!(output.stderr.as_slice(), &b""[..]);
}

#[test]
fn missing_logs_and_unknown_options_are_errors() {
    let node = Node::new("absent");
    let failure = |text: &str| (1, String::new(), format!("initctl: error: {text}\n"));

    assert_eq!(
        node.run("web"),
        failure("unable to show the lines of web: none are kept in /var/log/cluster-os; nothing is kept of any unit")
    );
    assert_eq!(node.run(""), shown(""));

    node.put("web.log", "");
    assert_eq!(
        node.run("wbe"),
        failure("unable to show the lines of wbe: none are kept in /var/log/cluster-os; did you mean \"web\"?")
    );
    assert_eq!(
        node.run("postgres"),
        failure("unable to show the lines of postgres: none are kept in /var/log/cluster-os; lines are kept of web")
    );

    fs::remove_dir_all(node.log_dir()).expect("removed");
    for arguments in ["", "web", "-f"] {
        assert_eq!(
            node.run(arguments),
            failure(
                "unable to read /var/log/cluster-os: no such file or directory; is clusteros-init running here? For a \
                container seen from outside there is --pid"
            )
        );
    }

    let (code, _, err) = node.run("-q");
    assert_eq!(code, 64);
    assert!(err.contains("logs takes no \"-q\"; \"initctl help\" lists what there is"), "{err}");
}

#[test]
fn following_loses_nothing_across_rotations() {
    let node = Node::new("rotations");
    let following = node.follow("web -n all");
    let log_dir = node.log_dir();

    let writing = thread::spawn(move || {
        let mut file = LogFile::new(&log_dir, "web", Retention { size: 16_384, keep: 99 });
        for number in 0..20_000 {
            let event = file.append(at(0, &number.to_string()).as_bytes(), 1, Instant::now(), |_| {});
            assert!(event.is_none(), "{event:?}");
        }
    });

    for number in 0..20_000 {
        assert_eq!(following.line() + "\n", at(0, &number.to_string()));
    }
    writing.join().expect("wrote");
    assert!(node.log_dir().join("web.log.30").exists());
}

#[test]
fn following_goes_on_after_a_file_was_emptied_and_takes_new_units_in() {
    let node = Node::new("emptied");
    node.put("web.log", &(at(1, "one") + &at(2, "two")));

    let following = node.follow("-n 1");
    assert_eq!(following.line() + "\n", "web | ".to_owned() + &at(2, "two"));

    node.put("web.log", "");
    wait_until_truncation_is_seen(&following, &node.log_dir().join("web.log"));
    node.add("web.log", "2026-01-31T12:00:03.000Z thr");
    node.add("web.log", "ee\n");
    assert_eq!(following.line() + "\n", "web | ".to_owned() + &at(3, "three"));

    node.put("db.log", &at(4, "four"));
    assert_eq!(following.line() + "\n", "db  | ".to_owned() + &at(4, "four"));
}

#[test]
fn following_drops_a_partial_line_that_was_truncated_away() {
    let node = Node::new("taken-back");
    node.put("web.log", &at(1, "one"));
    let following = node.follow("web -n 1");
    assert_eq!(following.line() + "\n", at(1, "one"));

    // A full disk cuts off a line in the middle.
    let file = node.log_dir().join("web.log");
    let whole = fs::metadata(&file).expect("its length").len();
    node.add("web.log", &at(2, "xxxxxxxx").trim_end()[..30]);
    wait_until("what there is of it is read", || position(&following, &file) == Some(whole + 30));

    fs::File::options().write(true).open(&file).and_then(|file| file.set_len(whole)).expect("taken back");
    wait_until_truncation_is_seen(&following, &file);

    node.add("web.log", &at(3, "three"));
    assert_eq!(following.line() + "\n", at(3, "three"));
}

#[test]
fn following_ends_with_the_node() {
    let node = Node::new("node");
    node.put("web.log", &at(1, "one"));
    let mut init = Command::new("sleep").arg("600").spawn().expect("sleep");
    let mut following = node.follow(&format!("web --pid {}", init.id()));
    assert_eq!(following.line() + "\n", at(1, "one"));
    node.add("web.log", &at(2, "the last"));
    drop(init.kill());
    drop(init.wait());
    assert_eq!(following.line() + "\n", at(2, "the last"));
    wait_until("it ends", || following.child.try_wait().expect("asked").is_some());
}

#[test]
fn a_silent_unit_hides_no_others() {
    let node = Node::new("silent");
    node.put("web.log", &at(1, "one"));
    fs::create_dir_all(node.0.path().join("run/cluster-os")).expect("made");
    let unit = |name: &str| UnitStatus { name: name.to_owned(), ..UnitStatus::default() };
    let status = Status { version: VERSION, units: vec![unit("web"), unit("mute")], ..Status::default() };
    fs::write(node.0.path().join("run/cluster-os/status.json"), status.to_json()).expect("written");

    let (code, out, err) = node.run("web mute");

    assert_eq!(
        (code, out, err),
        (0, format!("web  | {}", at(1, "one")), "initctl: warning: mute has written nothing yet\n".to_owned())
    );
    assert_eq!(node.run("web absent").0, 1);
}

#[track_caller]
fn wait_until(what: &str, holds: impl FnMut() -> bool) {
    kit::wait_until(what, kit::EVENTUALLY, holds);
}

/// Waits until the follower's position is not beyond the end of the file.
#[track_caller]
fn wait_until_truncation_is_seen(following: &Following, file: &Path) {
    let length = || fs::metadata(file).map_or(0, |known| known.len());
    wait_until("it looked", || position(following, file).is_some_and(|position| position <= length()));
}

/// The position of the follower in the file; `None` if it has not opened the file.
fn position(following: &Following, file: &Path) -> Option<u64> {
    let own = format!("/proc/{}", following.child.id());
    let entries = fs::read_dir(format!("{own}/fd")).expect("its descriptors").flatten();
    let mut open = entries.filter(|entry| fs::read_link(entry.path()).is_ok_and(|target| target == file));
    let number = open.next()?.file_name().into_string().ok()?;
    let text = fs::read_to_string(format!("{own}/fdinfo/{number}")).ok()?;
    text.lines().next()?.strip_prefix("pos:")?.trim().parse().ok()
}

#[test]
fn following_what_is_not_there_yet_waits() {
    let node = Node::new("yet");
    let following = node.follow("web");
    node.put("web.log", &at(1, "one"));
    assert_eq!(following.line() + "\n", at(1, "one"));
}

#[test]
fn following_ends_with_its_reader() {
    let node = Node::new("reader");
    node.put("web.log", &at(1, "one"));
    let (reader, writer) = std::io::pipe().expect("a pipe");
    let mut command = node.command("-f");
    let mut child = command.stdout(writer).stderr(Stdio::null()).spawn().expect("initctl");
    drop(command);

    let mut lines = BufReader::new(reader).lines();
    let first_line = lines.next();
    assert!(matches!(first_line, Some(Ok(_))), "{first_line:?}");

    drop(lines);

    let mut status = None;
    wait_until("it ends", || {
        status = child.try_wait().expect("asked");
        status.is_some()
    });
    assert_eq!(status.and_then(|status| status.code()), Some(0));
}

#[test]
fn previous_shows_the_lines_from_before_the_last_start() {
    let node = Node::new("previous");
    let run = node.0.path().join("run/cluster-os");
    fs::create_dir_all(&run).expect("made");
    fs::write(run.join("status.json"), kit::golden::golden("status-units.json")).expect("written");

    // According to the status document, gossip was restarted at 23:59:50.999 without a delay, and wg0 at 23:56:49.040
    // after a delay. Without a delay, logd may read a line of the old process up to 5 ms after the restart.
    let line = |time: &str, text: &str| format!("2026-01-31T{time}Z {text}\n");
    let old = line("23:50:00.000", "old");
    let crash = line("23:59:51.003", "panic");
    let trace = "  a trace without a time\n";
    let new = line("23:59:51.004", "new");
    node.put("gossip.log.1", &old);
    node.put("gossip.log", &format!("{crash}{trace}{new}"));
    let before = line("23:56:49.039", "down");
    let after = line("23:56:49.040", "up");
    node.put("wg0.log", &format!("{before}{after}"));

    assert_eq!(node.run("gossip --previous"), shown(&format!("{old}{crash}{trace}")));
    assert_eq!(node.run("gossip --previous -n 1"), shown(trace));
    assert_eq!(node.run("gossip --previous -n all"), shown(&format!("{old}{crash}{trace}")));
    let both = format!("gossip | {old}wg0    | {before}gossip | {crash}gossip | {trace}");
    assert_eq!(node.run("gossip wg0 --previous"), shown(&both));

    let error = |code, text: &str| (code, String::new(), format!("initctl: error: {text}\n"));
    node.put("identity.log", &old);
    let unknown = "unable to show what identity wrote before its last start: no start of it is known; \
                   without --previous all its lines are shown";
    assert_eq!(node.run("identity --previous"), error(1, unknown));

    node.put("gone.log", &old);
    let (code, _, err) = node.run("gone --previous");
    assert_eq!(code, 64, "{err}");

    fs::remove_dir_all(&run).expect("removed");
    assert_eq!(node.run("gossip --previous").0, 111);
}
