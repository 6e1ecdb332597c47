//! Runs k3s's own kubectl with credentials that k3s has written on this node.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;

use crate::installation::{extra, name_suffix, program};
use crate::subprocess;
use config::Config;
use k3s_policy::Role;
use k3s_policy::api;
use k3s_policy::drain::requests::Request;
use node::run::Output;
use node::{Failure, Node, Paths, run};

/// The admin kubeconfig, which exists only on a server.
pub(super) const ADMIN_KUBECONFIG: &str = "/etc/rancher/k3s/k3s.yaml";
/// The credentials of kubelet, with which every node may read and cordon itself, and evict its pods.
pub(super) const KUBELET_KUBECONFIG: &str = "/var/lib/rancher/k3s/agent/kubelet.kubeconfig";
/// The credentials of k3s's controller, with which every node may list all pods.
pub(super) const CONTROLLER_KUBECONFIG: &str = "/var/lib/rancher/k3s/agent/k3scontroller.kubeconfig";
/// The credentials of kube-proxy, with which every node may list all nodes, Services and their endpoints.
pub(super) const PROXY_KUBECONFIG: &str = "/var/lib/rancher/k3s/agent/kubeproxy.kubeconfig";
/// Timeout for a single request.
pub(super) const KUBECTL_TIMEOUT: Duration = Duration::from_secs(20);

/// The name of this node in Kubernetes. With `with-node-id`, k3s appends an id that it has chosen.
pub(super) fn name(paths: &Paths, config: &Config, role: Role) -> Result<String, Failure> {
    let name = Node::with_config(paths, config)?.name.to_ascii_lowercase();
    let id = name_suffix(paths, extra(config, role)).filter(|id| !id.is_empty());
    Ok(id.map_or_else(|| name.clone(), |id| format!("{name}-{id}")))
}

/// k3s's own kubectl with one set of credentials.
#[derive(Clone)]
pub(super) struct Kubectl {
    pub(super) binary: std::path::PathBuf,
    pub(super) credentials: std::path::PathBuf,
    pub(super) node: String,
}

impl Kubectl {
    /// Finds kubectl and the credentials. `None` if this node is not a server, or never ran as one.
    pub(super) fn find(paths: &Paths, config: &Config) -> Result<Option<Kubectl>, Failure> {
        let role = config.k3s_role().ok().flatten().filter(|role| *role == Role::Server);
        Kubectl::with(paths, config, role, ADMIN_KUBECONFIG)
    }

    /// Like [`Kubectl::find`], with kubelet's credentials. `None` if k3s is disabled, or has never run here.
    pub(super) fn of_kubelet(paths: &Paths, config: &Config) -> Result<Option<Kubectl>, Failure> {
        Kubectl::with(paths, config, config.k3s_role().ok().flatten(), KUBELET_KUBECONFIG)
    }

    fn with(paths: &Paths, config: &Config, role: Option<Role>, kubeconfig: &str) -> Result<Option<Kubectl>, Failure> {
        let credentials = paths.resolve(Path::new(kubeconfig));
        let Some((role, binary)) = role.zip(program()).filter(|_| credentials.exists()) else { return Ok(None) };
        Ok(Some(Kubectl { binary, credentials, node: name(paths, config, role)? }))
    }

    /// Runs kubectl and returns its output. Kills it at the time `until`. The message of an error is the last line
    /// of its error output.
    pub(super) fn run(&self, arguments: &[String], until: Instant) -> Result<String, api::Error> {
        self.send(&Request { arguments: arguments.to_vec(), input: String::new() }, until)
    }

    /// Like [`Kubectl::send`], and parses the answer.
    pub(super) fn read<T: DeserializeOwned>(&self, request: &Request, until: Instant) -> Result<T, api::Error> {
        serde_json::from_str(&self.send(request, until)?).map_err(|error| {
            api::Error::Other(format!("the answer to kubectl {} is not valid: {error}", request.arguments.join(" ")))
        })
    }

    /// Like [`Kubectl::run`], with a standard input.
    pub(super) fn send(&self, Request { arguments, input }: &Request, until: Instant) -> Result<String, api::Error> {
        let mut command = Command::new(&self.binary);
        command.arg("kubectl").args(arguments).env("KUBECONFIG", &self.credentials);
        subprocess::prepare_environment(&mut command);

        let output = run::output(&mut command, input, until)
            .map_err(|error| api::Error::Other(format!("{}: {error}", self.binary.display())))?;
        let Some(Output { status, out, err }) = output else {
            return Err(api::Error::Timeout(format!("kubectl {} was not done in time", arguments[0])));
        };
        if status.success() {
            return Ok(out);
        }

        Err(match err.lines().map(str::trim).rfind(|line| !line.is_empty()) {
            Some(last) => api::Error::from_kubectl(last),
            None => api::Error::Other(format!("kubectl {} ended with {status}", arguments[0])),
        })
    }
}
