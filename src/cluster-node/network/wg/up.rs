//! `node-agent wg0` and `node-agent wg0 --down`: create, configure and delete this node's interface.

use std::io;
use std::time::Duration;

use tokio::runtime::Builder;
use tokio::time::timeout;

use super::error::Error;
use super::kernel::Kernel;
use super::link::{Link, Links};
use super::{Settings, changes, configure_new_link, uapi};
use node::{Failure, notify};

/// Timeout for the userspace process to exit. It stops its tasks within two seconds.
const EXIT_TIMEOUT: Duration = Duration::from_secs(4);

/// Brings the interface up and reports that to the supervisor. With the kernel's WireGuard it then returns. In user
/// space, which `userspace` requests, it returns when the device has ended.
pub fn up(settings: &Settings, userspace: bool) -> Result<(), Failure> {
    run("bring up", settings, async |links| bring_up(settings, userspace, links).await)
}

/// Deletes the interface if it is ours. It is not an error if there is no interface.
pub fn down(settings: &Settings) -> Result<(), Failure> {
    run("take down", settings, async |links| take_down(settings, links).await)
}

/// Deletes this node's former interface, if the interface's name or the node's id has changed. `interface` and
/// `node_id` are the former values. `--down` no longer finds that interface, although it still holds the UDP port.
/// Returns whether the name or the id has changed.
pub fn down_former(settings: &Settings, interface: &str, node_id: &str) -> bool {
    let has_changed = interface != settings.interface || node_id != settings.node_id;
    if has_changed {
        // If the deletion fails, the next start of wg0 reports the conflict with that interface.
        drop(down(&Settings { interface: interface.to_owned(), node_id: node_id.to_owned(), ..settings.clone() }));
    }
    has_changed
}

/// Runs `task` with a connection to netlink, and turns its error into the message for `verb`.
fn run(verb: &str, settings: &Settings, task: impl AsyncFnOnce(&Links) -> Result<(), Error>) -> Result<(), Failure> {
    with_links(task).map_err(|error| {
        let next = if matches!(error, Error::Refused(..)) { "; run the same command again to continue" } else { "" };
        let text = format!("unable to {verb} {}: {error}{next}", settings.interface);
        Failure { code: error.exit_code(), text }
    })
}

fn with_links(task: impl AsyncFnOnce(&Links) -> Result<(), Error>) -> Result<(), Error> {
    let refused = |cause: io::Error| Error::refused("opening a netlink socket", cause);
    let runtime = Builder::new_current_thread().enable_all().build().map_err(refused)?;
    runtime.block_on(async {
        let links = Links::open().map_err(refused)?;
        task(&links).await
    })
}

/// Takes over the existing interface, or creates one: in the kernel if it has WireGuard, otherwise in user space.
async fn bring_up(settings: &Settings, userspace: bool, links: &Links) -> Result<(), Error> {
    let name = &settings.interface;
    let present = links.find(name).await.map_err(|cause| Error::refused("reading the link", cause))?;
    match present {
        Some(link) => match link.kind.as_deref() {
            Some("wireguard") => check_ownership(settings, &link).await?,
            Some("tun") if settings.marked(&link) => {
                return in_user_space(settings, userspace, links).await;
            }
            _ => return Err(Error::Foreign(name.clone(), described(&link))),
        },
        None if userspace => return in_user_space(settings, true, links).await,
        None => match links.add_wireguard(name).await {
            Ok(()) => {}
            Err(cause) => match cause.raw_os_error() {
                Some(libc::EOPNOTSUPP) => return in_user_space(settings, false, links).await,
                _ => return Err(Error::refused("adding the link", cause)),
            },
        },
    }
    in_kernel(settings, links).await
}

/// Fails if an existing WireGuard interface is not ours: it needs our mark or our key.
async fn check_ownership(settings: &Settings, link: &Link) -> Result<(), Error> {
    if settings.marked(link) {
        return Ok(());
    }
    let observed = kernel(settings).await?.dump().await.map_err(|cause| Error::refused("reading the device", cause))?;
    if observed.public_key == Some(settings.public_key()) {
        return Ok(());
    }
    Err(Error::Foreign(settings.interface.clone(), described(link)))
}

/// Recreates the kernel's interface after it was deleted.
pub async fn restore(settings: &Settings) -> Result<(), Error> {
    let links = Links::open().map_err(|cause| Error::refused("opening a netlink socket", cause))?;
    let added = links.add_wireguard(&settings.interface).await;
    added.map_err(|cause| Error::refused("adding the link", cause))?;
    set_up(settings, &links).await
}

/// Configures the kernel's interface, and reports that it is up.
async fn in_kernel(settings: &Settings, links: &Links) -> Result<(), Error> {
    set_up(settings, links).await?;
    log::info!("{} is up: kernel WireGuard, {}/{}", settings.interface, settings.address, settings.prefix);
    notify::ready("kernel WireGuard");
    Ok(())
}

/// Sets the key, the port, and all other settings of the interface.
async fn set_up(settings: &Settings, links: &Links) -> Result<(), Error> {
    let kernel = kernel(settings).await?;
    let observed = kernel.dump().await.map_err(|cause| Error::refused("reading the device", cause))?;

    let has_key = observed.public_key == Some(settings.public_key());
    let has_port = observed.port == settings.port || settings.port == 0;
    let key = if has_key { None } else { Some(settings.clamped()) };
    let port = if has_port { None } else { Some(settings.port) };
    if key.is_some() || port.is_some() {
        kernel.configure(key.as_ref(), port).map_err(|cause| match cause.raw_os_error() {
            Some(libc::EADDRINUSE) => Error::PortTaken(settings.port),
            _ => Error::refused("setting the key and the port", cause),
        })?;
    }
    configure_new_link(settings, links).await.map(drop)
}

async fn kernel(settings: &Settings) -> Result<Kernel, Error> {
    let opened = Kernel::open(&settings.interface).await;
    opened.map_err(|cause| Error::refused("reaching the kernel's WireGuard", cause))
}

/// Serves the interface in user space. `is_requested` is false if that is only the fallback for a kernel without
/// WireGuard.
#[cfg(feature = "userspace")]
async fn in_user_space(settings: &Settings, is_requested: bool, links: &Links) -> Result<(), Error> {
    super::userspace::possible().map_err(if is_requested { Error::NoTun } else { Error::Unsupported })?;
    super::userspace::serve(settings, is_requested, links).await
}

#[cfg(not(feature = "userspace"))]
async fn in_user_space(_: &Settings, _: bool, _: &Links) -> Result<(), Error> {
    Err(Error::NoUserspace)
}

/// Deletes the interface, after its process in user space has ended; fails if the interface is not ours.
async fn take_down(settings: &Settings, links: &Links) -> Result<(), Error> {
    let name = &settings.interface;
    let present = links.find(name).await.map_err(|cause| Error::refused("reading the link", cause))?;
    let socket = uapi::socket(name);
    let Some(link) = present else {
        if !uapi::answers(&socket).await {
            remove_socket(&socket);
        }
        return Ok(());
    };

    match link.kind.as_deref() {
        Some("wireguard") => {
            check_ownership(settings, &link).await?;
            // This mark tells `node-agent start` that the interface is deleted on purpose.
            let marked = links.set_alias(link.index, &settings.removal_mark()).await;
            marked.map_err(|cause| Error::refused("marking the link", cause))?;
            // Deleting an interface that still has peers takes 12 ms for each.
            let cleared = kernel(settings).await?.clear();
            cleared.map_err(|cause| Error::refused("clearing the peers", cause))?;
        }
        Some("tun") if settings.marked(&link) => {
            if uapi::answers(&socket).await {
                stop_userspace_process(settings, links, &link).await?;
            } else {
                remove_socket(&socket);
            }
        }
        _ => return Err(Error::Foreign(name.clone(), described(&link))),
    }

    links.delete(link.index).await.map_err(|cause| Error::refused("deleting the link", cause))
}

/// Asks the process that serves the interface to exit, and waits for that with a timeout.
async fn stop_userspace_process(settings: &Settings, links: &Links, link: &Link) -> Result<(), Error> {
    let read = |cause| Error::refused("reading the link", cause);
    let mut changes = changes(&settings.interface).await?;
    let marked = links.set_alias(link.index, &settings.removal_mark()).await;
    marked.map_err(|cause| Error::refused("marking the link", cause))?;

    let gone = async {
        while links.find(&settings.interface).await?.is_some_and(|now| now.index == link.index) {
            if !changes.next().await {
                // The subscription has ended: only the time limit below ends the wait.
                std::future::pending::<()>().await;
            }
        }
        Ok(())
    };

    match timeout(EXIT_TIMEOUT, gone).await {
        Ok(gone) => gone.map_err(read),
        Err(_) => {
            log::warn!(
                "unable to stop the process that serves {} within {} s; deleting the link anyway",
                settings.interface,
                EXIT_TIMEOUT.as_secs()
            );
            Ok(())
        }
    }
}

/// Removes the socket. It is not an error if it is gone already.
fn remove_socket(socket: &std::path::Path) {
    match std::fs::remove_file(socket) {
        Err(cause) if cause.kind() != io::ErrorKind::NotFound => {
            log::warn!("unable to remove {}: {cause}; going on", socket.display());
        }
        _ => {}
    }
}

/// The description of an interface for a person.
fn described(link: &Link) -> String {
    let kind = link.kind.as_deref().unwrap_or("hardware");
    match &link.alias {
        Some(alias) => format!("{kind}, alias {alias}"),
        None => kind.to_owned(),
    }
}
