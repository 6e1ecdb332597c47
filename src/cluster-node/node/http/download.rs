//! Downloads an upgrade file or k3s by http or https. No error contains a URL, since even that of a redirect may have a
//! token.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustls::CertificateError;
use ureq::config::{Config, RedirectAuthHeaders};
use ureq::tls::{Certificate, PemItem, RootCerts, TlsConfig, parse_pem};
use ureq::{Agent, Error, Proxy};

use super::proxy::{self, PROXY_ADVICE, ProxyError};
use super::resume::{Broken, DOWNLOAD_TIMEOUT, Download, MAX_FILE_BYTES};
use super::{Route, Stream};
use crate::Paths;
use crate::clock::date;
use crate::files;
use crate::state::config_file;
use base::UnixTime;
use base::logging::reason;
use config::proxy::Proxies;
use config::url::Url;
use upkeep::upgrade::progress::{Stage, Transfer};

/// Timeout for a name lookup, a connection, and each read.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for a connection to one of many peers.
const PEER_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The CA certificates of the image.
const SYSTEM_CERTIFICATES: &str = "/etc/ssl/certs/ca-certificates.crt";
/// The owner's CA certificates.
const OWN_CERTIFICATES: &str = "/var/lib/cluster-os/upgrade-ca.pem";
/// The path of the download, which is unlinked at once. It is on the data partition, because the file may not fit into
/// memory.
const DOWNLOAD: &str = "/var/lib/cluster-os/upgrade.part";

/// Downloads `url` into a file without a name. The error has cause and remedy.
pub fn download(paths: &Paths, url: &str, route: Route, progress: &mut dyn FnMut(Transfer)) -> base::Result<File> {
    let Stream { total, mut read } = open_url(paths, url, route)?;
    let path = paths.resolve(Path::new(DOWNLOAD));
    let unwritable =
        |error: io::Error| format!("unable to write {}: {}; nothing was changed", path.display(), reason(&error));
    let mut file = files::create_unnamed(&path).map_err(unwritable)?;

    let mut buffer = vec![0; 1 << 16];
    let mut done = 0;
    loop {
        progress(Transfer { stage: Stage::Download, done, total });
        let count = read(&mut buffer)?;
        if count == 0 {
            return Ok(file);
        }
        file.write_all(&buffer[..count]).map_err(unwritable)?;
        done += count as u64;
    }
}

/// Requests `url`. The error has cause and remedy.
pub fn open_url(paths: &Paths, url: &str, route: Route) -> base::Result<Stream> {
    let url = Url::parse(url)?;
    let mut download = Download::start(agent(paths, url.is_https, route)?, url, route).map_err(explain_broken)?;
    Ok(Stream {
        total: download.total,
        read: Box::new(move |buffer| Ok(download.read(buffer).map_err(explain_broken)?)),
    })
}

fn explain_broken(broken: Broken) -> String {
    match broken {
        Broken::Transfer(error) => format!("unable to download it: {}", explain(error)),
        Broken::Changed => "unable to download it: the file on the server has changed meanwhile; try again".to_owned(),
    }
}

/// A client with this node's CA certificates and proxies.
pub(super) fn agent(paths: &Paths, is_https: bool, route: Route) -> base::Result<Agent> {
    #[expect(
        deprecated,
        reason = "ring lacks post-quantum key exchange, but the file is verified by its signature or checksum"
    )]
    let provider = rustls::crypto::ring::default_provider();

    // A damaged certificate file must not stop a download by http, which needs certificates only after a redirect to
    // https.
    let roots = if is_https { certificates(paths)? } else { certificates(paths).unwrap_or_default() };
    let tls = TlsConfig::builder()
        .root_certs(RootCerts::new_with_certs(&roots))
        .unversioned_rustls_crypto_provider(Arc::new(provider))
        .build();

    let proxies = if route == Route::Environment { proxies(paths) } else { Proxies::default() };
    Ok(proxy::agent(proxies, move |proxy| client_config(tls.clone(), is_https, route, proxy)))
}

fn client_config(tls: TlsConfig, is_https: bool, route: Route, proxy: Option<Proxy>) -> Config {
    Agent::config_builder()
        .tls_config(tls)
        .https_only(is_https)
        .proxy(proxy)
        .max_idle_connections(0)
        .redirect_auth_headers(RedirectAuthHeaders::SameHost)
        .user_agent(concat!("node-agent/", env!("CARGO_PKG_VERSION")))
        .timeout_resolve(Some(STALL_TIMEOUT))
        .timeout_connect(Some(if route == Route::Peer { PEER_CONNECT_TIMEOUT } else { STALL_TIMEOUT }))
        .timeout_per_read(Some(STALL_TIMEOUT))
        .build()
}

/// Whether [`Route::Environment`] leads to `url` through a proxy.
pub fn is_proxied(paths: &Paths, url: &str) -> bool {
    url.parse().is_ok_and(|uri| proxy::choose(&proxies(paths), &uri).is_some())
}

fn proxies(paths: &Paths) -> Proxies {
    let file = config_file::read_or_warn(paths).unwrap_or_default();
    file.proxies.with_environment(|name| std::env::var(name).ok())
}

/// The CA certificates of the image, of the owner, and of `SSL_CERT_FILE`.
fn certificates(paths: &Paths) -> base::Result<Vec<Certificate<'static>>> {
    let fixed = [SYSTEM_CERTIFICATES, OWN_CERTIFICATES].map(|path| paths.resolve(Path::new(path)));
    let named = std::env::var_os("SSL_CERT_FILE").filter(|path| !path.is_empty()).map(PathBuf::from);

    let mut all = Vec::new();
    for path in fixed.into_iter().filter(|path| path.exists()).chain(named) {
        let unusable =
            |cause: &str| format!("unable to read CA certificates from {}: {cause}; correct that file", path.display());
        let pem = fs::read(&path).map_err(|error| unusable(&reason(&error)))?;

        let before = all.len();
        all.extend(parse_pem(&pem).filter_map(|item| match item {
            Ok(PemItem::Certificate(certificate)) => Some(certificate),
            _ => None,
        }));
        if all.len() == before && !pem.is_empty() {
            return Err(unusable("it has no certificate in PEM format").into());
        }
    }
    Ok(all)
}

/// The cause of an error, and its remedy.
pub(super) fn explain(error: Error) -> String {
    match error {
        Error::StatusCode(code @ (401 | 403)) => {
            format!(
                "the server refuses access (HTTP {code}); check the user and the password, as in https://USER:PASSWORD@HOST/FILE"
            )
        }
        Error::StatusCode(407) => format!("the proxy wants a user and a password (HTTP 407); {PROXY_ADVICE}"),
        Error::StatusCode(code) => format!("the server answers with HTTP {code}; check the URL"),
        Error::HostNotFound => "its host name is not known; check the URL, and the name servers".to_owned(),
        Error::Timeout(ureq::Timeout::Global) => {
            format!(
                "it takes more than {} minutes; copy the file to this node, and name that",
                DOWNLOAD_TIMEOUT.as_secs() / 60
            )
        }
        Error::Timeout(_) => format!("no answer for {} s; check the server and the network", STALL_TIMEOUT.as_secs()),
        Error::BodyExceedsLimit(_) => {
            format!("it is larger than {} MiB; check the URL", MAX_FILE_BYTES >> 20)
        }
        Error::TooManyRedirects | Error::RedirectFailed => {
            "the server's redirects lead to no file; check the URL".to_owned()
        }
        Error::RequireHttpsOnly(_) => {
            "the server redirects from https to http; name the http URL, if you trust it".to_owned()
        }
        Error::Http(_) | Error::BadUri(_) => {
            "the URL, or that of a redirect, is not valid; write a space as %20".to_owned()
        }
        Error::Protocol(_) | Error::LargeResponseHeader(..) => {
            "the answer is not valid HTTP; check the scheme and the port".to_owned()
        }
        // ureq has the status of a CONNECT only in this text.
        Error::ConnectProxyFailed(cause) if cause.contains(" 407") => {
            format!("the proxy wants another user or password (HTTP 407); {PROXY_ADVICE}")
        }
        Error::ConnectProxyFailed(cause) => {
            format!("the proxy does not connect to the server ({cause}); {PROXY_ADVICE}")
        }
        Error::InvalidProxyUrl => format!("the URL of the proxy is not valid; {PROXY_ADVICE}"),
        Error::Io(error) if error.get_ref().is_some_and(|inner| inner.is::<ProxyError>()) => error.to_string(),
        Error::Rustls(error) => explain_tls(&error),
        Error::Io(error) => match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(error) => explain_tls(error),
            None if error.kind() == ErrorKind::UnexpectedEof => {
                "the server has closed the connection early; try again".to_owned()
            }
            None => format!("{}; check the URL, the server and the network", reason(&error)),
        },
        _ => "unable to connect; check the URL, the server and the network".to_owned(),
    }
}

fn explain_tls(error: &rustls::Error) -> String {
    let rustls::Error::InvalidCertificate(error) = error else {
        return format!("TLS fails: {error}; check that the server has https on this port");
    };

    match error {
        CertificateError::NotValidYetContext { time, not_before } => format!(
            "this node's clock says {}, and the server's certificate is valid only from {}; set the clock",
            date(UnixTime::from_secs(time.as_secs())),
            date(UnixTime::from_secs(not_before.as_secs()))
        ),
        CertificateError::ExpiredContext { time, not_after } => format!(
            "the server's certificate expired at {}, and this node's clock says {}; renew the certificate, or set the clock",
            date(UnixTime::from_secs(not_after.as_secs())),
            date(UnixTime::from_secs(time.as_secs()))
        ),
        CertificateError::UnknownIssuer => format!(
            "the server's certificate is self-signed, or this node does not know its CA; copy the CA's certificate to \
             {OWN_CERTIFICATES}"
        ),
        // rustls has no variant for this error of its verifier.
        CertificateError::Other(other) if format!("{other:?}").contains("CaUsedAsEndEntity") => format!(
            "the server's certificate is self-signed, or that of a CA; give the server one that a CA has signed, and copy \
             the certificate of your own CA to {OWN_CERTIFICATES}"
        ),
        error => format!("the server's certificate is refused: {error}; check the URL, and that certificate"),
    }
}
