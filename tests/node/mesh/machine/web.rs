//! The owner's web servers: the receiver of alerts and heartbeats, and the channel.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fs, thread};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use kit::network::Namespace;
use kit::within;

/// The limit for an alert to arrive. It is shorter than the default of `alerts.after`, so a test fails if its own
/// setting is ignored.
pub const ALERT_TIMEOUT: Duration = Duration::from_secs(180);

/// Answers each request with the status and the body that `answer` makes of its head and its body. Returns the port.
#[track_caller]
fn listen(namespace: &Namespace, port: u16, answer: impl Fn(String, String) -> (u16, Vec<u8>) + Send + 'static) -> u16 {
    let exchange = move |mut client: TcpStream| -> io::Result<()> {
        // A machine may lose power during its request, and must not block the next client.
        client.set_read_timeout(Some(Duration::from_secs(10)))?;
        let mut reader = BufReader::new(&client);
        let mut head = String::new();
        let mut body = String::new();
        // The head ends with an empty line.
        while reader.read_line(&mut head)? > 0 && !head.ends_with("\r\n\r\n") {}
        let length = head.lines().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
        reader.take(length.unwrap_or(0)).read_to_string(&mut body)?;

        let (status, reply) = answer(head, body);
        let fields = format!("Connection: close\r\nRetry-After: 7\r\nLocation: /\r\nContent-Length: {}", reply.len());
        client.write_all(&[format!("HTTP/1.1 {status} X\r\n{fields}\r\n\r\n").into_bytes(), reply].concat())
    };

    let listener = namespace.bind(|| TcpListener::bind(("0.0.0.0", port)));
    let port = listener.local_addr().expect("a port").port();
    thread::spawn(move || listener.incoming().flatten().for_each(|client| drop(exchange(client))));
    port
}

fn request_path(head: &str) -> &str {
    head.split(' ').nth(1).unwrap_or_default()
}

/// Serves `directory` as the channel `http://me:secret@HOST:8080/c`, without ranges, and only with the password.
#[track_caller]
pub fn serve(namespace: &Namespace, directory: PathBuf) {
    listen(namespace, 8080, move |head, _| {
        if !head.contains(&STANDARD.encode("me:secret")) {
            return (404, Vec::new());
        }

        let Some(name) = request_path(&head).strip_prefix("/c/") else { return (404, Vec::new()) };
        match fs::read(directory.join(name)) {
            Ok(body) => (200, body),
            Err(_) => (404, Vec::new()),
        }
    });
}

/// A web server that records the head and the body of each request.
pub struct Receiver {
    pub port: u16,
    requests: Arc<Mutex<Vec<(String, String)>>>,
}

impl Receiver {
    /// Starts the server. If a path ends in a number, that number is the status of the answer. `/unknown` gets the
    /// answer of healthchecks.io for an unknown check.
    #[track_caller]
    pub fn start(namespace: &Namespace) -> Receiver {
        let requests = Arc::new(Mutex::new(Vec::new()));
        let recorded = requests.clone();
        let port = listen(namespace, 0, move |head, body| {
            let last_segment = request_path(&head).rsplit('/').next().unwrap_or_default();
            let status = last_segment.parse().unwrap_or(200);
            let answer = if head.contains("/unknown ") { "OK (not found)" } else { "OK" };
            recorded.lock().expect("the requests").push((head, body));
            (status, answer.into())
        });
        Receiver { port, requests }
    }

    /// The number of heartbeats so far.
    pub fn heartbeats(&self) -> usize {
        self.requests().iter().filter(|(head, _)| head.starts_with("GET ")).count()
    }

    /// The head and the body of each request so far.
    pub fn requests(&self) -> Vec<(String, String)> {
        self.requests.lock().expect("the requests").clone()
    }

    /// The posts that contain `text`.
    pub fn posts(&self, text: &str) -> Vec<String> {
        self.requests().into_iter().map(|(_, body)| body).filter(|body| body.contains(text)).collect()
    }

    /// Waits for the first post that contains `text`.
    #[track_caller]
    pub fn await_post(&self, text: &str) -> String {
        assert!(within(ALERT_TIMEOUT, || !self.posts(text).is_empty()), "no {text:?} in {:?}", self.posts("sent by"));
        self.posts(text).remove(0)
    }
}
