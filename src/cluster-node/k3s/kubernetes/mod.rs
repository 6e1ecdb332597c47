//! The client of Kubernetes. It reads the credentials for each request, and so follows their renewal.

pub(crate) mod https;

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use zeroize::Zeroizing;

use crate::installation::{extra, name_suffix, program};
use base::logging::reason;
use config::Config;
use https::{Connection, Credentials};
use k3s_policy::Role;
use k3s_policy::api::{Error, Page, Request};
use k3s_policy::configuration::API_PORT;
use k3s_policy::kubeconfig::Kubeconfig;
use node::{Failure, Node, Paths};

/// The admin kubeconfig, which exists only on a server.
pub(crate) const ADMIN_KUBECONFIG: &str = "/etc/rancher/k3s/k3s.yaml";
/// The credentials of kubelet, with which every node may read and cordon itself, and evict its pods.
pub(crate) const KUBELET_KUBECONFIG: &str = "/var/lib/rancher/k3s/agent/kubelet.kubeconfig";
/// The credentials of k3s's controller, with which every node may list all pods.
pub(crate) const CONTROLLER_KUBECONFIG: &str = "/var/lib/rancher/k3s/agent/k3scontroller.kubeconfig";
/// The credentials of kube-proxy, with which every node may list all nodes, Services and their endpoints.
pub(crate) const PROXY_KUBECONFIG: &str = "/var/lib/rancher/k3s/agent/kubeproxy.kubeconfig";
/// Timeout for a request, or for all pages of a list.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// The time at which a request that begins now has failed.
pub(crate) fn deadline() -> Instant {
    Instant::now() + REQUEST_TIMEOUT
}

/// The name of this node in Kubernetes. With `with-node-id`, k3s appends an id that it has chosen.
pub(crate) fn name(paths: &Paths, config: &Config, role: Role) -> Result<String, Failure> {
    let name = Node::with_config(paths, config)?.name.to_ascii_lowercase();
    let id = name_suffix(paths, extra(config, role)).filter(|id| !id.is_empty());
    match id {
        Some(id) => Ok(format!("{name}-{id}")),
        None => Ok(name),
    }
}

/// Reads one of k3s's kubeconfigs, and the files that it names.
pub(crate) fn read_kubeconfig(paths: &Paths, file: &str) -> base::Result<Kubeconfig> {
    let unusable =
        |cause: base::Error| base::Error::from(format!("{file}: {cause}; 'initctl restart k3s' writes it again"));
    let read = |path: &str| fs::read(paths.resolve(Path::new(path))).map_err(|error| base::Error::from(reason(&error)));

    let content = Zeroizing::new(read(file).map_err(unusable)?);
    Kubeconfig::parse(&String::from_utf8_lossy(&content), read).map_err(unusable)
}

/// The API, with one set of credentials.
#[derive(Clone)]
pub(crate) struct Api {
    paths: Paths,
    kubeconfig: &'static str,
    /// The server to ask; `None` for the one in the kubeconfig, which needs this node's k3s.
    server: Option<Ipv4Addr>,
    /// The Node that the requests are about, which is this one by default.
    pub(crate) node: String,
}

/// Whether this node has the credentials of a server.
pub fn is_server(paths: &Paths, config: &Config) -> Result<bool, Failure> {
    Ok(Api::of_admin(paths, config)?.is_some())
}

impl Api {
    /// With the admin's credentials. `None` if this node is not a server, or never ran as one.
    pub(crate) fn of_admin(paths: &Paths, config: &Config) -> Result<Option<Api>, Failure> {
        let role = config.k3s_role().ok().flatten().filter(|role| *role == Role::Server);
        Api::new(paths, config, role, ADMIN_KUBECONFIG)
    }

    /// With kubelet's credentials. `None` if k3s is disabled, or has never run here.
    pub(crate) fn of_kubelet(paths: &Paths, config: &Config) -> Result<Option<Api>, Failure> {
        Api::new(paths, config, config.k3s_role().ok().flatten(), KUBELET_KUBECONFIG)
    }

    fn new(
        paths: &Paths,
        config: &Config,
        role: Option<Role>,
        kubeconfig: &'static str,
    ) -> Result<Option<Api>, Failure> {
        let has_run = paths.resolve(Path::new(kubeconfig)).exists() && program().is_some();
        if !has_run {
            return Ok(None);
        }

        let Some(role) = role else { return Ok(None) };
        Ok(Some(Api { paths: paths.clone(), kubeconfig, server: None, node: name(paths, config, role)? }))
    }

    /// A copy of this client with other credentials; `None` if k3s has not written them.
    pub(crate) fn with_credentials(&self, kubeconfig: &'static str) -> Option<Api> {
        self.paths.resolve(Path::new(kubeconfig)).exists().then(|| Api { kubeconfig, ..self.clone() })
    }

    /// A copy of this client that asks the server with this mesh address.
    pub(crate) fn at(&self, server: Ipv4Addr) -> Api {
        Api { server: Some(server), ..self.clone() }
    }

    /// A copy of this client whose requests are about the Node with this name.
    pub(crate) fn about(&self, node: String) -> Api {
        Api { node, ..self.clone() }
    }

    fn connect(&self) -> Result<Connection, Error> {
        let file = read_kubeconfig(&self.paths, self.kubeconfig).map_err(|cause| Error::Other(cause.to_string()))?;
        let server = self.server.map_or(file.server, |server| (server, API_PORT).into());
        let credentials = Credentials::Certificate { chain: &file.certificate, key: &file.key };
        Connection::new(server, Some(&file.authority), credentials)
    }

    /// Performs a request whose answer does not matter.
    pub(crate) fn send(&self, request: &Request, until: Instant) -> Result<(), Error> {
        self.connect()?.send(request, until).map(drop)
    }

    pub(crate) fn read<T: DeserializeOwned>(&self, request: &Request, until: Instant) -> Result<T, Error> {
        self.connect()?.read(request, until)
    }

    /// Reads all pages of a list. The read is consistent, so it needs etcd's quorum. If it allowed any cached state, a
    /// server without a quorum would answer with old objects.
    pub(crate) fn list<T: DeserializeOwned>(&self, request: &Request, until: Instant) -> Result<Vec<T>, Error> {
        let connection = self.connect()?;
        let mut items = Vec::new();
        let mut token = String::new();
        loop {
            let page: Page<T> = connection.read(&request.page(&token), until)?;
            items.extend(page.items);
            token = page.metadata.next;
            if token.is_empty() {
                return Ok(items);
            }
        }
    }
}
