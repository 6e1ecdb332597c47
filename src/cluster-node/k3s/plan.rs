//! The validated settings of one start of k3s.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::Path;

use crate::installation::{extra, has_data};
use crate::{subprocess, token};
use config::Config;
use k3s_policy::configuration::{self, ExtraConfig};
use k3s_policy::ranges::Ranges;
use k3s_policy::version::Version;
use k3s_policy::{Role, catalog, config_values};
use node::state::{config_file, k3s_ranges, local_node, seeds};
use node::{Failure, Node, Paths};

/// Environment variable with names of findings to ignore for one start.
pub(crate) const IGNORE_VARIABLE: &str = "NODE_K3S_IGNORE";

/// The settings of this start, known before the host is checked.
pub(crate) struct Plan {
    pub(crate) config: Config,
    pub(crate) role: Role,
    pub(crate) bootstrap: bool,
    pub(crate) name: String,
    /// The node's id and mesh address; `None` if it has no identity yet.
    pub(crate) own: Option<(String, Ipv4Addr)>,
    pub(crate) ranges: Ranges,
    pub(crate) ignored: BTreeSet<String>,
    pub(crate) version: Option<Version>,
}

impl Plan {
    /// Reads and validates the settings of this start. With `check`, a missing identity is not an error.
    pub(crate) fn new(
        paths: &Paths,
        config: Config,
        role: Role,
        binary: Option<&Path>,
        check: bool,
    ) -> Result<Plan, Failure> {
        let extra = extra(&config, role);
        let mut mistakes = configuration::mistakes(role, extra, "");
        if let Some(binary) = binary
            && !mistakes.is_empty()
        {
            // A newer k3s may have more keys.
            mistakes = configuration::mistakes(role, extra, &subprocess::stdout_of(binary, &[role.word(), "--help"]));
        }

        let bad_values = config_values::mistakes(extra, config.networking.listen_port, config.discovery.bind_port);
        let value_mistakes = bad_values.iter().map(|(key, cause)| format!("k3s.{}.{key}: {cause}", role.word()));
        // These mistakes are only warnings on a server that has always been alone: some of the values work there, and
        // an upgrade must not stop that server.
        if !check && has_data(paths) && seeds::read(paths).is_empty() {
            for text in value_mistakes {
                log::warn!("{text}");
            }
        } else {
            mistakes.extend(value_mistakes);
        }

        let mesh = config.networking.subnet;
        let ranges = match Ranges::configured(mesh, &config.k3s.server) {
            // An agent gets its ranges from a server, so a mistake in them must not stop it.
            Err(_) if role == Role::Agent => Ranges::choose(mesh, None, None),
            ranges => ranges,
        };
        let ignored = ignored(&config);
        if let Err(cause) = &ranges {
            mistakes.push(format!("k3s.{}.{cause}", role.word()));
        }

        if let (Role::Server, Ok(new), Some(old)) = (role, &ranges, k3s_ranges::stored(paths))
            && has_data(paths)
            && !ignored.contains("ranges")
        {
            let remedy = "or add ranges to k3s.ignore if the cluster's data really has the other range";
            mistakes.extend(new.moves_from(&old).iter().map(|error| format!("{error}, {remedy}")));
        }

        for name in &ignored {
            let place = if config.k3s.ignore.contains(name) { "k3s.ignore in node.yaml" } else { IGNORE_VARIABLE };
            if let Err(cause) = catalog::validate(name) {
                mistakes.push(format!("{place}: {cause}"));
            }
        }

        let ranges = match ranges {
            Ok(ranges) if mistakes.is_empty() => ranges,
            _ => {
                return Err(Failure::configuration(format!(
                    "unable to start k3s: {}; correct it and start the node again",
                    mistakes.join("; ")
                )));
            }
        };

        // A token file that cannot be used is reported before the host is changed, and by `--check`.
        token::in_file(paths, &config)?;
        let bootstrap = config.discovery.bootstrap == Some(true);
        let (name, own) = match Node::with_config(paths, &config) {
            Ok(node) => (node.name, Some((node.identity.node_id().to_string(), node.address))),
            Err(failure) if !check => return Err(failure),
            Err(_) => (local_node::name(&config)?, None),
        };

        let version = binary.and_then(subprocess::version);
        Ok(Plan { role, bootstrap, name: name.to_ascii_lowercase(), own, ranges, ignored, version, config })
    }

    pub(crate) fn address(&self) -> Option<Ipv4Addr> {
        self.own.as_ref().map(|(_, address)| *address)
    }

    /// The variables about proxies that k3s gets.
    pub(crate) fn proxy_variables(&self, paths: &Paths) -> Vec<(&'static str, String)> {
        let direct =
            [self.config.networking.subnet.to_string(), self.ranges.pods.to_string(), self.ranges.services.to_string()];
        let file = config_file::read_or_warn(paths).unwrap_or_default();
        file.proxies.for_k3s(&direct, |name| std::env::var(name).ok())
    }

    /// The additional keys for config.yaml from node.yaml.
    pub(crate) fn extra(&self) -> &ExtraConfig {
        extra(&self.config, self.role)
    }
}

/// The findings to ignore: those in node.yaml, and for this start those in the environment.
pub(crate) fn ignored(config: &Config) -> BTreeSet<String> {
    let variable = std::env::var(IGNORE_VARIABLE).unwrap_or_default();
    let names = variable.split([',', ' ']).filter(|word| !word.is_empty()).map(str::to_owned);
    config.k3s.ignore.iter().cloned().chain(names).collect()
}
