//! Sends the request of a pod's `httpGet` hook. Any answer completes the hook, as it does for kubelet.

use std::io;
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
        drop(sender.send(request(&get, &host).with_context(|| format!("{host} port {}", get.port))));
    });
    receiver.recv_timeout(within).unwrap_or_else(|_| Err("it was not done in time".into()))
}

fn request(get: &HttpGet, host: &str) -> io::Result<()> {
    #[expect(deprecated, reason = "ring lacks post-quantum key exchange, but this request stays on the node")]
    let provider = std::sync::Arc::new(rustls::crypto::ring::default_provider());
    let tls = ureq::tls::TlsConfig::builder().disable_verification(true).unversioned_rustls_crypto_provider(provider);
    let config = ureq::Agent::config_builder().tls_config(tls.build()).proxy(None);
    let agent = config.max_redirects(0).http_status_as_error(false).build().new_agent();

    let scheme = if get.is_https { "https" } else { "http" };
    let mut request = agent.get(format!("{scheme}://{host}:{}{}", get.port, get.path));
    for (name, value) in &get.headers {
        request = request.header(name, value);
    }
    request.call().map(drop).map_err(ureq::Error::into_io)
}
