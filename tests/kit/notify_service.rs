//! A service that uses sd_notify: the node starts this test program with `SPEAK` in its environment.

use std::io::{IoSlice, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg, setsockopt, sockopt};

/// The value of `exec` for a unit that runs the service.
pub fn exec() -> String {
    exec_of(&std::env::current_exe().expect("our own path"))
}

/// Like [`exec`], for a copy of this program.
pub fn exec_of(copy: &std::path::Path) -> String {
    format!("[{:?}, \"--exact\", \"notify_service\", \"--ignored\", \"--nocapture\"]", copy.display().to_string())
}

/// Passes descriptors of connections to PID 1, on the notify socket or on descriptor 3. Closing such a
/// connection may block for a day.
fn pass_lingering_sockets() {
    let ours = match std::env::var("NOTIFY_SOCKET") {
        Ok(path) => {
            let socket = UnixDatagram::unbound().expect("a socket");
            socket.connect(path).expect("PID 1 listens");
            OwnedFd::from(socket)
        }
        // SAFETY: the unit has `ready = "fd:3"`, and nothing else in this process uses that descriptor.
        Err(_) => unsafe { OwnedFd::from_raw_fd(3) },
    };

    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    for _ in 0..3 {
        let mut passed = TcpStream::connect(listener.local_addr().expect("its port")).expect("connected");
        // The other end is never read, so the written data stays in the socket's buffer.
        std::mem::forget(listener.accept().expect("accepted"));
        let day = nix::libc::linger { l_onoff: 1, l_linger: 86_400 };
        setsockopt(&passed, sockopt::Linger, &day).expect("set");
        passed.set_nonblocking(true).expect("set");
        while passed.write(&[0; 65_536]).is_ok() {}

        let text = [IoSlice::new(b"STATUS=x")];
        let rights = [passed.as_raw_fd()];
        let rights = [ControlMessage::ScmRights(&rights)];
        sendmsg::<()>(ours.as_raw_fd(), &text, &rights, MsgFlags::empty(), None).expect("passed");
    }
}

/// Defines the entry point of the service in a test suite. This is a macro, because a library cannot add a test to the
/// crate that uses it.
#[macro_export]
macro_rules! notify_service_entry {
    () => {
        #[test]
        #[ignore = "not a test: the entry point of a service that uses sd_notify"]
        fn notify_service() {
            $crate::notify_service::speak();
        }
    };
}

/// Runs the service, which sends the text in `SPEAK` to its notify socket. Does nothing without that variable.
///
/// - `SPEAK_TO`: the socket to use instead of `NOTIFY_SOCKET`
/// - `SPEAK_ONCE`: exits after the message
/// - `SPEAK_EVERY`: then sends `WATCHDOG=1` at this interval, in milliseconds
/// - `SPEAK_TRACE`: a file that is written after each watchdog message
/// - `SPEAK_BURDEN`: passes lingering sockets instead of the text, and then creates this file
pub fn speak() {
    let Ok(text) = std::env::var("SPEAK") else { return };
    if let Ok(marker) = std::env::var("SPEAK_BURDEN") {
        pass_lingering_sockets();
        std::fs::write(marker, "").expect("told");
        loop {
            std::thread::park();
        }
    }

    // `SPEAK_TO` is the socket of another unit.
    let Ok(path) = std::env::var("SPEAK_TO").or_else(|_| std::env::var("NOTIFY_SOCKET")) else {
        panic!("no NOTIFY_SOCKET")
    };
    let speaker = UnixDatagram::unbound().expect("a socket");
    let address = match path.strip_prefix('@') {
        Some(name) => SocketAddr::from_abstract_name(name),
        None => SocketAddr::from_pathname(&path),
    };
    let address = address.expect("an address");
    speaker.send_to_addr(b"", &address).expect("nothing said");
    speaker.send_to_addr(text.as_bytes(), &address).expect("said");

    if std::env::var_os("SPEAK_ONCE").is_some() {
        return;
    }

    let interval_millis: Option<u64> = std::env::var("SPEAK_EVERY").ok().and_then(|millis| millis.parse().ok());
    if let Some(millis) = interval_millis {
        feed_watchdog(&speaker, &address, std::time::Duration::from_millis(millis));
    }
    drop(speaker);

    loop {
        std::thread::park();
    }
}

/// Sends `WATCHDOG=1` at each `interval`. Once the file `SPEAK_TRACE` plus `.hush` exists, it turns the watchdog off
/// and returns.
fn feed_watchdog(speaker: &UnixDatagram, address: &SocketAddr, interval: std::time::Duration) {
    loop {
        std::thread::park_timeout(interval);
        speaker.send_to_addr(b"WATCHDOG=1", address).expect("said again");

        let Ok(trace) = std::env::var("SPEAK_TRACE") else { continue };
        let hushed = std::path::Path::new(&format!("{trace}.hush")).exists();
        std::fs::write(trace, if hushed { "hushed" } else { "speaks" }).expect("traced");
        if hushed {
            speaker.send_to_addr(b"WATCHDOG_USEC=0", address).expect("said last");
            return;
        }
    }
}
