//! The configuration of a machine: reads the partition `config` at boot, and changes node.yaml while the machine runs.
//! [`upkeep::settings`] decides.

mod activation;
mod boot;
mod checked_trial;
mod commands;
mod connections;
mod edits;
mod k3s_files;
mod login;
mod misfit;
mod nocloud;
mod node_restore;
mod partition;
mod repair;
pub mod reset;
mod rollback;
mod service;
mod shared_config_copies;
pub mod stick;
mod units;
mod upgrade_keys;
mod way_back;

pub use activation::AUTHORIZED_KEYS;
pub use boot::load_at_boot;
pub use commands::stored_node_yaml;
pub use rollback::end_trial_boot;
pub use units::{copy_own_units, units_on_partition};
pub use upgrade_keys::{EDIT_ADVICE, upgrade_keys};

use std::time::Duration;

use node::{Failure, Paths};

/// Runs `applianced config WORDS`.
pub fn command(paths: &Paths, words: &[&str]) -> Result<(), Failure> {
    let usage = || Failure::usage("unable to read the command line; run 'node-agent help config'");
    let seconds = |text: &str| text.parse().map(Duration::from_secs).map_err(|_| usage());
    let is_forced = words.starts_with(&["--force"]);
    let words = words.trim_prefix(&["--force"]);

    match words {
        ["check"] => commands::check(paths),
        ["apply", timeout, name] => commands::apply_stdin(paths, name, seconds(timeout)?, is_forced),
        ["edit", timeout] => commands::edit(paths, seconds(timeout)?, is_forced),
        ["confirm"] => commands::confirm(paths, is_forced),
        ["units"] => commands::update_units(paths),
        ["k3s-files"] => {
            k3s_files::update(paths);
            Ok(())
        }
        ["edits"] => {
            edits::warn_at_prompt(paths);
            Ok(())
        }
        ["keys"] => edits::store_keys_now(paths),
        ["read", name] => commands::read(paths, name),
        ["save", directory] => node_restore::save(paths, directory.as_ref()),
        ["serve"] => service::run(paths),
        _ => Err(usage()),
    }
}
