//! The live directory of `s6-rc`, for scripts that call the image's own `s6-rc`.
//!
//! The format of its database changes between versions, so the image's `s6-rc-compile` writes it. Our sources declare
//! each oneshot as a longrun. `s6-rc` then starts and stops everything through `s6-svc`, and so through the supervisor.

use std::collections::BTreeSet;
use std::fs::File;
use std::process::{Command, Stdio};

use log::warn;

use super::disk::{self, failure, private};
use crate::exit_code::{Error, FAILURE};
use import::host::{candidates, join};
use import::s6::paths::{DATABASE, LIVE, ONESHOT_RUNNER, SCAN, SERVICE_DIRECTORIES};
use import::s6::supervision::Supervised;
use import::s6::{Database, Files};

/// `s6-rc-compile` adds a few services of its own.
const MAX_ADDED_SERVICES: usize = 8;

/// Creates the directory. Until the result is dropped, it is locked as during the boot of s6-overlay.
pub(super) fn create() -> Result<File, Error> {
    disk::create_directory(ONESHOT_RUNNER)?;
    disk::link(DATABASE, &join(LIVE, "compiled"))?;
    disk::link(SCAN, &join(LIVE, "scandir"))?;
    disk::write(&join(LIVE, "prefix"), "")?;
    disk::hold_lock(&join(LIVE, "lock"))
}

/// Compiles `database`, and records which of its services are `up`. Does nothing if the image has no `s6-rc`.
pub(super) fn complete(database: &Database, up: impl Iterator<Item = usize>, search_path: &str) {
    if candidates("s6-rc", Some(search_path), "/").iter().any(|path| disk::Disk.is_executable(path))
        && let Err(error) = compile(database, up)
    {
        warn!("{error}; the command s6-rc will not work");
    }
}

fn compile(database: &Database, up: impl Iterator<Item = usize>) -> Result<(), Error> {
    disk::remove(DATABASE)?;
    let sources = private("compile");
    write_sources(database, &sources)?;
    output(Command::new("s6-rc-compile").args(["-v0", "--", DATABASE, &join(&sources, "s6-rc.d")]))?;

    // `s6-rc` tells the order only for a live directory, and the real one is locked.
    disk::link(DATABASE, &join(&sources, "compiled"))?;
    disk::write(&join(&sources, "lock"), "")?;
    disk::write(&join(&sources, "state"), vec![0; database.services.len() + MAX_ADDED_SERVICES])?;
    let names = output(Command::new("s6-rc").args(["-l", &sources, "-d", "list"]))?;
    disk::remove(&sources)?;

    // `s6-rc diff` reads the status of these, too. They never run.
    for name in names.lines().filter(|name| name.starts_with("s6rc-")) {
        let supervise = join(&join(SERVICE_DIRECTORIES, name), "supervise");
        disk::create_directory(&supervise)?;
        disk::write(&join(&supervise, "status"), Supervised::default().status())?;
    }

    let up: BTreeSet<&str> = up.map(|index| database.services[index].service.name.as_str()).collect();
    let state: Vec<u8> = names.lines().map(|name| u8::from(up.contains(name))).collect();
    disk::write(&join(LIVE, "state"), state)
}

fn write_sources(database: &Database, sources: &str) -> Result<(), Error> {
    let lines = |indexes: &BTreeSet<usize>| -> String {
        indexes.iter().map(|index| format!("{}\n", database.services[*index].service.name)).collect()
    };
    let define = |name: &str, files: &[(&str, &str)]| {
        let directory = join(&join(sources, "s6-rc.d"), name);
        disk::create_directory(&directory)?;
        files.iter().try_for_each(|(file, text)| disk::write(&join(&directory, file), text))
    };

    for definition in &database.services {
        let dependencies = lines(&definition.dependencies);
        let mut files = vec![("type", "longrun\n"), ("run", ""), ("dependencies", &dependencies)];
        files.extend(definition.is_essential.then_some(("flag-essential", "")));
        define(&definition.service.name, &files)?;
    }
    for (name, contents) in &database.bundles {
        define(name, &[("type", "bundle\n"), ("contents", &lines(contents))])?;
    }
    Ok(())
}

fn output(command: &mut Command) -> Result<String, Error> {
    let program = command.get_program().display().to_string();
    let output = command.stderr(Stdio::inherit()).output().map_err(failure("execute", &program))?;
    if !output.status.success() {
        return Err(Error::new(FAILURE, format!("{program} has failed")));
    }
    Ok(String::from_utf8_lossy_owned(output.stdout))
}
