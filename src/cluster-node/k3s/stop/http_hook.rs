//! Sends the request of a pod's `httpGet` hook. As for kubelet, any answer ends the hook.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use base::Context;
use k3s_policy::containers::HttpGet;

/// Sends the request to `host`, and waits for the answer to begin. The error is the cause.
pub(super) fn send(get: &HttpGet, host: &str, within: Duration) -> base::Result<()> {
    // The name of the host is resolved without a timeout, so the caller waits for a thread instead.
    let (sender, receiver) = std::sync::mpsc::channel();
    let get = get.clone();
    let host = host.to_owned();
    std::thread::spawn(move || {
        let result = if get.is_https { https(&get, &host) } else { http(&get, &host) };
        drop(sender.send(result.with_context(|| format!("{host} port {}", get.port))));
    });
    receiver.recv_timeout(within).unwrap_or_else(|_| Err("it was not done in time".into()))
}

/// Plain HTTP needs no library, which a build without the feature `https` lacks.
fn http(get: &HttpGet, host: &str) -> io::Result<()> {
    let mut stream = TcpStream::connect((host, get.port))?;
    let mut request = format!("GET {} HTTP/1.1\r\nConnection: close\r\n", get.path);
    if !get.headers.iter().any(|(name, _)| name.eq_ignore_ascii_case("host")) {
        request.push_str(&format!("Host: {}\r\n", stream.peer_addr()?));
    }
    request.extend(get.headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")));
    stream.write_all(format!("{request}\r\n").as_bytes())?;
    stream.read_exact(&mut [0])
}

#[cfg(feature = "https")]
fn https(get: &HttpGet, host: &str) -> io::Result<()> {
    #[expect(deprecated, reason = "ring lacks post-quantum key exchange, but this request stays on the node")]
    let provider = std::sync::Arc::new(rustls::crypto::ring::default_provider());
    let tls = ureq::tls::TlsConfig::builder().disable_verification(true).unversioned_rustls_crypto_provider(provider);
    let config = ureq::Agent::config_builder().tls_config(tls.build()).proxy(None);
    let agent = config.max_redirects(0).http_status_as_error(false).build().new_agent();
    let request = agent.get(format!("https://{host}:{}{}", get.port, get.path));
    let request = get.headers.iter().fold(request, |request, (name, value)| request.header(name, value));
    request.call().map(drop).map_err(ureq::Error::into_io)
}

#[cfg(not(feature = "https"))]
fn https(_: &HttpGet, _: &str) -> io::Result<()> {
    Err(io::Error::other("this build of node-agent has no https"))
}
