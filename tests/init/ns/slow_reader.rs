//! Tests timeouts while the reader of the container's output is slower than the units, or pauses.

use std::io::{PipeReader, Read, pipe};
use std::thread::JoinHandle;
use std::time::Duration;

use kit::{Plan, SOON, need, wait_until};

/// Reads 20 kB a second, so a full pipe of a unit stays full for seconds.
fn read_slowly(mut output: PipeReader) {
    while output.read(&mut [0; 1000]).is_ok_and(|count| count > 0) {
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn only_a_probe_that_can_write_times_out() {
    need!(kit::no_namespaces());
    let flood = "exec = [\"yes\", \"a line of an ordinary length, which is written again and again\"]";
    // The probe prints more than a pipe holds, so it blocks until logd reads again.
    let prints = "probe = [\"seq\", \"100000\"], every = \"2s\", timeout = \"500ms\"";
    let table = format!(
        "[unit.healthy]\n{flood}\nhealth = {{ {prints}, fails = 1 }}\n\
         [unit.starting]\n{flood}\nready = {{ {prints} }}\nstart-timeout = \"3s\"\n\
         [unit.hung]\nexec = [\"sleep\", \"1000\"]\n\
         health = {{ probe = [\"sleep\", \"1000\"], every = \"2s\", timeout = \"3s\", fails = 1 }}\n"
    );
    let (reader, writer) = pipe().expect("a pipe");
    let node = Plan::new("slow").table(&table).output(writer.into()).start();
    std::thread::spawn(move || read_slowly(reader));

    wait_until("the unit whose probe hangs is restarted", SOON, || node.unit("hung").contains("\"restarts\":1"));
    for unit in ["healthy", "starting"] {
        assert!(node.unit(unit).contains("\"restarts\":0"), "{}", node.unit(unit));
    }
}

/// Prints 10,000 lines, which is more than the pipes and logd's queue hold.
const BURST: &str = "seq -f 'line %094.0f' 10000";

/// Reads nothing for five seconds, and then everything. Returns the number of lines of a [`BURST`].
///
/// The pause ends between two probes. One that runs right after it would rightly fail, since the burst is not over.
fn pause_and_count(mut output: PipeReader) -> JoinHandle<usize> {
    std::thread::spawn(move || {
        std::thread::sleep(Duration::from_secs(5));
        let mut shown = String::new();
        output.read_to_string(&mut shown).expect("read");
        shown.matches(" | line 0").count()
    })
}

#[test]
fn no_unit_fails_while_the_reader_pauses() {
    need!(kit::no_namespaces());
    // `client` and `watched` print nothing, but depend on `setup`, which is blocked.
    let table = format!(
        r#"[unit.setup]
        type = "oneshot"
        exec = ["sh", "-c", "{BURST}; touch @/printed"]
        start-timeout = "3s"
        [unit.client]
        exec = ["sleep", "1000"]
        health = {{ probe = ["test", "-e", "@/printed"], every = "2s", timeout = "3s", fails = 1 }}
        [unit.watched]
        exec = ["sleep", "1000"]
        watchdog = "3s"
        "#
    );
    let (reader, writer) = pipe().expect("a pipe");
    let mut node = Plan::new("paused").table(&table).output(writer.into()).start();
    node.wait_state("watched", "up");
    let reading = pause_and_count(reader);

    node.wait_state("setup", "done");
    for unit in ["setup", "client", "watched"] {
        assert!(node.unit(unit).contains("\"restarts\":0"), "{}", node.unit(unit));
    }
    wait_until("the watchdog runs again", SOON, || node.unit("watched").contains("\"restarts\":1"));

    node.signal(libc::SIGTERM);
    node.end();
    assert_eq!(reading.join().expect("joined"), 10_000);
}

#[test]
fn a_pause_during_a_shutdown_loses_no_line() {
    need!(kit::no_namespaces());
    let table = format!(
        r#"[unit.db]
        exec = ["sh", "-c", "stop() {{ {BURST}; exit; }}; trap stop TERM; echo up > @/up; sleep 1000 & wait"]
        stop-timeout = "3s"
        kill = "main"
        "#
    );
    let (reader, writer) = pipe().expect("a pipe");
    let mut node = Plan::new("paused-stop").table(&table).output(writer.into()).start();
    node.wait_for("up", "up");

    node.signal(libc::SIGTERM);
    let reading = pause_and_count(reader);
    assert_eq!(node.end(), 0);
    assert_eq!(reading.join().expect("joined"), 10_000);
}
