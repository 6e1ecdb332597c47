//! Asks the servers about their etcd.

use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::state::present_view;
use crate::address_change::has_etcd;
use crate::kubectl::ADMIN_KUBECONFIG;
use crate::subprocess::prepare_environment;
use config::Config;
use k3s_policy::configuration::API_PORT;
use k3s_policy::removal::quorum::EtcdMember;
use k3s_policy::restore::Members;
use k3s_policy::token::Token;
use node::files::{self, Location};
use node::{Paths, run};

/// The token as credentials for kubectl, which keeps it out of the command line.
const TOKEN_KUBECONFIG: &str = "/run/cluster-os/k3s-token.kubeconfig";
/// The certificate of this server's etcd as credentials for kubectl.
const PEER_KUBECONFIG: &str = "/run/cluster-os/k3s-etcd-peer.kubeconfig";
const ETCD_TLS_DIR: &str = "/var/lib/rancher/k3s/server/tls/etcd";
const ETCD_PEER_PORT: u16 = 2380;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const KUBECTL_TIMEOUT: Duration = Duration::from_secs(30);

/// Whether etcd on this server accepts connections from its peers.
pub(crate) fn listens(server: Ipv4Addr) -> bool {
    TcpStream::connect_timeout(&(server, ETCD_PEER_PORT).into(), CONNECT_TIMEOUT).is_ok()
}

/// The members of etcd according to this server, which is asked as a joining k3s asks it.
pub(super) fn members(paths: &Paths, binary: &Path, server: Ipv4Addr, token: &Token) -> Option<Members> {
    let user = json!({"username": "server", "password": token.as_str()});
    let kubeconfig = write_kubeconfig(paths, TOKEN_KUBECONFIG, server, &user)?;
    Members::parse(&get(binary, server, API_PORT, "/db/info", &kubeconfig)?)
}

/// The members of etcd according to this server, which is asked as a peer asks it. Unlike [`members`], that needs no
/// quorum, and the answer may be out of date.
pub(crate) fn peer_members(paths: &Paths, binary: &Path, server: Ipv4Addr) -> Option<Members> {
    let file = |name: &str| paths.resolve(Path::new(ETCD_TLS_DIR)).join(name).display().to_string();
    let user =
        json!({"client-certificate": file("peer-server-client.crt"), "client-key": file("peer-server-client.key")});
    let kubeconfig = write_kubeconfig(paths, PEER_KUBECONFIG, server, &user)?;
    Members::parse_peer_answer(&get(binary, server, ETCD_PEER_PORT, "/members", &kubeconfig)?)
}

/// The members of etcd, each with whether it is up. The list is empty if k3s manages no etcd.
pub(crate) fn probe_members(paths: &Paths, config: &Config, binary: &Path, own: Ipv4Addr) -> Option<Vec<EtcdMember>> {
    let servers = if config.k3s.server.get("disable-etcd").is_some_and(|value| value != false) {
        present_view(paths).ok()?.servers.iter().map(|server| server.address).collect()
    } else if has_etcd(paths) && paths.resolve(Path::new(ETCD_TLS_DIR)).exists() {
        vec![own]
    } else {
        return Some(Vec::new());
    };
    let members = servers.into_iter().find_map(|server| peer_members(paths, binary, server))?.addresses()?.into_iter();
    Some(members.map(|(address, votes)| EtcdMember { address, is_up: listens(address), votes }).collect())
}

/// Writes a kubeconfig with the credentials `user` to `file`, and returns its path.
fn write_kubeconfig(paths: &Paths, file: &str, server: Ipv4Addr, user: &Value) -> Option<PathBuf> {
    // WireGuard authenticates the server, whose CA may be new.
    let kubeconfig = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "k3s",
        "contexts": [{"name": "k3s", "context": {"cluster": "k3s", "user": "k3s"}}],
        "clusters": [{"name": "k3s", "cluster": {"server": url(server, API_PORT), "insecure-skip-tls-verify": true}}],
        "users": [{"name": "k3s", "user": user}],
    });
    let path = paths.resolve(Path::new(file));
    files::replace(&path, &kubeconfig.to_string(), true, Location::Run).ok()?;
    Some(path)
}

/// Whether the API on this server can read from etcd, which needs a quorum.
pub(super) fn has_quorum(paths: &Paths, binary: &Path, server: Ipv4Addr) -> bool {
    let kubeconfig = paths.resolve(Path::new(ADMIN_KUBECONFIG));
    kubeconfig.exists() && get(binary, server, API_PORT, "/api/v1/namespaces/kube-system", &kubeconfig).is_some()
}

fn url(server: Ipv4Addr, port: u16) -> String {
    format!("https://{server}:{port}")
}

fn get(binary: &Path, server: Ipv4Addr, port: u16, path: &str, kubeconfig: &Path) -> Option<String> {
    // kubectl takes much CPU time, and most polls find the port closed.
    TcpStream::connect_timeout(&(server, port).into(), CONNECT_TIMEOUT).ok()?;
    let mut command = Command::new(binary);
    command.args(["kubectl", "get", "--raw", path, "--request-timeout=10s", "--server", &url(server, port)]);
    command.env("KUBECONFIG", kubeconfig);
    if port == ETCD_PEER_PORT {
        // etcd offers HTTP/2 to its peers, and then closes such a connection.
        command.env("DISABLE_HTTP2", "1");
    }
    prepare_environment(&mut command);
    let output = run::output(&mut command, "", Instant::now() + KUBECTL_TIMEOUT).ok()??;
    output.status.success().then_some(output.out)
}
