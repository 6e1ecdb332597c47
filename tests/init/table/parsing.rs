//! Tests how the unit table is read from valid, invalid and empty files.

use std::process::Command;
use std::time::Duration;

use clusteros_init::base::signal::RTMIN;
use clusteros_init::initctl::display::key_help::help;
use clusteros_init::initctl::display::lint::lint;
use clusteros_init::units::unit::parser::keys::KEYS;
use clusteros_init::units::unit::parser::{MAX_UNITS, parse_table};
use clusteros_init::units::unit::table::attributes::{Attributes, Directory, EnvFile, Limit, UNLIMITED, UserOrGroup};
use clusteros_init::units::unit::{
    Backoff, ExitRule, GiveUp, GiveUpAction, Health, Kill, Kind, Log, Need, Probe, Ready, Restart, Signal, Table,
    UnitId, When,
};

use kit::golden::{assert_golden, golden};

/// These texts as the files `0.toml`, `1.toml` and so on.
fn files(texts: &[&str]) -> Vec<(String, String)> {
    texts.iter().enumerate().map(|(n, text)| (format!("{n}.toml"), (*text).to_owned())).collect()
}

/// The table from these files, which must have no errors.
fn good(texts: &[&str]) -> Table {
    parse_table(&files(texts)).unwrap_or_else(|errors| panic!("{errors:#?}"))
}

/// The errors in these files.
fn errors(texts: &[&str]) -> Vec<String> {
    parse_table(&files(texts)).err().unwrap_or_default().iter().map(ToString::to_string).collect()
}

/// Compares the errors in the golden file `NAME.toml` with `NAME.txt`.
fn assert_golden_errors(name: &str) {
    let file = (format!("{name}.toml"), golden(&format!("{name}.toml")));
    let errors = parse_table(&[file]).expect_err("the file has mistakes");
    let text: String = errors.iter().map(|error| format!("{error}\n")).collect();
    assert_golden(&format!("{name}.txt"), &text);
}

#[test]
fn the_tables_of_the_docs_are_good() {
    for page in
        [include_str!("../../../src/docs/reference/units.md"), include_str!("../../../src/docs/reference/recipes.md")]
    {
        let examples: Vec<&str> =
            page.split("```toml\n").skip(1).filter_map(|rest| rest.split_once("```").map(|(text, _)| text)).collect();
        assert!(!examples.is_empty());
        for text in examples {
            assert_eq!(errors(&[text]), Vec::<String>::new(), "{text}");
        }
    }
}

#[test]
fn every_mistake_at_once() {
    assert_golden_errors("units-mistakes");
}

#[test]
fn errors_between_syntax_errors_are_reported_too() {
    assert_golden_errors("units-broken");
}

#[test]
fn mistakes_from_other_formats_are_explained() {
    assert_golden_errors("units-slips");
}

#[test]
fn invalid_process_attributes_are_reported() {
    assert_golden_errors("units-process");
}

#[test]
fn invalid_supervision_keys_are_reported() {
    assert_golden_errors("units-upkeep");
}

/// Parses a table whose `exec` is the single string `text`, which is an error. Returns the line that the parser
/// suggests instead, and the command that this line parses to.
fn suggested_exec(text: &str) -> Option<(String, Vec<String>)> {
    let file = ("a.toml".to_owned(), format!("[unit.a]\nexec = '''\n{text}'''\n"));
    let errors = parse_table(&[file]).expect_err("one text is no command");
    let line = errors[0].suggestion.as_deref()?.strip_prefix("write a list: ")?;
    let exec = good(&[&format!("[unit.a]\n{line}\n")]).units[0].exec.clone();
    Some((line.to_owned(), exec))
}

#[test]
fn a_command_written_as_one_text_is_offered_as_a_list_that_does_the_same() {
    let long = format!("printf %s, {} b=c /d:e", "x".repeat(100));

    // Each suggested list must behave as the text does in a shell.
    for text in [
        &long,
        "printf '<%s>' 'daemon off;' \"it's\"",
        "printf \"<%s>\" \"a \\\"b\\\"; c\" d\\ e \"\\$f\" \\; ä '\t'",
        "printf %s, a \\\n  'b'\n",
        "printf %s, a >&2 2>&1",
        "printf %s, a; printf %s, b",
        "printf %s, a\nprintf %s, b",
        "printf %s, $((1 + 2)) | tr 3 4",
        "cd / && pwd",
        "NAME=value printenv NAME",
        "exec printf %s, a",
    ] {
        let (line, exec) = suggested_exec(text).unwrap_or_else(|| panic!("nothing is offered for {text}"));
        let run =
            |program: &str, arguments: &[String]| Command::new(program).args(arguments).output().expect("it runs");
        let wanted = run("sh", &["-c".to_owned(), text.to_owned()]);
        let got = run(&exec[0], &exec[1..]);
        assert!(wanted.status.success(), "{text}: {wanted:?}");
        assert_eq!(got, wanted, "{text}: {line}");
    }

    for (text, line) in [
        ("serf agent  -node=a", r#"exec = ["serf", "agent", "-node=a"]"#),
        ("nginx -g 'daemon off;'", r#"exec = ["sh", "-c", "exec nginx -g 'daemon off;'"]"#),
        (r#"nginx -g "daemon off;""#, r#"exec = ["sh", "-c", "exec nginx -g \"daemon off;\""]"#),
        ("cd /srv && ./serve", r#"exec = ["sh", "-c", "cd /srv && ./serve"]"#),
    ] {
        assert_eq!(suggested_exec(text).expect("a line").0, line);
    }

    for text in ["", "  ", "echo it's", "echo \\"] {
        assert_eq!(suggested_exec(text), None, "{text}");
    }
}

#[test]
fn pass_env_without_clear_env_may_only_pass_the_secrets_of_a_node() {
    let unit =
        |user: &str, passed: &str| format!("[unit.web]\nexec = [\"web\"]\nuser = \"{user}\"\npass-env = [{passed}]\n");
    let key = "\"CLUSTER_AUTH_KEY\"";

    assert_eq!(good(&[&unit("www", key)]).units[0].attributes.pass_env, ["CLUSTER_AUTH_KEY"]);
    assert_eq!(good(&[&unit("root", "\"NODE_ALERT_URL\"")]).units[0].attributes.pass_env, ["NODE_ALERT_URL"]);
    for (user, passed) in [("root", "\"TZ\""), ("www", "\"TZ\", \"CLUSTER_AUTH_KEY\""), ("www", "")] {
        let messages = errors(&[&unit(user, passed)]);
        assert!(
            messages[0].contains("pass-env of unit web: all of PID 1's environment is passed"),
            "{user}: {messages:?}"
        );
    }
}

#[test]
fn every_key_of_a_process() {
    let table = good(&[r#"
        [unit.all]
        exec = ["all"]
        user = "www"
        group = "0033"
        groups = ["video", 44]
        umask = 0o027
        cwd = "/srv/www"
        nice = -20
        oom-score-adj = -1000
        rlimits = { nofile = 1048576, core = "0:unlimited", as = "unlimited" }
        capabilities = ["CAP_CHOWN", "net_bind_service"]
        no-new-privileges = true
        env-file = "/etc/default/web?"
        pid-file = "/run/all.pid"
        secrets = { PASSWORD = "/run/secrets/db" }
        folders = ["/run/web", { path = "/var/lib/web", mode = "0750" }, { mode = 0o1777, path = "/srv/drop" }]
        clear-env = true
        pass-env = ["LANG"]
        [unit.none]
        exec = ["none"]
    "#]);

    let name = |name: &str| UserOrGroup::Name(name.to_owned());
    let directory = |path: &str, mode| Directory { path: path.to_owned(), mode };
    let mut limits = table.units[0].attributes.rlimits.clone();
    limits.sort_by_key(|limit| limit.resource);
    // The resources are `RLIMIT_CORE` (4), `RLIMIT_NOFILE` (7) and `RLIMIT_AS` (9).
    assert_eq!(
        limits,
        [
            Limit { resource: 4, soft: 0, hard: UNLIMITED },
            Limit { resource: 7, soft: 1_048_576, hard: 1_048_576 },
            Limit { resource: 9, soft: UNLIMITED, hard: UNLIMITED },
        ]
    );

    assert_eq!(
        table.units[0].attributes,
        Attributes {
            user: Some(name("www")),
            group: Some(UserOrGroup::Number(33)),
            groups: Some(vec![name("video"), UserOrGroup::Number(44)]),
            umask: Some(0o27),
            cwd: Some("/srv/www".to_owned()),
            nice: Some(-20),
            oom_score_adj: Some(-1000),
            rlimits: table.units[0].attributes.rlimits.clone(),
            // `CAP_CHOWN` is bit 0, and `CAP_NET_BIND_SERVICE` is bit 10.
            capabilities: Some(0x401),
            no_new_privileges: true,
            env_file: Some(EnvFile { path: "/etc/default/web".to_owned(), optional: true }),
            pid_file: Some("/run/all.pid".to_owned()),
            secrets: [("PASSWORD".to_owned(), "/run/secrets/db".to_owned())].into(),
            folders: vec![
                directory("/run/web", None),
                directory("/var/lib/web", Some(0o750)),
                directory("/srv/drop", Some(0o1777)),
            ],
            clear_env: true,
            pass_env: vec!["LANG".to_owned()],
            cgroup: Vec::new(),
        }
    );
    assert_eq!(table.units[1].attributes, Attributes::default());
}

#[test]
fn every_kind_of_readiness() {
    let table = good(&[r#"
        [unit.fd]
        exec = ["a"]
        ready = "fd:3"
        [unit.last]
        exec = ["a"]
        ready = "fd:255"
        [unit.probe]
        exec = ["a"]
        ready = { probe = ["ask", "it"] }
        [unit.often]
        exec = ["a"]
        ready = { probe = ["ask"], every = "250ms" }
        start-timeout = "none"
    "#]);

    let probe = |argv: &[&str], millis| {
        let argv = argv.iter().map(|word| (*word).to_owned()).collect();
        Ready::Probe(Probe { argv, every: Duration::from_millis(millis), ..Probe::default() })
    };
    let ready: Vec<Ready> = table.units.iter().map(|unit| unit.ready.clone()).collect();
    assert_eq!(ready, [Ready::Fd(3), Ready::Fd(255), probe(&["ask", "it"], 1000), probe(&["ask"], 250)]);
    let timeouts: Vec<_> = table.units.iter().map(|unit| unit.start_timeout.map(|span| span.as_secs())).collect();
    assert_eq!(timeouts, [None; 4]);
}

#[test]
fn every_key() {
    let table = good(&[r#"
        [unit.first]
        exec = ["first"]
        [unit.second]
        exec = ["second"]
        enabled = false
        [unit.all]
        type = "service"
        exec = ["prog", "arg", ""]
        needs = ["first", "second?"]
        binds = ["first"]
        wants = ["second"]
        when = { env = "E", program = "p", path = "/p", container = false }
        ready = "notify"
        health = { probe = ["prog", "--ask"], every = "1m", timeout = "2s", fails = 5 }
        restart = "on-failure"
        backoff = "1s..1m"
        permanent-exit = [78, "SEGV"]
        success-exit = [0x03, "SIGTERM"]
        start-timeout = "5m"
        stop-timeout = "0s"
        stop-signal = "RTMIN+3"
        stop = ["prog", "--stop"]
        kill = "main"
        log = { size = "64K", keep = 0x0a }
        env = { A = "1", B = "" }
        finish = ["prog", "--clean"]
        watchdog = "20s"
        reload-signal = "HUP"
        give-up = { after = 3, within = "1m", then = "reboot" }
        forward = ["WINCH", "RTMIN+9", "HUP"]
        rewrite = { WINCH = "USR1", "RTMIN+9" = "drop" }
        memory-max = "64M"
        memory-high = "max"
        cpu-max = "150%"
        cpu-weight = 10000
        pids-max = 64
        io-weight = 1
        description = "all of it"
    "#]);

    let all = &table.units[2];
    assert_eq!(all.kind, Kind::Service);
    assert_eq!(all.exec, ["prog", "arg", ""]);
    assert_eq!(all.needs, [Need { unit: UnitId(0), optional: false }, Need { unit: UnitId(1), optional: true }]);
    assert_eq!(all.binds, [UnitId(0)]);

    let every = Duration::from_secs(60);
    let timeout = Duration::from_secs(2);
    let probe = Probe { argv: vec!["prog".to_owned(), "--ask".to_owned()], every, timeout };
    assert_eq!(all.health, Some(Health { probe, fails: 5 }));
    assert_eq!(all.wants, [UnitId(1)]);

    let text = |text: &str| Some(text.to_owned());
    assert_eq!(all.when, When { env: text("E"), program: text("p"), path: text("/p"), container: Some(false) });
    assert_eq!(all.ready, Ready::Notify);
    assert_eq!(all.restart, Restart::OnFailure);
    assert_eq!(all.backoff, Backoff { first: Duration::from_secs(1), cap: Duration::from_secs(60) });
    assert_eq!(all.permanent_exit, [ExitRule::Code(78), ExitRule::Signal(Signal(libc::SIGSEGV))]);
    assert_eq!(all.success_exit, Some(vec![ExitRule::Code(3), ExitRule::Signal(Signal(libc::SIGTERM))]));

    assert_eq!(all.start_timeout, Some(Duration::from_secs(300)));
    assert_eq!(all.stop_timeout, Duration::ZERO);
    assert_eq!(all.stop_signal, Signal(RTMIN + 3));
    assert_eq!(all.stop.as_deref(), Some(&["prog".to_owned(), "--stop".to_owned()][..]));
    assert_eq!(all.kill, Kill::Main);

    assert_eq!(all.log, Log::File { size: 65_536, keep: 10, bare: false });
    assert_eq!(all.env.get("B").map(String::as_str), Some(""));
    assert_eq!(all.finish.as_deref(), Some(&["prog".to_owned(), "--clean".to_owned()][..]));
    assert_eq!(all.watchdog, Some(Duration::from_secs(20)));
    assert_eq!(all.reload_signal, Some(Signal(libc::SIGHUP)));
    assert_eq!(all.give_up, Some(GiveUp { after: 3, within: Duration::from_secs(60), then: GiveUpAction::Reboot }));

    assert_eq!(all.forward, [Signal(libc::SIGWINCH), Signal(RTMIN + 9), Signal(libc::SIGHUP)]);
    assert_eq!(all.passes(Signal(libc::SIGWINCH)), Some(Signal(libc::SIGUSR1)));
    assert_eq!(all.passes(Signal(RTMIN + 9)), None);
    assert_eq!(all.passes(Signal(libc::SIGURG)), None);

    let settings = all.attributes.cgroup.iter().map(|setting| (setting.knob.file(), setting.text.as_str()));
    assert_eq!(
        settings.collect::<Vec<_>>(),
        [
            ("memory.max", "67108864"),
            ("cpu.max", "150000 100000"),
            ("cpu.weight", "10000"),
            ("pids.max", "64"),
            ("io.weight", "default 1"),
        ]
    );

    assert_eq!(all.description, "all of it");
    assert!(all.enabled);
    assert!(!table.units[1].enabled);
    assert!(!all.main);
    assert!(!all.last);
}

#[test]
fn defaults_follow_the_type() {
    let table = good(&["[unit.s]\nexec = [\"s\"]\n[unit.o]\ntype = \"oneshot\"\nexec = [\"o\"]"]);
    assert_eq!(table.units[0].restart, Restart::Always);
    assert_eq!(table.units[0].start_timeout, None);
    assert_eq!(table.units[1].restart, Restart::OnFailure);
    assert_eq!(table.units[1].start_timeout, None);
    let table = good(&["[unit.o]\ntype = \"oneshot\"\nexec = [\"o\"]\nstart-timeout = \"none\"\nrestart = \"never\""]);
    assert_eq!(table.units[0].restart, Restart::Never);
    assert_eq!(table.units[0].start_timeout, None);
}

#[test]
fn units_keep_the_order_of_the_file() {
    let table =
        good(&["[unit.z]\nexec = [\"z\"]\nwants = [\"m\"]\n[unit.a]\nexec = [\"a\"]\n[unit.m]\nexec = [\"m\"]"]);
    let names: Vec<&str> = table.units.iter().map(|unit| unit.name.as_str()).collect();
    assert_eq!(names, ["z", "a", "m"]);
    assert_eq!(table.order(), [UnitId(1), UnitId(2), UnitId(0)]);
}

#[test]
fn a_later_file_changes_the_keys_that_it_says() {
    let base = "[unit.a]\nexec = [\"a\"]\nneeds = [\"b\"]\nstop-timeout = \"3s\"\n[unit.b]\nexec = [\"b\"]\n[unit.gossip]\nexec = [\"g\"]";

    let table = good(&[base, "[unit.a]\nneeds = []\n[unit.c]\nexec = [\"c\"]", "[unit.b]\nenabled = false"]);

    assert_eq!(table.units.len(), 4);
    assert_eq!(table.units[0].exec, ["a"]);
    assert_eq!(table.units[0].needs, []);
    assert_eq!(table.units[0].stop_timeout, Duration::from_secs(3));
    assert!(!table.units[1].enabled);

    assert_eq!(
        errors(&[base, "[unit.gosip]\nenabled = false"]),
        [
            "1.toml:1:7: unable to read unit gosip: it has no exec; did you mean unit gossip? Else write exec = [\"prog\", \"arg\"]"
        ]
    );
}

#[test]
fn mistakes_come_in_the_order_of_files_and_lines() {
    assert_eq!(
        errors(&["[unit.a]\nexec = [\"a\"]\nkil = 1", "[unit.b]\n\nexec = [\"b\"]\n  wants = [\"ä\", 1]"]),
        [
            "0.toml:3:1: unable to read unit a: unknown key \"kil\"; did you mean \"kill\"?",
            "1.toml:4:12: unable to read wants of unit b: there is no unit \"ä\"; remove it",
            "1.toml:4:17: unable to read wants of unit b: a whole number is not one of its values; write a list of unit names, such as [\"wg0\"]",
        ]
    );
}

#[test]
fn empty_input_parses_to_an_empty_table() {
    assert_eq!(good(&[]), Table::default());
    assert_eq!(good(&["", "# nothing\n", "[unit]\n"]), Table::default());
}

#[test]
fn too_many_units() {
    let table = |count: usize| (0..count).map(|n| format!("[unit.u{n}]\nexec = [\"x\"]\n")).collect::<String>();
    assert_eq!(good(&[&table(MAX_UNITS)]).units.len(), MAX_UNITS);
    assert_eq!(
        errors(&[&table(MAX_UNITS + 40)]),
        [format!(
            "0.toml:{}:7: unable to read unit u{MAX_UNITS}: there are more than {MAX_UNITS} units; remove some",
            2 * MAX_UNITS + 1
        )]
    );
}

#[test]
fn at_most_100_errors_are_reported() {
    let text: String = (0..105)
        .map(|number| format!("[unit.unit{number:03}]\nexec = [\"a\"]\nneeds = [\"unnit{number:03}\"]\n"))
        .collect();
    // The first 100 errors have a suggestion. A last message says that further errors are not shown.
    let has_suggestion: Vec<_> = errors(&[&text]).iter().map(|error| error.contains("did you mean")).collect();
    assert_eq!(has_suggestion, [[true; 100].as_slice(), &[false]].concat());
}

#[test]
fn a_large_file_is_read_until_it_has_too_many_mistakes() {
    let line = format!("= # {}\n", "é".repeat(500));
    let messages = errors(&[&line.repeat(8000)]);
    assert_eq!(messages[100..], ["0.toml:101:1: further mistakes are not shown; correct those above, and check again"]);
    let quoted = errors(&[&format!("[unit.a]\nexec = ['a', '''{}''']\nlast = 1", line.repeat(600))]);
    assert!(quoted.last().is_some_and(|message| message.starts_with("0.toml:603:1: ")), "{quoted:?}");
}

#[test]
fn files_that_are_no_tables() {
    assert_eq!(
        errors(&[&"#".repeat((8 << 20) + 1), "[unit.a]\nexec = [\"a\"]\nneeds = [\"b\"]"]),
        ["0.toml:1:1: unable to read this file: the files of a table may have 8 MiB together; is it a unit table?"]
    );
    // Nested so deeply that a recursive parser would overflow its stack.
    for deep in [format!("a{} = 1", ".a".repeat(100_000)), format!("a = {}", "[".repeat(100_000))] {
        assert_eq!(errors(&[&deep]).len(), 1);
    }
}

#[test]
fn the_page_about_units() {
    assert_golden("help-units.txt", &help());
    for key in KEYS {
        assert!(!key.what.is_empty(), "{}", key.name);
        assert!(!key.values.is_empty(), "{}", key.name);
        assert!(!key.default.is_empty(), "{}", key.name);
    }
}

#[test]
fn letters_that_only_look_like_syntax_are_named() {
    for text in ["[unit.a]\nexec = [“a”]", "[unit.a]\nexec = [\"a”]", "[unit.a]\nexec\u{a0}= [\"a\"]"] {
        let messages = errors(&[text]);
        assert_eq!(messages.len(), 1, "{messages:?}");
        assert!(messages[0].starts_with("0.toml:2:"), "{messages:?}");
        let advice = if text.contains('”') {
            "typographic quotes: write \""
        } else {
            "a no-break space: write an ordinary one"
        };
        assert!(messages[0].contains(advice), "{messages:?}");
    }
}

#[test]
fn a_duplicate_is_reported_with_its_first_position() {
    let text =
        "[unit.a]\nexec = [\"a\"]\nnice = 1\nexec = [\"b\"]\n[unit.b]\nexec = [\"b\"]\n[ unit . \"a\" ]\nnice = 2\n";
    assert_eq!(
        errors(&[text]),
        [
            "0.toml:4:1: unable to read this line: \"exec\" is there twice; keep this one or that of line 2",
            "0.toml:7:10: unable to read this line: [unit.a] is there twice; put its keys below line 1, where it is first",
            "0.toml:8:1: unable to read this line: \"nice\" is there twice; keep this one or that of line 3",
        ]
    );
}

/// The warnings about a table that is valid but probably wrong.
fn warnings_of(text: &str) -> Vec<String> {
    lint(&files(&[text])).iter().map(ToString::to_string).collect()
}

#[test]
fn placeholders_and_impossible_conditions_cause_a_warning() {
    // Each row: a line of the unit, and the number of warnings that it causes.
    for (line, count) in [
        ("stop = ['sh', '-c', 'sleep %(ENV_SECONDS)s']", 1),
        ("env.A = '%(program_name)s'", 1),
        ("user = '${PUID}'", 1),
        ("cwd = '/srv/${app:-web}'", 1),
        ("when.path = '/$DATA'", 1),
        ("when.env = '$WORKER'", 1),
        ("when.env = '!A'", 1),
        ("when.env = 'A!=b'", 1),
        ("when.env = 'A==b'", 1),
        ("when.env = 'A=b c'", 0),
        ("env.FORMAT = '%(h)s'", 0),
    ] {
        assert_eq!(warnings_of(&format!("[unit.a]\nexec = ['a']\n{line}")).len(), count, "{line}");
    }
}

#[test]
fn shell_syntax_and_disabled_dependencies_cause_a_warning() {
    let text = "
        [unit.db]
        exec = [\"db\"]
        enabled = false
        [unit.web]
        exec = [\"web\", \"--port=$PORT\"]
        needs = [\"db\"]
        env = { PATH = \"/opt/bin:${PATH}\", PRICE = \"5$\" }
        [unit.off]
        exec = [\"web\", \"$PORT\"]
        needs = [\"db\"]
        enabled = false
        [unit.good]
        exec = [\"sh\", \"-c\", \"echo $PORT\"]
        stop = [\"awk\", \"{ print $1, $host, $Name, $ }\"]
        needs = [\"db?\"]
        wants = [\"db\"]
    ";

    assert_eq!(
        warnings_of(text),
        [
            "0.toml:6:9: exec of unit web has $PORT in it, and no shell expands it; write exec = [\"sh\", \"-c\", \"exec web \\\"--port=$PORT\\\"\"]",
            "0.toml:7:18: needs of unit web has db, which is switched off: web waits until it is started; write \"db?\" to start without it, or remove enabled = false from unit db",
            "0.toml:8:9: env of unit web has ${PATH} in the value of PATH, and nothing expands it; write the whole value",
        ]
    );

    assert_eq!(
        warnings_of(
            "[unit.a]\nexec = [\"sleep 100\"]\n[unit.b]\nexec = [\"cd /srv && ./run\"]\n[unit.c]\nexec = [\"a\", \"b c\"]"
        ),
        [
            "0.toml:2:1: exec of unit a is one program with blanks in its name, and no shell splits it; write exec = [\"sleep\", \"100\"]",
            "0.toml:4:1: exec of unit b is one program with blanks in its name, and no shell splits it; write exec = [\"sh\", \"-c\", \"cd /srv && ./run\"]",
        ]
    );

    let commands = [
        r#"["nginx", "&"]"#,
        r#"["cd", "/srv", "&&", "./run it"]"#,
        r#"["a", "it's", ">", "/dev/null", "2>&1"]"#,
        r#"["find", ".", "-exec", "rm", "{}", ";"]"#,
        r#"["sh", "-c", "a && b"]"#,
    ];
    let units = commands.iter().enumerate().map(|(at, exec)| format!("[unit.u{at}]\nexec = {exec}\n"));
    let complaint = |operator| format!("has \"{operator}\" in it, which is an argument where there is no shell");
    assert_eq!(
        warnings_of(&units.collect::<String>()),
        [
            format!("0.toml:2:1: exec of unit u0 {}; write exec = [\"nginx\"]", complaint("&")),
            format!(
                "0.toml:4:1: exec of unit u1 {}; write exec = [\"sh\", \"-c\", \"cd /srv && './run it'\"]",
                complaint("&&")
            ),
            format!(
                "0.toml:6:1: exec of unit u2 {}; write exec = [\"sh\", \"-c\", \"exec a 'it'\\\\''s' > /dev/null 2>&1\"]",
                complaint(">")
            ),
        ]
    );

    assert_eq!(warnings_of("[unit.a]\nexec = [\"$A\"]\nneeds = [\"b\"]"), Vec::<String>::new(), "it has a mistake");
}

#[test]
fn a_command_with_variables_is_offered_as_one_that_expands_them() {
    let text = "[unit.a]\nexec = [\"printf\", \"<%s>\", \"a $HOME_OF_A \\\"`$$ ${X} \\\\\", \"it's $1\", \"\"]\n";
    let line = lint(&files(&[text]))[0].suggestion.clone().expect("a suggestion");
    let exec = good(&[&format!("[unit.a]\n{}\n", line.strip_prefix("write ").expect("a line"))]).units[0].exec.clone();
    let output =
        Command::new(&exec[0]).args(&exec[1..]).env("HOME_OF_A", "b  c").env("X", "*").output().expect("it runs");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "<a b  c \"`$$ * \\><it's $1><>");
}
