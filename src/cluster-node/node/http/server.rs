//! An HTTP server from which other nodes download a file: an upgrade during a rollout, or k3s. It is bound to the mesh
//! interface, so no stranger reaches it, and it ends with the program.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use log::warn;
use nix::sys::socket::{setsockopt, sockopt::BindToDevice};

use base::logging::reason;

/// Timeout for each read from and write to a client.
const IO_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_REQUEST_BYTES: u64 = 8192;

/// Serves `file` at the mesh address `own` of this node, until the program ends. Returns the URL.
pub fn serve(file: File, own: Ipv4Addr, interface: &str) -> io::Result<String> {
    let address = listen((own, 0).into(), interface, move |_, _| file.try_clone().ok())?;
    Ok(format!("http://{address}/clusteros.upgrade"))
}

/// Serves the files that `find` returns for the path of a request and the address of its client. Returns the address
/// with its port.
pub fn listen(
    address: SocketAddr,
    interface: &str,
    find: impl Fn(&str, IpAddr) -> Option<File> + Send + 'static,
) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind(address)?;
    // Binding the address is not enough: the kernel also accepts packets for it on other interfaces.
    setsockopt(&listener, BindToDevice, &OsString::from(interface))?;
    let address = listener.local_addr()?;

    thread::Builder::new().name("web".to_owned()).spawn(move || {
        // Clients are served in turn: a rollout has one at a time, and a node that waits for k3s asks another peer.
        for client in listener.incoming() {
            if let Err(error) = client.and_then(|client| answer(&client, &find)) {
                warn!("unable to send a file to a node: {}; that node says what follows", reason(&error));
            }
        }
    })?;
    Ok(address)
}

fn answer(mut client: &TcpStream, find: impl Fn(&str, IpAddr) -> Option<File>) -> io::Result<()> {
    client.set_read_timeout(Some(IO_TIMEOUT))?;
    client.set_write_timeout(Some(IO_TIMEOUT))?;

    let mut request = BufReader::new(client.take(MAX_REQUEST_BYTES)).lines();
    let first = request.next().transpose()?.unwrap_or_default();
    // Skips the headers.
    for header in request {
        if header?.is_empty() {
            break;
        }
    }

    let path = first.split(' ').nth(1).unwrap_or_default();
    let Some(mut file) = find(path, client.peer_addr()?.ip()) else {
        return client.write_all(b"HTTP/1.0 404 Not Found\r\nContent-Length: 0\r\n\r\n");
    };

    let size = file.metadata()?.len();
    write!(client, "HTTP/1.0 200 OK\r\nContent-Type: application/octet-stream\r\nContent-Length: {size}\r\n\r\n")?;
    file.rewind()?;
    io::copy(&mut file, &mut client).map(drop)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::io::{Read, Write};
    use std::net::{Ipv4Addr, TcpStream};

    use super::serve;

    #[test]
    fn each_client_gets_the_whole_file() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("file");
        fs::write(&path, [7; 100_000]).unwrap();
        let url = serve(File::open(&path).unwrap(), Ipv4Addr::LOCALHOST, "lo").unwrap();
        fs::remove_file(&path).unwrap();
        let address = url.strip_circumfix("http://", "/clusteros.upgrade").unwrap();

        for _ in 0..2 {
            let mut client = TcpStream::connect(address).unwrap();
            client.write_all(b"GET /clusteros.upgrade HTTP/1.1\r\nHost: node1\r\n\r\n").unwrap();
            let mut answer = Vec::new();
            client.read_to_end(&mut answer).unwrap();

            let end = answer.windows(4).position(|part| part == b"\r\n\r\n").unwrap() + 4;
            let (head, body) = answer.split_at(end);
            assert!(head.starts_with(b"HTTP/1.0 200 "), "{}", String::from_utf8_lossy(head));
            assert!(body == [7; 100_000], "a body of {} bytes differs from the file", body.len());
        }
    }
}
