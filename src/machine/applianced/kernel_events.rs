//! The unit `kernel-events`: logs the kernel's messages, gives new devices their drivers and links, and watches the
//! power button. One process does all three, to save memory and boot time. Each job has a thread, because logging and
//! loading drivers may block.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;

use log::warn;
use nix::sys::socket::{self, AddressFamily, NetlinkAddr, SockFlag, SockProtocol, SockType, sockopt};

use crate::power::Buttons;
use crate::{device_nodes, drivers};
use appliance::kernel_log::{Filter, Record};
use base::logging::reason;
use node::{Failure, supervisor};
use sys::{Errno, Wait};

/// The sequence number of the next record to log. `/run` is empty at each boot, when the numbers restart.
const CURSOR_FILE: &str = "/run/cluster-os/kernel-log.cursor";

/// The kernel refuses a read of `/dev/kmsg` with a buffer that is smaller than the record. This size also holds a uevent.
const MAX_MESSAGE_BYTES: usize = 8192;

/// The multicast group on which the kernel sends uevents.
const KERNEL_GROUP: u32 = 1;

/// The receive buffer for uevents, of which the start of a pod sends dozens.
const UEVENT_BUFFER_BYTES: usize = 4 << 20;

/// A request to the thread that loads drivers.
enum Load {
    /// The driver for this modalias.
    Alias(String),
    /// The drivers of all devices, because uevents were missed.
    All,
    /// The links, because a device has come or gone.
    Links,
}

/// Runs until it is stopped.
pub fn run() -> Result<(), Failure> {
    let failed =
        |what: &str, error: io::Error| Failure::internal(format!("unable to {what}: {}; trying again", reason(&error)));
    let uevents = subscribe().map_err(|errno| failed("receive the kernel's uevents", errno.into()))?;

    let (loader, requests) = mpsc::channel();
    thread::Builder::new().spawn(log_messages).map_err(|error| failed("start a thread", error))?;
    thread::Builder::new().spawn(move || load_drivers(&requests)).map_err(|error| failed("start a thread", error))?;

    // A device may have appeared between the boot's last scan and the subscription.
    drop(loader.send(Load::All));
    let mut buttons = Buttons::default();
    buttons.scan();

    loop {
        let mut wait = Wait::default();
        for descriptor in buttons.descriptors().chain([uevents.as_raw_fd()]) {
            wait.add(descriptor);
        }
        wait.sleep(None).map_err(|errno| failed("wait for events", errno.into()))?;
        let may_have_new_device =
            receive(&uevents, &loader).map_err(|errno| failed("receive a uevent", errno.into()))?;
        // An unplugged device is closed first, since a new one may have taken its name.
        buttons.handle_events();
        if may_have_new_device {
            buttons.scan();
        }
    }
}

/// The thread that logs the kernel's messages.
fn log_messages() {
    if let Err(error) = copy_messages() {
        warn!("unable to log /dev/kmsg: {}; 'initctl restart kernel-events' tries again", reason(&error));
    }
}

fn subscribe() -> Result<OwnedFd, Errno> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let uevents =
        socket::socket(AddressFamily::Netlink, SockType::Datagram, flags, SockProtocol::NetlinkKObjectUEvent)?;
    // A failure is ignored: the default buffer only overflows sooner, and an overflow is handled.
    socket::setsockopt(&uevents, sockopt::RcvBufForce, &UEVENT_BUFFER_BYTES).unwrap_or_default();
    socket::bind(uevents.as_raw_fd(), &NetlinkAddr::new(0, KERNEL_GROUP))?;
    Ok(uevents)
}

/// Reads the pending uevents, and passes the aliases of new devices on. Returns whether an input device may be new.
fn receive(uevents: &OwnedFd, loader: &Sender<Load>) -> Result<bool, Errno> {
    let mut buffer = [0; MAX_MESSAGE_BYTES];
    let mut may_have_new_device = false;

    loop {
        match socket::recvfrom::<NetlinkAddr>(uevents.as_raw_fd(), &mut buffer) {
            // Only the kernel has the port 0.
            Ok((length, Some(sender))) if sender.pid() == 0 => {
                let text = String::from_utf8_lossy(buffer.get(..length).unwrap_or_default());
                let value = |key: &str| text.split('\0').find_map(|pair| pair.strip_prefix(key)?.strip_prefix('='));
                may_have_new_device |= value("SUBSYSTEM") == Some("input");
                if value("SUBSYSTEM").is_some_and(|name| device_nodes::SUBSYSTEMS.contains(&name)) {
                    drop(loader.send(Load::Links));
                }
                if let (Some("add"), Some(alias)) = (value("ACTION"), value("MODALIAS")) {
                    drop(loader.send(Load::Alias(alias.trim_end().to_owned())));
                }
            }
            Ok(_) | Err(Errno::EINTR) => {}
            Err(Errno::ENOBUFS) => {
                may_have_new_device = true;
                drop(loader.send(Load::All));
            }
            Err(Errno::EAGAIN) => return Ok(may_have_new_device),
            Err(errno) => return Err(errno),
        }
    }
}

/// Runs modprobe once for all requests that are waiting, because each run parses the whole list of aliases.
fn load_drivers(requests: &Receiver<Load>) {
    while let Ok(first) = requests.recv() {
        let mut aliases = Vec::new();
        let mut needs_links = false;
        for request in [first].into_iter().chain(requests.try_iter()) {
            match request {
                Load::Alias(alias) => aliases.push(alias),
                Load::All => {
                    drivers::load_for_present_devices();
                    needs_links = true;
                }
                Load::Links => needs_links = true,
            }
        }

        if needs_links {
            device_nodes::update();
        }
        if !aliases.is_empty() {
            drivers::modprobe(&aliases);
        }
    }
}

/// Copies the kernel's messages to standard output, from the first one that an earlier run has not handled.
fn copy_messages() -> io::Result<()> {
    let mut kmsg = File::open("/dev/kmsg")?;
    let next = fs::read_to_string(CURSOR_FILE).ok().and_then(|text| text.trim().parse().ok());
    let cursor = OpenOptions::new().write(true).create(true).truncate(false).open(CURSOR_FILE);
    let booted_ms = supervisor::status().and_then(|status| status.booted_ms);
    let booted = booted_ms.map_or_else(node::clock::uptime, base::Time::from_millis);
    let mut filter = Filter::new(next.unwrap_or(0), booted);
    let mut buffer = [0; MAX_MESSAGE_BYTES];

    loop {
        let length = match kmsg.read(&mut buffer) {
            // EPIPE says that records were overwritten. The filter counts them by the next sequence number.
            Err(error) if matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::Interrupted) => continue,
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            other => other?,
        };

        let text = String::from_utf8_lossy(buffer.get(..length).unwrap_or_default());
        let Some(lines) = Record::parse(&text).and_then(|record| filter.lines(record)) else { continue };
        io::stdout().write_all(lines.as_bytes())?;
        // If /run is full, a restart only repeats some lines.
        if let Ok(cursor) = &cursor {
            drop(cursor.write_all_at(format!("{:20}\n", filter.next).as_bytes(), 0));
        }
    }
}
