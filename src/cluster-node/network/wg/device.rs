//! One WireGuard device, in the kernel or in user space: its state, and its changes.

use std::io;

use futures_util::{FutureExt, StreamExt};
use netlink_packet_route::route::{RouteAttribute, RouteMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use netlink_sys::{AsyncSocket, Socket, TokioSocket};
use nix::net::if_::if_indextoname;
use rtnetlink::MulticastGroup;
use rtnetlink::packet_core::NetlinkPayload;
use tokio::task::AbortHandle;
use zeroize::Zeroizing;

use super::error::Error;
use super::kernel::Kernel;
use super::link::{Links, parse_link};
use super::uapi;
use mesh::peers::{Observed, Operation, WgKey};

/// The implementation that handles the packets of a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// WireGuard in the kernel.
    Kernel,
    /// WireGuard in user space: the process `node-agent wg0`.
    Userspace,
}

impl Mode {
    /// The mode in one word; `absent` if there is no device.
    pub fn word(mode: Option<Mode>) -> &'static str {
        match mode {
            Some(Mode::Kernel) => "kernel",
            Some(Mode::Userspace) => "userspace",
            None => "absent",
        }
    }
}

/// An existing device.
pub struct Device {
    name: String,
    /// `None` for a device in user space.
    kernel: Option<Kernel>,
}

impl Device {
    /// Opens the device `name`: that of the kernel if the interface is of the kind `wireguard`, otherwise the one whose
    /// process answers at the socket of that name. [`Error::Absent`] if there is neither.
    pub async fn open(name: &str) -> Result<Device, Error> {
        let links = Links::open().map_err(|cause| Error::refused("opening a netlink socket", cause))?;
        let link = links
            .find(name)
            .await
            .map_err(|cause| Error::refused("reading the link", cause))?
            .ok_or_else(|| Error::Absent(name.to_owned()))?;

        let kernel = match link.kind.as_deref() {
            Some("wireguard") => {
                let opened = Kernel::open(name).await;
                Some(opened.map_err(|cause| Error::refused("reaching the kernel's WireGuard", cause))?)
            }
            Some("tun") if uapi::answers(&uapi::socket(name)).await => None,
            Some("tun") if uapi::is_forbidden(&uapi::socket(name)) => return Err(Error::Denied),
            _ => return Err(Error::Absent(name.to_owned())),
        };
        Ok(Device { name: name.to_owned(), kernel })
    }

    /// Whether the device is in the kernel or in user space.
    pub const fn mode(&self) -> Mode {
        if self.kernel.is_some() { Mode::Kernel } else { Mode::Userspace }
    }

    /// Reads the state of the device. [`Error::Absent`] if it is gone.
    pub async fn dump(&mut self) -> Result<Observed, Error> {
        let dumped = match &self.kernel {
            Some(kernel) => kernel.dump().await,
            None => uapi::dump(&uapi::socket(&self.name)).await,
        };
        dumped.map_err(|cause| self.failed("reading the device", cause))
    }

    /// Performs the operations in order. If one fails, the others are still performed; the first error is returned.
    pub async fn apply(&mut self, operations: &[Operation]) -> Result<(), Error> {
        let Err(cause) = self.attempt(operations).await else { return Ok(()) };
        let error = self.failed("changing the peers", cause);
        if matches!(error, Error::Denied | Error::Absent(_)) || operations.len() < 2 {
            return Err(error);
        }

        // Repeats the operations one by one, so that one bad peer does not hold up the others.
        let mut outcome = Ok(());
        for operation in operations {
            let attempted = self.attempt(std::slice::from_ref(operation)).await;
            if let Err(cause) = attempted
                && outcome.is_ok()
            {
                let what = format!("changing the peer {}", operation.key());
                outcome = Err(self.failed(&what, cause));
            }
        }
        outcome
    }

    /// Sets the private key, which must be clamped, and the port. `None` keeps the current one.
    pub async fn configure(&self, key: Option<&Zeroizing<[u8; 32]>>, port: Option<u16>) -> Result<(), Error> {
        let set = match &self.kernel {
            Some(kernel) => kernel.configure(key, port),
            None => uapi::configure(&uapi::socket(&self.name), key, port).await,
        };
        set.map_err(|cause| match (cause.raw_os_error(), port) {
            (Some(libc::EADDRINUSE), Some(port)) => Error::PortTaken(port),
            _ => self.failed("setting the key and the port", cause),
        })
    }

    /// Sends the operations to the device, up to the first error.
    async fn attempt(&self, operations: &[Operation]) -> io::Result<()> {
        match &self.kernel {
            Some(kernel) => kernel.apply(operations),
            None => uapi::apply(&uapi::socket(&self.name), operations).await,
        }
    }

    /// The error of the request `what`. Some errnos mean that the device is gone.
    fn failed(&self, what: &str, cause: io::Error) -> Error {
        match cause.raw_os_error() {
            Some(libc::ENODEV | libc::ENOENT | libc::ECONNREFUSED) => Error::Absent(self.name.clone()),
            _ => Error::refused(what, cause),
        }
    }
}

/// Fails if the device is not this node's, whose public key is `own`. A device without a key is still being configured.
/// One with another key belongs to another program, and must not be changed.
pub fn owned(name: &str, observed: &Observed, own: WgKey) -> Result<(), Error> {
    match observed.public_key {
        Some(key) if key == own => Ok(()),
        Some(key) => Err(Error::Foreign(name.to_owned(), format!("its WireGuard key is {key}, not this node's"))),
        None => Err(Error::Absent(name.to_owned())),
    }
}

/// A subscription to the changes of interfaces in this network namespace.
pub struct Changes {
    /// The watched interfaces: the subscribed one, and then the underlay. Empty if all interfaces are watched.
    names: Vec<String>,
    /// The last known alias of the first of `names`.
    alias: Option<String>,
    messages: Messages,
    task: AbortHandle,
}

type Messages = futures_util::stream::BoxStream<'static, LinkEvent>;

/// What a netlink message reports.
enum LinkEvent {
    /// An interface was added, removed or changed: its name and its alias.
    Link(String, Option<String>),
    /// The interface with this index has lost an address or a route.
    Removed(u32),
    /// The interface with this index has gained an address or a route.
    Added(u32),
    /// Messages were lost: anything may have changed.
    Any,
    /// Nothing that matters here.
    Nothing,
}

impl Drop for Changes {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Subscribes to the changes of the interface `name`. No change from now on is missed. The error is that of the socket.
pub async fn changes(name: &str) -> Result<Changes, Error> {
    Changes::listen(Some(name))
}

/// `rtnetlink::new_multicast_connection` would hide the errno.
fn subscribe(groups: &[MulticastGroup]) -> io::Result<TokioSocket> {
    let socket = Socket::new(libc::NETLINK_ROUTE)?;
    socket.bind_auto()?;
    for group in groups {
        socket.add_membership(*group as u32)?;
    }
    TokioSocket::from_socket(socket)
}

impl Changes {
    /// Subscribes to the changes of the interface `name`, or of all interfaces. Must be called inside a tokio runtime.
    pub fn listen(name: Option<&str>) -> Result<Changes, Error> {
        Changes::of(&[MulticastGroup::Link], name)
    }

    /// Subscribes to the changes of the interface `name`, to the loss of its addresses and routes, and to the
    /// addresses and routes of the host's other networks.
    pub fn with_addresses_and_routes(name: &str) -> Result<Changes, Error> {
        let groups = [
            MulticastGroup::Link,
            MulticastGroup::Ipv4Ifaddr,
            MulticastGroup::Ipv6Ifaddr,
            MulticastGroup::Ipv4Route,
            MulticastGroup::Ipv6Route,
        ];
        Changes::of(&groups, Some(name))
    }

    /// Subscribes to these groups of netlink messages; without a `name`, every interface counts.
    fn of(groups: &[MulticastGroup], name: Option<&str>) -> Result<Changes, Error> {
        let socket = subscribe(groups).map_err(|cause| Error::refused("listening for changes of links", cause))?;
        let (connection, _, messages) = rtnetlink::from_socket(socket);
        let messages = messages.map(|received| match received.map(|(message, _)| message.payload) {
            Ok(NetlinkPayload::InnerMessage(message)) => event(&message),
            _ => LinkEvent::Any,
        });
        let names = name.map(str::to_owned).into_iter().collect();
        Ok(Changes { names, alias: None, messages: messages.boxed(), task: tokio::spawn(connection).abort_handle() })
    }

    /// Like [`Changes::next`]; without a subscription it waits for ever.
    pub async fn next_or_pending(changes: &mut Option<Changes>) -> bool {
        match changes {
            Some(changes) => changes.next().await,
            None => std::future::pending().await,
        }
    }

    /// Waits until a watched interface is added, removed or changed; returns `false` if the subscription has ended.
    /// Changes that arrive together are reported once. Cancel-safe.
    pub async fn next(&mut self) -> bool {
        while let Some(event) = self.messages.next().await {
            if self.observe_event(&event) {
                // Drains the waiting events. They may change the alias.
                while let Some(Some(more)) = self.messages.next().now_or_never() {
                    self.observe_event(&more);
                }
                return true;
            }
        }
        false
    }

    /// Also watches the underlay interface `name`, with its addresses and routes. Replaces the interface of an earlier
    /// call.
    pub fn watch_underlay(&mut self, name: &str) {
        self.names.truncate(1);
        self.names.push(name.to_owned());
    }

    /// The last known alias of the interface, also after its deletion.
    pub fn alias(&self) -> Option<&str> {
        self.alias.as_deref()
    }

    /// Whether the addresses and routes of an interface matter. Those of a veth change with every container.
    fn watches_addresses_of(&self, name: &String) -> bool {
        let leads_to_containers = node::underlay::is_inner_interface(name) || name.starts_with("veth");
        self.names.contains(name) || !leads_to_containers
    }

    /// Remembers the alias of the first watched interface. Returns whether the event concerns a watched interface.
    fn observe_event(&mut self, event: &LinkEvent) -> bool {
        match event {
            LinkEvent::Link(name, alias) => {
                if self.names.first() == Some(name) {
                    self.alias.clone_from(alias);
                }
                self.names.is_empty() || self.names.contains(name)
            }
            LinkEvent::Removed(index) => link_name(*index).is_some_and(|name| self.watches_addresses_of(&name)),
            // Of the subscribed interface itself, only lost addresses and routes matter.
            LinkEvent::Added(index) => link_name(*index)
                .is_some_and(|name| self.names.first() != Some(&name) && self.watches_addresses_of(&name)),
            LinkEvent::Any => true,
            LinkEvent::Nothing => false,
        }
    }
}

/// The name of the interface with this index; `None` if it is gone.
fn link_name(index: u32) -> Option<String> {
    if_indextoname(index).ok().and_then(|name| name.into_string().ok())
}

/// Classifies a netlink message.
fn event(message: &RouteNetlinkMessage) -> LinkEvent {
    match message {
        RouteNetlinkMessage::NewLink(link) | RouteNetlinkMessage::DelLink(link) => {
            let link = parse_link(link);
            LinkEvent::Link(link.name, link.alias)
        }
        // The virtual IP is renewed each second.
        RouteNetlinkMessage::NewAddress(address) if super::link::is_virtual_ip(address) => LinkEvent::Nothing,
        RouteNetlinkMessage::NewAddress(address) => LinkEvent::Added(address.header.index),
        RouteNetlinkMessage::DelAddress(address) => LinkEvent::Removed(address.header.index),
        // A new route over the underlay interface may divert packets of the mesh.
        RouteNetlinkMessage::NewRoute(route) if route.header.address_family == AddressFamily::Inet => {
            output_link(route).map_or(LinkEvent::Nothing, LinkEvent::Added)
        }
        RouteNetlinkMessage::DelRoute(route) => output_link(route).map_or(LinkEvent::Nothing, LinkEvent::Removed),
        _ => LinkEvent::Nothing,
    }
}

/// The index of the interface that the route uses.
fn output_link(route: &RouteMessage) -> Option<u32> {
    route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Oif(index) => Some(*index),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::owned;
    use mesh::peers::{Observed, WgKey};

    #[test]
    fn a_device_with_another_key_is_foreign() {
        let outcome = |key: Option<u8>| {
            let observed = Observed { public_key: key.map(|byte| WgKey([byte; 32])), ..Observed::default() };
            owned("wg0", &observed, WgKey([1; 32])).map_err(|error| (error.exit_code(), error.to_string()))
        };

        assert_eq!(outcome(Some(1)), Ok(()));
        assert_eq!(
            outcome(Some(2)),
            Err((
                78,
                "wg0 is there already and is not ours (its WireGuard key is \
                 AgICAgICAgICAgICAgICAgICAgICAgICAgICAgICAgI=, not this node's); remove it, or choose another name \
                 with networking.interface in node.yaml, then restart this node"
                    .to_owned()
            ))
        );
        assert_eq!(outcome(None), Err((1, "there is no WireGuard link wg0; is `node-agent wg0` up?".to_owned())));
    }
}
