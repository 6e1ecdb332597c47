//! `/run/cluster-os/agent.sock`: carries the operator's commands to the running agent. A connection has one command and
//! one reply, each as JSON. Only root and the agent's own user may use it.

use std::fs::{self, File, Permissions};
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use log::warn;
use nix::unistd::geteuid;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{sleep, timeout};

use super::direct::RECONNECT_DELAY;
use super::mailbox::Mailbox;
use crate::gossip_client::Own;
use cluster::membership::{Action, Command, Event, Reply};
use cluster::reconciler;
use node::Paths;
use node::files::{self, Location};
use node::rpc::Client;

const MAX_COMMAND_BYTES: u64 = 64 << 10;
/// The size of `sun_path` in a socket address, including its NUL.
const SUN_PATH_BYTES: usize = 108;
/// Timeout for either side. The agent may be waiting for its device for ten seconds.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for the members of gossip. A gossip that hangs must not keep a node from being expelled.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(2);

/// Sends a command to the running agent, and waits for the reply.
pub fn ask(paths: &Paths, command: &Command) -> io::Result<Reply> {
    let mut stream = by_short_path(&paths.agent_socket(), |path| std::os::unix::net::UnixStream::connect(path))?;
    stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    stream.write_all(&serde_json::to_vec(command)?)?;
    stream.shutdown(Shutdown::Write)?;
    let mut reply = Vec::new();
    stream.read_to_end(&mut reply)?;
    Ok(serde_json::from_slice(&reply)?)
}

/// Accepts commands until the reconciler is gone.
pub(super) async fn serve(paths: Paths, own: Own, mailbox: Mailbox) {
    let path = paths.agent_socket();
    let listener = match bind(&path) {
        Ok(listener) => listener,
        Err(error) => {
            return warn!("unable to listen on {}: {error}; expel and rotate do not work here", path.display());
        }
    };
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => {
                    let answering = answer(stream, own.clone(), mailbox.clone());
                    tokio::spawn(timeout(REQUEST_TIMEOUT, answering));
                }
                Err(_) => sleep(RECONNECT_DELAY).await,
            },
            () = mailbox.closed() => return,
        }
    }
}

fn bind(path: &Path) -> io::Result<UnixListener> {
    files::create_parent(path, Location::Run)?;
    // An earlier agent may have left its socket. If that stays, the bind fails.
    drop(fs::remove_file(path));
    let listener = by_short_path(path, |path| UnixListener::bind(path))?;
    fs::set_permissions(path, Permissions::from_mode(0o600))?;
    Ok(listener)
}

async fn answer(mut stream: UnixStream, own: Own, mailbox: Mailbox) -> io::Result<()> {
    // Between the bind and the chmod, the socket has the mode of the umask. So the client's user is checked, too.
    let client = stream.peer_cred()?.uid();
    if client != 0 && client != geteuid().as_raw() {
        return Ok(());
    }

    let mut text = Vec::new();
    (&mut stream).take(MAX_COMMAND_BYTES).read_to_end(&mut text).await?;
    let command = serde_json::from_slice(&text)?;

    if !matches!(command, Command::Progress | Command::Invite | Command::Probe { .. }) {
        // Gossip reports a new member up to a second late. A change of the key excludes every member that this node
        // does not know yet, so the members are read first.
        let members = async { Client::connect(&own.rpc, &own.password).await?.members().await };
        if let Ok(Ok(members)) = timeout(MEMBERS_TIMEOUT, members).await {
            drop(mailbox.events.send(reconciler::Event::Members(members)).await);
        }
    }

    if let Some(Action::Reply(_, reply)) = mailbox.ask(|ticket| Event::Command(ticket, command)).await {
        stream.write_all(&serde_json::to_vec(&reply)?).await?;
    }
    Ok(())
}

/// Calls `open` with `path`, or with an alias if `path` does not fit into `sun_path`.
fn by_short_path<T>(path: &Path, open: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    if path.as_os_str().len() < SUN_PATH_BYTES {
        return open(path);
    }

    let (Some(directory), Some(name)) = (path.parent(), path.file_name()) else { return open(path) };
    let directory = File::open(directory)?;
    open(&PathBuf::from(format!("/proc/self/fd/{}", directory.as_raw_fd())).join(name))
}
