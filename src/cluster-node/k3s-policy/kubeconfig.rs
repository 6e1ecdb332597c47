//! Rewrites the admin kubeconfig of a server for another computer.

use std::net::{IpAddr, SocketAddr};

use serde_json::Value;

/// The arguments with which kubectl prints the current context as JSON, with all files embedded.
pub const ARGUMENTS: [&str; 6] = ["config", "view", "--raw", "--flatten", "--minify", "--output=json"];

/// The name of the cluster, the user and the context. k3s's own name, `default`, collides when files are merged.
const NAME: &str = "clusteros";

/// The kubeconfig with the credentials in `json`, for the API at `address`; `None` if `json` lacks one of them.
pub fn for_address(json: &str, address: IpAddr, port: u16) -> Option<String> {
    let source: Value = serde_json::from_str(json).ok()?;
    // A string of JSON is one of YAML, too.
    let text = |pointer: &str| source.pointer(pointer).filter(|value| value.is_string());
    let authority = text("/clusters/0/cluster/certificate-authority-data")?;
    let certificate = text("/users/0/user/client-certificate-data")?;
    let key = text("/users/0/user/client-key-data")?;
    let server = SocketAddr::new(address, port);

    Some(format!(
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
    certificate-authority-data: {authority}
users:
- name: {NAME}
  user:
    client-certificate-data: {certificate}
    client-key-data: {key}
"
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::for_address;

    #[test]
    fn the_credentials_stay_and_the_server_changes() {
        let user = json!({"client-certificate-data": "Qw==", "client-key-data": "Sw=="});
        let cluster = json!({"server": "https://127.0.0.1:6443", "certificate-authority-data": "QQ=="});
        let source = json!({"clusters": [{"cluster": cluster}], "users": [{"user": user}]}).to_string();
        for (address, url) in [("192.168.1.5", "https://192.168.1.5:6443"), ("fd00::5", "https://[fd00::5]:6443")] {
            let text = for_address(&source, address.parse().unwrap(), 6443).unwrap();
            let file: Value = serde_saphyr::from_str(&text).unwrap();
            assert_eq!(file["clusters"][0]["cluster"], json!({"server": url, "certificate-authority-data": "QQ=="}));
            assert_eq!(file["users"][0]["user"], user);
        }
        assert_eq!(for_address(r#"{"clusters": null}"#, [10, 0, 0, 1].into(), 6443), None);
    }
}
