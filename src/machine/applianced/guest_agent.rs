//! The unit `guest-agent`: performs [`appliance::guest_agent`] on QEMU's virtio port.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::{Duration, Instant};

use log::{info, warn};
use nix::poll::PollTimeout;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::socket::SockaddrStorage;

use crate::drivers::entries;
use crate::{clocks, power};
use appliance::guest_agent::{Action, Agent, FREEZE_TIMEOUT_SECONDS, Interface};
use appliance::power::Urgency;
use base::UnixTime;
use base::logging::reason;
use base::mounts;
use cluster::clocks::Source;
use node::{Failure, Paths};
use sys::Errno;
use sys::machine::device::{freeze_file_system, thaw_file_system};

const PORT_NAME: &str = "org.qemu.guest_agent.0";
/// The directory in which udev would link the ports by their names.
const PORTS: &str = "/dev/virtio-ports";
/// Further replies to a client that does not read are dropped.
const MAX_UNSENT_BYTES: usize = 1 << 20;

/// Links the agent's port, if the machine has one. The unit runs only if the link exists.
pub fn link_port() {
    let is_ours = |port: &Path| fs::read_to_string(port.join("name")).is_ok_and(|name| name.trim_end() == PORT_NAME);
    let Some(port) = entries(Path::new("/sys/class/virtio-ports")).find(|port| is_ours(port)) else { return };
    let device = Path::new("/dev").join(port.file_name().unwrap_or_default());
    let link = Path::new(PORTS).join(PORT_NAME);

    // If the directory is missing, the link fails, too.
    drop(fs::create_dir_all(PORTS));
    // An attempt to boot that has crashed may have made the link.
    if let Err(error) = std::os::unix::fs::symlink(device, &link)
        && error.kind() != ErrorKind::AlreadyExists
    {
        warn!("unable to link {}: {}; the guest agent does not run", link.display(), reason(&error));
    }
}

/// Runs until SIGTERM.
pub fn run(paths: &Paths) -> Result<(), Failure> {
    // A freeze outlasts the process that has begun it, and the previous agent may have been killed during one.
    thaw();
    let served = serve(paths);
    thaw();
    served.map_err(|error| {
        Failure::internal(format!("unable to use {PORTS}/{PORT_NAME}: {}; trying again", reason(&error)))
    })
}

fn serve(paths: &Paths) -> io::Result<()> {
    let terminate = SigSet::from(Signal::SIGTERM);
    terminate.thread_block()?;
    let signals = SignalFd::with_flags(&terminate, SfdFlags::SFD_NONBLOCK)?;

    let path = Path::new(PORTS).join(PORT_NAME);
    let mut port = File::options().read(true).write(true).custom_flags(libc::O_NONBLOCK).open(path)?;
    let events = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
    events.add(&signals, EpollEvent::new(EpollFlags::EPOLLIN, 0))?;
    // Edge-triggered, because the port reports a hangup for as long as the host has no client.
    events.add(&port, EpollEvent::new(EpollFlags::EPOLLIN | EpollFlags::EPOLLOUT | EpollFlags::EPOLLET, 0))?;

    let mut agent = Agent::default();
    let began = Instant::now();
    let mut buffer = [0; 4096];
    let mut output = Vec::new();
    let now = || Duration::from_secs(began.elapsed().as_secs());

    while signals.read_signal()?.is_none() {
        while let Some(action) = agent.next(now()) {
            perform(paths, action, &mut agent, &mut output, now);
        }
        flush(&mut port, &mut output)?;

        match port.read(&mut buffer) {
            // The host has no client.
            Ok(0) => {}
            Ok(length) => {
                agent.receive(buffer.get(..length).unwrap_or_default());
                continue;
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }

        let left = agent.deadline().map(|deadline| deadline.saturating_sub(now()));
        let timeout = left.map_or(PollTimeout::NONE, |left| left.try_into().unwrap_or(PollTimeout::MAX));
        match events.wait(&mut [EpollEvent::empty(); 2], timeout) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
    Ok(())
}

/// Writes as much as the port takes. The port takes nothing until the driver has learnt of a new client, which may be
/// after that client's request. This function does not wait for that, because the timeout of a freeze must still be
/// handled.
fn flush(port: &mut File, output: &mut Vec<u8>) -> io::Result<()> {
    while !output.is_empty() {
        match port.write(output) {
            Ok(0) => break,
            Ok(length) => drop(output.drain(..length)),
            Err(error) if error.kind() == ErrorKind::WouldBlock => break,
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Nothing is logged during a freeze, since logd waits for the thaw, and the pipe may be full.
fn perform(paths: &Paths, action: Action, agent: &mut Agent, output: &mut Vec<u8>, now: impl Fn() -> Duration) {
    match action {
        Action::Send(_) if output.len() > MAX_UNSENT_BYTES => {}
        Action::Send(reply) => output.extend(reply),
        Action::Freeze => {
            let result = freeze();
            agent.frozen(now(), result);
        }
        Action::Thaw => agent.thawed(thaw()),
        Action::EndFreeze => {
            thaw();
            warn!("the hypervisor has not ended its freeze within {FREEZE_TIMEOUT_SECONDS} s; check its backup");
        }
        Action::ListInterfaces => agent.interfaces(interfaces()),
        Action::GetTime => agent.time(node::clock::clocks().unix()),
        Action::SetTime(time) => agent.time_set(set_time(paths, time)),
        Action::Shutdown(goal) => {
            thaw();
            info!("the hypervisor asks for a shutdown");
            if let Err(failure) = power::request(goal, Urgency::Orderly) {
                warn!("{failure}");
            }
        }
    }
}

fn set_time(paths: &Paths, time: Option<UnixTime>) -> base::Result<()> {
    let to = time
        .or_else(|| clocks::hardware_time(paths))
        .ok_or("unable to read the hardware clock; pass the argument 'time'")?;
    clocks::set(paths, to, "the hypervisor", Source::Hardware)
}

/// The first mount point of each writable file system on a block device, in the order of the mounts.
fn file_systems() -> io::Result<Vec<String>> {
    let mut mounts = mounts::read(&String::from_utf8_lossy(&fs::read("/proc/self/mountinfo")?));
    let mut seen = BTreeSet::new();
    mounts.retain(|mount| mount.source.starts_with("/dev/") && !mount.read_only() && seen.insert(mount.device.clone()));
    Ok(mounts.into_iter().map(|mount| mount.point).collect())
}

/// Freezes all file systems or none, and returns their number. They are frozen in reverse order, because a later mount
/// may be backed by a file on an earlier one.
fn freeze() -> base::Result<usize> {
    let points = file_systems().map_err(|error| format!("unable to list the mounts: {}", reason(&error)))?;
    let mut count = 0;

    for point in points.iter().rev() {
        let error = match File::open(point).and_then(|root| Ok(freeze_file_system(root.as_fd())?)) {
            Ok(()) => {
                count += 1;
                continue;
            }
            Err(error) => error,
        };

        // FAT cannot be frozen, another program may have frozen a volume, and a pod's volume may be gone by now.
        if !matches!(error.raw_os_error(), Some(libc::EOPNOTSUPP | libc::EBUSY | libc::ENOENT)) {
            thaw();
            base::bail!("unable to freeze {point}: {}; nothing is frozen", reason(&error));
        }
    }
    Ok(count)
}

/// Thaws all file systems, and returns the number of those that were frozen.
fn thaw() -> usize {
    let mut count = 0;
    for point in file_systems().unwrap_or_default() {
        let was_frozen = File::open(point).is_ok_and(|root| thaw_file_system(root.as_fd()).is_ok());
        if was_frozen {
            count += 1;
        }
    }
    if count > 0 {
        info!("the file systems were frozen for the hypervisor, and are thawed");
    }
    count
}

fn interfaces() -> base::Result<BTreeMap<String, Interface>> {
    let mut interfaces = BTreeMap::<String, Interface>::new();
    for entry in nix::ifaddrs::getifaddrs().map_err(|errno| format!("unable to list addresses: {}", errno.desc()))? {
        if entry.interface_name == node::underlay::VIRTUAL_IP_LABEL {
            continue;
        }
        let interface = interfaces.entry(entry.interface_name).or_default();
        if interface.mac.is_none() {
            interface.mac = entry.address.and_then(|address| address.as_link_addr()?.addr());
        }
        let prefix = entry.netmask.and_then(ip_of).map(|mask| match mask {
            IpAddr::V4(mask) => mask.to_bits().count_ones(),
            IpAddr::V6(mask) => mask.to_bits().count_ones(),
        });
        if let (Some(ip), Some(prefix)) = (entry.address.and_then(ip_of), prefix) {
            interface.addresses.push((ip, prefix));
        }
    }
    Ok(interfaces)
}

fn ip_of(address: SockaddrStorage) -> Option<IpAddr> {
    let v4 = address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip()));
    v4.or_else(|| address.as_sockaddr_in6().map(|v6| IpAddr::V6(v6.ip())))
}
