//! `node-agent restore`.

use super::arguments::RestoreArgs;
use super::backup::{failure, settings};
use crate::backup::order::{self, Order};
use crate::backup::restore;
use node::state::config_file;
use node::{Failure, Paths, print_text};

pub(super) fn command(paths: &Paths, args: &RestoreArgs) -> Result<(), Failure> {
    let Some(name) = args.name.as_ref().or(args.volume.as_ref()) else {
        order::cancel(paths).map_err(|cause| failure("cancel a restore", &cause))?;
        return print_text("the restore is cancelled; what it has restored stays\n");
    };
    let failed = |cause: String| failure(&format!("restore {name}"), &cause);
    let config = config_file::load(paths)?;
    let settings = settings(paths, &config).map_err(failed)?;

    if args.volume.is_some() {
        let until = args.at.unwrap_or(u64::MAX);
        return print_text(&restore::volume(paths, &config, &settings, name, until).map_err(failed)?);
    }
    let order = Order { name, is_new_cluster: args.new_cluster, until: args.at, is_confirmed: args.yes };
    order::place(paths, &config, settings, &order).map_err(failed)
}
