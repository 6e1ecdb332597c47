//! Gives the translation this process's environment and files, and checks the resulting table.

use std::path::{Path, PathBuf};
use std::{env, fs, iter};

use log::warn;
use nix::unistd::{geteuid, gethostname};

use crate::display::lint::lint;
use crate::exit_code::{CONFIGURATION, Error};
use crate::output::print_ok;
use crate::readers::table_files::read_node_files;
use crate::readers::time_zone::Zones;
use base::text::printable;
use import::host::{Context, Host};
use import::plan::Plan;
use import::supervisor::packaged_file;
use units::unit::parse_table;

/// The longest chain of links that is followed.
const MAX_LINKS: usize = 8;

/// The state of this process.
pub(super) fn own_context() -> Context {
    let text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
    Context {
        variables: env::vars_os().map(|(name, value)| (text(name), text(value))).collect(),
        directory: env::current_dir().map_or_else(|_| "/".to_owned(), |path| text(path.into())),
        host_name: gethostname().map(text).unwrap_or_default(),
        user: geteuid().as_raw(),
        ..Context::default()
    }
}

/// The real files, with `context`.
pub(super) fn host(context: &Context) -> Host<'_> {
    Host {
        context,
        read: &|path| Ok(read_node_files(&[path.into()])?.pop().unwrap_or_default().1),
        list: &|path| {
            let entries = fs::read_dir(path).ok()?.flatten();
            Some(entries.filter_map(|entry| entry.file_name().into_string().ok()).collect())
        },
        exists: &|path| Path::new(path).exists(),
        is_stream: &is_stream,
        resolve: &|path| fs::canonicalize(path).ok()?.into_os_string().into_string().ok(),
    }
}

/// See [`Host::is_stream`]. A link to `/dev/stdout` counts as a stream, whatever the stdout of this process is.
fn is_stream(path: &str) -> bool {
    let links = iter::successors(Some(PathBuf::from(path)), |link| Some(link.parent()?.join(link.read_link().ok()?)));
    let is_descriptor =
        |path: PathBuf| ["/proc", "/dev/fd", "/dev/stdout", "/dev/stderr"].iter().any(|at| path.starts_with(at));
    links.take(MAX_LINKS).any(is_descriptor) || fs::metadata(path).is_ok_and(|file| !file.is_file() && !file.is_dir())
}

/// Translates `texts`, which are the names and the contents of files.
pub(super) fn translate(texts: &[(String, String)], context: &Context) -> Result<Plan, Error> {
    let plan = import::translate(texts, &host(context)).map_err(|text| Error::new(CONFIGURATION, text))?;
    if !plan.tables.is_empty() {
        // The owner's tables may refer to the translated units, so all tables are linted together.
        // The translated table gets an empty name, by which its own warnings are left out.
        let files = [plan.tables.as_slice(), &[(String::new(), plan.table(context.helper.as_ref()))]].concat();
        for warning in lint(&files).iter().filter(|warning| !warning.file.is_empty()) {
            warn!("{}", printable(&warning.to_string()));
        }
    }
    Ok(plan)
}

/// The text of the whole table of `plan`, if PID 1 would accept it.
pub(super) fn table(plan: &Plan, context: &Context) -> Result<String, Error> {
    let mut files = plan.tables.clone();
    files.push(("the translated table".to_owned(), plan.table(context.helper.as_ref())));
    validate(&files)?;
    let text = files.iter().map(|(_, text)| text.as_str()).collect::<Vec<_>>().join("\n");
    if files.len() > 1 {
        let next = "each unit needs its own name, and its own header [unit.NAME]";
        validate(&[("the joined files".to_owned(), text.clone())]).map_err(|error| error.with_hint(next))?;
    }
    Ok(text)
}

/// Fails with the first mistake in the table `files`.
fn validate(files: &[(String, String)]) -> Result<(), Error> {
    if let Err(mistakes) = parse_table(files)
        && let Some(first) = mistakes.first()
    {
        return Err(Error::new(CONFIGURATION, first.to_string()));
    }
    Ok(())
}

/// Reads the files with these absolute `paths` or patterns by `read`.
pub(super) fn read_all(
    paths: &[String],
    context: &Context,
    read: impl Fn(&[PathBuf]) -> base::Result<Vec<(String, String)>>,
) -> Result<Vec<(String, String)>, Error> {
    match paths {
        [path] if let Some(text) = packaged_file(path, &host(context)) => Ok(vec![(path.clone(), text.to_owned())]),
        _ => {
            read(&expand(paths, context)).map_err(|cause| Error::new(CONFIGURATION, format!("unable to read {cause}")))
        }
    }
}

/// Replaces each pattern among the absolute `paths` by the files that match it. An `ENTRYPOINT` has no shell for that.
fn expand(paths: &[String], context: &Context) -> Vec<PathBuf> {
    let files = |path: &String| {
        let matching = if Path::new(path).exists() { Vec::new() } else { host(context).glob(path) };
        if matching.is_empty() { vec![path.clone()] } else { matching }
    };
    paths.iter().flat_map(files).map(PathBuf::from).collect()
}

/// `initctl check`: prints `texts` as a table that works without `initctl run`, with the notes as comments.
pub(crate) fn print_table(texts: &[(String, String)]) -> Result<u8, Error> {
    let context = own_context();
    let plan = translate(texts, &context)?;
    if plan.programs.is_empty() {
        warn!("unable to find a program or a job in these files; nothing would be started");
    }
    let notes: String = plan.notes().map(|note| format!("# {note}\n")).collect();
    let table = table(&plan, &context)?;
    let mut zones = Zones::of_environment(Path::new("/"));
    for unit in parse_table(&[(String::new(), table.clone())]).unwrap_or_default().units {
        if let Some(warning) = zones.warning(&unit.name, &unit.schedule.unwrap_or_default(), unit.time_zone.as_deref())
        {
            warn!("{warning}");
        }
    }
    print_ok(&(notes + &table))
}
