//! Tests the runtime directory after an entrypoint has changed the owner or the mode of `/run`.
//!
//! Tags: host, guest-slow

use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::os::unix::net::UnixDatagram;
use std::process::Command;

use crate::initctl_status::initctl;
use kit::{Node, Plan, SOON, need, notify_service, wait_until};

fn table() -> String {
    format!("[unit.web]\nexec = {}\nready = \"notify\"\nenv = {{ SPEAK = \"READY=1\" }}\n", notify_service::exec())
}

/// Whether the files in `directory` belong to root again, and have their original modes.
fn is_restored(node: &Node, directory: &str) -> bool {
    let modes = [("", 0o755), ("status.json", 0o644), ("notify/web.sock", 0o666), ("table/1/000.toml", 0o600)];
    modes.into_iter().all(|(name, mode)| {
        let found = fs::metadata(node.dir.join(directory).join(name)).map(|file| (file.uid(), file.mode() & 0o777));
        kit::seen(name, format!("{found:?}"));
        found.is_ok_and(|found| found == (0, mode))
    })
}

#[track_caller]
fn request(node: &Node, arguments: &[&str]) {
    let (code, out, err) = initctl(&[arguments, &["--pid", &node.pid.to_string()]].concat());
    assert_eq!((code, err.as_str()), (Some(0), ""), "{out}");
}

/// Tags: host, guest-slow, emulated
#[test]
fn a_running_pid_1_takes_its_directory_back() {
    need!(kit::no_namespaces());
    let node = Plan::new("given").table(&table()).start();
    node.wait_state("web", "up");
    let foreign_file = node.dir.join("run/cluster-os/of-a-unit");
    fs::write(&foreign_file, "kept").expect("a file of a unit");
    // A service may stay connected to its socket.
    let client = UnixDatagram::unbound().expect("a socket");
    client.connect(node.dir.join("run/cluster-os/notify/web.sock")).expect("connected");

    for [program, value] in
        [["chown", "65534"], ["chmod", "777"], ["chmod", "700"], ["chmod", "go-w"], ["chown", "65534"]]
    {
        node.wait_idle();
        node.pause();
        assert!(Command::new(program).args(["-R", value]).arg(node.dir.join("run")).status().expect(program).success());
        node.resume();

        wait_until("the directory is restored", SOON, || is_restored(&node, "run/cluster-os"));
        client.send(b"STATUS=connected").expect("it is the same socket");
        request(&node, &["restart", "web", "--wait"]);
    }
    assert_eq!(fs::read_to_string(foreign_file).expect("the file of a unit"), "kept");
}

#[test]
fn a_start_restores_the_owner_and_mode_of_an_old_runtime_directory() {
    need!(kit::no_namespaces());
    let entrypoint = "sh -c 'mkdir -p /run/cluster-os/notify /run/cluster-os-0; touch /run/cluster-os/notify/lock; \
                      chown -R 65534 /run; chmod -R g+w /run; exec \"$@\"' sh {}";
    let node = Plan::new("third").table(&table()).started_as(entrypoint).start();

    node.wait_state("web", "up");
    assert!(is_restored(&node, "run/cluster-os"));
    request(&node, &["restart", "web", "--wait"]);
}

#[test]
fn without_cap_chown_a_start_takes_another_directory() {
    need!(kit::no_namespaces());
    let entrypoint = "sh -c 'mkdir /run/cluster-os /run/cluster-os-0; chown -R 65534 /run; mount -t tmpfs none /dev/shm; \
                      exec setpriv --bounding-set -chown \"$@\"' sh {}";
    let node = Plan::new("no-chown").table(&table()).started_as(entrypoint).start();

    node.wait_for("out", "web is up");
    node.wait_for("out", "the status is in /dev/shm/cluster-os-0");
    request(&node, &["restart", "web", "--wait"]);
}

#[test]
fn jobs_and_sockets_outlast_a_directory_that_cannot_be_taken_back() {
    need!(kit::no_namespaces());
    let entrypoint = "sh -c 'mount -t tmpfs none /dev/shm; exec setpriv --bounding-set -chown \"$@\"' sh {}";
    let job = |schedule: &str| {
        format!("[unit.job]\ntype = \"oneshot\"\nschedule = \"{schedule}\"\nexec = [\"echo\", \"the job runs\"]\n")
    };
    let node = Plan::new("lost").table(&(table() + &job("0 0 29 2 *"))).started_as(entrypoint).start();
    node.wait_state("web", "up");
    node.wait_state("jobd", "up");
    let client = UnixDatagram::unbound().expect("a socket");
    client.connect(node.dir.join("run/cluster-os/notify/web.sock")).expect("connected");

    node.wait_idle();
    node.pause();
    assert!(Command::new("chown").args(["-R", "65534"]).arg(node.dir.join("run")).status().expect("chown").success());
    node.resume();
    node.wait_for("out", "the status is in /run/cluster-os-0");

    request(&node, &["restart", "web", "--wait"]);
    client.send(b"STATUS=connected").expect("it is the same socket");

    // Only the status in the new directory has this schedule.
    fs::write(node.dir.join("units.toml"), job("every 1s")).expect("the table");
    request(&node, &["reload"]);
    node.wait_for("out", "the job runs");
}

#[test]
fn a_link_in_place_of_the_directory_is_not_followed() {
    need!(kit::no_namespaces());
    let node = Plan::new("linked").table(&table()).start();
    node.wait_state("web", "up");
    let valuable = node.dir.join("elsewhere/table/valuable");
    fs::create_dir_all(&valuable).expect("a directory that is not ours");

    fs::rename(node.dir.join("run/cluster-os"), node.dir.join("run/moved")).expect("renamed");
    symlink(node.dir.join("elsewhere"), node.dir.join("run/cluster-os")).expect("linked");
    node.signal(libc::SIGHUP);

    node.wait_for("out", "the unit table was read again");
    assert!(valuable.exists());
}
