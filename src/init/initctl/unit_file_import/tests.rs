//! Tests the conversion of unit files. Each table must be valid, and scripts are run by the real shell.

use std::fs;
use std::process::Command;

use super::translate;
use base::rng::{Rng, SplitMix64};
use units::unit::{Table, parse_table};

fn convert(files: &[(&str, &str)]) -> (String, Table) {
    let files: Vec<_> = files.iter().map(|(path, text)| ((*path).to_owned(), (*text).to_owned())).collect();
    let text = translate(&files);
    let table = parse_table(&[("web.toml".to_owned(), text.clone())]);
    let table = table.unwrap_or_else(|mistakes| panic!("{files:?}\n{text}\n{mistakes:?}"));
    (text, table)
}

/// The lines that `settings` add to a plain service, joined by `|`.
fn service(settings: &str) -> String {
    let (text, _) = convert(&[("web.service", &format!("[Service]\nExecStart=/web\nRestart=always\n{settings}"))]);
    let plain = ["[unit.web]", "exec = [\"/web\"]", "restart = \"always\"", ""];
    text.lines().filter(|line| !plain.contains(line)).collect::<Vec<_>>().join("|")
}

/// Runs the command of a oneshot. `FILE` stands for a variable of an `env-file`. Returns the output and the success.
fn run(settings: &str) -> (String, bool) {
    let (_, table) = convert(&[("web@a-b.service", &format!("[Service]\nType=oneshot\n{settings}"))]);
    let unit = &table.units[0];
    let mut command = Command::new(&unit.exec[0]);
    command.args(&unit.exec[1..]).env("FILE", "x *").envs(unit.env.clone());
    let output = command.output().unwrap();
    (String::from_utf8(output.stdout).unwrap(), output.status.success())
}

#[test]
fn files_of_one_name_give_one_unit() {
    let files =
        ["web.service", "web@.service", "web.service.d/a.conf"].map(|path| (path, "[Service]\nExecStart=/web\n"));
    let (text, _) = convert(&files);
    assert!(text.contains("# The file web@.service is left"), "{text}");
    assert!(text.contains("web.service.d/a.conf is merged"), "{text}");
}

#[test]
fn a_packaged_ssh_service_is_converted_with_its_notes() {
    let text = "[Unit]\nDescription=Secure shell\nAfter=network.target auditd.service\n\
                ConditionPathExists=!/etc/ssh/off\n\n[Service]\nEnvironmentFile=-/etc/default/ssh\n\
                ExecStartPre=/usr/sbin/sshd -t\nExecStart=/usr/sbin/sshd -D $OPTS\nExecReload=/bin/kill -HUP $MAINPID\n\
                KillMode=process\nRestart=on-failure\nRestartPreventExitStatus=255\nType=notify\n\
                PrivateTmp=yes\n\n[Install]\nWantedBy=multi-user.target\n";
    let expected = r#"# EnvironmentFile: unlike in systemd, A=a # c sets a, and A=a\ b keeps the \; check lines with #, \, export or two quoted parts
# ConditionPathExists=!/etc/ssh/off is not tested
# ExecStart: $OPTS is split at every blank, also between quotes in its value
# RestartPreventExitStatus: it also applies if an earlier command ends the script
# After: if these units exist here, add wants = ["auditd"]
# Left out, as a unit has nothing for it: After=network.target, PrivateTmp
[unit.ssh]
exec = ["/bin/sh", "-c", "set -f; /usr/sbin/sshd -t && exec /usr/sbin/sshd -D $OPTS"]
restart = "on-failure"
permanent-exit = [255]
kill = "main"
env-file = "/etc/default/ssh?"
reload-signal = "HUP"
ready = "notify"
description = "Secure shell"
"#;

    assert_eq!(convert(&[("ssh.service", text)]).0, expected);
}

#[test]
fn programs_get_the_arguments_that_systemd_gives_them() {
    // The arguments in the unit file, and what the program gets, with each argument between `<` and `>`.
    for (arguments, expected) in [
        (r#"--x='b c' "d\"e" 5%% \; a\.b"#, r#"<--x=b c><d"e><5%><;><a\.b>"#),
        (r"\x41\101\u00e4\s '\t' ''", "<AAä ><\t><>"),
        ("a$$b $$ x$A '$A b' $ a${A:-z} ${", "<a$b><$><x$A><a${A:-z}><${>"),
        ("$A ${A} -${B}- $NONE ${NONE} $B", "<1><two words><1 'two words'><-*-><><*>"),
        ("%i %I %p %n %t", "<a-b><a/b><web><web@a-b.service></run>"),
        ("`id` a$(id) $(id) > & *", "<`id`><a$(id)><>><&><*>"),
        ("a \\\n# no\n  b \\\\", "<a><b><\\>"),
    ] {
        let lines = format!("Environment=B=0 \"A=1 'two words'\"\nEnvironment=B=*\nExecStart=printf <%%s> {arguments}");
        assert_eq!(run(&lines), (expected.to_owned(), true), "{arguments}");
        assert_eq!(
            run(&format!("ExecStartPre=true\n{lines}")),
            (expected.to_owned(), true),
            "in a script: {arguments}"
        );
    }

    let script = r#"ExecStart=/bin/sh -c 'for d in a b; do echo "cache/$$d"; done; false; echo "$?"'"#;
    assert_eq!(run(script).0, "cache/a\ncache/b\n1\n");
    assert_eq!(run("ExecStart=:printf <%%s> $A $$ ${A}").0, "<$A><$$><${A}>");
    assert_eq!(run("ExecStart=@printf name <%%s> a").0, "<a>");
}

#[test]
fn an_environment_file_overrides_a_variable_of_an_argument() {
    let lines = "EnvironmentFile=/a\nEnvironment=FILE=no B=b\nExecStart=printf <%%s> $FILE ${FILE} $B";
    assert_eq!(run(lines).0, "<x><*><x *><b>");
}

#[test]
fn commands_run_in_order_until_one_fails() {
    for (lines, output, succeeds) in [
        ("ExecStart=echo a\nExecStart=\nExecStart=echo b ; echo c\nExecStartPost=echo d", "b\nc\nd\n", true),
        ("ExecStartPre=-false\nExecStart=echo a\nExecStart=-false", "a\n", true),
        ("ExecStartPre=false\nExecStartPre=-true\nExecStart=-echo a", "", false),
        (
            "SuccessExitStatus=3 USAGE\nExecStartPre=sh -c 'exit 64'\nExecStart=sh -c 'exit 3'\nExecStart=echo a",
            "a\n",
            true,
        ),
        ("SuccessExitStatus=3\nExecStart=sh -c 'exit 4'\nExecStart=echo a", "", false),
        ("Environment=PATH=/opt/venv/bin\nExecStartPre=/bin/true\nExecStart=/bin/echo a", "a\n", true),
        ("ExecCondition=false\nExecStart=echo a", "", false),
        ("ExecStartPre=echo 'a\nExecStart=echo b", "", false),
    ] {
        assert_eq!(run(lines), (output.to_owned(), succeeds), "{lines}");
    }
}

#[test]
fn a_setting_keeps_its_meaning() {
    let cases = [
        ("RestartSec=5", "backoff = \"5s\""),
        ("TimeoutSec=7\nTimeoutStopSec=1min 30s", "start-timeout = \"7s\"|stop-timeout = \"90s\""),
        ("TimeoutStartSec=infinity\nWatchdogSec=1.5s", "start-timeout = \"none\"|watchdog = \"1500ms\""),
        (
            "SuccessExitStatus=143 SIGINT\nSuccessExitStatus=TEMPFAIL",
            r#"success-exit = [143, "INT", 75, "TERM", "HUP", "PIPE"]"#,
        ),
        ("UMask=0027\nNice=-5\nOOMScoreAdjust=-900", "umask = \"0027\"|nice = -5|oom-score-adj = -900"),
        (
            "StateDirectory=a b/c\nStateDirectoryMode=0700",
            "folders = [{ path = \"/var/lib/a\", mode = \"0700\" }, { path = \"/var/lib/b/c\", mode = \"0700\" }]|\
             env = { STATE_DIRECTORY = \"/var/lib/a:/var/lib/b/c\" }",
        ),
        (
            "User=www\nAmbientCapabilities=CAP_NET_RAW\nAmbientCapabilities=cap_kill",
            r#"# User: it does not set SHELL|user = "www"|capabilities = ["KILL", "NET_RAW"]"#,
        ),
        ("CapabilityBoundingSet=", "capabilities = []"),
        ("NoNewPrivileges=true\nStandardOutput=null", "no-new-privileges = true|log = \"none\""),
        ("MemoryMax=1G\nMemoryHigh=infinity\nTasksMax=50", "memory-max = \"1G\"|memory-high = \"max\"|pids-max = 50"),
        ("CPUQuota=50%\nCPUWeight=20\nIOWeight=30", "cpu-max = \"50%\"|cpu-weight = 20|io-weight = 30"),
        (
            "LimitNOFILE=1\nLimitNOFILE=64K\nLimitCORE=0:infinity",
            "rlimits = { core = \"0:unlimited\", nofile = \"65536\" }",
        ),
        ("Environment=A=1 \"B=two words\"\nEnvironment=A=", "env = { A = \"\", B = \"two words\" }"),
        ("ExecStopPost=/a 'b c'\nExecStopPost=/d", r#"finish = ["/bin/sh", "-c", "/a 'b c' && exec /d"]"#),
        (
            "ExecStop=/bin/kill -s INT ${MAINPID}\nExecReload=kill -1 $MAINPID",
            "stop-signal = \"INT\"|reload-signal = \"HUP\"",
        ),
        ("Type=notify-reload\nNotifyAccess=all", "ready = \"notify\"|reload-signal = \"HUP\"|notify-from = \"cgroup\""),
        ("Type=forking\nPIDFile=web.pid", r#"env = { PIDFILE = "/run/web.pid" }|pid-file = "/run/web.pid""#),
        ("StartLimitBurst=3\n[Unit]\nStartLimitIntervalSec=60", "give-up = { after = 3, within = \"1m\" }"),
        ("[Unit]\nStartLimitIntervalSec=0\nConditionPathExists=/a\nConditionUser=\nX-Own=1", ""),
    ];

    for (settings, expected) in cases {
        assert_eq!(service(settings), expected, "{settings}");
    }
}

#[test]
fn a_comment_names_a_setting_that_changes() {
    let settings = "MemoryMax=20% UMask=7027 LimitNICE=+5 KillMode=mixed Restart=on-abort Type=dbus DynamicUser=yes \
                    User=1000 User=%H WorkingDirectory=~ WorkingDirectory=-/a StandardOutput=file:/a ExecReload=/a \
                    ExecStart=-/a ExecStop=/a${MAINPID} TimeoutStopSec=0 RemainAfterExit=yes RuntimeDirectory=a \
                    AmbientCapabilities=CAP_KILL CapabilityBoundingSet=~CAP_KILL EnvironmentFile=/a/* Environment=a \
                    Type=forking PIDFile=/a ExecStartPost=/a ExecCondition=/a SupplementaryGroups=a ExecOwn=/a \
                    ExecStop=/a ExecStartPre=/a EnvironmentFile=/a CapabilityBoundingSet=CAP_KILL";

    // The list is split at blanks, so the blank of `ExecStop=/a ${MAINPID}` is put back here.
    for setting in settings.split_whitespace().map(|setting| setting.replace("/a$", "/a $")) {
        let key = setting.split('=').next().unwrap();
        let lines = service(&setting);
        assert!(lines.split('|').any(|line| line.starts_with('#') && line.contains(key)), "{setting}: {lines}");
    }

    assert!(service("TimeoutStopSec=0").ends_with("stop-timeout = \"8760h\""));
    assert!(service("[Unit]\nConditionPathExists=%E/a").ends_with("not at each start|when = { path = \"/etc/a\" }"));
    assert!(service("ExecStop=/a 'b c'\nExecStop=/d").ends_with(r#"|stop = ["/bin/sh", "-c", "/a 'b c' && exec /d"]"#));
    let lines = service("EnvironmentFile=/a\nEnvironment=A=1\nExecStop=/a $A");
    assert!(lines.contains("environment overrides A,"), "{lines:?}");
    let lines = service("ExecStartPre=/a");
    assert!(lines.contains("so its dependents start"), "{lines:?}");
    let lines = service("ExecStartPre=/a\nSuccessExitStatus=USR1");
    assert!(lines.contains("# SuccessExitStatus: its signals"), "{lines:?}");
    let lines = service("Environment=PATH=/a\nExecStopPost=b");
    assert!(lines.contains("# ExecStopPost: its program is looked up"), "{lines:?}");
    assert!(service("DynamicUser=yes").ends_with("user = \"nobody\""));
}

#[test]
fn each_command_runs_as_the_user_that_systemd_chooses() {
    // For each unit in the order of its start: its name, its command, and whether it runs as `User=`.
    let users = |settings: &str| -> Vec<(String, String, bool)> {
        let (_, table) = convert(&[("web.service", &format!("[Service]\nUser=www\n{settings}"))]);
        let in_order = table.order().into_iter().map(|id| &table.units[id.index()]);
        in_order.map(|unit| (unit.name.clone(), unit.exec.join(" "), unit.attributes.user.is_some())).collect()
    };
    let unit = |name: &str, exec: &str, has_user| (name.to_owned(), exec.to_owned(), has_user);

    assert_eq!(users("ExecStart=!!/a"), [unit("web", "/a", true)]);
    assert_eq!(users("ExecStartPre=/a\nExecStart=!/b"), [unit("web-pre", "/a", true), unit("web", "/b", false)]);
    assert_eq!(
        users("PermissionsStartOnly=yes\nExecStartPre=/a\nExecStart=/b\nExecStartPost=/c"),
        [unit("web-pre", "/a", false), unit("web", "/b", true), unit("web-post", "/c", false)]
    );

    let (text, table) = convert(&[("web.service", "[Service]\nUser=www\nExecStart=+/a\nExecStop=/b")]);
    assert!(table.units[0].stop.is_none(), "it would run as root: {text}");
    assert!(text.contains(": ExecStop\n"), "it would run as root: {text}");
}

#[test]
fn a_command_of_root_does_not_take_the_directories_from_the_user() {
    // The units that create the directory. Each must run as the user.
    let owners = |settings: &str| -> Vec<String> {
        let (_, table) = convert(&[("web.service", &format!("[Service]\nUser=www\nStateDirectory=a\n{settings}"))]);
        let in_order = table.order().into_iter().map(|id| &table.units[id.index()]);
        let creators = in_order.filter(|unit| !unit.attributes.folders.is_empty());
        creators.inspect(|unit| assert!(unit.attributes.user.is_some())).map(|unit| unit.name.clone()).collect()
    };
    assert_eq!(owners("ExecStart=!/a"), ["web-folders"]);
    assert_eq!(owners("ExecStartPre=+/a\nExecStart=/b"), ["web-folders", "web"]);
    assert_eq!(owners("ExecStartPre=/a\nExecStart=+/b"), ["web-pre"]);
}

#[test]
fn a_command_of_root_keeps_the_limits_and_only_plus_may_gain_privileges() {
    // `nice`, `oom-score-adj` and `no-new-privileges` of the unit that runs `ExecStartPre=`.
    let first = |settings: &str| {
        let text = format!("[Service]\nNice=5\nOOMScoreAdjust=9\nNoNewPrivileges=yes\n{settings}\nExecStart=/b");
        let (_, table) = convert(&[("web.service", &text)]);
        let attributes = &table.units.iter().find(|unit| unit.name == "web-pre").unwrap().attributes;
        (attributes.nice, attributes.oom_score_adj, attributes.no_new_privileges)
    };
    assert_eq!(first("User=www\nExecStartPre=!/a"), (Some(5), Some(9), true));
    for settings in ["User=www\nExecStartPre=+/a", "ExecStartPre=+/a", "PermissionsStartOnly=yes\nExecStartPre=/a"] {
        assert_eq!(first(settings), (Some(5), Some(9), false), "{settings}");
    }
}

#[test]
fn a_oneshot_that_remains_is_undone_only_at_its_stop() {
    let text = "[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=/a\nExecStop=/b\nExecStopPost=/c";
    let (comments, table) = convert(&[("web.service", text)]);
    assert_eq!(table.units[0].stop.as_ref().unwrap().join(" "), "/bin/sh -c /b && exec /c");
    assert_eq!(table.units[0].finish, None);
    assert!(comments.contains("# RemainAfterExit: "), "{comments}");
    assert!(comments.contains("# ExecStopPost: "), "{comments}");
}

#[test]
fn different_files_get_different_names_and_keep_their_order() {
    let after = "[Unit]\nRequires=php8.2-fpm.service db.service\nAfter=php8.2-fpm.service\n[Service]\nExecStart=/a";
    let plain = "[Service]\nExecStart=/a";
    let files =
        [("a/Web@.service", after), ("php8.2-fpm.service", plain), ("logd.service", plain), ("tty@1.service", plain)];

    let (text, table) = convert(&files);

    let mut names: Vec<&str> = table.units.iter().map(|unit| unit.name.as_str()).collect();
    names.sort_unstable();
    assert_eq!(names, ["logd-service", "php8.2-fpm", "tty-1", "web"]);
    assert!(
        text.starts_with(
            "# Requires: if these units exist here, add needs = [\"db\"]\n[unit.web]\nneeds = [\"php8.2-fpm\"]\n"
        ),
        "{text}"
    );

    let drop_in = [("/etc/web.service.d/a.conf".to_owned(), "[Service]\nNice=1".to_owned())];
    assert_eq!(translate(&drop_in), "[unit.web]\nnice = 1\n");
}

#[test]
fn a_timer_becomes_a_schedule() {
    let job = |settings: &str| {
        convert(&[
            ("a.timer", &format!("[Timer]\nUnit=b.service\n{settings}")),
            ("b.service", "[Service]\nExecStart=/b"),
        ])
        .0
    };

    let expected = "[unit.b]\ntype = \"oneshot\"\nexec = [\"/b\"]\nschedule = \"0 0 * * 1\"\ncatch-up = true\nrestart = \"never\"\nkill = \"cgroup\"\n";
    assert_eq!(job("OnCalendar=weekly\nPersistent=true"), expected);

    for (event, schedule) in [
        ("*-*-* 6,18:00", "0 6,18 * * *"),
        ("Mon..Fri,Sunday 07..23:30:00", "30 7-23 * * 1-5,7"),
        ("*:05/15", "5-59/15 * * * *"),
        ("*-1/3-01", "0 0 1 1-12/3 *"),
    ] {
        assert!(job(&format!("OnCalendar={event}")).contains(&format!("schedule = \"{schedule}\"\n")), "{event}");
    }

    let table = job("OnBootSec=1\nOnUnitActiveSec=1d");
    assert!(table.contains("schedule = \"every 24h\"\nrun-at-start = true\n"), "{table:?}");
    let table = job("OnCalendar=Mon 3:00 Europe/Berlin");
    assert!(table.contains("\"0 3 * * 1\"\ntime-zone = \"Europe/Berlin\"\n"), "{table:?}");
    let table = job("OnCalendar=daily UTC");
    assert!(table.contains("\"0 0 * * *\"\ntime-zone = \"UTC\"\n"), "{table:?}");

    for event in ["Sun *-*-1..7 3:00", "*:*:30", "2030-01-01", "*-*~01", "25:00"] {
        let text = job(&format!("OnCalendar={event}"));
        assert!(text.contains(&format!("OnCalendar={event}\n")), "{text}");
        assert!(text.contains("\nenabled = false"), "{text}");
    }
    assert!(convert(&[("a.timer", "[Timer]\nOnCalendar=daily")]).0.starts_with("# a.service was not found"));
}

const DAILY: (&str, &str) = ("b.timer", "[Timer]\nOnCalendar=daily");

#[test]
fn every_start_command_of_a_timer_keeps_the_schedule() {
    let lines = "[Service]\nUser=www\nExecStartPre=+/a\nExecStart=/b\nExecStart=+/c\nExecStartPost=/d";
    let (text, table) = convert(&[DAILY, ("b.service", lines)]);

    let in_order = table.order().into_iter().map(|id| &table.units[id.index()]).filter(|unit| unit.name != "jobd");
    // The name, the program, whether it runs as `User=`, and whether it has the schedule.
    let units: Vec<_> = in_order
        .map(|unit| (&*unit.name, &*unit.exec[0], unit.attributes.user.is_some(), unit.schedule.is_some()))
        .collect();

    let expected = [
        ("b-pre", "/a", false, false),
        ("b", "/b", true, true),
        ("b-post", "/c", false, true),
        ("b-post2", "/d", true, true),
    ];
    assert_eq!(units, expected, "{text}");
    assert!(text.contains("[unit.b-post2]\nneeds = [\"b-post\"]\n"), "{text}");
}

#[test]
fn a_job_tests_its_conditions_at_each_run() {
    for (conditions, output) in [
        ("ConditionPathExists=/\nConditionPathExists=!/no 'such", "ran\n"),
        ("ConditionPathExists=/\nConditionPathExists=/no such", ""),
        ("ConditionPathIsDirectory=!/", ""),
        ("ConditionFileNotEmpty=/", ""),
        ("ConditionFileIsExecutable=/bin/sh\nConditionFileNotEmpty=!/", "ran\n"),
    ] {
        let (text, table) =
            convert(&[DAILY, ("b.service", &format!("[Unit]\n{conditions}\n[Service]\nExecStart=echo ran"))]);
        let exec = &table.units.iter().find(|unit| unit.name == "b").unwrap().exec;
        let ran = Command::new(&exec[0]).args(&exec[1..]).output().unwrap();
        assert!(ran.status.success(), "{text}");
        assert_eq!(ran.stdout, output.as_bytes(), "{text}");
        assert!(!text.contains("when ="), "{text}");
    }
}

#[test]
fn a_service_in_wants_and_after_is_converted_without_a_note() {
    let web = "[Unit]\nWants=db.service a.target\nAfter=db.service\nAfter=\n[Service]\nExecStart=/a";
    let (text, _) = convert(&[("web.service", web), ("db.service", "[Service]\nExecStart=/a")]);
    assert!(text.contains("for it: Wants=a.target\n[unit.web]\nwants = [\"db\"]\n"), "{text}");
}

#[test]
fn drop_ins_are_merged_in_the_order_of_their_names() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path().to_owned();
    for (name, text) in [
        ("a-b@c.service.d/2.conf", "[Service]\nExecStart=\nExecStart=/new\nNice=2"),
        ("a-b@c.service.d/3.conf.off", "[Service]\nNice=3"),
        ("a-b@.service.d/1.conf", "[Service]\nNice=1\nUser=www"),
        ("a-.service.d/2.conf", "[Service]\nUser=overridden"),
        ("service.d/4.conf", "[Service]\nUser=masked"),
        ("service.d/5.conf/file", ""),
        ("t.timer.d/1.conf", "[Timer]\nOnCalendar=\nOnCalendar=hourly\nUnit=a-b@c.service"),
    ] {
        fs::create_dir_all(dir.join(name).parent().unwrap()).unwrap();
        fs::write(dir.join(name), text).unwrap();
    }
    std::os::unix::fs::symlink("/dev/null", dir.join("a-.service.d/4.conf")).unwrap();

    let [timer, service] = ["t.timer", "a-b@c.service"].map(|name| dir.join(name).display().to_string());
    assert_eq!(super::service_of_timer(&timer, DAILY.1), Some(service.clone().into()));
    let (text, _) = convert(&[(&timer, DAILY.1), (&service, "[Service]\nExecStart=/old")]);

    for part in
        ["exec = [\"/new\"]", "\"0 * * * *\"", "user = \"www\"", "nice = 2", "t.timer.d/1.conf is merged", "5.conf: "]
    {
        assert!(text.contains(part), "{part}: {text}");
    }
}

#[test]
fn any_text_becomes_a_valid_table() {
    let keys = "ExecStart ExecStartPre ExecStartPost ExecStop ExecStopPost ExecReload Environment EnvironmentFile User Group \
                Type Restart PIDFile LimitNOFILE StateDirectory WorkingDirectory WatchdogSec NotifyAccess Own";
    let pieces =
        "/a|+|-|@|'|\"|\\|\\x|\\n|$|${A}|%|%i|;| |=|A=1|0|ä|\u{1b}|\r|oneshot|forking|notify|always|\n[Unit]\nAfter=";
    let keys: Vec<&str> = keys.split_whitespace().collect();
    let pieces: Vec<&str> = pieces.split('|').collect();
    let mut rng = SplitMix64(1);
    let mut below = |limit: usize| rng.next() as usize % limit;

    // Random settings from awkward pieces. `convert` panics if the table is invalid.
    for _ in 0..1000 {
        let mut text = "[Service]\n".to_owned();
        for _ in 0..below(8) {
            text.extend([keys[below(keys.len())], "="]);
            (0..below(5)).for_each(|_| text.push_str(pieces[below(pieces.len())]));
            text.push('\n');
        }
        convert(&[("web.service", &text)]);
    }
}
