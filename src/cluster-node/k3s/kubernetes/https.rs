//! Sends requests by HTTPS to the API, to k3s's supervisor or to etcd, and types the errors.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::CertificateError;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use serde::de::DeserializeOwned;
use ureq::Agent;
use ureq::tls::{Certificate, ClientCert, PrivateKey, RootCerts, TlsConfig};

use base::logging::reason;
use k3s_policy::api::{Error, Method, Request, Status};
use k3s_policy::token::Token;

/// etcd limits an object to 1.5 MB, and a usual page of pods has 3 MB.
const MAX_ANSWER_BYTES: u64 = 128 << 20;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// How this node proves who it is.
#[derive(Clone, Copy)]
pub(crate) enum Credentials<'a> {
    None,
    /// Both are PEM.
    Certificate {
        chain: &'a [u8],
        key: &'a [u8],
    },
    /// The token of the servers, which only the supervisor accepts.
    Token(&'a Token),
}

/// Requests to one server, which share a connection.
pub(crate) struct Connection {
    server: SocketAddr,
    agent: Agent,
    authorization: Option<String>,
}

impl Connection {
    /// `authority` has the server's CAs as PEM. Without them any server is accepted, which is only safe in the mesh,
    /// where WireGuard authenticates it.
    pub(crate) fn new(
        server: SocketAddr,
        authority: Option<&[u8]>,
        credentials: Credentials,
    ) -> Result<Connection, Error> {
        #[expect(
            deprecated,
            reason = "ring lacks post-quantum key exchange, but requests stay on the node or in the mesh"
        )]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let mut tls = TlsConfig::builder()
            .root_certs(RootCerts::new_with_certs(&certificates(authority.unwrap_or_default())))
            .disable_verification(authority.is_none());

        let mut authorization = None;
        match credentials {
            Credentials::None => {}
            Credentials::Token(token) => {
                authorization = Some(format!("Basic {}", STANDARD.encode(format!("server:{}", token.as_str()))));
            }
            Credentials::Certificate { chain, key } => {
                let pair = client_certificate(chain, key, &provider).ok_or_else(|| {
                    let cause = "is damaged, or does not fit its key; 'initctl restart k3s' writes both again";
                    Error::Certificate(format!("this node's certificate for the API at {server} {cause}"))
                })?;
                tls = tls.client_cert(Some(pair));
            }
        }

        // A proxy for image pulls must not get the credentials.
        let config = Agent::config_builder()
            .tls_config(tls.unversioned_rustls_crypto_provider(provider).build())
            .proxy(None)
            .max_redirects(0)
            .http_status_as_error(false)
            .user_agent(concat!("node-agent/", env!("CARGO_PKG_VERSION")));
        Ok(Connection { server, agent: config.build().new_agent(), authorization })
    }

    /// Returns the body of the answer, if that reports a success.
    pub(crate) fn send(&self, request: &Request, until: Instant) -> Result<Vec<u8>, Error> {
        loop {
            let result = self.attempt(request, until);

            // The API answers with HTTP 429 while it is overloaded, or fills its caches after a start. Reads are then
            // retried.
            let is_busy = result.as_ref().is_err_and(|error| error.status() == Some(Status::TooManyRequests));
            if !is_busy || request.method != Method::Get || Instant::now() + RETRY_PAUSE >= until {
                return result;
            }
            sleep(RETRY_PAUSE);
        }
    }

    fn attempt(&self, request: &Request, until: Instant) -> Result<Vec<u8>, Error> {
        let server = self.server;
        let timeout = until.saturating_duration_since(Instant::now());
        let late = || Error::Timeout(format!("the API at {server} has not answered in time"));
        if timeout.is_zero() {
            return Err(late());
        }

        let url = format!("https://{server}{}", request.path);
        let mut builder = match request.method {
            Method::Get => self.agent.get(url).force_send_body(),
            Method::Delete => self.agent.delete(url).force_send_body(),
            Method::Post => self.agent.post(url),
            Method::Put => self.agent.put(url),
            Method::Patch(_) => self.agent.patch(url),
        };
        if let Some(value) = &self.authorization {
            builder = builder.header("Authorization", value);
        }
        let builder =
            builder.content_type(request.method.content_type()).config().timeout_global(Some(timeout)).build();

        let body = request.body.as_ref().map(ToString::to_string).unwrap_or_default();
        let answer = builder.send(body).and_then(|mut response| {
            let body = response.body_mut().with_config().limit(MAX_ANSWER_BYTES).read_to_vec()?;
            Ok((response.status(), body))
        });

        match answer {
            Ok((status, body)) if status.is_success() => Ok(body),
            Ok((status, body)) => Err(Error::of_answer(server, status.as_u16(), &body)),
            Err(ureq::Error::Timeout(_)) => Err(late()),
            Err(ureq::Error::Io(error)) if error.kind() == ErrorKind::TimedOut => Err(late()),
            Err(ureq::Error::Io(error)) => Err(io_error(server, &error)),
            Err(ureq::Error::Rustls(error)) => Err(tls_error(server, &error)),
            Err(ureq::Error::ConnectionFailed) => Err(io_error(server, &ErrorKind::ConnectionRefused.into())),
            Err(error) => Err(Error::Other(format!("unable to ask the API at {server}: {error}"))),
        }
    }

    pub(crate) fn read<T: DeserializeOwned>(&self, request: &Request, until: Instant) -> Result<T, Error> {
        serde_json::from_slice(&self.send(request, until)?).map_err(|error| {
            Error::Other(format!("the answer of the API at {} to {} is not valid: {error}", self.server, request.path))
        })
    }
}

fn certificates(pem: &[u8]) -> Vec<Certificate<'static>> {
    CertificateDer::pem_slice_iter(pem).flatten().map(|der| Certificate::from_der(&der).to_owned()).collect()
}

/// `None` unless the key fits the certificate. They may not fit while k3s renews the two files one after the other, and
/// ureq would then panic.
fn client_certificate(chain: &[u8], key: &[u8], provider: &CryptoProvider) -> Option<ClientCert> {
    let parsed = CertificateDer::pem_slice_iter(chain).flatten().collect();
    CertifiedKey::from_der(parsed, PrivateKeyDer::from_pem_slice(key).ok()?, provider).ok()?;
    Some(ClientCert::new_with_certs(&certificates(chain), PrivateKey::from_pem(key).ok()?))
}

fn io_error(server: SocketAddr, error: &io::Error) -> Error {
    if let Some(error) = error.get_ref().and_then(|inner| inner.downcast_ref()) {
        return tls_error(server, error);
    }
    // The load balancer of an agent accepts a connection, and closes it if it has no server.
    let cause = if error.kind() == ErrorKind::UnexpectedEof {
        "it has closed the connection".to_owned()
    } else {
        reason(error)
    };
    Error::NoConnection(format!("unable to reach the API at {server}: {cause}"))
}

fn tls_error(server: SocketAddr, error: &rustls::Error) -> Error {
    use CertificateError::{BadSignature, ExpiredContext, NotValidForNameContext, NotValidYetContext, UnknownIssuer};

    let cause = match error {
        rustls::Error::InvalidCertificate(ExpiredContext { .. }) => "has expired, or this node's clock is ahead".into(),
        rustls::Error::InvalidCertificate(NotValidYetContext { .. }) => {
            "is not valid yet, or this node's clock is behind".into()
        }
        rustls::Error::InvalidCertificate(UnknownIssuer | BadSignature) => {
            "is not from the CA that this node knows".into()
        }
        rustls::Error::InvalidCertificate(NotValidForNameContext { .. }) => "is not for that address".into(),
        rustls::Error::InvalidCertificate(other) => format!("is not valid: {other}"),
        rustls::Error::AlertReceived(alert) => {
            return Error::Certificate(format!("the API at {server} refuses the handshake of TLS: {alert:?}"));
        }
        other => return Error::Other(format!("unable to speak TLS with the API at {server}: {other}")),
    };
    Error::Certificate(format!("the certificate of the API at {server} {cause}"))
}
