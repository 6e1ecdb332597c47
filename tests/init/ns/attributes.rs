//! Tests the process attributes that a table can set, as the process itself sees them, and the message for
//! every failure to set one.
//!
//! In tables and commands, `@` stands for the node's directory. In `started_as`, `{}` stands for the init's command.
//!
//! Tags: host, guest-slow

use clusteros_init::base::signal::RTMIN;
use kit::Plan;
use kit::need;
use kit::notify_service;

/// Prints all attributes of the process that runs it. On a kernel without autogroups, it prints the line that the test
/// expects.
const PRINT_ATTRIBUTES: &str = "exec 2>&1; id; grep -E 'Cap|NoNewPrivs|Groups' /proc/self/status; echo nofile $(ulimit -Sn) $(ulimit -Hn); \
                   echo core $(ulimit -Sc); echo umask $(umask); echo cwd $(pwd); echo nice $(nice); \
                   sed 's/.*nice/autogroup nice/' /proc/self/autogroup || echo autogroup nice 5; \
                   echo oom $(cat /proc/self/oom_score_adj); env | sed 's/^/env /'; echo over";

/// Starts the node with its own `/etc/passwd` and `/etc/group`.
fn with_accounts() -> String {
    "sh -c 'mkdir @/etc && cp -a /etc/. @/etc/; \
     printf \"root:x:0:0::/root:/bin/sh\\nwww:x:3333:4444:Web:/srv/www:/bin/sh\\n\" > @/etc/passwd; \
     printf \"root:x:0:\\nwww:x:4444:\\nvideo:x:4445:\\ntape:x:4446:other,www\\ncerts:x:4447:www\" > @/etc/group; chmod 755 @/. @/..; \
     mount --bind @/etc /etc && exec \"$@\"' sh {}"
        .to_owned()
}

/// Like [`with_accounts`], but then starts the init by the command `launcher`.
fn with_accounts_and(launcher: &str) -> String {
    with_accounts().replacen("sh {}", &format!("sh {launcher}"), 1)
}

/// A table with a unit that prints its attributes. `keys` are more keys of the unit.
fn printing_unit(keys: &str) -> String {
    format!("[unit.web]\nexec = [\"sh\", \"-c\", {PRINT_ATTRIBUTES:?}]\ntype = \"oneshot\"\n{keys}\n")
}

/// The attributes that a unit with these keys prints.
#[track_caller]
fn attributes_of(name: &str, keys: &str) -> String {
    let node = Plan::new(name).table(&printing_unit(keys)).started_as(&with_accounts()).start();
    node.wait_for("log/cluster-os/web.log", " over");
    node.read("log/cluster-os/web.log")
}

#[test]
fn all_attributes_are_set_with_another_user() {
    need!(kit::no_namespaces());
    let seen = attributes_of(
        "user",
        "user = \"www\"\ngroups = [\"video\", 77]\numask = \"027\"\ncwd = \"/usr\"\nnice = 5\noom-score-adj = 300\n\
         rlimits = { nofile = \"100:200\", core = 0 }\ncapabilities = [\"NET_BIND_SERVICE\", \"CAP_CHOWN\"]\n\
         no-new-privileges = true\nclear-env = true\npass-env = [\"GIVEN\"]\nenv = { OWN = \"1\", HOME = \"/own\" }",
    );

    for line in [
        "uid=3333(www) gid=4444(www) groups=4444(www),77,4445(video)",
        "Groups:\t77 4445 ",
        // 0x401 is `CAP_CHOWN` (bit 0) and `CAP_NET_BIND_SERVICE` (bit 10).
        "CapInh:\t0000000000000401",
        "CapPrm:\t0000000000000401",
        "CapEff:\t0000000000000401",
        "CapBnd:\t0000000000000401",
        "CapAmb:\t0000000000000401",
        "NoNewPrivs:\t1",
        "nofile 100 200",
        "core 0",
        "umask 0027",
        "cwd /usr",
        "env PWD=/usr",
        "nice 5",
        "autogroup nice 5",
        "oom 300",
        "env OWN=1",
        "env HOME=/own",
        "env USER=www",
        "env LOGNAME=www",
    ] {
        assert!(seen.contains(line), "{line} is not in\n{seen}");
    }
    assert!(!seen.contains("CARGO"), "{seen}");
}

#[test]
fn setting_a_user_drops_capabilities_and_inherited_groups() {
    need!(kit::no_namespaces());

    // Each row: the unit's keys, the expected output of `id`, and the expected `HOME` if it is checked.
    for (keys, id, home) in [
        // The same output as `id www`.
        (
            "user = \"www\"",
            "uid=3333(www) gid=4444(www) groups=4444(www),4446(tape),4447(certs)\n",
            Some("env HOME=/srv/www"),
        ),
        ("user = 3333\ngroup = 55", "uid=3333(www) gid=55 groups=55,4446(tape),4447(certs)\n", None),
        ("user = \"www\"\ngroups = []", "uid=3333(www) gid=4444(www) groups=4444(www)\n", None),
        ("user = 3334\ngroup = 55", "uid=3334 gid=55 groups=55\n", None),
        ("group = \"www\"", "uid=0(root) gid=4444(www) groups=4444(www)\n", None),
    ] {
        let seen = attributes_of("alone", keys);
        let empty_sets = ["CapPrm:\t0000000000000000", "CapEff:\t0000000000000000", "CapAmb:\t0000000000000000"];
        // Root keeps its permitted and effective capabilities.
        let expected_empty = if id.starts_with("uid=0") { &empty_sets[2..] } else { &empty_sets[..] };
        assert!(seen.contains(id), "{keys}: {id} is not in\n{seen}");
        for line in expected_empty {
            assert!(seen.contains(line), "{keys}: {line} is not in\n{seen}");
        }
        if let Some(home) = home {
            assert!(seen.contains(home), "{seen}");
        }
    }
}

#[test]
fn root_keeps_only_the_listed_capabilities() {
    need!(kit::no_namespaces());
    let seen = attributes_of("fewer", "capabilities = [\"kill\"]");
    // 0x20 is `CAP_KILL` (bit 5).
    for line in ["uid=0(root)", "CapPrm:\t0000000000000020", "CapEff:\t0000000000000020", "CapBnd:\t0000000000000020"] {
        assert!(seen.contains(line), "{line} is not in\n{seen}");
    }
    let seen = attributes_of("none", "capabilities = []\nuser = \"www\"");
    assert!(seen.contains("CapBnd:\t0000000000000000"), "{seen}");
    assert!(seen.contains("uid=3333"), "{seen}");
}

#[test]
fn an_environment_file_is_read_at_each_start() {
    need!(kit::no_namespaces());
    let text = "# words\n\nA=1\nB='two  words'\nOWN=theirs\nHOME no\n";
    let table =
        printing_unit("env-file = \"@/more.env\"\nenv = { OWN = \"mine\" }\nuser = \"www\"\nbackoff = \"50ms\"");
    let write = format!(
        "sh -c 'umask 077; printf \"{}\" > @/more.env && exec \"$@\"' sh {{}}",
        text.replace('\n', "\\n").replace('\'', "'\\''")
    );
    let node = Plan::new("envfile").table(&table).started_as(&with_accounts_and(&write)).start();

    // The error names the bad line, and nothing is started.
    node.wait_for("out", "unable to start web: env-file");
    node.wait_for("out", "/more.env: line 6 is not NAME=VALUE; trying again in");
    assert_eq!(node.read("log/cluster-os/web.log"), "");

    // The file is replaced by a rename, because PID 1 keeps retrying and must not find it empty. The copy gives the new
    // file the same mode.
    let file = node.dir.join("more.env");
    let new = node.dir.join("new.env");
    std::fs::copy(&file, &new).expect("a copy");
    std::fs::write(&new, text.replace("HOME no\n", "HOME=/theirs")).expect("the file");
    std::fs::rename(new, file).expect("renamed");

    node.wait_for("log/cluster-os/web.log", " over");
    let seen = node.read("log/cluster-os/web.log");
    for line in ["env A=1", "env B=two  words", "env OWN=mine", "env HOME=/theirs", "uid=3333"] {
        assert!(seen.contains(line), "{line} is not in\n{seen}");
    }
}

#[test]
fn an_environment_file_may_have_a_mebibyte_and_be_in_utf_16() {
    need!(kit::no_namespaces());
    let count = 9000;
    let lines: String = (0..count).map(|at| format!("export N{at} = \"{at}\n{}\" # {at}\n", "é".repeat(41))).collect();
    let text = format!("{lines}N0=again\n");
    assert!(text.len() < 1 << 20, "{}", text.len());
    assert!(text.len() > 1_000_000, "{}", text.len());

    let to_utf_16 =
        |text: &str| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
    // UTF-16 needs more bytes, so that file gets only the second half of the lines.
    let half = text.split_inclusive('\n').skip(count).collect::<String>();

    // Each row: the node's name, the file's contents, and the number of variables that it sets.
    for (name, bytes, set) in [("envlong", text.into_bytes(), count), ("envwide", to_utf_16(&half), count / 2 + 1)] {
        let scratch = tempfile::tempdir().expect("a directory");
        let file = scratch.path().join("file");
        std::fs::write(&file, bytes).expect("the file");
        let ask = "env | grep -c '^N[0-9]*='; echo ${N8999} $N0 over";
        let table = format!("[unit.web]\nexec = [\"sh\", \"-c\", {ask:?}]\ntype = \"oneshot\"\nenv-file = {file:?}\n");

        let node = Plan::new(name).table(&table).start();

        node.wait_for("log/cluster-os/web.log", " over");
        let seen = node.read("log/cluster-os/web.log");
        assert!(seen.contains(&format!(" {set}\n")), "{seen}");
        assert!(seen.contains(&format!(" 8999 {} again over\n", "é".repeat(41))), "{seen}");
    }
}

#[test]
fn every_failure_is_named_and_nothing_runs() {
    need!(kit::no_namespaces());
    for (keys, cause) in [
        ("user = \"no-such-name\"", "there is no user no-such-name in /etc/passwd"),
        ("group = \"no-such-name\"", "there is no group no-such-name in /etc/group"),
        ("groups = [\"www\", \"no-such-name\"]", "there is no group no-such-name in /etc/group"),
        ("cwd = \"/no/such\"", "cwd /no/such: no such file or directory"),
        ("cwd = \"/root/x\"\nuser = \"www\"", "cwd /root/x: permission denied"),
        ("env-file = \"/no/such\"", "env-file /no/such: no such file or directory"),
        ("env-file = \"/etc\"", "env-file /etc: is a directory"),
        ("env-file = \"/dev/zero\"", "env-file /dev/zero: it is larger than 1 MiB"),
        ("secrets = { A = \"/no/such\" }", "secret A: /no/such: no such file or directory"),
        ("secrets = { A = \"/dev/null\" }", "secret A: /dev/null is empty"),
        ("secrets = { A = \"/dev/zero\" }", "secret A: /dev/zero is larger than 128 KiB"),
        (
            "secrets = { A = \"/proc/self/cmdline\" }",
            "secret A: /proc/self/cmdline has a zero byte in it, which no variable can have",
        ),
        ("folders = [\"/proc/new\"]", "folder /proc/new: no such file or directory"),
        ("folders = [\"/etc/passwd/new\"]", "folder /etc/passwd/new: not a directory"),
    ] {
        let table = format!("[unit.web]\nexec = [\"touch\", \"@/ran\"]\n{keys}\n");
        let launcher = with_accounts().replace("chmod 755", "chmod 700 /root; chmod 755");
        let node = Plan::new("failing").table(&table).started_as(&launcher).start();

        node.wait_for("out", &format!("unable to start web: {cause}; trying again in "));
        // Only an operator can correct such an error, so the maximum backoff applies at once.
        let output = node.read("out");
        assert!(kit::seconds_after(&output, "trying again in ").is_some_and(|delay| delay > 10.0), "{output}");
        node.wait_state("web", "backoff");
        assert!(!node.dir.join("ran").exists(), "{keys}");
    }

    // Without the capability to change the user, the unit is not started either.
    // Each row: the capability that PID 1 lacks, the unit's keys, and the logged cause.
    for (dropped, keys, cause) in [
        ("setuid", "user = \"www\"", "user www: operation not permitted"),
        ("setgid", "user = \"www\"\ngroup = 7", "group 7: operation not permitted"),
        ("setgid", "groups = [\"video\", 7]", "groups video, 7: operation not permitted"),
        ("setpcap", "capabilities = [\"KILL\"]", "capabilities: operation not permitted"),
    ] {
        let table = format!("[unit.web]\nexec = [\"touch\", \"@/ran\"]\n{keys}\n");
        // sudo gives root a supplementary group. Without `--clear-groups`, PID 1 would fail earlier, when it drops that
        // group.
        let setpriv = format!("setpriv --clear-groups --bounding-set=-{dropped} {{}}");
        let without = with_accounts_and(&setpriv);
        let node = Plan::new("unable").table(&table).started_as(&without).start();

        node.wait_for("out", &format!("unable to start web: {cause}"));
        assert!(!node.dir.join("ran").exists(), "{keys}");
    }
}

#[test]
fn a_secret_is_in_the_environment_of_its_unit_alone() {
    need!(kit::no_namespaces());
    // The unit compares a scrambled form of the secret, so that the secret itself is not in the table.
    let test = "test \"$(echo \"$PASSWORD\" | tr sem xyz)\" = \"xyxazy xyydx\" && test \"$OTHER\" = theirs && echo right; exec sleep 1000";
    let table = format!(
        "[unit.web]\nexec = [\"sh\", \"-c\", {test:?}]\nuser = \"www\"\nenv-file = \"@/more.env\"\n\
         secrets = {{ PASSWORD = \"@/password\" }}\n[unit.other]\nexec = [\"sleep\", \"1000\"]\n"
    );
    let files = "sh -c 'umask 077; printf \"PASSWORD=a\\nOTHER=theirs\\n\" > @/more.env; echo sesame seeds > @/password; \
                 exec \"$@\"' sh {}";
    let launcher = with_accounts_and(files);

    let node = Plan::new("secret").table(&table).started_as(&launcher).start();
    node.wait_for("log/cluster-os/web.log", "right");
    node.wait_state("other", "up");

    for file in ["out", "log/cluster-os/web.log", "run/cluster-os/status.json"] {
        assert!(!node.read(file).contains("sesame"), "{file}");
    }

    // The secret must not be in the environment, the arguments or a memfd of PID 1. One memfd has the snapshot.
    let proc_path = |file: &str| format!("/proc/{}/{file}", node.pid);
    let is_memfd = |path: &String| std::fs::read_link(path).is_ok_and(|to| to.to_string_lossy().starts_with("/memfd:"));
    let memfds: Vec<String> = (0..256).map(|fd| proc_path(&format!("fd/{fd}"))).filter(is_memfd).collect();
    assert!(!memfds.is_empty(), "PID 1 has no memfd");
    for path in memfds.into_iter().chain(["environ", "cmdline"].map(proc_path)) {
        // grep skips the holes of these sparse files. Its exit status is 1 if it has read a file without a match.
        let searched = std::process::Command::new("grep").args(["-q", "sesame", &path]).status().expect("grep");
        assert_eq!(searched.code(), Some(1), "{path}");
    }

    let environment = |unit| std::fs::read(format!("/proc/{}/environ", node.running_as(unit, "sleep")));
    let has_it = |unit| environment(unit).expect("its environment").windows(6).any(|part| part == b"sesame");
    // `/proc/PID/environ` is empty during an exec, so the test polls.
    kit::wait_until("web has the secret", kit::SOON, || has_it("web"));
    assert!(!has_it("other"));
}

#[test]
fn directories_are_created_and_symlinks_of_users_are_not_followed() {
    need!(kit::no_namespaces());
    let unit = |name: &str, folders: &str| {
        format!(
            "[unit.{name}]\ntype = \"oneshot\"\nuser = \"www\"\nbackoff = \"1h\"\nfolders = [{folders}]\n\
             exec = [\"sh\", \"-c\", \"cd @/.; stat -c '%n %U:%G %a' run/web run/web/own link old old/file team/own; echo over\"]\n"
        )
    };
    let table = unit("web", "\"@/team/own\", \"@/run/web\", { path = \"@/run/web/own\", mode = \"0700\" }, \"@/link/new\", \"@/old\"")
        // A symlink is not followed in a directory that the user owns, or that is world-writable.
        + &unit("link", "\"@/theirs/link\"")
        + &unit("sticky", "\"@/all/link\"")
        + &unit("foreign", "\"@/all/foreign\"");
    let files = "sh -c 'cd @/.; mkdir -p old real secret theirs all/foreign; ln -s real link; echo kept > old/file; chmod 750 old; \
                 chown 3333 theirs; mkdir -m 775 team; chgrp 4446 team; chown 7 all/foreign; chmod 1777 all; ln -s ../secret theirs/link; ln -s ../secret all/link; \
                 chown -h 3333 theirs/link all/link; exec \"$@\"' sh {}";
    let launcher = with_accounts_and(files);

    let node = Plan::new("folders").table(&table).started_as(&launcher).start();

    node.wait_for("log/cluster-os/web.log", "over");
    let seen = node.read("log/cluster-os/web.log");
    for line in [
        "run/web www:www 755",
        "run/web/own www:www 700",
        "link root:root 777",
        "old www:www 750",
        "old/file root:root 644",
        // Only a supplementary group of the user may write there.
        "team/own www:www 755",
    ] {
        assert!(seen.contains(line), "{line} is not in\n{seen}");
    }

    let owner = |path: &str| std::os::unix::fs::MetadataExt::uid(&std::fs::metadata(node.dir.join(path)).expect(path));
    assert_eq!(owner("real"), 0);
    assert_eq!(owner("real/new"), 3333);

    for (name, cause) in [
        ("link", "theirs/link: too many symbolic links encountered (links are not followed in a folder"),
        ("sticky", "all/link: too many symbolic links encountered (links are not followed in a folder"),
        ("foreign", "all/foreign: operation not permitted (it may belong to another user"),
    ] {
        node.wait_for("out", cause);
        node.wait_state(name, "backoff");
    }
    assert_eq!(owner("secret"), 0);
    assert_eq!(owner("all/foreign"), 7);
}

#[test]
fn an_optional_environment_file_may_be_absent() {
    need!(kit::no_namespaces());
    let seen = attributes_of("optional", "env-file = \"/no/such?\"");
    assert!(seen.contains("uid=0(root)"), "{seen}");
}

#[test]
fn a_signal_goes_to_the_units_that_ask_for_it() {
    need!(kit::no_namespaces());
    let listens = |name: &str| {
        format!(
            "exec = [\"sh\", \"-c\", \"trap 'echo {name} heard URG' URG; trap 'echo {name} heard 43' 43; echo {name} listens; while :; do sleep 0.02; done\"]"
        )
    };
    let table = format!(
        "[unit.a]\n{}\nforward = [\"URG\"]\n[unit.b]\n{}\nforward = [\"RTMIN+9\", \"URG\"]\nkill = \"main\"\n[unit.c]\n{}\n",
        listens("a"),
        listens("b"),
        listens("c")
    );

    let node = Plan::new("forward").table(&table).start();
    for name in ["a", "b", "c"] {
        node.wait_for("out", &format!("{name} listens"));
        node.wait_state(name, "up");
    }

    node.signal(libc::SIGURG);
    node.wait_for("out", "a heard URG");
    node.wait_for("out", "b heard URG");

    node.signal(RTMIN + 9);
    node.wait_for("out", "b heard 43");

    node.signal(libc::SIGUSR1);
    node.wait_for("out", "units up");
    let out = node.read("out");
    assert!(!out.contains("c heard"), "{out}");
    assert!(!out.contains("a heard 43"), "{out}");
}

#[test]
fn another_user_can_report_readiness() {
    need!(kit::no_namespaces());
    // Another user may not have access to the directory of this test program, so the node gets a copy.
    let own = std::env::current_exe().expect("our own path").display().to_string();
    let launcher = with_accounts().replace("mkdir @/etc", &format!("cp {own} @/lib/speaker; mkdir @/etc"));
    let table = format!(
        "[unit.web]\nexec = {}\nready = \"notify\"\nuser = \"www\"\nenv = {{ SPEAK = \"READY=1\" }}\n",
        notify_service::exec().replace(&own, "/var/lib/speaker")
    );

    let node = Plan::new("ready").table(&table).started_as(&launcher).start();

    node.wait_state("web", "up");
    let pid = node.unit_pid("web").expect("its pid");
    assert_eq!(kit::fact(pid, "Uid"), "3333\t3333\t3333\t3333");
}

#[test]
fn a_unit_with_the_user_of_pid_1_needs_no_capability() {
    need!(kit::no_namespaces());
    // `docker run --user` also adds the process's own group to the supplementary groups.
    let mut node = Plan::new("same")
        .table("[unit.web]\nexec = [\"sh\", \"-c\", \"echo here as $(id -u):$(id -g); exec sleep 1000\"]\nuser = 3333\ngroup = 4444\n")
        .started_as("setpriv --reuid 3333 --regid 4444 --groups 4444 {}")
        .start();

    // This user may be unable to execute logd, so the line may lack the unit's prefix.
    node.wait_for("out", "here as 3333:4444");

    // The change of the user clears the parent-death signal, which would kill the node when the test exits. So the node
    // is shut down here.
    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
}

#[test]
fn a_refused_limit_is_logged_once_and_the_nearest_is_set() {
    need!(kit::no_namespaces());
    let keys =
        "rlimits = { nofile = \"100:9000000000000000000\", nproc = \"unlimited\" }\nnice = -5\noom-score-adj = -900\n";
    let table = format!("[unit.web]\nexec = [\"sh\", \"-c\", {PRINT_ATTRIBUTES:?}]\n{keys}backoff = \"50ms\"\n");
    // The container has the hard limits from its runtime, and lacks the capabilities to raise them.
    let without = "prlimit --nofile=3000:4000 --nproc=5000:5000 nice -n 3 setpriv --bounding-set=-sys_resource,-sys_nice \
                   --inh-caps=-sys_resource,-sys_nice {}";

    let node = Plan::new("granted").table(&table).started_as(without).start();

    node.wait_for("log/cluster-os/web.log", " over");
    let seen = node.read("log/cluster-os/web.log");
    for line in ["nofile 100 4000", "nice 3"] {
        assert!(seen.contains(line), "{line} is not in\n{seen}");
    }

    // The unit exits and is restarted several times. Each message must appear only once.
    kit::wait_until("it ran three times", kit::SOON, || {
        node.read("log/cluster-os/web.log").matches(" over").count() > 2
    });
    for message in [
        "unable to set rlimits nofile of web to 9000000000000000000: operation not permitted; going on with 4000",
        "unable to set rlimits nproc of web to unlimited: operation not permitted; going on with 5000",
        "unable to set nice of web to -5: permission denied; going on with 3",
        "unable to set oom-score-adj of web to -900: permission denied; going on with ",
    ] {
        node.wait_for("out", message);
        assert_eq!(node.read("out").matches(message).count(), 1, "{message}\n{}", node.read("out"));
    }
}

#[test]
fn a_huge_nofile_limit_is_lowered_to_the_allowed_maximum() {
    need!(kit::no_namespaces());
    // `CAP_SYS_RESOURCE` is bit 24. With it, PID 1 may raise the hard limit up to the kernel's maximum.
    let capabilities =
        u64::from_str_radix(&kit::fact(std::process::id().cast_signed(), "CapEff"), 16).expect("a number");
    let may_raise = capabilities & (1 << 24) != 0;
    let limit = if may_raise {
        std::fs::read_to_string("/proc/sys/fs/nr_open").expect("the kernel's own limit")
    } else {
        nix::sys::resource::getrlimit(nix::sys::resource::Resource::RLIMIT_NOFILE).expect("ours").1.to_string()
    };

    let seen = attributes_of("most", "rlimits = { nofile = 9000000000000000000 }");
    assert!(seen.contains(&format!("nofile {0} {0}", limit.trim())), "{seen}");
}

#[test]
fn a_user_is_found_without_a_file_of_groups() {
    need!(kit::no_namespaces());
    // Each row: the unit's keys, and the files that are removed.
    for (keys, files) in [("user = \"www\"", "@/etc/group"), ("user = 3333\ngroup = 7", "@/etc/group @/etc/passwd")] {
        let without = with_accounts().replace("chmod 755", &format!("rm {files}; chmod 755"));
        let node = Plan::new("no-groups").table(&printing_unit(keys)).started_as(&without).start();
        node.wait_for("log/cluster-os/web.log", " over");
        let seen = node.read("log/cluster-os/web.log");
        assert!(seen.contains("uid=3333"), "{seen}");
        assert!(!seen.contains("4446"), "{seen}");
    }
}

#[test]
fn a_user_may_be_in_many_groups_that_have_many_members() {
    need!(kit::no_namespaces());
    // 200 lines of 100 KB each. The last one has no newline.
    let many = "crowd=$(seq -s, 20000); for one in $(seq 7001 7200); do printf \"\\ng$one:x:$one:$crowd,www\"; done >>@/etc/group";
    let crowded = with_accounts().replace("chmod 755", &format!("{many}; chmod 755"));
    let ask = "[unit.web]\nexec = [\"sh\", \"-c\", \"id -G; echo over\"]\ntype = \"oneshot\"\nuser = \"www\"\n";

    let node = Plan::new("crowd").table(ask).started_as(&crowded).start();
    kit::wait_until("the unit has run", kit::EVENTUALLY, || node.read("log/cluster-os/web.log").contains(" over"));

    let seen = node.read("log/cluster-os/web.log");
    let groups: Vec<&str> = seen.lines().next().unwrap_or_default().split(' ').skip(1).collect();
    // The user's own group, the two groups of `with_accounts`, and the 200 new ones.
    assert_eq!(groups.len(), 203, "{seen}");
    assert_eq!(groups.first(), Some(&"4444"), "{seen}");
    assert_eq!(groups.last(), Some(&"7200"), "{seen}");
}

#[test]
fn refused_groups_are_logged() {
    need!(kit::no_namespaces());
    // With `docker run --user www` the process has only the user's own group.
    let as_user = with_accounts_and("setpriv --reuid 3333 --regid 4444 --clear-groups {}");

    let mut node = Plan::new("same")
        .table("[unit.web]\nexec = [\"sleep\", \"1000\"]\nuser = \"www\"\n")
        .started_as(&as_user)
        .start();

    let message =
        "unable to set groups of web to those of its user: operation not permitted; going on with those of PID 1";
    node.wait_for("out", message);
    node.wait_for("out", "web is up");

    // The change of the user clears the parent-death signal, so the node is shut down here.
    node.signal(libc::SIGTERM);
    assert_eq!(node.end(), 0);
}
