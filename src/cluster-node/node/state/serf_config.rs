//! Writes `serf.json`, the configuration of gossip in the format of `serf agent -config-file`. Also derives gossip's
//! key and RPC password from the cluster key.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::{Paths, files};
use base::Context;
use config::Config;
use config::value::KEY_ADVICE;
use mesh::Keyring;
use mesh::keyring::derive_hex;
use mesh::record::Tags;

/// The address of gossip's RPC, reachable only from this host.
pub const RPC: &str = "127.0.0.1:7373";

/// Builds the content of serf.json. `keyring` is the path of the keyring. Gossip listens on `bind`, and announces
/// `advertise`. `join` must not contain this node's own address.
pub fn text(
    config: &Config,
    password: &str,
    keyring: &Path,
    name: &str,
    (bind, advertise): (IpAddr, IpAddr),
    join: &[String],
    tags: &Tags,
) -> base::Result<Zeroizing<String>> {
    let port = config.discovery.bind_port;
    let file = File {
        node_name: name,
        bind: SocketAddr::new(bind, port).to_string(),
        advertise: SocketAddr::new(advertise, port).to_string(),
        keyring_file: keyring,
        retry_join: join,
        retry_interval: "2s",
        rpc_addr: RPC,
        rpc_auth: password,
        tags,
        profile: "lan",
        log_level: "info",
    };

    let text = serde_json::to_string_pretty(&file).map_err(base::Error::new)?;
    Ok(Zeroizing::new(text + "\n"))
}

/// The name of this node in gossip, from serf.json; `None` if the file does not exist.
pub(super) fn name(paths: &Paths) -> Option<String> {
    /// Only the name: the file also contains a password, which may only be stored in memory that is wiped.
    #[derive(Deserialize)]
    struct Named {
        node_name: String,
    }
    let text = files::read(&paths.serf_json()).ok()??;
    serde_json::from_str(&text).ok().map(|Named { node_name }| node_name)
}

/// The gossip key of [`Config::gossip_key`]. The error names the missing key.
pub fn gossip_key(config: &Config) -> base::Result<Zeroizing<Vec<u8>>> {
    config.gossip_key().ok_or_else(|| format!("CLUSTER_AUTH_KEY is not set; {KEY_ADVICE}").into())
}

/// A keyring with the configured key only; empty if there is none.
pub fn keyring(config: &Config) -> Keyring {
    Keyring::new(gossip_key(config).ok().as_deref().map(Vec::as_slice))
}

/// The fingerprint of the configured key; `none` if there is none.
pub fn configured(config: &Config) -> String {
    keyring(config).to_string()
}

/// HKDF label of the RPC password. It makes the password independent of other values derived from the gossip key.
const RPC_LABEL: &[u8] = b"clusteros-init serf rpc 1";

/// The password of gossip's RPC: HKDF-SHA256 of the gossip key without a salt, as 64 hexadecimal digits. Without a
/// password every process on this host could read the keys and change the membership through the RPC. The error is that
/// of [`gossip_key`].
pub fn rpc_password(config: &Config) -> base::Result<Zeroizing<String>> {
    Ok(derive_hex(&gossip_key(config)?, RPC_LABEL))
}

#[derive(Serialize)]
struct File<'a> {
    node_name: &'a str,
    bind: String,
    advertise: String,
    keyring_file: &'a Path,
    retry_join: &'a [String],
    retry_interval: &'a str,
    rpc_addr: &'a str,
    rpc_auth: &'a str,
    tags: &'a Tags,
    profile: &'a str,
    log_level: &'a str,
}

/// The part of serf.json that is needed to connect to gossip.
#[derive(Deserialize)]
pub struct Gossip {
    /// Where it listens for other nodes.
    #[serde(default)]
    pub bind: Option<SocketAddr>,
    pub rpc_addr: String,
    /// The password of gossip's RPC.
    pub rpc_auth: Zeroizing<String>,
}

impl Gossip {
    /// Reads serf.json, as gossip does. The password cannot be derived from the cluster key here: this command may run
    /// without the node's environment.
    pub fn read(paths: &Paths) -> base::Result<Gossip> {
        let path = paths.serf_json();
        let text = files::read(&path).context(path.display())?;
        let text = text.map(Zeroizing::new).ok_or_else(|| format!("there is no {}", path.display()))?;
        serde_json::from_str(&text).context(path.display())
    }
}

#[cfg(test)]
mod tests {
    use super::{gossip_key, rpc_password, text};
    use config::Config;
    use config::auth_key::AuthKey;
    use mesh::record::Tags;
    use std::path::Path;

    fn config(key: &[u8]) -> Config {
        let mut config = Config::default();
        config.cluster.auth_key = Some(AuthKey::Cluster(key.to_vec().into()));
        config
    }

    #[test]
    fn the_key_of_gossip_follows_from_the_cluster_key() {
        assert_eq!(gossip_key(&config(&[7; 32])).unwrap().as_slice(), [7; 32]);

        let long = gossip_key(&config(&[7; 33])).unwrap();
        assert_eq!(long.len(), 32);
        assert_ne!(long.as_slice(), [7; 32]);
        assert_ne!(long, gossip_key(&config(&[7; 34])).unwrap());

        let mut own = config(&[7; 32]);
        own.discovery.encrypt_key = Some(vec![9; 16].into());
        assert_eq!(gossip_key(&own).unwrap().as_slice(), [9; 16]);

        assert_eq!(
            gossip_key(&Config::default()).unwrap_err().to_string(),
            "CLUSTER_AUTH_KEY is not set; make one with 'head -c 32 /dev/urandom | base64' and give every node of the cluster \
             the same"
        );
    }

    #[test]
    fn the_rpc_password_is_derived_from_the_gossip_key() {
        // Expected value computed with Python's hmac, as in k3s_policy::token.
        assert_eq!(
            rpc_password(&config(&[7; 32])).unwrap().as_str(),
            "b09b91d32f4e869919db0203d1ad12bc2f3b9afc7b41b07794c53d440aa67fe3"
        );
        assert!(rpc_password(&Config::default()).is_err());
    }

    #[test]
    fn the_file_is_what_serf_reads() {
        let tags = Tags::from([("v".to_owned(), "1".to_owned())]);
        let join = ["10.0.0.1:7946".to_owned()];
        let keyring = Path::new("/var/lib/cluster-os/keyring");
        let config = config(&[0; 32]);
        let password = rpc_password(&config).unwrap();

        let file =
            text(&config, &password, keyring, "node2", ([0; 4].into(), [10, 0, 0, 2].into()), &join, &tags).unwrap();

        assert_eq!(
            file.as_str(),
            "{\n  \"node_name\": \"node2\",\n  \"bind\": \"0.0.0.0:7946\",\n  \"advertise\": \"10.0.0.2:7946\",\n  \
             \"keyring_file\": \"/var/lib/cluster-os/keyring\",\n  \"retry_join\": [\n    \"10.0.0.1:7946\"\n  ],\n  \
             \"retry_interval\": \"2s\",\n  \"rpc_addr\": \"127.0.0.1:7373\",\n  \"rpc_auth\": \"62300d0a5504c35ff31a656073599f2667788dffe6aad23253379c55145739e3\",\n  \"tags\": {\n    \"v\": \"1\"\n  },\n  \
             \"profile\": \"lan\",\n  \"log_level\": \"info\"\n}\n"
        );
    }
}
