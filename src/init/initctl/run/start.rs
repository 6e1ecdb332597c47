//! `initctl run`: translates the files, and executes PID 1 in place of this process.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{self, Command, Stdio};
use std::time::Duration;
use std::{fs, io, thread};

use log::{LevelFilter, warn};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use super::account::{as_user, become_user};
use super::init_program::{self, find_program, unable};
use super::private_directory::{self, PID};
use super::record::{Record, TABLE};
use super::translation::{host, own_context, read_all, translate};
use super::{http, spare_logs};
use crate::exit_code::{CONFIGURATION, Error, FAILURE, OK};
use crate::readers::status_document::Document;
use crate::readers::table_files::read_files;
use crate::target::Target;
use base::logging::reason;
use import::host::{Context, Helper, join};
use import::plan::SERVER;
use import::server::Level;
use units::control::{Status, UnitStatus};
use units::logs::syslog;

/// The interval and the number of the checks whether an init in the background has published its status.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const MAX_POLLS: u32 = 1000;

/// Runs `files`, with a time limit for the shutdown, and `only` some processes of a Procfile. Returns after a failure.
pub(crate) fn run(files: &[PathBuf], budget: Option<String>, only: Vec<String>) -> Result<u8, Error> {
    start(files, Context { only, ..own_context() }, budget, None)
}

/// Runs `files` in `context`, and gives PID 1 `name`. Returns after a failure, or if PID 1 runs in the background.
pub(super) fn start(
    files: &[PathBuf],
    context: Context,
    budget: Option<String>,
    name: Option<&Path>,
) -> Result<u8, Error> {
    let mut directory = private_directory::create()?;
    start_in(&mut directory, files, context, budget, name).map_err(|error| {
        drop(fs::remove_dir_all(&directory));
        error.with_hint("nothing was started")
    })
}

fn start_in(
    directory: &mut PathBuf,
    files: &[PathBuf],
    mut context: Context,
    budget: Option<String>,
    name: Option<&Path>,
) -> Result<u8, Error> {
    let files: Vec<_> = files.iter().map(|path| join(&context.directory, &path.to_string_lossy())).collect();
    if let Some(path) = files.iter().find(|path| Path::new(path).is_dir()) {
        let next = "name a file, or /etc/s6-overlay; for runit's services, use `clusteros-wrap -- runsvdir`";
        return Err(Error::new(
            CONFIGURATION,
            format!("unable to run {path}: it is a directory without s6-rc.d; {next}"),
        ));
    }
    let texts = read_all(&files, &context, read_files)?;
    let initctl = find_program("initctl", &context)?;
    let helper =
        |directory: &Path| Some(Helper { initctl: initctl.clone(), directory: directory.display().to_string() });
    let mut init = init_program::command(&context)?;

    context.helper = helper(directory);
    let mut plan = translate(&texts, &context)?;
    if let Some(uid) = plan.process.user {
        // The directory is created anew as that user, in a place where the user can remove and restore it. The table
        // contains its path, so the files are translated again.
        drop(fs::remove_dir(&directory));
        *directory = as_user(uid, private_directory::create)?;
        context.helper = helper(directory);
        plan = import::translate(&texts, &host(&context)).map_err(|text| Error::new(CONFIGURATION, text))?;
    }

    let directory = directory.as_path();
    if let Some(socket) = plan.server.sockets.iter().find(|socket| http::is_in_use(&socket.address)) {
        let cause = format!("another supervisord or another program listens on {}", socket.address.url());
        return Err(Error::new(FAILURE, format!("unable to start: {cause}; stop it, or choose another address")));
    }

    if plan.server.is_silent || plan.server.level < Level::Info {
        let level = match plan.server.level {
            _ if plan.server.is_silent => LevelFilter::Off,
            Level::Error => LevelFilter::Error,
            _ => LevelFilter::Warn,
        };
        init.arg("--log-level").arg(level.as_str());
        // A failure of this start must still be seen.
        log::set_max_level(level.max(LevelFilter::Error));
    }

    plan.notes().for_each(|note| warn!("{note}"));
    init.arg("--units").arg(directory.join(TABLE));
    let is_supervisord = name.is_some() || plan.has_supervised_program();
    init_program::set_budget(&mut init, budget, is_supervisord);

    let settings = plan.process.clone();
    raise_limit("minfds", Resource::RLIMIT_NOFILE, settings.min_files.into());
    raise_limit("minprocs", Resource::RLIMIT_NPROC, settings.min_processes.into());
    if let Some(uid) = settings.user {
        become_user(uid)?;
    }
    spare_logs::provide(&mut init, directory);
    if is_supervisord && !plan.uses_syslog() {
        init.env(syslog::DISABLING_VARIABLE, "1");
    }

    context.variables.clear();
    Record { files, context, plan }.write(directory)?;

    let write_pid_files = |pid: u32| {
        if is_supervisord && settings.pid_file.is_none() {
            // Listeners read this default file. The configuration has not asked for it, so a failure is ignored.
            drop(fs::write("supervisord.pid", format!("{pid}\n")));
        }
        for path in settings.pid_file.iter().map(PathBuf::from).chain([directory.join(PID)]) {
            if let Err(cause) = fs::write(&path, format!("{pid}\n")) {
                warn!("unable to write the pidfile {}: {}; going on", path.display(), reason(&cause));
            }
        }
    };

    let name = name.map_or_else(|| init.get_program().to_owned(), |name| name.into());
    if settings.detaches {
        detach(&initctl, name, &init, &write_pid_files)
            .map_err(|cause| unable("start clusteros-init in the background", &cause))?;
        return Ok(OK);
    }

    write_pid_files(process::id());
    Err(unable("execute clusteros-init", &init.arg0(name).exec()))
}

/// `initctl detached`: waits for the end of its input, and then executes `program` under `name`.
pub(crate) fn run_detached(name: OsString, program: OsString, arguments: Vec<OsString>) -> Result<u8, Error> {
    drop(io::read_to_string(io::stdin()));
    let cause = Command::new(program).arg0(name).args(arguments).stdin(Stdio::null()).exec();
    Err(unable("execute clusteros-init", &cause))
}

/// Starts `init` in the background under `name`, and returns once `supervisorctl` can reach it. `write_pid_files` gets
/// its pid before any program runs that might read the pid file.
fn detach(initctl: &str, name: OsString, init: &Command, write_pid_files: &dyn Fn(u32)) -> io::Result<()> {
    let mut command = Command::new(initctl);
    command.args(["detached", "--"]).arg(name).arg(init.get_program()).args(init.get_args());
    for (variable, value) in init.get_envs() {
        match value {
            Some(value) => command.env(variable, value),
            None => command.env_remove(variable),
        };
    }
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0).spawn()?;
    write_pid_files(child.id());
    // The child executes `init` once its input ends: see `run_detached`.
    drop(child.stdin.take());

    let pid = child.id().cast_signed();
    let target = Target { pid: Some(pid), root: None };
    let is_starting_server = |unit: &UnitStatus| unit.name == SERVER && unit.first_ready_us.is_none();
    let is_up = |status: Status| status.pid == pid && !status.units.iter().any(is_starting_server);
    for _ in 0..MAX_POLLS {
        if child.try_wait()?.is_some() {
            return Err(io::Error::other("it has exited; add -n to see why"));
        }
        if Document::open(&target).and_then(|document| document.read()).is_ok_and(|read| is_up(read.status)) {
            break;
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Raises a limit to at least `wanted`, as the setting `key` asks.
fn raise_limit(key: &str, resource: Resource, wanted: libc::rlim_t) {
    if let Ok((soft, hard)) = getrlimit(resource)
        && soft < wanted
        && setrlimit(resource, wanted, hard.max(wanted)).is_err()
    {
        let _ = setrlimit(resource, hard, hard);
        warn!("[supervisord]: {key}={wanted} is above the container's limit of {hard}; raise that with --ulimit");
    }
}
