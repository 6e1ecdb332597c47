//! Issues the certificates of the server and its clients. Each key follows from a name, so nodes need to share no file.

use std::env;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ed25519_dalek::{Signer, SigningKey};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use sha2::{Digest, Sha256};

const SEQUENCE: u8 = 0x30;
/// Encoded object identifiers.
const ED25519: &[u8] = &[6, 3, 0x2b, 0x65, 0x70];
const COMMON_NAME: &[u8] = &[6, 3, 0x55, 4, 3];
const ORGANIZATION: &[u8] = &[6, 3, 0x55, 4, 10];
const ALTERNATIVE_NAME: &[u8] = &[6, 3, 0x55, 0x1d, 0x11];

/// A value of DER.
fn der(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let length = match u16::try_from(content.len()).expect("a small value").to_be_bytes() {
        [0, low @ ..0x80] => vec![low],
        [0, low] => vec![0x81, low],
        [high, low] => vec![0x82, high, low],
    };
    [&[tag][..], &length, &content].concat()
}

fn authority() -> String {
    env::var("API_AUTHORITY").unwrap_or_else(|_| "ca".to_owned())
}

fn key(name: &str) -> SigningKey {
    SigningKey::from_bytes(&Sha256::digest(name).into())
}

/// The key of `name` as PKCS #8.
fn private_key(name: &str) -> Vec<u8> {
    der(SEQUENCE, &[&[2, 1, 0], &der(SEQUENCE, &[ED25519]), &der(4, &[&der(4, &[key(name).as_bytes()])])])
}

/// The certificate of `name`, which a server has for its `address`.
fn certificate(name: &str, address: Option<IpAddr>) -> Vec<u8> {
    let algorithm = der(SEQUENCE, &[ED25519]);
    let distinguished = |name: &str| {
        let attribute = der(SEQUENCE, &[COMMON_NAME, &der(0x0c, &[name.as_bytes()])]);
        der(SEQUENCE, &[&der(0x31, &[&attribute])])
    };
    let validity = der(SEQUENCE, &[&der(0x17, &[b"700101000000Z"]), &der(0x18, &[b"99991231235959Z"])]);
    let public_key = der(SEQUENCE, &[&algorithm, &der(3, &[&[0], key(name).verifying_key().as_bytes()])]);
    let extensions = address.map(|address| {
        let octets = match address {
            IpAddr::V4(address) => address.octets().to_vec(),
            IpAddr::V6(address) => address.octets().to_vec(),
        };
        let names = der(4, &[&der(SEQUENCE, &[&der(0x87, &[&octets])])]);
        der(0xa3, &[&der(SEQUENCE, &[&der(SEQUENCE, &[ALTERNATIVE_NAME, &names])])])
    });

    let version_and_serial = [0xa0, 3, 2, 1, 2, 2, 1, 1];
    let [issuer, subject] = [&authority(), name].map(distinguished);
    let extensions = extensions.unwrap_or_default();
    let signed =
        der(SEQUENCE, &[&version_and_serial, &algorithm, &issuer, &validity, &subject, &public_key, &extensions]);
    let signature = der(3, &[&[0], &key(&authority()).sign(&signed).to_bytes()]);
    der(SEQUENCE, &[&signed, &algorithm, &signature])
}

/// The user and the group in a certificate. Its subject follows its issuer, which has no group.
pub fn subject(certificate: &[u8]) -> (String, String) {
    let last = |oid: &[u8]| {
        let value = &certificate[certificate.windows(oid.len()).rposition(|it| it == oid)? + oid.len()..];
        String::from_utf8(value[2..][..value[1].into()].to_vec()).ok()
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
