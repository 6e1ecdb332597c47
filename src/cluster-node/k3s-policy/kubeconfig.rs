//! Reads the kubeconfigs that k3s writes, and writes one for another computer.

use std::net::SocketAddr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use zeroize::Zeroizing;

use base::Context;

/// The name of the cluster, the user and the context. k3s's own name, `default`, collides when files are merged.
const NAME: &str = "clusteros";

/// The current context of a kubeconfig. All files are PEM.
pub struct Kubeconfig {
    pub server: SocketAddr,
    pub authority: Zeroizing<Vec<u8>>,
    pub certificate: Zeroizing<Vec<u8>>,
    pub key: Zeroizing<Vec<u8>>,
}

impl Kubeconfig {
    /// Parses a kubeconfig. `read` reads a certificate or key that the kubeconfig names by its path: k3s embeds them
    /// only in the admin's kubeconfig.
    pub fn parse(text: &str, read: impl Fn(&str) -> base::Result<Vec<u8>>) -> base::Result<Kubeconfig> {
        // The parser's own message is dropped: it would quote the text, which contains a private key.
        let file: Value = serde_saphyr::from_str(text).map_err(|_| "it is not YAML")?;
        let context = entry(&file, "context", &file["current-context"])?;
        let cluster = entry(&file, "cluster", &context["cluster"])?;
        let user = entry(&file, "user", &context["user"])?;

        let url = cluster["server"].as_str().unwrap_or_default();
        let address = url.strip_prefix("https://").unwrap_or_default().trim_end_matches('/');
        let server = address.replacen("localhost:", "127.0.0.1:", 1).parse::<SocketAddr>().ok();

        Ok(Kubeconfig {
            server: server.ok_or("its server is not https://ADDRESS:PORT")?,
            authority: pem(cluster, "certificate-authority", &read)?,
            certificate: pem(user, "client-certificate", &read)?,
            key: pem(user, "client-key", &read)?,
        })
    }

    /// The text of the file, with all credentials embedded.
    pub fn text(&self) -> String {
        let server = self.server;
        let [authority, certificate, key] =
            [&self.authority, &self.certificate, &self.key].map(|it| STANDARD.encode(it));
        format!(
            "apiVersion: v1
kind: Config
current-context: {NAME}
contexts:
- name: {NAME}
  context: {{cluster: {NAME}, user: {NAME}}}
clusters:
- name: {NAME}
  cluster:
    server: https://{server}
    certificate-authority-data: \"{authority}\"
users:
- name: {NAME}
  user:
    client-certificate-data: \"{certificate}\"
    client-key-data: \"{key}\"
"
        )
    }
}

/// The context, cluster or user with this name.
fn entry<'a>(file: &'a Value, kind: &str, name: &Value) -> Result<&'a Value, String> {
    let mut all = file[format!("{kind}s")].as_array().into_iter().flatten();
    all.find(|it| it["name"] == *name).map(|it| &it[kind]).ok_or_else(|| format!("it has no current {kind}"))
}

/// The PEM that `entry` embeds as `KEY-data`, or else the content of the file that it names as `KEY`.
fn pem(entry: &Value, key: &str, read: impl Fn(&str) -> base::Result<Vec<u8>>) -> base::Result<Zeroizing<Vec<u8>>> {
    let bytes = match (entry[format!("{key}-data")].as_str(), entry[key].as_str()) {
        (Some(data), _) => STANDARD.decode(data).map_err(|_| format!("its {key} is not base64"))?,
        (None, Some(path)) => read(path).context(path)?,
        (None, None) => return Err(format!("it has no {key}").into()),
    };
    Ok(Zeroizing::new(bytes))
}

#[cfg(test)]
mod tests {
    use super::Kubeconfig;

    /// As k3s writes it for kubelet.
    const KUBELET: &str = "\
apiVersion: v1
clusters:
- cluster:
    server: https://127.0.0.1:6444
    certificate-authority: /agent/server-ca.crt
  name: local
contexts:
- context:
    cluster: local
    namespace: default
    user: user
  name: Default
current-context: Default
kind: Config
preferences: {}
users:
- name: user
  user:
    client-certificate: /agent/client-kubelet.crt
    client-key: /agent/client-kubelet.key
";

    fn parse(text: &str) -> Result<Kubeconfig, String> {
        Kubeconfig::parse(text, |path| Ok(path.into())).map_err(|error| error.to_string())
    }

    #[test]
    fn a_written_kubeconfig_has_the_new_server_and_the_same_credentials() {
        let kubelet = || parse(KUBELET).unwrap();
        assert_eq!(kubelet().server.to_string(), "127.0.0.1:6444");

        for server in ["192.168.1.5:6443", "[fd00::5]:6443"] {
            let text = Kubeconfig { server: server.parse().unwrap(), ..kubelet() }.text();
            let copy = parse(&text.replace('\n', "\r\n")).unwrap();
            assert_eq!(copy.server.to_string(), server);
            assert_eq!(
                [&copy.authority[..], &copy.key[..]],
                [&b"/agent/server-ca.crt"[..], b"/agent/client-kubelet.key"]
            );
        }
    }

    #[test]
    fn an_error_says_what_is_missing_and_quotes_nothing() {
        assert_eq!(parse("key: [secret").err().unwrap(), "it is not YAML");
        assert_eq!(parse("{}").err().unwrap(), "it has no current context");
        assert_eq!(parse(&KUBELET.replace("client-key:", "token:")).err().unwrap(), "it has no client-key");
    }
}
