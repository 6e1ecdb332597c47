//! The probes: one for each row of the table that compares the inits.
//!
//! In tables and commands, `@` stands for the node's directory. In `started_as`, `{}` stands for the init's command.

use std::fs;
use std::process::Command;
use std::time::Duration;

use crate::peer::Peer;
use clusteros_init::base::signal::RTMIN;
use kit::{EVENTUALLY, Node, SOON, wait_until, within};

/// A check that can run against every init.
pub struct Probe {
    /// The name of the row.
    pub name: &'static str,
    /// Runs the init and returns the result, as shown in the table.
    pub run: fn(&Peer) -> String,
    /// The required result of clusteros-init.
    pub ours: &'static str,
}

/// The rows of the table, in order.
pub const PROBES: &[Probe] = &[
    Probe { name: "exit 7; killed by SIGKILL", run: statuses, ours: "7; 137" },
    Probe { name: "no such program / directory / not executable / bad `#!`", run: exec, ours: "127/126/126/127" },
    Probe { name: "neither a binary nor a script", run: garbage, ours: "126" },
    Probe { name: "options end at the first word that is none", run: options, ours: "yes" },
    Probe { name: "TERM; an orphan in its own session needs 0.6 s more", run: orphan, ours: "7, orphan done" },
    Probe { name: "TERM; the command is deaf to it", run: ignores_term, ours: "stays" },
    Probe { name: "the same, with `--kill-after 300ms`", run: deaf_with_a_limit, ours: "137" },
    Probe { name: "nothing is left: from the command's end to ours", run: promptness, ours: "at once" },
    Probe { name: "SIGRTMIN+3", run: real_time, ours: "forwarded" },
    Probe { name: "stdin, stdout, stderr closed at entry", run: closed, ours: "runs, /dev/null" },
    Probe { name: "SIGCHLD ignored at entry", run: sigchld_ignored, ours: "7" },
    Probe { name: "all signals blocked at entry: the command's mask", run: blocked, ours: "the same" },
    Probe { name: "signals that the command finds blocked, none at entry", run: leaked, ours: "none" },
    Probe { name: "TERM before setpgid or setsid", run: term_before_setpgid, ours: "143" },
    Probe { name: "300 orphans", run: orphans, ours: "all reaped" },
];

/// Why the probes cannot run; `None` if they can.
pub fn no_strace() -> Option<&'static str> {
    Command::new("strace").arg("-V").output().is_err().then_some("no strace(1)")
}

/// The exit status of the node; `None` if it does not exit within `limit`.
fn exit_within(node: &mut Node, limit: Duration) -> Option<i32> {
    let mut status = None;
    within(limit, || {
        status = node.over();
        status.is_some()
    });
    status
}

/// The exit status of the node as text, or `**hangs**` after 8 seconds. The limit is short, because a hang is the
/// expected result for some inits.
fn exit_as_text(node: &mut Node) -> String {
    exit_within(node, Duration::from_secs(8)).map_or("**hangs**".to_owned(), |status| status.to_string())
}

/// The exit status of the init with this command.
#[track_caller]
fn exit_status(peer: &Peer, argv: &[&str]) -> String {
    exit_as_text(&mut peer.plan(argv).start())
}

/// The exit status of the init if its command exits with 7, and if SIGKILL kills the command.
fn statuses(peer: &Peer) -> String {
    format!("{}; {}", exit_status(peer, &["sh", "-c", "exit 7"]), exit_status(peer, &["sh", "-c", "kill -KILL $$"]))
}

/// The exit status of the init for four programs that cannot be executed.
fn exec(peer: &Peer) -> String {
    let dir = kit::directory("programs");
    let bad = dir.join("bad").display().to_string();
    kit::write_program(&bad, b"#!/no/such/interpreter\n");
    let all = ["/no/such/program", "/etc", "/etc/passwd", &bad].map(|path| exit_status(peer, &[path]));
    drop(fs::remove_dir_all(dir));
    all.join("/")
}

/// The exit status of the init for an executable file that is neither a binary nor a script.
fn garbage(peer: &Peer) -> String {
    let dir = kit::directory("programs");
    let path = dir.join("garbage").display().to_string();
    kit::write_program(&path, b"\x7fELF\x02\x01\x01 and no more");
    let status = exit_status(peer, &[&path]);
    drop(fs::remove_dir_all(dir));
    status
}

/// Whether the init starts a command that has no `--` before it, and leaves the command's options alone.
fn options(peer: &Peer) -> String {
    let mut node = peer.plan_without_dashes(&["sh", "-c", "exit 7"]).start();
    if exit_as_text(&mut node) == "7" { "yes" } else { "**no**" }.to_owned()
}

/// Sends TERM while an orphan in another session still needs 0.6 s to clean up. Returns whether it could finish.
#[track_caller]
fn orphan(peer: &Peer) -> String {
    let orphan = "trap 'sleep 0.6; echo clean > @/clean; exit' TERM; echo up > @/up; while :; do sleep 0.02; done";
    let main = format!(
        "trap 'sleep 0.2; exit 7' TERM; setsid sh -c \"{orphan}\" & echo ready > @/ready; while :; do sleep 0.02; done"
    );
    let mut node = peer.plan(&["sh", "-c", &main]).start();
    node.wait_for("up", "up");
    node.wait_for("ready", "ready");
    node.signal(libc::SIGTERM);
    let status = exit_as_text(&mut node);
    let clean = if node.read("clean").is_empty() { "**orphan killed**" } else { "orphan done" };
    format!("{status}, {clean}")
}

/// Whether the init exits within 4.5 s of TERM if its command ends at once. Our grace for orphans is 5 s.
#[track_caller]
fn promptness(peer: &Peer) -> String {
    let mut node = peer.plan(&["sh", "-c", "echo up > @/up; exec sleep 1000"]).start();
    node.wait_for("up", "up");
    node.signal(libc::SIGTERM);
    let at_once = exit_within(&mut node, Duration::from_millis(4500)).is_some();
    if at_once { "at once" } else { "**late**" }.to_owned()
}

/// Returns what the init does if its command ignores TERM.
#[track_caller]
fn ignores_term(peer: &Peer) -> String {
    term_and_wait(peer.plan(&["sh", "-c", DEAF]).start(), Duration::from_secs(3))
}

/// Like `ignores_term`, with `--kill-after 300ms`, which only some inits accept.
#[track_caller]
fn deaf_with_a_limit(peer: &Peer) -> String {
    let mut node = peer.plan_without_dashes(&["--kill-after", "300ms", "--", "sh", "-c", DEAF]).start();
    wait_until("it runs or refuses", SOON, || node.over().is_some() || !node.read("up").is_empty());
    if node.over().is_some() { "no such option".to_owned() } else { term_and_wait(node, SOON) }
}

const DEAF: &str = "trap '' TERM; echo up > @/up; while :; do sleep 0.02; done";

/// Sends TERM; returns the exit status of the init, or `stays` if it does not exit within `limit`.
#[track_caller]
fn term_and_wait(mut node: Node, limit: Duration) -> String {
    node.wait_for("up", "up");
    node.signal(libc::SIGTERM);
    exit_within(&mut node, limit).map_or("stays".to_owned(), |status| status.to_string())
}

/// Whether the init forwards SIGRTMIN+3 (37).
#[track_caller]
fn real_time(peer: &Peer) -> String {
    let script = "trap 'exit 7' 37; echo up > @/up; while :; do sleep 0.02; done";
    let mut node = peer.plan(&["bash", "-c", script]).start();
    node.wait_for("up", "up");
    node.signal(RTMIN + 3);
    if exit_within(&mut node, Duration::from_secs(8)) == Some(7) { "forwarded" } else { "**lost**" }.to_owned()
}

/// Starts the init without descriptors 0 to 2. Returns whether the command runs, and whether its stdin is /dev/null.
fn closed(peer: &Peer) -> String {
    let script = "for fd in 0 1 2; do readlink /proc/$$/fd/$fd || echo closed; done > @/fds 2> /dev/null; exit 7";
    let mut node = peer.plan(&["bash", "-c", script]).started_as("{} <&- >&- 2>&-").start();
    let status = exit_as_text(&mut node);
    let fds = node.read("fds");
    match fds.lines().next() {
        None => format!("**never runs**, {status}"),
        Some("/dev/null") => "runs, /dev/null".to_owned(),
        Some(_) => "runs, closed".to_owned(),
    }
}

/// The exit status of the init if it is started with SIGCHLD ignored.
fn sigchld_ignored(peer: &Peer) -> String {
    exit_as_text(&mut peer.plan(&["sh", "-c", "exit 7"]).started_as("env --ignore-signal=CHLD {}").start())
}

/// The signal mask of the command. The command is `grep`, since a shell would clear the mask of its children.
#[track_caller]
fn mask(peer: &Peer, launcher: &str) -> Option<u64> {
    let mut node = peer.plan(&["grep", "SigBlk", "/proc/self/status"]).started_as(launcher).start();
    exit_as_text(&mut node);
    let out = node.read("out");
    u64::from_str_radix(out.lines().find_map(|line| line.strip_prefix("SigBlk:"))?.trim(), 16).ok()
}

/// Starts the init with all signals blocked. Returns whether the command inherits that mask.
fn blocked(peer: &Peer) -> String {
    // All signals but KILL, STOP, and 32 and 33, which libc reserves.
    let bit = |signal: i32| 1_u64 << (signal - 1);
    let wanted = !(bit(libc::SIGKILL) | bit(libc::SIGSTOP) | bit(32) | bit(33));
    match mask(peer, "env --block-signal {}") {
        Some(found) if found & wanted == wanted => "the same".to_owned(),
        Some(found) => format!("**{found:#x}**"),
        None => "**never runs**".to_owned(),
    }
}

/// The signals that are blocked in the command, although the init started with an empty mask.
fn leaked(peer: &Peer) -> String {
    match mask(peer, "{}") {
        Some(0) => "none".to_owned(),
        Some(found) => format!("**{found:#x}**"),
        None => "**never runs**".to_owned(),
    }
}

/// Sends TERM before the child has called `setpgid` or `setsid`, so that its process group does not exist yet. `strace`
/// delays these calls by 400 ms.
#[track_caller]
fn term_before_setpgid(peer: &Peer) -> String {
    let held = "strace -DDD -I1 -f -o /dev/null -e trace=setpgid,setsid -e inject=setpgid,setsid:delay_enter=400000 {}";
    let mut node = peer.plan(&["sleep", "1000"]).started_as(held).start();
    let init_path = peer.path();
    // Before its exec, the child still runs the init's program. On a busy host the test may miss those 400 ms, and then
    // finds `sleep`.
    let is_child = |pid: &i32| kit::exe(*pid) == init_path || kit::fact(*pid, "Name") == "sleep";
    wait_until("the child is made", SOON, || kit::children(node.pid).iter().any(is_child));
    node.signal(libc::SIGTERM);
    // The init also waits for the tracer, which is its orphan.
    match exit_within(&mut node, Duration::from_secs(8)) {
        Some(status) => status.to_string(),
        None => "**lost**".to_owned(),
    }
}

/// Whether the init reaps 300 orphans.
#[track_caller]
fn orphans(peer: &Peer) -> String {
    let script = "i=0; while [ $i -lt 300 ]; do (sh -c : &); i=$((i+1)); done; echo up > @/up; exec sleep 1000";
    let node = peer.plan(&["sh", "-c", script]).start();
    wait_until("the orphans are made", EVENTUALLY, || node.read("up").contains("up"));
    let reaped = within(SOON, || kit::children(node.pid).len() == 1);
    if reaped { "all reaped".to_owned() } else { format!("**{} left**", kit::children(node.pid).len() - 1) }
}
