//! Connects through a proxy as curl does. ureq alone has one proxy for all schemes and redirects, and tunnels plain http,
//! which Squid refuses by default.

use std::fmt::{self, Debug, Display, Formatter};
use std::io;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ureq::config::Config;
use ureq::http::Uri;
use ureq::unversioned::resolver::{DefaultResolver, ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{Buffers, ConnectionDetails, Connector, DefaultConnector, NextTimeout, Transport};
use ureq::{Agent, Error, Proxy};

use config::Invalid;
use config::proxy::Proxies;
use config::url::Url;

/// An error of the proxy, and not of the server. It travels through ureq inside an I/O error.
#[derive(Debug)]
pub(super) enum ProxyError {
    Invalid(Invalid),
    Unreachable(Error),
}

impl Display for ProxyError {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        match self {
            ProxyError::Invalid(invalid) => write!(out, "the proxy of the environment is not valid: {invalid}"),
            ProxyError::Unreachable(error) => write!(out, "unable to reach the proxy ({error}); {PROXY_ADVICE}"),
        }
    }
}

impl std::error::Error for ProxyError {}

impl From<ProxyError> for Error {
    fn from(error: ProxyError) -> Error {
        Error::Io(io::Error::other(error))
    }
}

pub(super) const PROXY_ADVICE: &str = "check https_proxy, http_proxy and no_proxy, or network.proxy in node.yaml";

/// An HTTP client that chooses the proxy for each connection. `configure` builds the client's configuration, and gets
/// the proxy if the connection is tunnelled with CONNECT.
pub(super) fn agent(proxies: Proxies, configure: impl Fn(Option<Proxy>) -> Config + Send + Sync + 'static) -> Agent {
    let config = configure(None);
    let router = Router { proxies, configure: Arc::new(configure) };
    Agent::with_parts(config, router.clone(), router)
}

/// The proxy for a URL, if it has one.
pub(super) fn choose(proxies: &Proxies, uri: &Uri) -> Option<Result<Url, Invalid>> {
    proxies.choose(uri.scheme_str() == Some("https"), uri.host()?)
}

/// Resolves and connects either directly or through the proxy that `proxies` chooses for the URL.
#[derive(Clone)]
struct Router {
    proxies: Proxies,
    configure: Arc<dyn Fn(Option<Proxy>) -> Config + Send + Sync>,
}

impl Debug for Router {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        out.write_str("Router")
    }
}

impl Resolver for Router {
    /// Does not resolve a host that is reached through a proxy: only the proxy's name server may know the name.
    fn resolve(&self, uri: &Uri, config: &Config, timeout: NextTimeout) -> Result<ResolvedSocketAddrs, Error> {
        match choose(&self.proxies, uri) {
            Some(_) => Ok(self.empty()),
            None => DefaultResolver::default().resolve(uri, config, timeout),
        }
    }
}

impl Connector for Router {
    type Out = Box<dyn Transport>;

    fn connect(&self, details: &ConnectionDetails, _: Option<()>) -> Result<Option<Self::Out>, Error> {
        let Some(proxy) = choose(&self.proxies, details.uri).transpose().map_err(ProxyError::Invalid)? else {
            return DefaultConnector::new().connect(details, None);
        };
        // https: ureq opens a tunnel with CONNECT.
        if details.needs_tls() {
            let config = (self.configure)(Some(Proxy::new(&with_credentials(&proxy))?));
            return DefaultConnector::new().connect(&ConnectionDetails { config: &config, ..for_proxy(details) }, None);
        }

        // Plain http: the request goes to the proxy, with the whole URL in its request line.
        let uri = proxy.location().parse().map_err(|_| Error::InvalidProxyUrl)?;
        let addrs = ProxyResolver.resolve(&uri, details.config, details.timeout)?;
        let inner = connect_to_proxy(&ConnectionDetails { uri: &uri, addrs, ..for_proxy(details) })?;

        // The host and the port, without `USER:PASSWORD@`.
        let host = details.uri.authority().and_then(|authority| authority.as_str().rsplit('@').next());
        let host = host.unwrap_or_default();
        let path = details.uri.path_and_query().map_or("", |path| path.as_str());
        let path = path.trim_prefix('/');
        let mut after_method = format!(" http://{host}/{path} HTTP/1.1\r\n");
        if let Some(credentials) = proxy.credentials() {
            after_method.push_str(&format!("Proxy-Authorization: Basic {}\r\n", STANDARD.encode(credentials)));
        }
        Ok(Some(Box::new(Forwarded { inner, after_method: Some(after_method) })))
    }
}

/// The URL of a proxy as ureq takes it.
fn with_credentials(proxy: &Url) -> String {
    let Some(credentials) = proxy.credentials() else { return proxy.location() };
    // Percent-encodes every byte, except the first colon, which separates user and password.
    let encoded: String = credentials.iter().map(|byte| format!("%{byte:02X}")).collect();
    let user_and_password = encoded.replacen("%3A", ":", 1);
    proxy.location().replacen("://", &format!("://{user_and_password}@"), 1)
}

/// A copy of `details` with which the proxy itself is reached directly.
fn for_proxy<'a>(details: &ConnectionDetails<'a>) -> ConnectionDetails<'a> {
    ConnectionDetails {
        addrs: ProxyResolver.empty(),
        resolver: &ProxyResolver,
        run_connector: Arc::new(connect_to_proxy),
        current_time: Arc::clone(&details.current_time),
        register_shutdown: Arc::clone(&details.register_shutdown),
        ..*details
    }
}

fn connect_to_proxy(details: &ConnectionDetails) -> Result<Box<dyn Transport>, Error> {
    DefaultConnector::new().connect(details, None).map_err(ProxyError::Unreachable)?.ok_or(Error::ConnectionFailed)
}

/// Resolves the proxy's own name, and marks a failure as an error of the proxy.
#[derive(Debug)]
struct ProxyResolver;

impl Resolver for ProxyResolver {
    fn resolve(&self, uri: &Uri, config: &Config, timeout: NextTimeout) -> Result<ResolvedSocketAddrs, Error> {
        Ok(DefaultResolver::default().resolve(uri, config, timeout).map_err(ProxyError::Unreachable)?)
    }
}

/// A connection to a proxy for one request by plain http.
struct Forwarded {
    inner: Box<dyn Transport>,
    /// What follows the method in the request line: the whole URL (RFC 9112, section 3.2.2), and the proxy's password.
    after_method: Option<String>,
}

impl Debug for Forwarded {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        self.inner.fmt(out)
    }
}

impl Transport for Forwarded {
    fn buffers(&mut self) -> &mut dyn Buffers {
        self.inner.buffers()
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), Error> {
        let Some(after_method) = self.after_method.take() else { return self.inner.transmit_output(amount, timeout) };

        // Replaces the rest of the request line, after the method, by `after_method`.
        let output = self.inner.buffers().output();
        let method = output.iter().take(amount).take_while(|byte| **byte != b' ');
        let headers = output.iter().take(amount).skip_while(|byte| **byte != b'\n').skip(1);
        let mut request: Vec<u8> = method.copied().collect();
        request.extend(after_method.bytes());
        request.extend(headers);

        output.get_mut(..request.len()).ok_or(Error::BadUri(String::new()))?.copy_from_slice(&request);
        self.inner.transmit_output(request.len(), timeout)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        self.inner.await_input(timeout)
    }

    /// Keeps the connection out of the pool, since a second request would lack its URL.
    fn is_open(&mut self) -> bool {
        false
    }
}
