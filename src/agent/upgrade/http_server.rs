//! An HTTP server for one file, from which the other nodes download an upgrade during a rollout. It is bound to the
//! mesh interface, so only members reach it, and it ends with the command.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use log::warn;
use nix::sys::socket::{setsockopt, sockopt::BindToDevice};

use crate::logging::reason;

/// Timeout for each read from and write to a client.
const IO_TIMEOUT: Duration = Duration::from_secs(30);
/// Size limit of a request.
const MAX_REQUEST_BYTES: u64 = 8192;

/// Serves `file` at the mesh address `own` of this node, until the program ends. Returns the URL.
pub(super) fn serve(file: File, own: Ipv4Addr, interface: &str) -> io::Result<String> {
    let listener = TcpListener::bind((own, 0))?;
    // Binding the address is not enough: the kernel also accepts packets for it on other interfaces.
    setsockopt(&listener, BindToDevice, &OsString::from(interface))?;
    let url = format!("http://{}/clusteros.upgrade", listener.local_addr()?);
    thread::Builder::new().name("web".to_owned()).spawn(move || {
        // Clients are served in turn, because only one node at a time downloads the file.
        for client in listener.incoming() {
            if let Err(error) = client.and_then(|client| answer(&client, &file)) {
                warn!("unable to send the upgrade to a node: {}; that node says what follows", reason(&error));
            }
        }
    })?;
    Ok(url)
}

/// Sends the file, whatever the request is.
fn answer(mut client: &TcpStream, mut file: &File) -> io::Result<()> {
    client.set_read_timeout(Some(IO_TIMEOUT))?;
    client.set_write_timeout(Some(IO_TIMEOUT))?;
    let mut request = BufReader::new(client.take(MAX_REQUEST_BYTES)).lines();
    while request.next().transpose()?.is_some_and(|line| !line.is_empty()) {}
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
        let path = std::env::temp_dir().join(format!("clusteros-init-web-{}", std::process::id()));
        fs::write(&path, [7; 100_000]).unwrap();
        let url = serve(File::open(&path).unwrap(), Ipv4Addr::LOCALHOST, "lo").unwrap();
        fs::remove_file(&path).unwrap();
        let address = url.strip_prefix("http://").and_then(|url| url.strip_suffix("/clusteros.upgrade")).unwrap();
        for _ in 0..2 {
            let mut client = TcpStream::connect(address).unwrap();
            client.write_all(b"GET /clusteros.upgrade HTTP/1.1\r\nHost: node1\r\n\r\n").unwrap();
            let mut answer = Vec::new();
            client.read_to_end(&mut answer).unwrap();
            let end = answer.windows(4).position(|part| part == b"\r\n\r\n").unwrap() + 4;
            assert!(answer.starts_with(b"HTTP/1.0 200 ") && answer[end..] == [7; 100_000]);
        }
    }
}
