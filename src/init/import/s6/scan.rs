//! The services that are not in the database: those of `services.d`, and those that a script links into the scan
//! directory.

use super::files::{Files, ServiceDirectory, visible};
use super::paths::{LEGACY_SERVICES, SCAN};
use super::service::{Kind, Service};
use crate::host::join;

/// What the scan directory has.
#[derive(Debug, Default)]
pub struct Scan {
    /// The directories of all entries.
    pub present: Vec<String>,
    /// The services of the entries that were not known.
    pub new: Vec<Service>,
    /// Why entries cannot run.
    pub mistakes: Vec<base::Error>,
}

/// Reads the scan directory. `is_known` tells whether a directory is that of a service already.
pub fn scan(files: &dyn Files, is_known: &dyn Fn(&str) -> bool) -> base::Result<Scan> {
    let mut scan = Scan::default();
    let run = files.resolve("/run").unwrap_or_default() + "/";
    for name in visible(files, SCAN)?.unwrap_or_default() {
        let Some(real) = files.resolve(&join(SCAN, &name)) else { continue };
        // `/run` itself may be a link.
        let directory = real.strip_prefix(&run).map_or_else(|| real.clone(), |below| join("/run", below));
        if !is_known(&directory) && !scan.new.iter().any(|service| service.directory == directory) {
            match with_logger(files, &name, &directory, &directory) {
                Ok(services) => scan.new.extend(services),
                Err(mistake) => scan.mistakes.push(mistake),
            }
        }
        scan.present.extend([join(&directory, "log"), directory]);
    }
    Ok(scan)
}

/// The services that `services.d` in `etc` will become, if no script changes it.
pub fn legacy_services(files: &dyn Files, etc: &str) -> base::Result<Vec<Service>> {
    let source = join(etc, "services.d");
    let mut services = Vec::new();
    for name in visible(files, &source)?.unwrap_or_default() {
        services.extend(with_logger(files, &name, &join(&source, &name), &join(LEGACY_SERVICES, &name))?);
    }
    Ok(services)
}

/// The service that `source` defines and that runs in `directory`, after its logger if it has one.
fn with_logger(files: &dyn Files, name: &str, source: &str, directory: &str) -> base::Result<Vec<Service>> {
    let Some(definition) = ServiceDirectory::open(files, source)? else { return Ok(Vec::new()) };
    let mut service = Service::new(name, directory.to_owned(), Kind::longrun(&definition)?);

    let Some(log) = ServiceDirectory::open(files, &join(source, "log"))? else { return Ok(vec![service]) };
    let mut logger = Service::new(&format!("{name}/log"), join(directory, "log"), Kind::longrun(&log)?);
    logger.make_consumer();
    service.pipe_into(&logger.directory);
    Ok(vec![logger, service])
}
