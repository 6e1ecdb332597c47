//! `node-agent support`: writes an archive for a bug report. Only listed files and commands go into it, never a file of
//! keys, and all of it passes the [`Redactor`].

mod redactor;
mod secrets;
mod tar;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, IsTerminal, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::Instant;

use log::info;
use serde_json::Value;
use zeroize::Zeroizing;

use base::logging::reason;
use base::text;
use config::{Config, NodeYaml};
use node::state::config_store;
use node::{Failure, Host, Paths, clock, files, print_text, restrict_stdout, run, underlay};
use redactor::Redactor;
use render::size;
use secrets::COMMAND_TIMEOUT;
use units::unit::table::node_secrets::is_node_program;

/// The directory that the archive unpacks into.
const DIRECTORY: &str = "clusteros-support";
/// How much of the end of each file is taken.
const MAX_FILE_BYTES: u64 = 256 << 10;
/// How many logs are taken, the most recent first.
const MAX_LOGS: usize = 64;

/// The logs that are ours whatever the unit tables say. So are those of units that run one of the node's programs.
const OWN_LOGS: &[&str] =
    &["init", "logd", "jobd", "identity", "wg0", "gossip", "node-agent", "k3s-pods", "k3s", "k3s-node", "ssd-trim"];

/// The commands of this program whose output is taken.
const OWN_COMMANDS: &[&[&str]] =
    &[&["version"], &["info"], &["status"], &["status", "--check"], &["status", "--json"], &["nodes"], &["config"]];
/// The files that are taken from below the root.
const FILES: &[&str] = &[
    "/etc/os-release",
    "/etc/resolv.conf",
    "/proc/version",
    "/proc/uptime",
    "/proc/loadavg",
    "/proc/meminfo",
    "/proc/self/mounts",
    "/proc/net/dev",
    "/run/appliance/status.json",
    "/run/cluster-os/status.json",
    "/run/cluster-os/alerts.json",
    "/run/cluster-os/network.json",
    "/run/cluster-os/clock.json",
    "/var/lib/cluster-os/address.json",
    "/var/lib/cluster-os/seeds",
    "/var/lib/cluster-os/joined",
    "/var/lib/cluster-os/last-seen.json",
    "/var/lib/cluster-os/trial.json",
    "/var/lib/cluster-os/upgrade-ledger.json",
    "/var/lib/cluster-os/upgrade-schedule.json",
    "/var/lib/cluster-os/upgrade-soak.json",
    "/var/lib/cluster-os/upgrade-harm.json",
];

/// A path in the archive, and the content.
type Entry = (String, String);

/// Writes the archive to `file`, to stdout if that is `-`, or else to a new file in the working directory. It has
/// the logs of the owner's units only with `all_logs`.
pub(super) fn write(host: &Host, file: Option<&Path>, all_logs: bool) -> Result<(), Failure> {
    let now = clock::unix_time().secs();
    let path = file.map_or_else(|| PathBuf::from(format!("{DIRECTORY}-{now}.tar")), Path::to_owned);
    let failed =
        |cause: &str, next: &str| Failure::failed(format!("unable to write {}: {cause}; {next}", path.display()));

    // The secrets are needed to remove them from the logs. So a user who cannot read them gets no archive.
    let is_denied = |path: PathBuf| File::open(path).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied);
    if [host.paths.node_yaml(), host.paths.keyring()].into_iter().any(is_denied) {
        return Err(failed("only root can read this node's files", "run as root"));
    }
    let is_stdout = path == Path::new("-");
    if is_stdout && io::stdout().is_terminal() {
        return Err(failed("stdout is a terminal", "redirect it, or name a file"));
    }

    let archive = tar::archive(&entries(host, all_logs), now);
    if is_stdout {
        restrict_stdout();
        let written = io::stdout().write_all(&archive).and_then(|()| io::stdout().flush());
        written.map_err(|error| failed(&reason(&error), "name a file instead"))?;
    } else {
        create(&path, &archive).map_err(|error| failed(&reason(&error), "name another file, or '-' for stdout"))?;
        print_text(&format!("{}\n", path.display()))?;
    }

    let size = size::format(archive.len() as u64);
    let kept = if all_logs { "names, addresses and what your services log" } else { "names and addresses" };
    info!("the archive has {size}; secrets are removed, but {kept} are not");
    Ok(())
}

/// Creates a file that only its owner can read. An existing file stays, and an incomplete one is removed.
fn create(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    // The caller reports the failed write, which says more than a failed removal.
    file.write_all(bytes).inspect_err(|_| drop(fs::remove_file(path)))
}

/// All files of the archive, without secrets.
fn entries(host: &Host, all_logs: bool) -> Vec<Entry> {
    let paths = &host.paths;
    let mut redactor = Redactor::default();
    secrets::of_state(paths, &mut redactor);

    let config = host.config_or_warn();
    let mut entries = configuration(paths, config, &mut redactor);
    entries.extend(commands(host, config.is_some_and(|config| config.is_k3s_enabled())));
    let addresses = underlay::addresses().into_iter().map(|(interface, address)| format!("{interface} {address}\n"));
    entries.push(("addresses.txt".to_owned(), addresses.collect()));
    for path in FILES.iter().map(PathBuf::from).chain(logs(paths, all_logs)) {
        match tail(&paths.resolve(&path)) {
            Ok(content) => entries.push((path.to_string_lossy().into_owned(), content)),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => entries.push((path.to_string_lossy().into_owned(), format!("unable to read it: {error}\n"))),
        }
    }

    // The secrets are read again, because the key may have changed meanwhile.
    secrets::of_state(paths, &mut redactor);
    entries.into_iter().map(|entry| cleaned(entry, &redactor)).collect()
}

/// The entry without secrets, and with a path that is safe in the archive.
fn cleaned((path, content): Entry, redactor: &Redactor) -> Entry {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "/._-@".contains(letter);
    let path = format!("{DIRECTORY}/{}", redactor.redact(path.trim_start_matches('/')));
    let path = path.chars().map(|letter| if is_plain(letter) { letter } else { '_' }).take(tar::MAX_PATH_BYTES);
    (path.collect(), text::lines(&redactor.redact(&content)))
}

/// node.yaml and the unit tables, as JSON. They are parsed, because comments and broken lines may hide secrets.
fn configuration(paths: &Paths, effective: Option<&Config>, redactor: &mut Redactor) -> Vec<Entry> {
    let written = parse_node_yaml(config_store::read(paths), redactor);
    let last_good = parse_node_yaml(files::read_bytes(&paths.last_good_node_yaml()), redactor);
    let effective = effective.unwrap_or(&written);

    // A value without a name stays out of the archive. It only teaches the redactor its secrets.
    let mut values = Vec::new();
    for (name, config) in [(None, &written), (None, &last_good), (Some("node.yaml".to_owned()), effective)] {
        secrets::of_config(paths, config, redactor);
        values.push((name, serde_json::to_value(config).unwrap_or_default()));
    }

    for (name, text) in unit_tables(paths) {
        let table = toml::from_str::<Value>(&text).unwrap_or_else(|_| {
            redactor.add_assignments(&text);
            "not valid TOML: 'initctl check' shows the line".into()
        });
        secrets::of_units(paths, &table, redactor);
        values.push((Some(name), table));
    }

    let mut entries = Vec::new();
    for (name, mut value) in values {
        // `strip` also teaches the redactor the secrets.
        redactor.strip(&mut value);
        if let Some(name) = name {
            entries.push((format!("configuration/{name}.json"), format!("{value:#}\n")));
        }
    }
    entries
}

/// The name and the text of each file of the unit table, in the order in which they apply.
fn unit_tables(paths: &Paths) -> impl Iterator<Item = (String, String)> {
    let directory = paths.resolve(Path::new("/etc/cluster-os"));
    let drop_ins = names(&directory.join("units.d")).into_iter().filter(|name| name.ends_with(".toml"));
    let mut tables = vec!["units.toml".to_owned()];
    tables.extend(drop_ins.map(|name| format!("units.d/{name}")));
    tables.into_iter().filter_map(move |name| secrets::read(&directory.join(&name)).map(|text| (name, text)))
}

/// Parses a node.yaml, and has `redactor` learn the secrets in its text.
fn parse_node_yaml(read: io::Result<Option<Zeroizing<Vec<u8>>>>, redactor: &mut Redactor) -> Config {
    let bytes = read.ok().flatten().unwrap_or_default();
    // A file that is refused has secrets too, and in UTF-16 without a byte order mark they are full of zero bytes.
    let (text, _) = config::encoding::decode_lossy(&bytes);
    redactor.add_assignments(&text.replace('\0', ""));
    NodeYaml::parse(&bytes).config
}

/// The outputs of the commands, which run at the same time.
fn commands(host: &Host, runs_k3s: bool) -> Vec<Entry> {
    let root = host.paths.resolve(Path::new("/"));
    let mut all: Vec<(&str, &[&str])> = OWN_COMMANDS.iter().map(|arguments| ("node-agent", *arguments)).collect();
    if runs_k3s {
        all.push(("node-agent", &["k3s", "--check"]));
    }
    all.push(("ip", &["-4", "route"]));
    all.push(("ip", &["-6", "route"]));
    if root == Path::new("/") {
        all.push(("initctl", &["status"]));
        // The kernel's log is this node's own only on a machine.
        if host.is_machine() {
            all.push(("dmesg", &[]));
        }
    }

    thread::scope(|scope| {
        let running: Vec<_> =
            all.iter().map(|(program, arguments)| scope.spawn(|| run_command(&root, program, arguments))).collect();
        running.into_iter().filter_map(|thread| thread.join().ok()).collect()
    })
}

/// Runs one command, and returns its output as a file of the archive.
fn run_command(root: &Path, program: &str, arguments: &[&str]) -> Entry {
    let is_own = program == "node-agent";
    let mut command = match std::env::current_exe() {
        Ok(own) if is_own => Command::new(own),
        _ => Command::new(program),
    };
    if is_own && root != Path::new("/") {
        command.arg("--root").arg(root);
    }

    let content = match run::output(command.args(arguments), "", Instant::now() + COMMAND_TIMEOUT) {
        Ok(Some(output)) if output.status.success() => output.out + &output.err,
        Ok(Some(output)) => format!("{}{}{}\n", output.out, output.err, output.status),
        Ok(None) => format!("no answer within {} s\n", COMMAND_TIMEOUT.as_secs()),
        Err(error) => format!("unable to run it: {}\n", reason(&error)),
    };
    let mut words = vec![program];
    words.extend(arguments.iter().map(|word| word.trim_matches('-')));
    (format!("commands/{}.txt", words.join("-")), content)
}

/// The units of the node itself, as opposed to those of the owner.
fn own_units(paths: &Paths) -> BTreeSet<String> {
    let mut programs = BTreeMap::new();
    for table in unit_tables(paths).filter_map(|(_, text)| toml::from_str::<Value>(&text).ok()) {
        for (name, keys) in table["unit"].as_object().into_iter().flatten() {
            if let Some(program) = keys["exec"][0].as_str() {
                programs.insert(name.clone(), program.to_owned());
            }
        }
    }

    programs.retain(|_, program| is_node_program(program));
    programs.into_keys().chain(OWN_LOGS.iter().map(|name| (*name).to_owned())).collect()
}

/// The paths of the most recent logs: of the [`own_units`], or of `all`.
fn logs(paths: &Paths, all: bool) -> Vec<PathBuf> {
    let own = own_units(paths);
    let is_wanted = |name: &String| name.rsplit_once(".log").is_some_and(|(unit, _)| all || own.contains(unit));

    let directory = Path::new("/var/log/cluster-os");
    let logs = names(&paths.resolve(directory)).into_iter().filter(is_wanted);
    let mut logs: Vec<PathBuf> = logs.map(|name| directory.join(name)).collect();
    logs.sort_by_cached_key(|path| fs::symlink_metadata(paths.resolve(path)).and_then(|file| file.modified()).ok());
    logs.into_iter().rev().take(MAX_LOGS).collect()
}

/// The names in a directory, sorted.
fn names(directory: &Path) -> Vec<String> {
    let entries = files::entries(directory);
    let mut names: Vec<String> = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.sort();
    names
}

/// The last whole lines of a regular file. A symbolic link among the logs is not followed: it may lead to any file.
fn tail(path: &Path) -> io::Result<String> {
    let no_follow = if path.to_string_lossy().contains(".log") { libc::O_NOFOLLOW } else { 0 };
    let mut file = OpenOptions::new().read(true).custom_flags(no_follow | libc::O_NONBLOCK).open(path)?;
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Err(io::Error::other("not a regular file"));
    }

    let start = metadata.len().saturating_sub(MAX_FILE_BYTES);
    let mut bytes = Vec::new();
    file.seek(SeekFrom::Start(start))?;
    file.take(MAX_FILE_BYTES).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);

    // If the start of the file is cut off, the first line is incomplete.
    let whole_lines: &str = if start == 0 { &text } else { text.split_once('\n').unwrap_or_default().1 };
    Ok(whole_lines.to_owned())
}
