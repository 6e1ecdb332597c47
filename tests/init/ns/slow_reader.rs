//! Tests probes while the reader of the container's output is slower than the units.

use std::io::{PipeReader, Read, pipe};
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
