//! `node-agent new-identity`, which `applianced` performs.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use node::{Failure, Host};

/// Executes `applianced`. Returns only if it fails.
pub fn new_identity(host: &Host) -> Result<(), Failure> {
    // With `--root`, the user does not mean the machine that runs the command.
    if !host.is_machine() || host.paths.resolve(Path::new("/")) != Path::new("/") {
        let text = "unable to make a new identity: this node did not boot from a disk with clusteros.img; on a copy, \
                    'node-agent status' says what to type";
        return Err(Failure::failed(text.to_owned()));
    }
    let error = Command::new("/usr/bin/applianced").arg("new-identity").exec();
    Err(Failure::internal(format!("unable to execute /usr/bin/applianced: {error}; nothing was changed")))
}

#[cfg(test)]
mod tests {

    use node::Paths;
    use node::machine::appliance_status;

    #[test]
    fn a_cloned_node_is_advised_to_run_new_identity_only_on_a_machine() {
        let scratch = tempfile::tempdir().unwrap();
        let paths = Paths::new(scratch.path().to_owned());
        let advice = || crate::event_loop::report::advice(&paths, "/identity.json".as_ref());

        let text = advice();
        assert!(text.ends_with("/identity.json.copied && initctl restart identity wg0 gossip node-agent"), "{text:?}");
        appliance_status::update(&paths, |status| status.runs_k3s = true).unwrap();
        assert_eq!(advice(), "node-agent new-identity");
    }
}
