//! Tests the translations through the parser of unit tables.

use std::time::Duration;

use crate::host::{Context, Helper, Host, file_name, parent};
use crate::plan::{COMMAND_VARIABLE, Plan, SERVER};
use crate::server::Login;
use crate::supervisor::control::{Change, Process, State, changes, status_lines, with_groups};
use crate::supervisor::events::Observer;
use crate::supervisor::{split_command, xml_rpc};
use crate::{Format, translate};
use units::control::status::HistoryEntry;
use units::control::{Status, UnitStatus};
use units::unit::table::attributes::UserOrGroup;
use units::unit::{ExitReason, Kill, Log, Reason, Restart, Unit, UnitId, UnitState, parse_table};

/// The files and directories of the imagined container, with their contents.
const FILES: &[(&str, &str)] = &[
    ("/etc/passwd", "www:x:33:34::/srv:\nnode:x:1000:1000::/home/node:\n"),
    ("/srv", ""),
    ("/etc/supervisor.d", ""),
    ("/etc/supervisor.d/a.ini", "[program:a]\ncommand=a"),
    ("/app", ""),
    ("/bin/x", ""),
    ("/srv/.env", "PORT=3000\nX=c\nY=${X}"),
    ("/bin/node", ""),
    ("/etc/conf.d/2.conf", "[program:a]\ncommand=%(here)s/second"),
    ("/etc/conf.d/1.conf", "[program:a]\ncommand=first\nuser=www"),
    ("/etc/conf.d/.3.conf", "broken"),
    ("/usr/lib/locale/de_DE.utf8", ""),
];

/// Translates one file as the user `user`. The units are without the server, which every table has.
fn translated(path: &str, text: &str, user: u32) -> base::Result<(Plan, Vec<Unit>)> {
    translated_in(path, text, &|context| context.user = user)
}

/// Like [`translated`], in a context that `adjust` has changed.
fn translated_in(path: &str, text: &str, adjust: &dyn Fn(&mut Context)) -> base::Result<(Plan, Vec<Unit>)> {
    let mut context = Context {
        variables: [("X".to_owned(), "a b".to_owned())].into(),
        directory: "/app".to_owned(),
        helper: Some(Helper { initctl: "initctl".to_owned(), directory: "/private".to_owned() }),
        ..Context::default()
    };
    adjust(&mut context);

    let read = |path: &str| FILES.iter().find(|file| file.0 == path).map(|file| file.1.to_owned()).ok_or("".into());
    let list = |path: &str| {
        let names = FILES.iter().filter(|file| parent(file.0) == path).map(|file| file_name(file.0).to_owned());
        Some(names.collect::<Vec<_>>()).filter(|names| !names.is_empty())
    };

    let host = Host {
        context: &context,
        read: &read,
        list: &list,
        exists: &|path| read(path).is_ok(),
        is_stream: &|path| path.starts_with("/dev"),
        resolve: &|path| Some(path.replace("/linked/", "/etc/")),
    };

    let plan = translate(&[(path.to_owned(), text.to_owned())], &host)?;
    let mut table = parse_table(&[(String::new(), plan.table(context.helper.as_ref()))]).unwrap();
    table.units.retain(|unit| unit.name != SERVER);
    Ok((plan, table.units))
}

/// Translates a configuration that begins with the program `a` and these lines.
fn program(lines: &str) -> (Plan, Vec<Unit>) {
    translated("/etc/s.conf", &format!("[program:a]\ncommand=a\n{lines}"), 0).unwrap()
}

/// The unit of the program `a`, with these further lines.
fn unit(lines: &str) -> Unit {
    program(lines).1.into_iter().find(|unit| unit.name == "a").unwrap()
}

#[test]
fn commands_and_variables_have_pythons_syntax() {
    for (command, argv) in [
        (r#"nginx -g "daemon off;" ; comment"#, &["nginx", "-g", "daemon off;"][..]),
        (r#"a '' b\ c "\$\"" '\' $X a#b"#, &["a", "", "b c", "\\$\"", "\\", "$X", "a#b"]),
        ("a\n  b\n; c\n\n  'd\n\n  e'", &["a", "b", "d\n\ne"]),
        ("%(ENV_X)s 5%% 80%(process_num)02d %(here)s", &["a", "b", "5%", "8000", "/etc"]),
        ("a %(ENV_Y)s\nEnvironment: Y=%(program_name)s", &["a", "a"]),
    ] {
        assert_eq!(
            split_command(&unit(&format!("command = {command}")).env[COMMAND_VARIABLE]).unwrap(),
            argv,
            "{command}"
        );
    }

    let env = unit("environment=A=\"1,2\",\n B=/x:y, C='',\n[supervisord]\nenvironment=A=0,D=\"%(ENV_X)s\"").env;
    assert_eq!(["A", "B", "C", "D"].map(|name| env[name].as_str()), ["1,2", "/x:y", "", "a b"]);
}

#[test]
fn included_files_override_in_the_order_of_their_names() {
    let unit = unit("[include]\nfiles=conf.d/*.conf");
    assert_eq!(unit.exec, ["initctl", "launch", "--user=33", "--directory=/app/"]);
    assert_eq!(unit.env[COMMAND_VARIABLE], "'/etc/conf.d/second'");
    assert_eq!(unit.kill, Kill::Main);
}

#[test]
fn groups_start_by_priority_and_name() {
    let (plan, units) = program(
        "[DEFAULT]\ncommand=x\nautorestart=true\n[program:main]\npriority=1\n[program:Z]\n[group:g]\npriority=5\nprograms=Z,w\n\
         [program:w]\nnumprocs=2\nnumprocs_start=9\nprocess_name=%(process_num)s",
    );
    let names: Vec<_> =
        plan.programs.iter().map(|program| format!("{} {}", program.full_name(), program.unit)).collect();
    assert_eq!(names, ["main main-program", "g:Z z", "g:10 w-10", "g:9 w-9", "a a"]);
    let groups = units.into_iter().map(|unit| unit.supervisor.unwrap().stop_group.unwrap());
    assert!(groups.eq(["main", "g", "g", "g", "a"]));
}

#[test]
fn starts_and_stops_keep_their_settings() {
    let rules = unit("startsecs=5\nstartretries=99999999999\nkillasgroup=true").supervisor.unwrap();
    assert_eq!(rules.start_time, Duration::from_secs(5));
    assert_eq!(rules.start_retries, u32::MAX);
    assert!(rules.kills_group);
    let restarts = ["", "autorestart=False", "autorestart=1", "exitcodes=2"].map(|line| unit(line).restart);
    assert_eq!(restarts, [Restart::OnFailure, Restart::Never, Restart::Always, Restart::Always]);
}

#[test]
fn the_log_is_shown_unless_it_is_silent() {
    for (lines, is_shown) in [("", true), ("silent=true", false), ("silent=true\nlogfile=/dev/stdout", true)] {
        assert_eq!(program(&format!("[supervisord]\n{lines}")).0.server.is_shown, is_shown, "{lines}");
    }
    assert!(!translated("/Procfile", "web: x", 0).unwrap().0.server.is_shown);
}

#[test]
fn a_missing_locale_becomes_utf_8() {
    for (name, value, is_coerced) in [
        ("LANG", "", true),
        ("LC_CTYPE", "POSIX", true),
        ("LANG", "en_US.UTF-8", true),
        ("LANG", "de_DE.UTF-8", false),
        ("LC_ALL", "C", false),
        ("PYTHONCOERCECLOCALE", "0", false),
    ] {
        let set = |context: &mut Context| context.variables = [(name.into(), value.into())].into();
        let units = translated_in("/s", "[program:a]\ncommand=a", &set).unwrap().1;
        assert_eq!(units[0].env.contains_key("LC_CTYPE"), is_coerced, "{name}={value}");
    }

    assert_eq!(unit("environment=LC_CTYPE=C").env["LC_CTYPE"], "C");
}

#[test]
fn a_login_needs_the_name_and_the_password() {
    let login = |user: &str, password: &str| Login { user: user.into(), password: password.into() };
    let hashed = "{SHA}82ab876d1387bfafe46cc1c8a2ef074eae50cb1d";
    for server in [login("a", "thepassword"), login("a", hashed)] {
        assert!(server.admits(&login("a", "thepassword").header()));
        for wrong in
            [login("b", "thepassword").header(), login("a", hashed).header(), login("a", "").header(), "".into()]
        {
            assert!(!server.admits(&wrong), "{wrong}");
        }
    }
}

#[test]
fn xml_rpc_round_trips_a_call_and_rejects_deep_nesting_and_entities() {
    let values = [serde_json::json!(["<&ä>", -3, true, { "a": [] }])];
    assert_eq!(xml_rpc::parse(&xml_rpc::call("m", &values)), Ok(("m".into(), values.into())));

    let deep = "<value><array><data>".repeat(20_000) + &"</data></array></value>".repeat(20_000);
    assert!(xml_rpc::parse(&format!("<methodCall><params><param>{deep}</param></params></methodCall>")).is_err());
    assert!(xml_rpc::parse("<!DOCTYPE a [<!ENTITY b 'c'>]><methodCall>&b;</methodCall>").is_err());
}

#[test]
fn states_between_two_documents_are_reported_once() {
    use UnitState::{Backoff, Done, Starting, Up, Waiting};
    let (plan, _) = program("");
    // Two runs, with the times in milliseconds: the first exits before `startsecs`, and the second after it.
    let states = [(0, Starting), (1, Up), (9, Backoff), (1009, Waiting), (1009, Starting), (1010, Up), (3000, Done)];
    let history =
        states.map(|(at, state)| HistoryEntry { at, state, pid: (state == Up).then_some(7), why: None }).into();
    let first_start_us = Some(0);
    let last_exit = Some(ExitReason::Code(0));
    let unit =
        UnitStatus { name: "a".into(), restarts: 1, history, first_start_us, last_exit, ..UnitStatus::default() };
    let status = Status { written: 3000, units: vec![unit], ..Status::default() };

    let mut observer = Observer::default();
    let events = observer.observe(&plan, &status);
    // The first two events are about the group and about supervisord itself.
    let texts = events[2..].iter().map(|event| event.payload.replace("processname:a groupname:a", &event.name));
    let expected = [
        "PROCESS_STATE_STARTING from_state:STOPPED tries:0",
        "PROCESS_STATE_BACKOFF from_state:STARTING tries:1",
        "PROCESS_STATE_STARTING from_state:BACKOFF tries:1",
        "PROCESS_STATE_RUNNING from_state:STARTING pid:7",
        "PROCESS_STATE_EXITED from_state:RUNNING expected:1 pid:7",
    ];
    assert_eq!(Vec::from_iter(texts), expected);
    assert_eq!(observer.observe(&plan, &status), []);
}

#[test]
fn two_exits_in_one_document_keep_their_own_codes() {
    use UnitState::{Backoff, Done, Starting, Up, Waiting};
    let history = [Starting, Up, Backoff, Waiting, Starting, Up, Done]
        .map(|state| HistoryEntry { state, ..HistoryEntry::default() });
    let unit = UnitStatus {
        name: "a".into(),
        restarts: 1,
        history: history.into(),
        first_start_us: Some(0),
        previous_exit: Some(ExitReason::Code(1)),
        last_exit: Some(ExitReason::Code(0)),
        ..UnitStatus::default()
    };

    let events =
        Observer::default().observe(&program("startsecs=0").0, &Status { units: vec![unit], ..Status::default() });

    let exits = events.iter().filter(|event| event.name == "PROCESS_STATE_EXITED");
    let are_expected: Vec<bool> = exits.map(|event| event.payload.contains("expected:1")).collect();
    assert_eq!(are_expected, [false, true]);
}

#[test]
fn a_crontab_may_have_the_fields_of_supercronic() {
    // The fields in the crontab, and the schedule and the script of the unit.
    for (fields, schedule, script) in [
        ("0 5 3 ? * MON *", "5 3 * * MON", "x 5%"),
        ("30 * * * * * *", "* * * * *", "sleep 30; x 5%"),
        ("*/15 * * * * * *", "every 15s", "x 5%"),
        ("5 3 * * * *", "5 3 * * *", "x 5%"),
    ] {
        let job = translated("/jobs", &format!("{fields} x 5%"), 0).unwrap().1.remove(0);
        assert_eq!([&job.schedule.unwrap(), &job.exec[2]], [schedule, script]);
    }
}

#[test]
fn the_option_only_keeps_the_assigned_ports_and_the_release_task() {
    let only =
        |name: &str| translated_in("/Procfile", "a: x\nb: x\nrelease: x", &|context| context.only = vec![name.into()]);
    let units = only("b").unwrap().1;
    assert!(units.iter().map(|unit| &unit.name).eq(["release", "b"]));
    assert_eq!(units[1].env["PORT"], "5100");
    let mistake = only("c").unwrap_err().to_string();
    assert!(mistake.contains("no Procfile has a process c"), "{mistake:?}");
}

#[test]
fn output_goes_where_the_file_says() {
    assert_eq!(unit("stdout_logfile=/dev/fd/1\nstderr_logfile=/dev/stderr").log, Log::Inherit);
    assert_eq!(unit("stdout_logfile=NONE\nredirect_stderr=true").log, Log::Null);
    assert_eq!(
        unit("stdout_logfile_maxbytes=1MB\nstdout_logfile_backups=2").log,
        Log::File { size: 1 << 20, keep: 2, bare: false }
    );
    let (_, units) = program("stdout_logfile=a.log\nstdout_logfile_maxbytes=1KB\nuser=www");
    assert_eq!(units[0].exec, ["initctl", "log-files", "/private", "1024:10:/app/a.log"]);
    assert_eq!(units[1].exec[3..], ["--user=33", "--directory=/app/"]);
}

#[test]
fn a_setting_that_changes_its_meaning_gets_a_note() {
    let (plan, _) =
        program("command=x\nstartsecs=0\nstopsignal=3\nstopwaitsecs=0\numask=2\n[supervisord]\nnodaemon=true");
    assert_eq!(plan.notes().next(), None);

    for (lines, word) in [
        ("depends_on=db", "depends_on is ignored: give the other program a lower priority"),
        ("envFiles=.env", "envFiles is ignored: pass the file with docker run --env-file"),
        ("[eventlistener:l]\ncommand=x\nevents=TICK\nresult_handler=a:b", "result_handler"),
        ("[eventlistener:l]\ncommand=x\nevents=TICK,PROCESS_LOG", "gets no PROCESS_LOG"),
        ("command=x ${PUID}", "no shell"),
        ("environment=PATH='/x:$PATH'", "%(ENV_X)s"),
        ("stopwaitsecs=999999999\n[supervisord]\nstrip_ansi=true", "strip_ansi"),
        ("  user=www", "indented"),
        ("user=www", "uid 7"),
        ("[Program:b]", "[Program:b]"),
        ("[fcgi-program:b]", "not run"),
        ("[include]\nfiles=conf.d/*.ini", "*.ini"),
    ] {
        let (plan, _) = translated("/etc/s.conf", &format!("[program:a]\ncommand=a\n{lines}"), 7).unwrap();
        assert!(plan.notes().any(|note| note.contains(word)), "{lines}");
    }
}

#[test]
fn only_a_check_names_keys_that_supervisord_ignores() {
    let text = "[program:a]\ncommand=a\nautorestrat=true\nstdout_capture_maxbytes=1MB\n[include]\nfiles=/srv/*/a.conf";
    assert_eq!(translated("/s", text, 0).unwrap().0.notes().next(), None);
    let (plan, _) = translated_in("/s", text, &|context| context.helper = None).unwrap();
    let notes: Vec<_> = plan.notes().collect();
    assert!(notes.iter().any(|note| note.contains("did you mean autorestart")), "{notes:?}");
}

#[test]
fn sections_may_be_appended_to_the_missing_file_of_the_package() {
    // The appended text, the names of the programs joined, and the number of notes.
    for (text, names, notes) in [
        ("[program:b]\ncommand=b", "ab", 0),
        ("[supervisord]\nnodaemon=true", "a", 0),
        ("[supervisord]\n[program:b]\ncommand=b", "b", 1),
    ] {
        let (plan, _) = translated("/etc/supervisord.conf", text, 0).unwrap();
        assert_eq!(plan.programs.iter().map(|program| program.name.as_str()).collect::<String>(), names);
        assert_eq!(plan.notes().count(), notes, "{text}");
    }
}

#[test]
fn an_error_names_its_file_line_and_cause() {
    let cases = [
        ("/s", "[program:a]\ncommand=%(ENV_NO)s", "NO is not set"),
        ("/s", "[program:a]\ncommand=date +%F", "%%"),
        ("/s", "[program:a]\ncommand=sh -c 'a ; b'", "comment"),
        ("/s", "[program:a]\nenvironment=A=b c d", "in quotes"),
        ("/s", "[program:a]\nuser=nobody\ncommand=a", "no user"),
        ("/s", "[program:a]\nnumprocs=99999999999", "at most"),
        ("/s", "\n[program:a]\nnumprocs=2\ncommand=a", "process_name"),
        ("/Procfile", "a: b\nc d", "NAME: COMMAND"),
        ("/Procfile", "a: b\na: c", "two programs"),
        ("/crontab", "\n61 * * * * a", "minute"),
        ("/crontab", "\n* * * * * 2030 a", "five fields"),
        ("/crontab", "\n*/7 * * * * * * a", "seconds"),
        ("/s", "[eventlistener:a]\nevents=TICK_7", "no event"),
        ("/crontab", "\n* * * * /bin/x", "too few"),
        ("/etc/cron.d/a", "@daily /bin/x\n@daily www x", "names none"),
        ("/etc/cron.d/a", "\n* * * * * nobody a", "no user"),
    ];

    for (path, text, cause) in cases {
        let mistake = translated(path, text, 0).unwrap_err().to_string();
        assert!(mistake.starts_with(&format!("{path}:2: ")), "{mistake}");
        assert!(mistake.contains(cause), "{mistake}");
    }
}

#[test]
fn a_procfile_runs_whole_lines_after_its_release() {
    let (_, units) = translated("Procfile", "web: migrate && serve\nrelease: setup\nw:work $PORT\n", 0).unwrap();
    let commands: Vec<_> = units.iter().map(|unit| unit.exec.join("|")).collect();
    assert_eq!(commands, ["setup", "sh|-c|migrate && serve", "sh|-c|exec work $PORT"]);
    assert_eq!(units[2].needs[0].unit, UnitId(0));
    assert_eq!(units[2].env["PORT"].as_str(), "5100");
    assert!(units.iter().all(|unit| unit.follows_runtime));
    assert_eq!(Format::of("node.yaml", "name: a"), Format::Table);
}

#[test]
fn a_crontab_may_name_users() {
    // The crontab, the line behind its schedule, and the user and the script of the job.
    let cases = [
        ("/etc/cron.d/a", "node a >/proc/1/fd/1", Some("node"), "exec 7>&1; a >/dev/fd/7"),
        ("/etc/cron.d/a", "root a >b 2>/proc/1/fd/1", None, "a >b 2>/proc/1/fd/1"),
        ("/etc/cron.d/a", "export A=1; x", None, "export A=1; x"),
        ("/crontabs/app.cron", "www --all", None, "www --all"),
        ("/etc/cron.d/a", "/bin/a b", None, "/bin/a b"),
        ("/jobs", "node a", None, "node a"),
        ("/jobs", "www date +\\%F", Some("www"), "date +%F"),
        ("/linked/crontabs/www", "date +%F", Some("www"), "date +%F"),
        ("/etc/crontabs/www", "date +%F", Some("www"), "date +%F"),
        ("/var/spool/cron/crontabs/www", "cat%a%b", Some("www"), "printf '%s\\n' 'a\nb' | { cat\n}"),
    ];

    for (path, line, user, script) in cases {
        let job = translated(path, &format!("A = 'b'\nCRON_TZ=UTC\n*/5\t* * * *  {line}"), 0).unwrap().1.remove(0);
        assert_eq!(job.attributes.user, user.map(|name| UserOrGroup::Name(name.into())));
        assert_eq!(job.exec[2].as_str(), script);
        assert_eq!([&job.schedule.unwrap(), &job.time_zone.unwrap(), &job.env["A"]], ["*/5 * * * *", "UTC", "b"]);
    }
}

#[test]
fn the_state_depends_on_startsecs() {
    let (plan, _) = program("startsecs=5");
    // The unit's state and reason, the seconds since its start, Supervisor's state, and the end of the line of
    // `status`.
    for (state, reason, seconds, expected, end) in [
        (UnitState::Up, None, 4, State::Starting, "STARTING  "),
        (UnitState::Up, None, 90_061, State::Running, "RUNNING   pid 7, uptime 1 day, 1:01:01"),
        (UnitState::Backoff, Some(Reason::Exited), 4, State::Backoff, "details)"),
        (UnitState::Backoff, Some(Reason::Exited), 6, State::Starting, "STARTING  "),
        (UnitState::Failed, Some(Reason::GaveUp), 4, State::Fatal, "details)"),
        (UnitState::Done, None, 60, State::Exited, "EXITED    Jan 01 12:01 AM"),
    ] {
        let pid = (state == UnitState::Up).then_some(7);
        let written = seconds * 1000;
        let history = vec![HistoryEntry { state: UnitState::Starting, ..HistoryEntry::default() }];
        let since = if pid.is_some() { 0 } else { written };
        let ready_ms = Some(0);
        let unit = UnitStatus {
            name: "a".into(),
            state,
            reason,
            pid,
            since,
            history,
            ready_ms,
            failed_starts: (seconds < 5).then_some(1),
            ..UnitStatus::default()
        };

        let status = Status { written, units: vec![unit], ..Status::default() };
        let process = Process::find(&plan.programs[0], &status).unwrap();
        assert_eq!(process.state(), expected);
        assert!(status_lines(&[process], 0)[0].ends_with(end), "{end}");
    }
}

#[test]
fn an_update_of_one_group_leaves_the_others() {
    let old = program("[program:b]\ncommand=b").0;
    let new = program("startsecs=9\n[program:c]\ncommand=c").0;
    assert!(changes(&old, &new).into_values().eq([Change::Changed, Change::Disappeared, Change::Available]));
    assert!(changes(&with_groups(&old, &new, &["a", "c"]), &new).into_keys().eq(["b"]));
}

#[test]
fn a_guess_or_a_skipped_line_gets_a_note() {
    for (path, text, word) in [
        ("/crontab", "@daily www /data", "taken for a user"),
        ("/crontab", "@daily app /bin/x", "neither a user"),
        ("/crontab", "0 0 31 2 * x", "never comes"),
        ("/etc/cron.d/a", "PATH=$PATH:/x", "not expanded"),
        ("/Procfile", "worker:", "skipped"),
        ("/srv/Procfile", "web: x", "X overrides"),
        ("/srv/Procfile", "web: x", "not expanded"),
        ("/units", "exec: x", "taken for a Procfile"),
        ("/crontab", "* * * * * * x", "the year"),
    ] {
        assert!(translated(path, text, 0).unwrap().0.notes().any(|note| note.contains(word)), "{text}");
    }

    assert!(
        translated("/crontab", &"MAILTO=x\n".repeat(2001), 0).unwrap_err().to_string().starts_with("/crontab:2001: ")
    );
}

#[test]
fn a_chosen_port_goes_to_web() {
    let units = translated("/srv/Procfile", "api: x\nweb: x", 0).unwrap().1;
    assert!(units.iter().map(|unit| format!("{} {}", unit.name, unit.env["PORT"])).eq(["web 3000", "api 3100"]));
}

#[test]
fn a_job_starts_in_the_home_of_its_user_only_if_it_runs_as_that_user() {
    // The uid of PID 1, and the job's directory. 33 is `www`, and 7 can change to no other user.
    for (uid, directory) in [(0, "/srv"), (33, "/srv"), (7, "/app")] {
        let job = translated("/etc/crontab", "@reboot www x", uid).unwrap().1.remove(0);
        assert_eq!(job.attributes.cwd.unwrap().as_str(), directory);
        assert_eq!(job.env.contains_key("LOGNAME"), uid != 7);
    }
}

#[test]
fn a_mistake_in_a_socket_or_the_log_opens_nothing_and_stops_no_program() {
    for (section, remedy) in [
        ("[inet_http_server]\nport=web", "127.0.0.1:9001"),
        ("[inet_http_server]\nport=1\npassword=a", "username"),
        ("[inet_http_server]\nport=1\nusername=a\npassword=100%", "password"),
        ("[unix_http_server]\nfile=/s\nchown=stranger", "USER:GROUP"),
        ("[supervisord]\nloglevel=20", "blather"),
    ] {
        let (plan, units) = translated("/s", &format!("{section}\n[program:a]\ncommand=/bin/x"), 0).unwrap();
        assert!(plan.server.sockets.is_empty(), "{section}");
        assert!(units.iter().any(|unit| unit.name == "a"), "{section}");
        let notes: Vec<String> = plan.notes().collect();
        assert!(notes.iter().any(|note| note.contains("/s:") && note.contains(remedy)), "{section}: {notes:?}");
    }
}
