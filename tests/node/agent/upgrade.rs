//! `node-agent upgrade URL` against web servers on the loopback interface.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::{Arc, mpsc};
use std::thread;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clusteros_init::upkeep::upgrade::BootEntry;
use ed25519_dalek::{Signer, SigningKey};
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DnType, IsCa, Issuer, KeyPair, PKCS_ECDSA_P256_SHA256, SanType,
    date_time_ymd,
};
use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use sha2::{Digest, Sha256};

use super::{CommandResult, Node};

/// The Basic credentials `me:s/cret`, as they appear in a request that was converted to lower case.
const AUTHORIZATION: &str = "basic bwu6cy9jcmv0";

fn key() -> SigningKey {
    SigningKey::from_bytes(&[5; 32])
}

/// A machine that runs the version 1, and whose ESP is a directory.
fn machine(name: &str) -> Node {
    let node = Node::new(name);
    let entry = BootEntry { version: "1".parse().unwrap(), tries_left: None };
    // The public key in DER: a fixed header for Ed25519, and the 32 bytes.
    let der = [&b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00"[..], key().verifying_key().as_bytes()].concat();
    let disks = serde_json::json!({"boot": "", "node": "", "esp": node.path("esp"), "config": "", "data": ""});
    node.write("run/appliance/status.json", &serde_json::json!({"disks": disks}).to_string());
    node.write("etc/os-release", "ID=test\nVERSION_ID=1\n");
    node.write("etc/cluster-os/upgrade.pub", &STANDARD.encode(der));
    node.write("esp/loader/entries/clusteros-1.conf", &entry.text());
    node.write("esp/EFI/clusteros/1.efi", "old");
    fs::create_dir_all(node.path("usr/bin")).unwrap();
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_applianced"), node.path("usr/bin/applianced")).unwrap();
    node
}

/// The HTTP response to `request`, which must be in lower case. The path selects how the server behaves.
fn respond(request: &str) -> String {
    let sum: String = Sha256::digest("new").iter().map(|byte| format!("{byte:02x}")).collect();
    let head =
        format!("clusteros upgrade 1\nproduct test {}\nversion 2\nsize 3\nsha256 {sum}\n", std::env::consts::ARCH);
    let file = format!("{head}signature {}\nnew", STANDARD.encode(key().sign(head.as_bytes()).to_bytes()));

    let redirect = |to: &str| (format!("302 Found\r\nLocation: {to}"), 0, "");
    let offset =
        request.split_once("range: bytes=").map(|(_, range)| range.split('-').next().unwrap().parse().unwrap());
    let rest = &file[offset.unwrap_or(0)..];
    let partial = |size| format!("206 Partial\r\nContent-Range: bytes {}-{}/{size}", offset.unwrap(), file.len() - 1);

    let (status, length, body) = match request.split(' ').nth(1).unwrap_or_default() {
        "/private" if !request.contains(AUTHORIZATION) => ("401 Unauthorized".to_owned(), 0, ""),
        "/file" | "/private" => ("200 OK".to_owned(), file.len(), file.as_str()),
        // Announces one byte more than it sends.
        "/cut" => ("200 OK".to_owned(), file.len() + 1, file.as_str()),
        // These three break off after 20 bytes, and differ in how they answer the request for the rest.
        "/pieces" | "/no-ranges" | "/replaced" if offset.is_none() => ("200 OK".to_owned(), file.len(), &file[..20]),
        "/pieces" => (partial(file.len()), rest.len(), &rest[..rest.len().min(20)]),
        "/no-ranges" => ("200 OK".to_owned(), file.len(), file.as_str()),
        "/replaced" => (partial(file.len() + 1), rest.len(), rest),
        "/huge" => ("200 OK".to_owned(), 1 << 30, ""),
        "/loop" => redirect("/loop"),
        path => match path.strip_prefix("/to?") {
            Some(target) => redirect(target),
            None => ("404 Not Found".to_owned(), 0, ""),
        },
    };
    format!("HTTP/1.1 {status}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}")
}

fn answer(mut stream: impl Read + Write) {
    let lines = BufReader::new(&mut stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
    let request = lines.collect::<Vec<_>>().join("\n").to_lowercase();
    if stream.write_all(respond(&request).as_bytes()).is_ok() {
        drop(stream.flush());
    }
}

/// Starts a web server, and returns its port.
fn serve(tls: Option<ServerConfig>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let tls = tls.map(Arc::new);
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            match &tls {
                Some(tls) => answer(StreamOwned::new(ServerConnection::new(Arc::clone(tls)).unwrap(), stream)),
                None => answer(stream),
            }
        }
    });
    port
}

/// Starts a proxy that serves every request from this host, whatever host it names. Returns the proxy's URL, and a
/// channel with the method of each request.
fn proxy() -> (String, mpsc::Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (sender, methods) = mpsc::channel();
    let url = format!("http://me:s%2Fcret@{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let lines = BufReader::new(&client).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
            let request = lines.collect::<Vec<_>>().join("\n").to_lowercase();
            let words: Vec<&str> = request.split(' ').collect();
            sender.send(words[0].to_owned()).unwrap();
            if !request.contains(&format!("proxy-authorization: {AUTHORIZATION}")) {
                client.write_all(b"HTTP/1.1 407 Who\r\nContent-Length: 0\r\n\r\n").unwrap();
            } else if let Some((_, rest)) = request.split_once("get http://") {
                client.write_all(respond(&format!("get /{}", rest.split_once('/').unwrap().1)).as_bytes()).unwrap();
            } else {
                // CONNECT: relays between the client and the local port.
                let port: u16 = words[1].rsplit(':').next().unwrap().parse().unwrap();
                let server = TcpStream::connect(("127.0.0.1", port)).unwrap();
                client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
                for (mut from, mut to) in [(client.try_clone().unwrap(), server.try_clone().unwrap()), (server, client)]
                {
                    thread::spawn(move || std::io::copy(&mut from, &mut to));
                }
            }
        }
    });
    (url, methods)
}

/// Checks that the upgrade fails with `cause`, and prints no part of the password `s/cret`. Returns its stderr.
#[track_caller]
fn assert_refused(node: &Node, url: &str, cause: &str) -> String {
    let CommandResult { code, out, err } = node.run(&["upgrade", url], &[]);
    assert_eq!(code, Some(1), "{url}: {err}");
    assert!(err.contains(cause), "{url}: {err}");
    assert!(!(out + &err).contains("cret"), "{url}: {err}");
    err
}

#[track_caller]
fn assert_installed(node: &Node, url: &str, variables: &[(&str, &str)]) -> String {
    let CommandResult { code, out, err } = node.run(&["upgrade", url], variables);
    assert_eq!(code, Some(0), "{url}: {err}");
    assert!(out.starts_with("2 is installed: "), "{url}: {err}");
    assert!(out.ends_with("back to 1.\n"), "{url}: {err}");
    assert_eq!(node.text("esp/EFI/clusteros/2.efi"), "new");
    err
}

#[test]
fn a_download_shows_its_progress_and_never_its_password() {
    let node = machine("http");
    let port = serve(None);
    let url = |path: &str| format!("http://me:s%2Fcret@127.0.0.1:{port}{path}");

    let err = assert_refused(&node, &url("/none"), "HTTP 404");
    assert!(err.contains(&format!("unable to upgrade to http://me@127.0.0.1:{port}/none: ")), "{err}");
    for (url, cause) in [
        (url("/private").replace("%2F", "e"), "refuses access (HTTP 401)"),
        (url("/private").replace("%2F", "/"), "write / as %2F"),
        (url("/file").replace("http", "ftp"), "neither http nor https"),
        (url("/file").replace("//", "/"), "no such file"),
        (url("/a b?secret"), "write a space as %20"),
        (url("/cut"), "closed the connection early"),
        (url("/huge"), "larger than 512 MiB"),
        (url("/loop"), "redirects lead to no file"),
        // Another host does not get the password.
        (url(&format!("/to?http://localhost:{port}/private")), "HTTP 401"),
    ] {
        assert_refused(&node, &url, cause);
    }

    let stages = ["downloading", "verifying", "writing", "reading back"];
    let progress: String = stages.map(|stage| format!("node-agent: info: {stage}: 0 of 1 MB\n")).concat();
    let err = assert_installed(&node, &url("/to?/private"), &[]);
    assert_eq!(err.split_inclusive('\n').filter(|line| line.contains(": 0 of")).collect::<String>(), progress);

    let state = fs::read_dir(node.path("var/lib/cluster-os")).unwrap().map(|file| file.unwrap().file_name());
    assert_eq!(state.collect::<Vec<_>>(), ["trial.json"]);

    fs::remove_file(node.path("usr/bin/applianced")).unwrap();
    assert_refused(&node, &url("/file"), "this node is not a disk appliance");
}

#[test]
fn the_owner_chooses_the_keys_and_signs_with_ssh_keygen() {
    if Command::new("ssh-keygen").arg("-?").output().is_err() {
        return kit::skip::skip("the_owner_chooses_the_keys", "ssh-keygen is not installed");
    }

    let node = machine("owner");
    let shell =
        |line: &str| assert!(Command::new("sh").args(["-ec", line]).current_dir(&node.0).status().unwrap().success());
    let release = respond("get /file").split_once("\r\n\r\n").unwrap().1.to_owned();
    node.write("release", &release);
    node.write("unsigned", &format!("{}signature none\nnew", release.split_once("signature").unwrap().0));
    shell(
        "for key in own other; do
            ssh-keygen -q -t ed25519 -N '' -f $key
            for file in release unsigned; do
                ssh-keygen -q -Y sign -n clusteros-upgrade -f $key <$file | cat $file - >$file.$key
            done
        done
        sed 's/^version 2/version 3/' unsigned.own >changed",
    );
    let path = |name: &str| node.path(name).to_string_lossy().into_owned();

    // In this test, the root directory also serves as the partition `config`.
    let own = node.text("own.pub");
    assert_refused(&node, &path("unsigned.own"), "its key is not in upgrade.pub");
    node.write("upgrade.pub", &own);
    for file in ["release", "release.other", "unsigned.own"] {
        assert_installed(&node, &path(file), &[]);
    }

    node.write("upgrade.pub", &format!("\u{feff}only\r\n{own}"));
    assert_installed(&node, &path("release.own"), &[]);

    for (file, cause) in [
        ("release", "its signature is not of this system's key"),
        ("unsigned", "it is not signed"),
        ("release.other", "its key is not in upgrade.pub"),
        ("changed", "is for another file"),
    ] {
        assert_refused(&node, &path(file), cause);
    }

    for (keys, cause) in [("only", "'only' and no key"), (&format!("onyl\n{own}"), "line 1 is no public")] {
        node.write("upgrade.pub", keys);
        assert_refused(&node, &path("release"), cause);
    }

    shell("mv upgrade.pub upgrade.pub.txt");
    assert_refused(&node, &path("release"), "has upgrade.pub.txt, and no upgrade.pub");

    // A login key counts only while the machine has no other key.
    shell("rm upgrade.pub.txt");
    node.write(super::YAML, &format!("login:\n  ssh_authorized_keys: {own}"));
    assert_refused(&node, &path("unsigned.own"), "its key is not in upgrade.pub");
    shell("rm etc/cluster-os/upgrade.pub");
    assert_installed(&node, &path("unsigned.own"), &[]);
    assert_refused(&node, &path("unsigned.other"), "its key is not in upgrade.pub");
    for (keys, cause) in [(node.text("other.pub"), "not in upgrade.pub"), (String::new(), "has no key for upgrades")] {
        node.write("upgrade.pub", &keys);
        assert_refused(&node, &path("unsigned.own"), cause);
    }
}

#[test]
fn the_arguments_of_a_download_have_no_password() {
    let node = machine("arguments");
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();

    let mut command = Command::new(env!("CARGO_BIN_EXE_node-agent"));
    command.arg("--root").arg(&node.0).args(["upgrade", &format!("http://me:secret@{address}/file")]);
    let mut child = command.env_clear().stderr(Stdio::null()).spawn().unwrap();

    let (sender, accepted) = mpsc::channel();
    thread::spawn(move || sender.send(listener.accept()));
    let connection = accepted.recv_timeout(kit::EVENTUALLY).expect("a request");
    let arguments = fs::read_to_string(format!("/proc/{}/cmdline", child.id())).unwrap();
    drop(connection);
    child.wait().unwrap();

    assert!(arguments.ends_with(&format!("\0upgrade\0http://me@{address}/file\0")), "{arguments}");
}

fn new_tls_key() -> KeyPair {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap()
}

fn certificate_parameters(name: &str) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters
}

/// The certificate as PEM, in lines of 64 characters.
fn pem(certificate: &Certificate) -> String {
    let lines: String = certificate.der().chunks(48).map(|bytes| STANDARD.encode(bytes) + "\n").collect();
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}

/// Starts an HTTPS server, and returns its URL with the credentials.
fn serve_https(certificate: &Certificate, key: &KeyPair) -> String {
    #[expect(deprecated, reason = "the program has only this provider")]
    let builder = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let config = builder.with_single_cert(vec![certificate.der().clone()], key).unwrap();

    format!("https://me:s%2Fcret@127.0.0.1:{}", serve(Some(config)))
}

#[test]
fn https_checks_the_certificate_and_names_what_is_wrong_with_it() {
    let node = machine("https");
    let ca_key = new_tls_key();
    let mut ca_parameters = certificate_parameters("ca");
    ca_parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = ca_parameters.self_signed(&ca_key).unwrap();
    node.write("ca.pem", &pem(&ca));

    // Starts a server whose certificate is valid between these two years, and returns its URL.
    let server_valid_in = |from: i32, until: i32| {
        let mut parameters = certificate_parameters("web");
        parameters.subject_alt_names.push(SanType::IpAddress(Ipv4Addr::LOCALHOST.into()));
        parameters.not_before = date_time_ymd(from, 6, 1);
        parameters.not_after = date_time_ymd(until, 6, 1);

        let key = new_tls_key();
        let issuer = Issuer::from_params(&ca_parameters, &ca_key);
        serve_https(&parameters.signed_by(&key, &issuer).unwrap(), &key)
    };

    let good = server_valid_in(2000, 2999);
    assert_refused(
        &node,
        &good,
        "does not know its CA; copy the CA's certificate to /var/lib/cluster-os/upgrade-ca.pem",
    );
    assert_refused(&node, &serve_https(&ca, &ca_key), "the server's certificate is self-signed");
    assert_installed(&node, &format!("{good}/private"), &[("SSL_CERT_FILE", node.path("ca.pem").to_str().unwrap())]);

    node.write("etc/ssl/certs/ca-certificates.crt", &node.text("ca.pem"));
    assert_installed(&node, &format!("{good}/private"), &[]);
    fs::remove_file(node.path("etc/ssl/certs/ca-certificates.crt")).unwrap();
    node.write("var/lib/cluster-os/upgrade-ca.pem", "no certificate");
    assert_refused(&node, &good, "upgrade-ca.pem: it has no certificate");

    node.write("var/lib/cluster-os/upgrade-ca.pem", &node.text("ca.pem"));
    assert_installed(&node, &format!("{good}/to?/private"), &[]);

    // Each redirect gets the proxy of its own scheme.
    let (proxy, methods) = proxy();
    let redirected = format!("http://127.0.0.1:{}/to?{}/file", serve(None), good.replace("me:s%2Fcret@", ""));
    for (variable, expected) in [("https_proxy", "connect"), ("http_proxy", "get"), ("ALL_PROXY", "get connect")] {
        assert_installed(&node, &redirected, &[(variable, &proxy)]);
        assert_eq!(methods.try_iter().collect::<Vec<_>>().join(" "), expected);
    }

    for (url, cause) in [
        (good.replace("127.0.0.1", "localhost"), "not valid for name \"localhost\""),
        (server_valid_in(2998, 2999), "is valid only from 2998-"),
        (server_valid_in(2000, 2001), "expired at 2001-"),
        (format!("{good}/to?http://127.0.0.1:{}/file", serve(None)), "redirects from https to http"),
    ] {
        assert_refused(&node, &url, cause);
    }

    node.write(super::YAML, &format!("network: {{proxy: '{}'}}", proxy.replace("%2F", "e")));
    assert_refused(&node, &good, "another user or password");
}

#[test]
fn an_interrupted_download_resumes() {
    let node = machine("resume");
    let port = serve(None);
    for path in ["pieces", "to?/pieces", "no-ranges"] {
        assert_installed(&node, &format!("http://127.0.0.1:{port}/{path}"), &[]);
    }
    assert_refused(&node, &format!("http://127.0.0.1:{port}/replaced"), "has changed meanwhile");
}

#[test]
fn node_yaml_names_a_proxy() {
    let node = machine("proxy");
    let port = serve(None);
    let (proxy, methods) = proxy();
    node.write(super::YAML, &format!("network: {{proxy: '{proxy}', no_proxy: [127.0.0.0/8]}}"));
    // The columns: the host in the URL, and the number of requests that reach the proxy.
    for (host, requests) in [("localhost", 2), ("127.0.0.1", 0)] {
        assert_installed(&node, &format!("http://{host}:{port}/to?/file"), &[]);
        assert_eq!(methods.try_iter().count(), requests);
    }
    node.write(super::YAML, &format!("network: {{proxy: '{}'}}", proxy.replace("%2F", "e")));
    assert_refused(&node, &format!("http://127.0.0.1:{port}/file"), "HTTP 407");
}

#[test]
fn the_status_warns_of_an_old_image() {
    let node = machine("age");
    for (date, is_old) in [("20000101", true), ("99990101", false)] {
        node.write("etc/os-release", &format!("ID=test\nVERSION_ID=0.1.0-{date}.000000\n"));
        let CommandResult { out, err, .. } = node.run(&["status"], &[]);
        assert_eq!((out + &err).contains(" days old"), is_old);
    }
}
