//! Tests the translation on imagined trees, and through the parser of unit tables.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::scan::scan;
use super::supervision::{Effect, Report, Supervised};
use super::{Boot, Files, Kind, Record, Script, Settings, Stage, Tree, interpreter, is_tree, translate};
use base::Signal;
use units::unit::{Operation, Ready, Table, parse_table};

const SOURCES: &str = "/etc/s6-overlay/s6-rc.d";
const RUN: &str = "#!/bin/sh\n";

/// Files by their path. A relative one is below [`SOURCES`]. A text that begins with `#!` is executable, and `-> PATH`
/// is a link.
struct Image(BTreeMap<String, String>);

fn image(files: &[(&str, &str)]) -> Image {
    let path = |name: &str| if name.starts_with('/') { name.to_owned() } else { format!("{SOURCES}/{name}") };
    let all = [("/command/execlineb", "#!")].iter().chain(files);
    Image(all.map(|(name, text)| (path(name), (*text).to_owned())).collect())
}

impl Files for Image {
    fn list(&self, path: &str) -> base::Result<Option<Vec<String>>> {
        let below = self.0.keys().filter_map(|file| file.strip_prefix(path)?.strip_prefix('/')?.split('/').next());
        let names: BTreeSet<String> = below.map(str::to_owned).collect();
        Ok((!names.is_empty()).then(|| names.into_iter().collect()))
    }

    fn read(&self, path: &str) -> base::Result<Vec<u8>> {
        self.0.get(path).map(|text| text.clone().into_bytes()).ok_or_else(|| format!("{path}: no file").into())
    }

    fn is_executable(&self, path: &str) -> bool {
        self.0.get(path).is_some_and(|text| text.starts_with("#!"))
    }

    fn resolve(&self, path: &str) -> Option<String> {
        match self.0.get(path) {
            Some(text) => Some(text.strip_prefix("-> ").unwrap_or(path).to_owned()),
            None => self.list(path).unwrap().map(|_| path.to_owned()),
        }
    }
}

fn settings(variables: &[(&str, &str)]) -> Settings {
    Settings::read(&|name| variables.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned()))
}

fn translated_with(files: &[(&str, &str)], variables: &[(&str, &str)]) -> base::Result<Tree> {
    let record = Record::new("/etc/s6-overlay".to_owned(), "/bin/initctl".to_owned(), super::CommandRole::Absent);
    translate(&image(files), &record, &settings(variables), "/command")
}

fn translated(files: &[(&str, &str)]) -> Tree {
    translated_with(files, &[]).unwrap()
}

fn table(record: &Record) -> Table {
    parse_table(&[(String::new(), record.table())]).unwrap()
}

fn wants(table: &Table, name: &str) -> Vec<String> {
    let unit = table.units.iter().find(|unit| unit.name == name).unwrap();
    unit.wants.iter().map(|id| table.units[id.index()].name.clone()).collect()
}

fn names(tree: &Tree, indexes: impl IntoIterator<Item = usize>) -> Vec<&str> {
    indexes.into_iter().map(|index| tree.database.services[index].service.name.as_str()).collect()
}

/// `web` needs the oneshot `migrate`, which needs `db` through a bundle. Nothing needs `spare`.
const SHOP: &[(&str, &str)] = &[
    ("user/contents.d/web", ""),
    ("web/type", "longrun\n"),
    ("web/run", RUN),
    ("web/dependencies.d/migrate", ""),
    ("web/dependencies.d/.gitkeep", ""),
    ("migrate/type", "oneshot\n"),
    ("migrate/up", "/app/migrate\n"),
    ("/app/migrate", RUN),
    ("migrate/dependencies", "# first\n  stores\nbase"),
    ("stores/type", "bundle\n"),
    ("stores/contents", "db\n"),
    ("db/type", "longrun\n"),
    ("db/run", RUN),
    ("db/notification-fd", "5\n"),
    ("db/down-signal", "SIGINT\n"),
    ("db/timeout-up", "2000\n"),
    ("spare/type", "longrun\n"),
    ("spare/run", RUN),
    ("README", "no service"),
];

fn shop_with<'a>(more: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
    [SHOP, more].concat()
}

#[test]
fn a_tree_is_recognised_by_its_name_or_its_content() {
    let files = image(&[("a/type", ""), ("/srv/tree/s6-rc.d/a/type", ""), ("/etc/service/a/run", "")]);
    assert!(is_tree(&files, "/etc/s6-overlay"));
    assert!(is_tree(&files, "/srv/tree"));
    assert!(!is_tree(&files, "/etc/service"));
    assert!(!is_tree(&files, "/missing/s6-overlay"));
}

#[test]
fn only_what_the_user_bundles_reach_is_started() {
    let tree = translated(SHOP);
    let wanted = names(&tree, tree.database.wanted());
    assert_eq!(wanted, ["db", "fix-attrs", "legacy-cont-init", "legacy-services", "migrate", "web"]);
    assert_eq!(tree.notes.lines().next(), None);
}

#[test]
fn units_start_on_request_and_stop_in_the_order_of_the_dependencies() {
    let table = table(&translated(SHOP).record);
    let enabled: Vec<_> = table.units.iter().filter(|unit| unit.enabled).map(|unit| unit.name.as_str()).collect();
    assert_eq!(enabled, ["s6-boot"]);
    assert_eq!(wants(&table, "migrate"), ["s6-supervisor", "db", "fix-attrs", "legacy-cont-init"]);
    assert_eq!(wants(&table, "legacy-services"), ["s6-supervisor", "fix-attrs", "legacy-cont-init", "web"]);

    let db = table.units.iter().find(|unit| unit.name == "db").unwrap();
    assert_eq!(db.ready, Ready::Fd(3));
    assert!(db.is_foreground);
    assert_eq!(db.stop_signal, Signal(2));
}

#[test]
fn files_as_windows_saves_them_give_the_same_table() {
    let is_script = |name: &str| name.ends_with("/run");
    let texts: Vec<String> = SHOP.iter().map(|(_, text)| format!("\u{feff}{}", text.replace('\n', " \r\n"))).collect();
    let saved = SHOP.iter().zip(&texts).map(|((name, _), text)| (*name, if is_script(name) { RUN } else { text }));
    assert_eq!(translated(&saved.collect::<Vec<_>>()).record, translated(SHOP).record);
}

#[test]
fn a_mistake_is_refused_with_its_file() {
    for (name, text, place, words) in [
        ("db/type", "daemon", "db/type", "\"daemon\" is no type"),
        ("db/type", "", "db/type", "it has 0 values"),
        ("new/run", RUN, "new/type", "is missing"),
        ("new/type", "longrun", "new/run", "a longrun needs"),
        ("new/type", "oneshot", "new/up", "a oneshot needs"),
        ("new/type", "bundle", "new", "no contents.d"),
        ("user/contents.d/webb", "", "user/contents.d/webb", "did you mean web?"),
        ("spare/dependencies.d/nothing-like-it", "", "spare/dependencies.d/nothing-like-it", "no service or bundle"),
        ("spare/dependencies.d", "db", "spare/dependencies.d", "no directory"),
        ("db/dependencies.d/web", "", "db", "db -> web -> migrate -> db"),
        ("web/dependencies.d/legacy-services", "", "web", "cycle"),
        ("stores/contents", "stores", "stores/contents", "would contain itself"),
        ("db/timeout-kill", "5s", "db/timeout-kill", "no whole number"),
        ("db/notification-fd", "0", "db/notification-fd", "cannot be used"),
        ("db/lock-fd", "5", "db/lock-fd", "the same number"),
        ("db/down-signal", "SIGSLEEP", "db/down-signal", "no signal"),
        ("db/flag-newpidns", "", "db/flag-newpidns", "no pid namespace"),
        ("db/run", "#!/bin/sh\r\n", "db/run", "CR LF"),
        ("db/run", "\u{feff}#!/bin/sh\n", "db/run", "byte order mark"),
        ("db/producer-for", "spare", "db/producer-for", "consumer-for"),
        ("db/consumer-for", "spare", "db/consumer-for", "producer-for"),
        ("migrate/up", "sh -c \"true", "migrate/up", "is not closed"),
        ("migrate/down", "if { true true", "migrate/down", "is not closed"),
        ("migrate/down", "true }", "migrate/down", "closes no block"),
        ("s6rc-own/type", "bundle", "s6rc-own", "reserves"),
        ("/command/execlineb", "", "migrate", "needs execlineb"),
        ("/etc/services.d/old/timeout-kill", "soon", "/etc/services.d/old/timeout-kill", "no whole number"),
        ("/etc/fix-attrs.d/data", "/data true app 0644 0755", "/etc/fix-attrs.d", "which is missing"),
    ] {
        let error = translated_with(&shop_with(&[(name, text)]), &[]).unwrap_err().to_string();
        let (found, cause) = error.split_once(": ").unwrap();
        assert_eq!(found.strip_prefix(SOURCES).map_or(found, |name| &name[1..]), place, "{error}");
        assert!(cause.contains(words), "{error}");
    }
}

#[test]
fn a_variable_that_cannot_be_honoured_is_refused_or_noted() {
    for name in ["S6_LOGGING", "S6_WAIT_FOR_CLOSING_FD"] {
        assert!(translated_with(SHOP, &[(name, "3")]).unwrap_err().to_string().starts_with(name));
        assert!(translated_with(SHOP, &[(name, "0")]).is_ok());
    }

    let settings = settings(&[("S6_KILL_GRACETIME", "5s"), ("S6_SERVICES_GRACETIME", "0"), ("S6_KEEP_ENV", "")]);
    assert_eq!(settings.leftover_time, Duration::from_secs(3));
    assert_eq!(settings.legacy_stop_timeout, None);
    assert_eq!(
        Vec::from_iter(settings.notes.lines()),
        ["S6_KILL_GRACETIME: \"5s\" is no whole number, so 3000 is used"]
    );
}

#[test]
fn a_script_that_an_earlier_one_may_mend_gets_a_note() {
    let tree = translated(&[
        ("/etc/cont-init.d/10-plain", "true"),
        ("/etc/cont-init.d/20-windows", "#!/bin/sh\r\n"),
        ("/etc/cont-init.d/.hidden", "true"),
        ("/etc/services.d/empty/finish", RUN),
    ]);
    let expected = [
        "/etc/cont-init.d/10-plain: the script is not executable; use chmod +x",
        "/etc/cont-init.d/20-windows: its #! line ends in CR LF; save it with Unix line endings",
        "/etc/services.d/empty/run: the script is missing; create it",
    ];
    assert_eq!(Vec::from_iter(tree.notes.lines()), expected);
}

#[test]
fn the_bundles_may_be_in_their_own_directory_or_in_a_profile() {
    let bundle = ("/etc/s6-overlay/user-bundles.d/user/contents.d/spare", "");
    let tree = translated(&[&SHOP[1..], &[bundle]].concat());
    assert!(names(&tree, tree.database.wanted()).contains(&"spare"));

    let tree = translated(&shop_with(&[bundle]));
    assert!(!names(&tree, tree.database.wanted()).contains(&"spare"));
    assert!(tree.notes.lines().any(|note| note.contains("user-bundles.d: is not read")));

    let files = shop_with(&[("/etc/cont-profile.d/job/services.d/worker/run", RUN)]);
    let tree = translated_with(&files, &[("S6_RUNTIME_PROFILE", "job")]).unwrap();
    assert_eq!(tree.database.services.len(), 3);
    assert_eq!(tree.record.expected()[0].name, "worker");
}

#[test]
fn an_image_may_extend_the_services_of_s6_overlay() {
    let own = |name| format!("/package/admin/s6-overlay/etc/s6-rc/sources/{name}");
    let files = [
        (own("fix-attrs/type"), "oneshot"),
        (own("fix-attrs/up"), "/package/admin/s6-overlay-3.2.0.2/etc/s6-rc/scripts/fix-attrs\n"),
        (own("fix-attrs/dependencies.d/banner"), ""),
        (own("banner/type"), "oneshot"),
        (own("banner/up"), "/package/admin/s6-overlay-3.2.0.2/etc/s6-rc/scripts/banner\n"),
        (own("banner/down"), "# \"nothing {\n"),
    ];
    let tree = translated(&Vec::from_iter(files.iter().map(|(path, text)| (path.as_str(), *text))));

    let [banner, fix_attrs, ..] = &tree.database.services[..] else { panic!() };
    assert_eq!(banner.service.kind, Kind::Oneshot { up: Script::Execline, down: Script::Empty });
    assert_eq!(fix_attrs.service.kind, Kind::Oneshot { up: Script::Stage(Stage::FixAttrs), down: Script::Empty });
    assert_eq!(names(&tree, fix_attrs.dependencies.clone()), ["banner"]);
}

#[test]
fn a_producer_depends_on_its_consumer_and_a_pipeline_is_a_bundle() {
    let tree = translated(&shop_with(&[
        ("db/producer-for", "log\n"),
        ("spare/producer-for", "log\n"),
        ("log/type", "longrun"),
        ("log/run", RUN),
        ("log/consumer-for", "db\nspare\n"),
        ("log/pipeline-name", "funnel\n"),
    ]));
    assert_eq!(names(&tree, tree.database.bundles["funnel"].clone()), ["db", "log", "spare"]);
    assert_eq!(wants(&table(&tree.record), "db"), ["s6-supervisor", "log"]);
    assert_eq!(tree.database.services[0].service.consumer(), Some("/run/s6-rc/servicedirs/log"));
}

#[test]
fn any_name_gets_a_unit_of_its_own() {
    let long = "x".repeat(250);
    let services = ["pihole-FTL", "pihole-ftl", "_startup", "main", "s6-boot", "a \"b\"]", "é", &long];
    let paths: Vec<_> = services.iter().map(|name| (format!("{name}/type"), format!("{name}/run"))).collect();
    let mut files: Vec<_> = paths.iter().flat_map(|(kind, run)| [(kind.as_str(), "longrun"), (run, RUN)]).collect();
    files.push(("/etc/services.d/pihole-ftl/run", RUN));

    let record = translated(&files).record;
    let unit = |name| record.services().find(|service| service.name == name).unwrap().unit.as_str();
    assert_eq!(unit("pihole-ftl"), "pihole-ftl");
    assert_eq!(unit("_startup"), "startup");
    assert_eq!(unit("main"), "main-program");
    // Three oneshots of s6-overlay, the boot, the supervisor and the service of `services.d`.
    assert_eq!(table(&record).units.len(), services.len() + 6);
}

#[test]
fn too_many_services_are_refused() {
    let paths: Vec<_> = (0..996).map(|number| format!("/etc/services.d/s{number}/run")).collect();
    let files: Vec<_> = paths.iter().map(|path| (path.as_str(), RUN)).collect();
    assert_eq!(table(&translated(&files[1..]).record).units.len(), 1000);
    assert!(translated_with(&files, &[]).unwrap_err().to_string().contains("there are 999 services"));
}

#[test]
fn the_scan_of_an_unchanged_services_d_needs_no_reload() {
    let mut record = translated(&shop_with(&[
        ("/etc/services.d/old/run", RUN),
        ("/etc/services.d/old/log/run", RUN),
        ("user2/contents.d/spare", ""),
        ("spare/dependencies.d/legacy-services", ""),
    ]))
    .record;
    let before = record.table();
    assert_eq!(wants(&table(&record), "old"), ["old-log"]);
    assert_eq!(wants(&table(&record), "spare"), ["s6-supervisor", "legacy-services", "old-log", "old"]);

    let running = image(&[
        ("/run/service/.s6-svscan/control", ""),
        ("/run/service/web", "-> /run/s6-rc/servicedirs/web"),
        ("/run/service/old", "-> /run/s6/legacy-services/old"),
        ("/run/service/broken/down-signal", "none"),
        ("/run/s6/legacy-services/old/run", RUN),
        ("/run/s6/legacy-services/old/log/run", RUN),
    ]);
    let found = scan(&running, &|directory| record.services().any(|known| known.directory == directory)).unwrap();
    assert!(found.mistakes[0].to_string().starts_with("/run/service/broken/down-signal: "));

    record.add(found.new).unwrap();
    assert_eq!(record.scanned.len(), 2);
    assert_eq!(record.table(), before);
}

#[test]
fn the_boot_starts_nothing_that_depends_on_a_failure() {
    let tree = translated(SHOP);
    let index = |name| tree.database.services.iter().position(|one| one.service.name == name).unwrap();
    let second = Duration::from_secs(1);
    let mut boot = Boot::new(&tree.database);

    let skipped = boot.skip(&|service| ["fix-attrs", "legacy-cont-init", "web"].contains(&service.name.as_str()));
    assert_eq!(names(&tree, skipped), ["fix-attrs", "legacy-cont-init"]);
    assert_eq!(boot.next_due(second), Some(index("db")));
    assert_eq!(boot.next_due(second), None);
    assert_eq!(boot.next_timeout(), Some((3 * second, index("db"))));

    assert!(boot.settle(index("db"), true));
    assert!(!boot.settle(index("db"), false));
    assert_eq!(boot.next_due(second), Some(index("migrate")));
    assert!(!boot.is_over());

    boot.settle(index("migrate"), false);
    assert!(boot.is_over());
    assert_eq!(names(&tree, boot.waiting()), ["legacy-services", "web"]);
}

#[test]
fn an_interpreter_gets_one_argument() {
    assert_eq!(interpreter(b"#! /command/with-contenv  bash -e \nx").unwrap(), ["/command/with-contenv", "bash -e"]);
    assert_eq!(interpreter(b"#!/bin/sh").unwrap(), ["/bin/sh"]);
    assert_eq!(interpreter(b"true\n"), None);
}

const NOW: Duration = Duration::from_secs(1000);
const FINISHED: Report = Report::Finished { is_final: false };
const STOP: Effect = Effect::Request(Operation::Stop);
const RESTART: Effect = Effect::Request(Operation::Restart);

fn running(notifies: bool) -> Supervised {
    let mut service = Supervised::new(false, notifies, NOW);
    assert!(service.command(b'u', false).contains(&RESTART));
    service.report(Report::Started { pid: 7 }, NOW, false);
    service
}

/// Lets `run` exit with `code`, and returns the effects of the end of `finish`.
fn exit(service: &mut Supervised, code: u16, finished: Report) -> Vec<Effect> {
    let later = NOW + Duration::from_secs(5);
    service.report(Report::Exited { wait_status: code << 8 }, later, false);
    service.report(finished, later, false)
}

#[test]
fn a_service_starts_again_after_a_pause() {
    let pause = Effect::Pause(Duration::from_secs(1));

    // PID 1 restarts a failed one when its `finish` command exits.
    let mut failed = running(false);
    assert_eq!(exit(&mut failed, 1, FINISHED), [Effect::Announce("D"), pause]);
    assert_eq!(failed.end_pause(false), [Effect::Release]);

    let mut done = running(false);
    assert_eq!(exit(&mut done, 0, FINISHED), [Effect::Announce("D"), pause, Effect::Release]);
    assert!(done.end_pause(false).contains(&RESTART));

    let mut was_ready = running(true);
    was_ready.report(Report::Ready, NOW, false);
    assert!(exit(&mut was_ready, 1, FINISHED).contains(&Effect::Pause(Duration::ZERO)));
}

#[test]
fn a_service_stays_down_if_a_script_says_so() {
    let mut once = running(false);
    assert!(!once.command(b'O', false).contains(&STOP));
    assert!(exit(&mut once, 1, FINISHED).contains(&STOP));

    once.command(b'o', false);
    once.report(Report::Started { pid: 8 }, NOW, false);
    assert!(exit(&mut once, 0, FINISHED).contains(&STOP));

    let for_good = exit(&mut running(false), 1, Report::Finished { is_final: true });
    assert_eq!(for_good, [Effect::Announce("OD"), STOP, Effect::Release]);
}

#[test]
fn a_stop_or_restart_by_pid_1_is_left_to_it() {
    let mut service = running(false);
    service.report(Report::Stopping, NOW, false);
    assert_eq!(exit(&mut service, 0, FINISHED), [Effect::Announce("D"), Effect::Release]);

    // The supervisor hears of the stop only after both commands.
    let mut service = running(false);
    assert!(service.command(b'd', false).contains(&STOP));
    assert!(service.command(b'u', false).contains(&Effect::Request(Operation::Start)));
    service.report(Report::Stopping, NOW, false);
    assert_eq!(exit(&mut service, 0, FINISHED), [Effect::Announce("D"), Effect::Release]);
}

#[test]
fn in_a_shutdown_the_supervisor_signals_by_itself_and_starts_nothing() {
    let mut service = running(false);
    assert_eq!(service.command(b'd', true)[..2], [Effect::SignalDown, Effect::Signal(Signal::CONT)]);
    exit(&mut service, 0, FINISHED);
    assert_eq!(service.command(b'u', true), [Effect::Announce("")]);
    assert_eq!(service.command(b'h', true), [Effect::Announce("")]);
}

#[test]
fn the_status_has_both_layouts_of_s6_and_survives_the_supervisor() {
    let mut service = running(true);
    service.report(Report::Exited { wait_status: 3 << 8 }, NOW, false);
    let status = service.status();
    assert_eq!(status[..8], [0x40, 0, 0, 0, 0, 0, 0x04, 0x0d]);
    assert_eq!(status[24..35], [0, 0, 0, 0, 0, 0, 0, 7, 3, 0, 6]);
    assert_eq!(status[36..], [0, 0, 0, 7, 3, 0, 6]);
    assert_eq!(service.death()[12..], [3, 0]);

    let mut resumed = Supervised::new(false, true, Duration::ZERO);
    resumed.resume(&status.clone().try_into().unwrap());
    assert_eq!(resumed.status(), status);
}
