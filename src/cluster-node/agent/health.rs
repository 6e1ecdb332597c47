//! The health check of this node, as `node-agent status --check` and other nodes see it.

use base::text::printable;
use config::Config;
use k3s::readiness::with_kubernetes;
use node::health::assess;
use node::machine::problems::Problems;
use node::report::Document;
use node::state::config_file;
use node::{Failure, Paths, clock};

/// The line of [`check`].
pub fn health(paths: &Paths) -> Result<String, Failure> {
    health_and_excuse(paths, config_file::load(paths).as_ref()).0
}

/// What alone makes a node unhealthy.
#[derive(Default)]
pub(super) struct Excuse {
    /// The members that it has no path to.
    pub unreachable: Vec<String>,
    /// Whether it is Kubernetes.
    pub is_kubernetes_down: bool,
}

/// Like [`health`], with the excuse.
pub(super) fn health_and_excuse(paths: &Paths, config: Result<&Config, &Failure>) -> (Result<String, Failure>, Excuse) {
    let problems = Problems::read(paths);
    if let Err(failure) = problems.check() {
        return (Err(failure), Excuse::default());
    }
    let document = with_kubernetes(paths, config.ok(), clock::now(), true);
    let warnings = document.as_ref().map_or(&problems.warnings, |document| &document.warnings);
    let warnings: String = warnings.iter().map(|text| format!("; warning: {}", printable(text))).collect();
    let mut excuse = Excuse::default();
    let health = document.and_then(|mut document| {
        let health = assess(paths, config, &document);
        let without_kubernetes = || assess(paths, config, &Document { kubernetes: None, ..document.clone() });
        excuse.is_kubernetes_down = health.is_err() && without_kubernetes().is_ok();
        let names: Vec<String> =
            document.peers.extract_if(.., |peer| peer.is_cut_off()).map(|peer| peer.name).collect();
        if !names.is_empty() && assess(paths, config, &document).is_ok() {
            excuse.unreachable = names;
        }
        health
    });
    match health {
        Ok(text) => (Ok(text + &warnings), excuse),
        Err(Failure { code, text }) => (Err(Failure { code, text: text + &warnings }), excuse),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{Paths, Problems, health};
    use appliance::status::{Problem, Subsystem};
    use node::machine::appliance_status;

    #[test]
    fn every_problem_reaches_the_check_of_a_node_that_is_not_up() {
        let paths = Paths::new(std::env::temp_dir().join(format!("clusteros-init-health-{}", std::process::id())));
        let add = |problem| appliance_status::update(&paths, |status| status.problems.push(problem)).unwrap();
        add(Problem::warning(Subsystem::Clock, "late"));
        assert!(Problems::read(&paths).check().is_ok());
        let text = health(&paths).unwrap_err().text;
        assert!(text.ends_with("the node is not up: 'initctl status' says why; warning: late"), "{text}");
        add(Problem::error(Subsystem::Config, "a tab"));
        add(Problem::error(Subsystem::Network, "no route"));
        let failure = health(&paths).unwrap_err();
        assert_eq!((failure.code, &*failure.text), (1, "this machine is not healthy: a tab; also: no route"));
        fs::remove_dir_all(paths.resolve("/".as_ref())).unwrap();
    }
}
