//! Issues the certificates of the server and its clients. Each key is derived from a name, so the nodes need no shared
//! file.

use std::env;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rcgen::{CertificateParams, DnType, Issuer, KeyPair, SanType, date_time_ymd};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use sha2::{Digest, Sha256};

/// Encoded object identifiers.
const COMMON_NAME: &[u8] = &[6, 3, 0x55, 4, 3];
const ORGANIZATION: &[u8] = &[6, 3, 0x55, 4, 10];
/// What precedes the 32 bytes of an Ed25519 key in PKCS #8 (RFC 8410).
const PKCS8_PREFIX: &[u8] = &[0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

fn authority() -> String {
    env::var("API_AUTHORITY").unwrap_or_else(|_| "ca".to_owned())
}

/// The key of `name` as PKCS #8.
fn private_key(name: &str) -> Vec<u8> {
    [PKCS8_PREFIX, &Sha256::digest(name)].concat()
}

fn key_pair(name: &str) -> KeyPair {
    KeyPair::try_from(private_key(name)).expect("a key")
}

fn parameters(name: &str) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name.push(DnType::CommonName, name);
    // A guest may have no clock.
    parameters.not_before = date_time_ymd(1970, 1, 1);
    parameters
}

/// The certificate of `name`. A server's certificate also names its `address`.
fn certificate(name: &str, address: Option<IpAddr>) -> Vec<u8> {
    let issuer = Issuer::new(parameters(&authority()), key_pair(&authority()));
    let mut subject = parameters(name);
    subject.subject_alt_names.extend(address.map(SanType::IpAddress));

    subject.signed_by(&key_pair(name), &issuer).expect("a certificate").der().to_vec()
}

/// The user and the group in a certificate. The subject comes after the issuer, which has no group. So the last
/// occurrence of each attribute is the subject's.
pub fn subject(certificate: &[u8]) -> (String, String) {
    let last = |oid: &[u8]| {
        let oid_at = certificate.windows(oid.len()).rposition(|window| window == oid)?;
        // The value has one byte for its type, one for its length, and then its text.
        let value = &certificate[oid_at + oid.len()..];
        let length = usize::from(value[1]);
        String::from_utf8(value[2..2 + length].to_vec()).ok()
    };
    (last(COMMON_NAME).unwrap_or_default(), last(ORGANIZATION).unwrap_or_default())
}

pub fn kubeconfig(user: &str, port: u16) -> String {
    let data = |label: &str, der: &[u8]| {
        STANDARD.encode(format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", STANDARD.encode(der)))
    };
    format!(
        "current-context: k3s
contexts: [{{name: k3s, context: {{cluster: k3s, user: k3s}}}}]
clusters:
- name: k3s
  cluster:
    server: https://127.0.0.1:{port}
    certificate-authority-data: {}
users:
- name: k3s
  user:
    client-certificate-data: {}
    client-key-data: {}
",
        data("CERTIFICATE", &certificate(&authority(), None)),
        data("CERTIFICATE", &certificate(user, None)),
        data("PRIVATE KEY", &private_key(user))
    )
}

/// The configuration for a connection to `address`. As in k3s, a client needs no certificate.
pub fn server_config(address: IpAddr) -> ServerConfig {
    let (chain, key, client_authority) = match env::var_os("API_TLS_DIR").map(PathBuf::from) {
        Some(directory) => (
            CertificateDer::from_pem_file(directory.join("serving-kube-apiserver.crt")).expect("a certificate"),
            PrivateKeyDer::from_pem_file(directory.join("serving-kube-apiserver.key")).expect("a key"),
            CertificateDer::from_pem_file(directory.join("client-ca.crt")).expect("a CA"),
        ),
        None => (
            certificate("server", Some(address)).into(),
            PrivateKeyDer::Pkcs8(private_key("server").into()),
            certificate(&authority(), None).into(),
        ),
    };
    let mut roots = RootCertStore::empty();
    roots.add(client_authority).expect("a CA");

    #[expect(deprecated, reason = "the programs have only this provider")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider));
    let builder =
        ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().expect("versions");
    let builder = builder.with_client_cert_verifier(verifier.allow_unauthenticated().build().expect("a verifier"));
    builder.with_single_cert(vec![chain], key).expect("a key that fits")
}
