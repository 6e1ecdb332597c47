//! How a pod's container is stopped without kubelet. kubelet stores the preStop hook and the grace period in the
//! annotations of each container, so that it can stop a container whose pod it no longer knows. Here they are read from
//! containerd's database, which needs neither the API nor a running k3s.

use std::collections::BTreeMap;
use std::time::Duration;

use libc::SIGTERM;
use percent_encoding::{CONTROLS, utf8_percent_encode};
use serde::Deserialize;

use super::bolt::Bucket;
use super::stop_budget::MAX_GRACE_PERIOD;
use base::signal;

/// The extension in which containerd's CRI plugin stores the request that has created a container.
const EXTENSION: &str = "io.cri-containerd.container.metadata";
/// Kubernetes' default of `terminationGracePeriodSeconds`.
const DEFAULT_GRACE_PERIOD: Duration = Duration::from_secs(30);
/// kubelet gives a container this time after its stop signal, even if the hook has used up the grace period.
const MIN_SIGNAL_TIME: Duration = Duration::from_secs(2);
/// Upper limit of the time that is kept for the containers that stop last.
const MAX_LAST_RESERVE: Duration = Duration::from_secs(5);
/// kubelet may learn of an accepted eviction this much earlier than the drain does, and so start the grace period
/// earlier.
const MAX_KUBELET_LEAD: Duration = Duration::from_millis(300);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hook {
    /// Runs this command in the container.
    Exec(Vec<String>),
    /// Sends a GET request.
    Http(HttpGet),
    /// Waits.
    Sleep(Duration),
}

/// The request of a hook.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpGet {
    /// Whether it uses TLS. The certificate is not verified.
    pub is_https: bool,
    /// The host; `None` for the pod's address.
    pub host: Option<String>,
    pub port: u16,
    /// The path and the query, with a leading slash.
    pub path: String,
    /// Further headers.
    pub headers: Vec<(String, String)>,
}

/// How a container wants to be stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Container {
    /// `NAMESPACE/POD`.
    pub pod: String,
    /// What runs before the signal.
    pub hook: Option<Hook>,
    /// The signal for its main process: the `STOPSIGNAL` of its image, or SIGTERM.
    pub signal: i32,
    /// The grace period that its pod asks for. It begins with the hook.
    pub grace: Duration,
    /// Whether it stops after the others, which may need it for their volumes, network or DNS.
    pub is_last: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Record {
    metadata: Metadata,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Metadata {
    config: Config,
    #[serde(default)]
    stop_signal: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Config {
    labels: BTreeMap<String, String>,
    annotations: BTreeMap<String, String>,
    linux: Linux,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Linux {
    security_context: SecurityContext,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct SecurityContext {
    privileged: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
enum Handler {
    Exec {
        command: Vec<String>,
    },
    #[serde(rename_all = "camelCase")]
    HttpGet {
        host: Option<String>,
        port: PortName,
        #[serde(default)]
        path: String,
        #[serde(default)]
        scheme: String,
        #[serde(default)]
        http_headers: Vec<Header>,
    },
    Sleep {
        seconds: u64,
    },
}

#[derive(Deserialize)]
#[serde(untagged)]
enum PortName {
    Number(u16),
    Name(String),
}

#[derive(Deserialize)]
struct Header {
    name: String,
    value: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Port {
    name: Option<String>,
    container_port: u16,
}

impl Default for Container {
    /// A container whose record cannot be read.
    fn default() -> Container {
        let pod = "an unknown pod".to_owned();
        Container { pod, hook: None, signal: SIGTERM, grace: DEFAULT_GRACE_PERIOD, is_last: false }
    }
}

impl Container {
    /// Reads the container `id` from the contents of containerd's `meta.db`.
    pub fn read(database: &[u8], id: &str) -> Option<Container> {
        let path = ["v1", "k8s.io", "containers", id, "extensions"];
        let extensions = path.into_iter().try_fold(Bucket::open(database)?, Bucket::bucket)?;
        // The value is a protobuf `Any`: the name of a type, and then JSON.
        let (_type_name, rest) = protobuf_field(extensions.get(EXTENSION)?)?;
        let (json, _) = protobuf_field(rest)?;
        Container::parse(json)
    }

    fn parse(json: &[u8]) -> Option<Container> {
        let Metadata { config, stop_signal } = serde_json::from_slice::<Record>(json).ok()?.metadata;
        let label = |name: &str| config.labels.get(name).map_or("", String::as_str);
        let namespace = label("io.kubernetes.pod.namespace");
        let seconds = config.annotations.get("io.kubernetes.pod.terminationGracePeriod");
        Some(Container {
            pod: format!("{namespace}/{}", label("io.kubernetes.pod.name")),
            hook: hook(&config.annotations),
            signal: signal_number(&stop_signal),
            grace: seconds.and_then(|text| text.parse().ok()).map_or(DEFAULT_GRACE_PERIOD, Duration::from_secs),
            is_last: namespace == "kube-system" || config.linux.security_context.privileged,
        })
    }

    /// The timeout of the preStop hook, if the container has to be gone after `within`. A hook that hangs must not take
    /// the time in which the main process saves its data.
    pub fn hook_timeout(&self, within: Duration) -> Duration {
        let grace = self.granted();
        if grace + MIN_SIGNAL_TIME <= within { grace } else { grace.min(within * 2 / 3) }
    }

    /// When the container is killed if it got its signal at `signalled`. All times count from the start of the hook.
    pub fn kill_time(&self, signalled: Duration, within: Duration) -> Duration {
        let wanted = self.granted().max(signalled + MIN_SIGNAL_TIME);
        wanted.min(within)
    }

    /// The part of its grace period that a stop grants, if it has the time.
    pub fn granted(&self) -> Duration {
        self.grace.min(MAX_GRACE_PERIOD)
    }

    /// Whether a container that exits `after` this time since its pod's eviction was killed by kubelet. The time is the
    /// only evidence: only the shim gets the exit status, and the API forgets it together with the pod. A pod with a
    /// grace period of 0 asks to be killed, and does not count.
    pub fn is_killed_by_kubelet(&self, after: Duration) -> bool {
        !self.grace.is_zero() && after + MAX_KUBELET_LEAD >= self.granted().max(MIN_SIGNAL_TIME)
    }
}

/// The part of `within` that the ordinary containers get if some containers have to stop last. The rest is reserved for
/// those.
pub fn first_share(within: Duration) -> Duration {
    within - (within / 8).min(MAX_LAST_RESERVE)
}

/// The signal with this name or number; SIGTERM for any other text.
fn signal_number(text: &str) -> i32 {
    match signal::parse(text) {
        Some(named) => named.0,
        None => text.parse().unwrap_or(SIGTERM),
    }
}

fn hook(annotations: &BTreeMap<String, String>) -> Option<Hook> {
    let handler = annotations.get("io.kubernetes.container.preStopHandler")?;
    Some(match serde_json::from_str(handler).ok()? {
        Handler::Exec { command } => Hook::Exec(command),
        Handler::Sleep { seconds } => Hook::Sleep(Duration::from_secs(seconds)),
        Handler::HttpGet { host, port, path, scheme, http_headers } => {
            let port = match port {
                PortName::Number(number) => number,
                PortName::Name(name) => name.parse().ok().or_else(|| named_port(annotations, &name))?,
            };

            // The escapes keep a pod's path from injecting a line break into the HTTP request.
            let path = format!("/{}", utf8_percent_encode(path.trim_start_matches('/'), CONTROLS)).replace(' ', "%20");
            let headers = http_headers.into_iter().map(|Header { name, value }| (name, base::text::printable(&value)));
            Hook::Http(HttpGet { is_https: scheme == "HTTPS", host, port, path, headers: headers.collect() })
        }
    })
}

/// The number of the container's port with this name.
fn named_port(annotations: &BTreeMap<String, String>, name: &str) -> Option<u16> {
    let ports: Vec<Port> = serde_json::from_str(annotations.get("io.kubernetes.container.ports")?).ok()?;
    ports.into_iter().find(|port| port.name.as_deref() == Some(name)).map(|port| port.container_port)
}

/// Splits a protobuf message into the contents of its first field, which has a length, and the further fields.
fn protobuf_field(message: &[u8]) -> Option<(&[u8], &[u8])> {
    let after_tag = message.get(1..)?;
    // The length is a varint: seven bits in each byte, the lowest first. Only its last byte is below 0x80.
    let last = after_tag.iter().take(4).position(|byte| *byte < 0x80)?;
    let (varint, rest) = after_tag.split_at(last + 1);
    let length = varint.iter().rev().fold(0, |length, byte| length << 7 | usize::from(byte & 0x7f));
    rest.split_at_checked(length)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::{Value, json};

    use super::{Container, Hook, HttpGet, protobuf_field};

    fn container(handler: &Value, signal: &str) -> Container {
        let config = json!({
            "labels": {"io.kubernetes.pod.namespace": "d", "io.kubernetes.pod.name": "db-0"},
            "annotations": {
                "io.kubernetes.pod.terminationGracePeriod": "40",
                "io.kubernetes.container.preStopHandler": handler.to_string(),
                "io.kubernetes.container.ports": r#"[{"containerPort":1},{"name":"admin","containerPort":9000}]"#,
            },
        });
        let record = json!({"Version": "v1", "Metadata": {"Config": config, "StopSignal": signal}});
        Container::parse(record.to_string().as_bytes()).unwrap()
    }

    #[test]
    fn hooks_and_signals_are_those_of_kubelet() {
        let db = container(&json!({"exec": {"command": ["sync"]}}), "SIGINT");
        let hook = Some(Hook::Exec(vec!["sync".to_owned()]));
        let grace = Duration::from_secs(40);
        assert_eq!(db, Container { pod: "d/db-0".to_owned(), hook, signal: libc::SIGINT, grace, is_last: false });

        let signals = ["", "3", "SIGRTMIN+3"].map(|name| container(&json!({}), name).signal);
        assert_eq!(signals, [libc::SIGTERM, libc::SIGQUIT, base::signal::RTMIN + 3]);

        assert_eq!(container(&json!({"sleep": {"seconds": 3}}), "").hook, Some(Hook::Sleep(Duration::from_secs(3))));
        assert_eq!(container(&json!({"tcpSocket": {"port": 1}}), "").hook, None);

        let handler = json!({"httpGet": {"port": "admin", "path": "quit now\r\n", "scheme": "HTTP"}});
        let get =
            HttpGet { is_https: false, host: None, port: 9000, path: "/quit%20now%0D%0A".into(), headers: vec![] };
        assert_eq!(container(&handler, "").hook, Some(Hook::Http(get)));
    }

    #[test]
    fn the_grace_period_holds_within_the_budget() {
        let db = container(&json!({}), "");
        let seconds = Duration::from_secs;
        assert_eq!(db.hook_timeout(seconds(60)), seconds(40));
        assert_eq!(db.hook_timeout(seconds(30)), seconds(20));
        let kill = |signalled, within| db.kill_time(seconds(signalled), seconds(within)).as_secs();
        assert_eq!([kill(3, 60), kill(40, 60), kill(3, 30)], [40, 42, 30]);

        let slow = Container { grace: Duration::MAX, ..db };
        assert_eq!([slow.hook_timeout(seconds(1200)), slow.kill_time(seconds(1), seconds(1200))], [seconds(600); 2]);
    }

    #[test]
    fn only_an_exit_at_the_end_of_the_grace_period_is_kubelets_kill() {
        for (grace, millis, is_killed) in
            [(40, 39_000, false), (40, 39_900, true), (1, 1_200, false), (0, 5_000, false), (3600, 600_000, true)]
        {
            let container = Container { grace: Duration::from_secs(grace), ..Container::default() };
            assert_eq!(container.is_killed_by_kubelet(Duration::from_millis(millis)), is_killed, "{grace} {millis}");
        }
    }

    #[test]
    fn a_length_of_protobuf_has_seven_bits_in_a_byte() {
        let message = [&[0x12, 0x81, 0x01][..], &[7; 130]].concat();
        assert_eq!(protobuf_field(&message), Some((&[7; 129][..], &[7][..])));
        assert_eq!(protobuf_field(&message[..100]), None);
    }
}
