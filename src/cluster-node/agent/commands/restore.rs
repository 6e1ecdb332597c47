//! `node-agent restore`.

use super::arguments::RestoreArgs;
use super::backup::{at, failure, required};
use crate::backup::restore_request::{self, RestoreRequest};
use crate::backup::{cancel, volume_restore};
use crate::copies::locate;
use node::state::backup::Settings;
use node::{Failure, Host, print_text};

pub(super) fn command(host: &Host, args: &RestoreArgs) -> Result<(), Failure> {
    let paths = &host.paths;
    let Some(name) = args.name.as_ref().or(args.volume.as_ref()) else {
        // Only `--cancel` goes without a name and without `--volume`.
        let report = cancel::cancel(host).map_err(|cause| failure("cancel a restore", &cause))?;
        return print_text(&report);
    };
    let failed = |cause: base::Error| failure(&format!("restore {name}"), &cause);
    let config = host.config()?;
    let from = args.from.as_deref();
    let at = &at(paths, args.at.as_ref());

    if args.volume.is_some() {
        let request = volume_restore::Request { name, from, at, to: args.to.as_deref(), is_confirmed: args.yes };
        return print_text(&volume_restore::volume(paths, config, &request).map_err(failed)?);
    }

    let copy = || locate::predecessor(paths, config, from.unwrap_or(name)).into_iter().next().map(|(_, it)| it);
    let settings = required(Settings::of(paths, config).map(|backups| backups.or_else(copy))).map_err(failed)?;
    let request = RestoreRequest { name, from, is_new_cluster: args.new_cluster, at, is_confirmed: args.yes };
    restore_request::submit(paths, config, settings, &request).map_err(failed)
}
