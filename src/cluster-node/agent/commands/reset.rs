//! `node-agent reset`, which `applianced` performs.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use super::arguments::ResetArgs;
use node::{Failure, Host};

/// Executes `applianced`. Returns only if it fails.
pub fn reset(host: &Host, args: &ResetArgs) -> Result<(), Failure> {
    // With `--root`, the user does not mean the machine that runs the command.
    if !host.is_machine() || host.paths.resolve(Path::new("/")) != Path::new("/") {
        let text = "unable to reset this node: it did not boot from clusteros.img; run 'node-agent remove NAME' on \
                    another node; then delete a container with its volumes, or on Debian run \
                    'apt purge clusteros-node' and delete /var/lib/rancher and /etc/rancher";
        return Err(Failure::failed(text));
    }

    let mut command = Command::new("/usr/bin/applianced");
    command.arg("reset");
    let options = [("--rejoin", args.rejoin), ("--erase", args.erase), ("--yes", args.yes), ("--force", args.force)];
    for (option, is_given) in options {
        if is_given {
            command.arg(option);
        }
    }
    let error = command.exec();
    Err(Failure::internal(format!("unable to execute /usr/bin/applianced: {error}; nothing was changed")))
}
