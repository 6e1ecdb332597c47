//! The files of PID 1, `logd` and `initctl`.

use std::fs::{self, File};
use std::os::fd::IntoRawFd;
use std::os::unix::fs::FileExt;
use std::process::Command;

use clusteros_init::sys::program::snapshot_memfd::SnapshotFile;
use clusteros_init::units::logs::start_index;
use clusteros_init::units::unit::{Snapshot, Table, Time, UnitState, parse_table};

use super::Release;

const INIT: &str = env!("CARGO_BIN_EXE_clusteros-init");

fn table(release: &Release, file: &str) -> Table {
    parse_table(&[(file.to_owned(), release.text(file))]).unwrap_or_else(|all| panic!("{release:?}: {all:?}"))
}

#[test]
fn the_shipped_table_has_all_its_units() {
    for release in Release::since("0.1.0a") {
        let file = "etc/cluster-os/units.toml";
        let text = release.text(file);
        let names: Vec<_> = text.lines().filter_map(|line| line.strip_circumfix("[unit.", ']')).collect();
        assert!(names.contains(&"node-agent"), "{names:?}");
        assert_eq!(Vec::from_iter(table(&release, file).units.iter().map(|unit| unit.name.as_str())), names);
    }
}

#[test]
fn initctl_shows_every_line_of_the_logs() {
    for release in Release::since("0.1.0a") {
        for unit in ["init", "setup", "web"] {
            // With `--since`, a line appears only if its time is understood.
            let mut command = Command::new(env!("CARGO_BIN_EXE_initctl"));
            command.args(["logs", unit, "--since", "2026-01-01 00:00", "--root"]).arg(release.path(""));
            let output = command.output().expect("initctl");
            let stored = release.text(&format!("var/log/cluster-os/{unit}.log"));
            assert_eq!(String::from_utf8_lossy(&output.stdout), stored, "{output:?}");
        }
    }
}

#[test]
fn the_index_of_the_logs_has_its_owner_and_the_starts() {
    for release in Release::since("0.1.0b") {
        let index = release.text("var/log/cluster-os/.index");
        assert!(start_index::owner(index.as_bytes()).is_some_and(|owner| owner.contains(" pid:[")), "{release:?}");

        let (_, _, starts) = start_index::units(index.as_bytes()).find(|(_, name, _)| *name == "web").expect("a line");
        let [start] = &starts[..] else { panic!("{release:?}: {starts:?}") };
        assert!(index.contains(&format!("\nweb {}:{}:", start.booted, start.millis)), "{index}");
    }
}

#[test]
fn pid_1_can_continue_from_the_snapshot() {
    for release in Release::since("0.1.0a") {
        let directory = crate::Node::new("stored-snapshot");
        let file = File::create_new(directory.path("memfd")).expect("a file");
        for part in fs::read_dir(release.path("snapshot")).expect("the parts").flatten() {
            let offset = part.file_name().to_string_lossy().parse().expect("an offset");
            file.write_all_at(&fs::read(part.path()).expect("a part"), offset).expect("written");
        }

        let mut shell = Command::new("sh");
        shell.args(["-c", "exec \"$0\" --check-snapshot=3 3<&0", INIT]);
        let check = shell.stdin(file.try_clone().expect("a copy")).status();
        let store = SnapshotFile::adopt(file.into_raw_fd()).expect("a snapshot file");
        assert!(check.expect("clusteros-init").success(), "{release:?}: {}", store.read_answer());

        let text = String::from_utf8(store.last().expect("a snapshot").text).expect("a text");
        let table = table(&release, "snapshot.toml").with_logd(vec!["logd".to_owned()]);
        let machine = Snapshot::parse(&text).and_then(|snapshot| snapshot.machine(table)).expect("the units");
        let units = machine.views(Time::ZERO);
        let unit = |name| units.iter().find(|unit| unit.name == name).expect("a unit");
        assert_eq!(unit("setup").state, UnitState::Done);
        assert_eq!(unit("web").state, UnitState::Up);

        let pid = format!("(pid {})", unit("web").pid.expect("a process").0);
        let log = release.text("var/log/cluster-os/init.log");
        assert!(log.lines().any(|line| line.contains("web is up") && line.ends_with(&pid)), "{pid}: {log}");
    }
}

/// `jobd` has no `--root`, so it runs in a user namespace. The test adds a job, which makes `jobd` rewrite its file.
/// The time of the stored job must stay. That holds even if the job is due, because its run never ends.
///
/// unshare(1) creates the network namespace, because `kit::network` needs root.
#[test]
fn jobd_keeps_the_time_of_a_job() {
    let unshare = || {
        let mut command = Command::new("unshare");
        // Root needs no user namespace, and in one could not enter another user's home directory.
        if !nix::unistd::geteuid().is_root() {
            command.arg("--map-root-user");
        }
        command.args(["--net", "--pid", "--kill-child", "--mount-proc"]);
        command
    };
    if !unshare().arg("true").output().is_ok_and(|output| output.status.success()) {
        return kit::skip::skip("jobd_keeps_the_time_of_a_job", "there are no user namespaces");
    }

    let new_job = "[unit.new]\ntype = 'oneshot'\nschedule = '0 0 1 1 *'\ncatch-up = true\nexec = ['true']\n";
    let mounts =
        "mount -t tmpfs run /run && mount --bind var/log /var/log && mount --bind var/lib /var/lib && exec \"$@\"";
    let wait_for_rewrite = "until grep -q ^new /var/lib/cluster-os/jobs; do sleep 0.05; done";
    let limit = kit::EVENTUALLY.as_secs().to_string();
    for release in Release::since("0.1.0b") {
        let node = release.copy("jobs");
        node.write("snapshot.toml", &(release.text("snapshot.toml") + new_job));

        let mut command = unshare();
        command.current_dir(&node.0).args(["sh", "-c", mounts, "sh", INIT, "--mode", "container", "--units"]);
        command.arg(node.path("snapshot.toml")).args(["--", "timeout", &limit, "sh", "-c", wait_for_rewrite]);
        let output = command.output().expect("unshare");
        assert!(output.status.success(), "{output:?}");

        let jobs = node.text("var/lib/cluster-os/jobs");
        assert!(jobs.starts_with(&release.state("jobs")), "{release:?}: {jobs}");
    }
}
