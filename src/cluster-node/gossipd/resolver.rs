//! Resolves host names. `getaddrinfo` blocks, so each lookup runs in its own thread.

use std::collections::VecDeque;
use std::io::{Read, Write};
use std::net::{SocketAddr, ToSocketAddrs};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;

/// Maximum number of lookups, and so of threads, at once.
const MAX_THREADS: usize = 4;
const MAX_QUEUED_LOOKUPS: usize = 1024;
/// Stack size of a thread: a lookup needs little.
const STACK_BYTES: usize = 128 << 10;

/// The id of a lookup and its result.
pub type Answer = (u64, Result<Vec<SocketAddr>, String>);

/// A lookup that waits for a thread.
#[derive(Debug)]
struct Lookup {
    id: u64,
    host: String,
    port: u16,
}

/// The lookups in progress, and the queued ones.
#[derive(Debug)]
pub struct Resolver {
    answers: Receiver<Answer>,
    sender: Sender<Answer>,
    waker: UnixStream,
    woken: UnixStream,
    running: usize,
    waiting: VecDeque<Lookup>,
}

impl Resolver {
    /// Creates a resolver without lookups.
    pub fn new() -> std::io::Result<Resolver> {
        let (sender, answers) = channel();
        let (waker, woken) = UnixStream::pair()?;
        woken.set_nonblocking(true)?;
        waker.set_nonblocking(true)?;
        Ok(Resolver { answers, sender, waker, woken, running: 0, waiting: VecDeque::new() })
    }

    /// A descriptor that is readable when [`Resolver::take`] has answers to return.
    pub fn fd(&self) -> RawFd {
        self.woken.as_raw_fd()
    }

    /// Looks up `host`, or queues it. Returns the answer immediately if no lookup is needed (`host` is an IP address)
    /// or possible (an error).
    pub fn resolve(&mut self, id: u64, host: &str, port: u16) -> Option<Answer> {
        if let Ok(ip) = host.parse() {
            return Some((id, Ok(vec![SocketAddr::new(ip, port)])));
        }
        if self.waiting.len() >= MAX_QUEUED_LOOKUPS {
            return Some((id, Err("too many names to look up".to_owned())));
        }
        self.waiting.push_back(Lookup { id, host: host.to_owned(), port });
        self.start_lookups()
    }

    /// Starts threads for queued lookups. Returns the error of a lookup that could not be started.
    fn start_lookups(&mut self) -> Option<Answer> {
        while self.running < MAX_THREADS {
            let Lookup { id, host, port } = self.waiting.pop_front()?;
            let sender = self.sender.clone();
            let Ok(waker) = self.waker.try_clone() else {
                return Some((id, Err("no descriptor is free".to_owned())));
            };

            let spawned = thread::Builder::new().stack_size(STACK_BYTES).spawn(move || {
                // The receiver is gone if the program is exiting.
                drop(sender.send((id, look_up(&host, port))));
                // If the socket is full, the loop wakes anyway.
                drop((&waker).write(&[1]));
            });
            match spawned {
                Ok(_) => self.running += 1,
                Err(error) => return Some((id, Err(error.to_string()))),
            }
        }
        None
    }

    /// Returns the answers since the last call, and starts queued lookups.
    pub fn take(&mut self) -> Vec<Answer> {
        // Discards the bytes that have woken the loop.
        let mut bytes = [0; 64];
        while matches!((&self.woken).read(&mut bytes), Ok(1..)) {}

        let mut answers: Vec<_> = self.answers.try_iter().collect();
        self.running = self.running.saturating_sub(answers.len());

        // After a failure to start a lookup, the next queued one is tried. If no lookup were running, nothing would
        // wake the loop to start the rest.
        while let Some(failed) = self.start_lookups() {
            answers.push(failed);
            if self.running > 0 {
                break;
            }
        }
        answers
    }
}

fn look_up(host: &str, port: u16) -> Result<Vec<SocketAddr>, String> {
    (host, port).to_socket_addrs().map(Iterator::collect::<Vec<_>>).map_err(|error| {
        let text = error.to_string();
        format!("lookup {host}: {}", text.rsplit(": ").next().unwrap_or(&text))
    })
}

#[cfg(test)]
mod tests {
    use super::Resolver;

    #[test]
    fn an_address_is_answered_at_once_and_a_name_is_looked_up() {
        let mut resolver = Resolver::new().unwrap();
        assert_eq!(resolver.resolve(1, "10.0.0.1", 7).unwrap().1.unwrap()[0].to_string(), "10.0.0.1:7");

        assert_eq!(resolver.resolve(2, "localhost", 7), None);
        let mut slots =
            [nix::poll::PollFd::new(std::os::fd::AsFd::as_fd(&resolver.woken), nix::poll::PollFlags::POLLIN)];
        nix::poll::poll(&mut slots, 20_000_u16).unwrap();
        let (id, found) = resolver.take().remove(0);
        assert_eq!(id, 2);
        assert!(found.unwrap().iter().all(|address| address.ip().is_loopback()));
        assert_eq!(resolver.running, 0);
    }
}
