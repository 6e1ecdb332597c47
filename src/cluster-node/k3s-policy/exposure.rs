//! Reports which credentials of Kubernetes an expelled node still holds, how to revoke them, and how the owner reaches
//! the API meanwhile.

use std::fmt::{self, Display, Formatter};

use serde::ser::SerializeStruct;
use serde::{Serialize, Serializer};

use super::settings::configuration::API_PORT;
use super::{Role, TAG};
use findings::{Finding, Kind};
use mesh::record::Tags;
use mesh::thefts::{Credentials, Theft};

/// The command that opens the ports although the credentials are unchanged.
const REOPEN: &str = "node-agent expel --reopen-despite-theft";

/// What an expelled node can still do to Kubernetes, as far as one node can tell.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Exposure {
    /// The name of the expelled node.
    pub node: String,
    /// Whether it was a server, according to its gossip tag; `None` if gossip has forgotten the node.
    pub was_server: Option<bool>,
    /// The credentials that the node holds. If its role is not known, it is assumed to hold those of a server.
    pub holds: Vec<Credential>,
    /// The state of the API's port on the outer interfaces of this node.
    pub api_port: ApiPort,
    /// The names of the other servers.
    pub other_servers: Vec<String>,
}

/// A secret of Kubernetes on the disk of a node. In JSON it is an object with `what` and `remedy`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Credential {
    /// The token. Agents have the same one as servers, and a server hands out the CA keys for it.
    Token,
    /// The certificates of kubelet, kube-proxy and k3s's controller. Kubernetes has no revocation list.
    ClientCertificates,
    /// The keys of the certificate authorities, and the key that signs the tokens of service accounts.
    CaKeys,
    /// A copy of etcd, and its snapshots.
    Datastore,
    /// The kubeconfig of `system:admin`.
    AdminKubeconfig,
}

/// The state of port 6443 on the outer interfaces of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ApiPort {
    /// This node is a server, and its firewall lets the port through.
    Open,
    /// This node is a server, and its firewall closes the port.
    Closed,
    /// This node is not a server.
    Unused,
}

impl Credential {
    /// Its name in JSON.
    pub const fn word(self) -> &'static str {
        match self {
            Credential::Token => "token",
            Credential::ClientCertificates => "client_certificates",
            Credential::CaKeys => "ca_keys",
            Credential::Datastore => "datastore",
            Credential::AdminKubeconfig => "admin_kubeconfig",
        }
    }

    /// What the credential is, and what it allows its holder to do.
    const fn description(self) -> &'static str {
        match self {
            Credential::Token => "the token of k3s, with which it can join as a server",
            Credential::ClientCertificates => "its client certificates, valid for up to a year",
            Credential::CaKeys => "the CA keys, with which it can sign any certificate",
            Credential::Datastore => "a copy of the datastore, with every Secret",
            Credential::AdminKubeconfig => "an admin kubeconfig",
        }
    }

    /// What the owner has to do to make the credential useless.
    pub const fn remedy(self) -> &'static str {
        match self {
            Credential::Token => {
                "change it with k3s.token_file and 'k3s token rotate', in the order of \"Change the token\" in credentials.md"
            }
            Credential::ClientCertificates | Credential::AdminKubeconfig => {
                "Kubernetes revokes no certificate, so replace the CAs"
            }
            Credential::CaKeys => {
                "replace them with 'k3s certificate rotate-ca --force' after the token, or create a new cluster"
            }
            Credential::Datastore => "change every password and key that a Secret has",
        }
    }
}

impl Serialize for Credential {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut object = to.serialize_struct("Credential", 2)?;
        object.serialize_field("what", self.word())?;
        object.serialize_field("remedy", self.remedy())?;
        object.end()
    }
}

impl Exposure {
    /// Assesses the expulsion of `node`, which had `tags` in gossip. `own` is the role of this node, `is_closed` whether
    /// it closes port 6443, and `servers` are the names of the other servers that it knows.
    pub fn new(node: &str, tags: Option<&Tags>, own: Option<Role>, is_closed: bool, servers: &[&str]) -> Exposure {
        // A server that still waits for an election has another tag, and has no data yet.
        let was_server = tags.map(|tags| tags.get(TAG).is_some_and(|tag| tag == Role::Server.word()));
        let mut holds = vec![Credential::Token, Credential::ClientCertificates];
        if was_server != Some(false) {
            holds.extend([Credential::CaKeys, Credential::Datastore, Credential::AdminKubeconfig]);
        }

        let api_port = match own {
            Some(Role::Server) if is_closed => ApiPort::Closed,
            Some(Role::Server) => ApiPort::Open,
            Some(Role::Agent) | None => ApiPort::Unused,
        };
        let other_servers = servers.iter().filter(|name| **name != node).map(|name| (*name).to_owned()).collect();
        Exposure { node: node.to_owned(), was_server, holds, api_port, other_servers }
    }

    /// The lines that say how the owner reaches the API while its port is shut.
    pub fn ways_in(&self) -> String {
        let server = match (self.api_port, self.other_servers.first()) {
            (ApiPort::Open | ApiPort::Closed, _) => "this node",
            (ApiPort::Unused, Some(name)) => name,
            (ApiPort::Unused, None) => "a server",
        };
        format!(
            "Every node shuts ports {API_PORT} and 10250 to the LAN, also to your kubectl. Use one of these instead:\n  \
             - by SSH, on {server}: k3s kubectl get nodes\n  \
             - on a laptop in the mesh ('node-agent guest add laptop'): kubectl, with the file that {server} prints for: \
             node-agent kubeconfig --mesh\n\
             The ports open again once the token and the CAs have changed. '{REOPEN}' opens them now, also to the thief.\n"
        )
    }
}

/// Writes whole lines, each with its line feed.
impl Display for Exposure {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let node = &self.node;
        match self.was_server {
            Some(true) => writeln!(f, "Kubernetes: {node} was a server, and still holds")?,
            Some(false) => writeln!(f, "Kubernetes: {node} still holds")?,
            None => {
                writeln!(f, "Kubernetes: gossip does not show the role of {node}; if it was a server, it still holds")?
            }
        }

        for credential in &self.holds {
            writeln!(f, "  - {}: {}", credential.description(), credential.remedy())?;
        }
        Ok(())
    }
}

/// The finding of a node whose k3s has the credentials `own`, if the thief has any of them. `is_shut`: whether this node
/// shuts the ports of Kubernetes.
pub fn finding(theft: &Theft, own: &Credentials, is_shut: bool) -> Option<Finding> {
    let name = theft.name();
    let (stolen, section) = if !own.tokens.is_empty() && theft.has_token(own) {
        ("knows the token of k3s, which still works", "\"Change the token\" and \"Replace the CAs\"")
    } else if !own.authorities.is_empty() && theft.has_authority(own) {
        ("has certificates of k3s, which still work", "\"Replace the CAs\"")
    } else {
        return None;
    };

    let mut text = format!("the expelled node {name} {stolen}");
    let mut remedy = format!("follow {section} in credentials.md");
    if is_shut {
        text += &format!(", so ports {API_PORT} and 10250 are shut to the LAN");
        remedy += &format!(", or open them to the thief too: {REOPEN}");
    }
    Some(Finding::warning(Kind::LeakedSecret, format!("k3s-token/{name}"), text, remedy).cluster_wide())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{ApiPort, Credential, Exposure, Role, Tags};
    use kit::golden::assert_golden;

    fn tags(k3s: &str) -> Tags {
        Tags::from([("k3s".to_owned(), k3s.to_owned())])
    }

    #[test]
    fn only_a_node_that_is_known_to_be_no_server_lacks_the_ca_keys() {
        let has_ca_keys =
            |tags: Option<&Tags>| Exposure::new("a", tags, None, false, &[]).holds.contains(&Credential::CaKeys);

        assert!(has_ca_keys(Some(&tags("server"))));
        assert!(has_ca_keys(None));
        assert!(!has_ca_keys(Some(&Tags::new())));
        assert!(!has_ca_keys(Some(&tags("3"))));
    }

    #[test]
    fn only_a_server_has_the_port() {
        let port = |own, is_closed| Exposure::new("a", None, own, is_closed, &[]).api_port;
        assert_eq!([port(Some(Role::Server), false), port(Some(Role::Server), true)], [ApiPort::Open, ApiPort::Closed]);
        assert_eq!([port(Some(Role::Agent), false), port(None, true)], [ApiPort::Unused; 2]);
    }

    #[test]
    fn text_and_json_have_each_remedy() {
        let server = Exposure::new("node3", Some(&tags("server")), Some(Role::Server), true, &["node2", "node3"]);
        let agent = Exposure::new("node4", Some(&Tags::new()), Some(Role::Server), true, &[]);
        let forgotten = Exposure::new("node5", None, Some(Role::Agent), true, &["node1"]);

        let texts = [&server, &agent, &forgotten].map(|one| format!("{one}{}", one.ways_in()));
        assert_golden("node-agent-expel-k3s.txt", &texts.join("\n"));

        let holds = [("token", Credential::Token), ("client_certificates", Credential::ClientCertificates)]
            .map(|(what, credential)| json!({"what": what, "remedy": credential.remedy()}));
        assert_eq!(
            serde_json::to_value(agent).unwrap(),
            json!({"node": "node4", "was_server": false, "holds": holds, "api_port": "closed", "other_servers": []})
        );
    }
}
