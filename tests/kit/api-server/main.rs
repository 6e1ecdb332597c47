//! A small HTTPS server on port 6443, with which the fake k3s and the bed's stand-in answer `node-agent`.
//!
//! ```text
//! api-server PROGRAM [ARGUMENT...]                 runs `PROGRAM ARGUMENT... METHOD TARGET` for each request
//! api-server as-k3s WORDS [PROGRAM [ARGUMENT...]]  does that as the process of `k3s WORDS`; see k3s_process.rs
//! api-server kubeconfig USER                       prints a kubeconfig that the server accepts
//! api-server get ADDRESS:PORT/PATH                 prints the answer of another such server
//! ```
//!
//! The program gets the body on stdin, and `CLIENT_USER`, `CLIENT_GROUP`, `AUTHORIZATION` and `CONTENT_TYPE`. What it
//! prints is the body, or the whole response if it begins with `HTTP/`. If it prints nothing, a Node is Ready and a list
//! is empty. If it fails, the status is 503; with the exit code 99 no answer ever comes. The server also speaks plain
//! HTTP, for busybox's `wget`.
//!
//! - `API_AUTHORITY`: the name of the CA. With another name it is another cluster.
//! - `API_TLS_DIR`: takes the certificates from the directory in which a k3s server has them.
//! - `API_REAL_PORT`: passes each client that offers ALPN on to this local port. All but `node-agent` offer it.

#![expect(clippy::print_stdout, reason = "a program for the tests")]

mod certificates;
mod k3s_process;
mod preflight;

use std::env;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::{Command, Stdio, exit};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use rustls::server::Acceptor;
use rustls::{ServerConnection, StreamOwned};

const PORT: u16 = 6443;
const TLS_HANDSHAKE: u8 = 0x16;
const EXIT_NO_ANSWER: i32 = 99;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

fn main() {
    let arguments = Vec::from_iter(env::args().skip(1));
    match &arguments[..] {
        [] => panic!("the head of tests/kit/api-server/main.rs has the usage"),
        [verb, user] if verb == "kubeconfig" => print!("{}", certificates::kubeconfig(user, PORT)),
        [verb, words, responder @ ..] if verb == "as-k3s" => k3s_process::run(words, responder),
        [verb, parent] if verb == "as-containerd" => k3s_process::run_as_containerd(parent),
        [verb, url] if verb == "get" => match get(url) {
            Ok(body) => print!("{body}"),
            Err(error) => {
                eprintln!("unable to get {url}: {error}");
                exit(1);
            }
        },
        program => serve(&listen(), program),
    }
}

/// Sends a GET request, and returns the body. This exists because the Debian image of a node has no HTTP client.
fn get(url: &str) -> io::Result<String> {
    let (address, path) = url.split_once('/').ok_or(io::ErrorKind::InvalidInput)?;
    let mut stream = TcpStream::connect_timeout(&address.parse().map_err(io::Error::other)?, CONNECT_TIMEOUT)?;
    stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
    stream.write_all(format!("GET /{path} HTTP/1.1\r\n\r\n").as_bytes())?;

    let response = io::read_to_string(stream)?;
    match response.split_once("\r\n\r\n") {
        Some((head, body)) if head.starts_with("HTTP/1.1 200 ") => Ok(body.to_owned()),
        _ => Err(io::Error::other(response)),
    }
}

fn listen() -> TcpListener {
    let addresses: [SocketAddr; 2] = [(Ipv6Addr::UNSPECIFIED, PORT).into(), (Ipv4Addr::UNSPECIFIED, PORT).into()];
    TcpListener::bind(&addresses[..]).expect("the port of the API")
}

fn serve(listener: &TcpListener, program: &[String]) {
    thread::scope(|scope| {
        for stream in listener.incoming().flatten() {
            // A client may go away at any time.
            scope.spawn(move || drop(serve_connection(stream, program)));
        }
    });
}

/// Answers one request, in plain HTTP or in TLS.
fn serve_connection(mut stream: TcpStream, program: &[String]) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut header = [0; 5];
    stream.read_exact(&mut header)?;
    if header[0] != TLS_HANDSHAKE {
        let response = respond(header.chain(&stream), program, &[])?;
        return stream.write_all(&response);
    }

    // Bytes 3 and 4 of the record header are the length of the ClientHello.
    let hello_length = u16::from_be_bytes([header[3], header[4]]);
    let mut hello = header.to_vec();
    (&stream).take(hello_length.into()).read_to_end(&mut hello)?;
    let mut acceptor = Acceptor::default();
    acceptor.read_tls(&mut &hello[..])?;
    let accepted = acceptor.accept().ok().flatten().ok_or(io::ErrorKind::InvalidData)?;
    if let Ok(port) = env::var("API_REAL_PORT")
        && accepted.client_hello().alpn().is_some()
    {
        return pass_on(&stream, &hello, port.parse().expect("a port"));
    }

    let config = Arc::new(certificates::server_config(stream.local_addr()?.ip().to_canonical()));
    let mut tls: ServerConnection = accepted.into_connection(config).map_err(|(error, _)| io::Error::other(error))?;
    while tls.is_handshaking() {
        tls.complete_io(&mut stream)?;
    }

    let client = match tls.peer_certificates() {
        Some([leaf, ..]) => leaf.to_vec(),
        _ => Vec::new(),
    };
    let mut stream = StreamOwned::new(tls, stream);
    let response = respond(&mut stream, program, &client)?;
    stream.write_all(&response)?;
    stream.conn.send_close_notify();
    stream.flush()
}

/// Proxies the connection to the real API server on `port`. `hello` has the bytes that were already read.
fn pass_on(client: &TcpStream, hello: &[u8], port: u16) -> io::Result<()> {
    let mut server = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    server.set_nodelay(true)?;
    server.write_all(hello)?;

    let copy = |mut from: &TcpStream, mut to: &TcpStream| {
        drop(io::copy(&mut from, &mut to));
        drop(to.shutdown(Shutdown::Both));
    };
    thread::scope(|scope| {
        scope.spawn(|| copy(client, &server));
        copy(&server, client);
    });
    Ok(())
}

/// Reads one request, and returns the response. `client` is the client's certificate, or empty.
fn respond(stream: impl Read, program: &[String], client: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = BufReader::new(stream);
    let head = Vec::from_iter((&mut stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty()));
    let header = |name: &str| {
        let mut all = head.iter().filter_map(|line| line.split_once(": "));
        all.find(|(key, _)| key.eq_ignore_ascii_case(name)).map_or("", |(_, value)| value)
    };
    let request_line = head.first().map_or("", String::as_str);
    let words = Vec::from_iter(request_line.split(' '));
    let [method, target, _] = words[..] else { return Err(io::ErrorKind::InvalidData.into()) };

    let (user, group) = certificates::subject(client);
    let mut command = Command::new(&program[0]);
    command.args(&program[1..]).args([method, target]).stdin(Stdio::piped()).stdout(Stdio::piped());
    command.env("CLIENT_USER", user).env("CLIENT_GROUP", group);
    command.env("AUTHORIZATION", header("authorization")).env("CONTENT_TYPE", header("content-type"));
    let mut body = Vec::new();
    stream.take(header("content-length").parse().unwrap_or(0)).read_to_end(&mut body)?;

    let child = command.spawn()?;
    // The program need not read the body, so a failed write is ignored.
    if let Some(mut stdin) = child.stdin.as_ref() {
        drop(stdin.write_all(&body));
    }
    let output = child.wait_with_output()?;

    let (status, body) = match output.status.code() {
        Some(EXIT_NO_ANSWER) => loop {
            thread::park();
        },
        Some(0) if output.stdout.starts_with(b"HTTP/") => return Ok(output.stdout),
        Some(0) if output.stdout.is_empty() => ("200 OK", default_answer(target).into_bytes()),
        Some(0) => ("200 OK", output.stdout),
        _ => ("503 Service Unavailable", output.stdout),
    };
    let head = format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n", body.len());
    Ok([head.into_bytes(), body].concat())
}

fn default_answer(target: &str) -> String {
    let ready = r#"{"conditions": [{"type": "Ready", "status": "True"}]}"#;
    match target.strip_prefix("/api/v1/nodes/") {
        Some(name) => format!(r#"{{"metadata": {{"name": "{name}"}}, "status": {ready}}}"#),
        None => r#"{"items": []}"#.to_owned(),
    }
}
