//! The WireGuard interface as `node-agent start` maintains it: performs the reconciler's actions on the device, and
//! reverts changes that other programs have made to the interface.

use std::net::SocketAddr;

use log::{info, warn};

use cluster::reconciler::{DeviceFailure, Probe};
use mesh::WgKey;
use mesh::device_cache::{apply_operations, carry_over_handshakes, force_keepalives, restore_endpoints};
use mesh::endpoints::has_live_session;
use mesh::peers::{Observed, Operation};
use network::wg::{self, Device, EndpointProber, Mode, ProbeTarget, Settings};
use node::clock::{self, HandshakeTimeCorrection};
use node::supervisor;

/// After this host's address has changed, every peer is sent a packet at each of this many device reads. A peer sends
/// to the source address of the last packet that it received. If a single packet were lost, the peer would learn the
/// address only from the next keepalive.
const WAKEUP_COUNT: u8 = 3;

/// The WireGuard interface of the mesh.
#[derive(Default)]
pub struct Interface {
    device: Option<Device>,
    /// Whether the device that [`Interface::release`] has closed was a kernel device. The device may fail with another
    /// error before its interface is found missing. A successful check clears the flag.
    was_kernel_device: bool,
    /// Whether a check has ended, with or without an error.
    has_been_checked: bool,
    /// Remaining device reads at which every peer is sent a packet, because this host may have a new address.
    wakeups_left: u8,
    prober: EndpointProber,
    clock: HandshakeTimeCorrection,
}

impl Interface {
    /// The mode of the device; `None` if there is no device.
    pub fn mode(&self) -> Option<Mode> {
        self.device.as_ref().map(Device::mode)
    }

    /// Reads the whole device, and returns its state. Repairs what other programs have changed on the interface, and
    /// the endpoints of peers; the reconciler repairs the rest. `own` is this node's public key, and `known` the last
    /// known state of the device.
    pub async fn check(
        &mut self,
        settings: &Settings,
        own: WgKey,
        known: Option<&Observed>,
    ) -> Result<Observed, wg::Error> {
        let name = &settings.interface;
        let is_first_read = self.device.is_none();
        let device = match &mut self.device {
            Some(device) => device,
            None => self.device.insert(Device::open(name).await?),
        };

        let mut observed = read_device(device, &mut self.clock, known).await?;
        let changed = wg::repair(settings, own, device, &observed).await?;
        if !changed.is_empty() {
            // Not logged at the first read: the unit wg0 may still be configuring the interface, and this node may have
            // a new address in the mesh since then.
            if !is_first_read {
                info!("{name} was changed by another program; restored: {}", changed.join(", "));
            }
            observed = read_device(device, &mut self.clock, known).await?;
        }

        if let Some(before) = known
            && device.mode() == Mode::Kernel
            && !is_first_read
        {
            let restorations = restore_endpoints(before, &observed);
            device.apply(&restorations).await?;
            apply_operations(&mut observed, &restorations);
        }

        if is_first_read && !observed.peers.is_empty() {
            // An earlier process held the device, and this host may have another address since then.
            self.wakeups_left = WAKEUP_COUNT;
        }
        if self.wakeups_left > 0 {
            // At the first read peers without a live session are left out: they are about to be removed and added
            // again, and a peer ignores a handshake that follows another one at once.
            let now = clock::unix_time();
            device.apply(&force_keepalives(&observed, |peer| !is_first_read || has_live_session(peer, now))).await?;
            self.wakeups_left -= 1;
        }

        self.was_kernel_device = false;
        self.has_been_checked = true;
        Ok(observed)
    }

    /// Reads the open device without repairing it. `known` is its last known state.
    pub async fn read(&mut self, settings: &Settings, known: Option<&Observed>) -> Result<Observed, wg::Error> {
        let device = self.device.as_mut().ok_or_else(|| closed(settings))?;
        read_device(device, &mut self.clock, known).await
    }

    /// Applies `operations` to the open device.
    pub async fn write(&mut self, settings: &Settings, operations: &[Operation]) -> Result<(), wg::Error> {
        self.device.as_mut().ok_or_else(|| closed(settings))?.apply(operations).await
    }

    /// Sends a handshake to each endpoint of these peers.
    pub fn probe(&mut self, settings: &Settings, probes: Vec<Probe>) {
        let Some(mode) = self.mode() else { return };
        let targets = probes.into_iter().map(|Probe { key, psk, endpoints }| ProbeTarget { key, psk, endpoints });
        self.prober.probe(&settings.private_key, mode, targets.collect());
    }

    /// Records that this host has a new address. At the next device reads every peer is sent a packet, from which it
    /// learns the address.
    pub fn moved(&mut self) {
        self.wakeups_left = WAKEUP_COUNT;
    }

    /// Waits until a silent peer answers a probe, and returns its key and the endpoint. Cancel-safe.
    pub async fn answered(&mut self) -> (WgKey, SocketAddr) {
        self.prober.answer().await
    }

    /// Closes the device after an error. `absent` is true if the error was a missing interface. If that is missing
    /// from the start although `unit_is_active`, it was deleted while no agent ran.
    pub fn release(&mut self, absent: bool, unit_is_active: impl FnOnce() -> bool) -> DeviceFailure {
        let held = self.device.take();
        self.was_kernel_device |= held.as_ref().is_some_and(|device| device.mode() == Mode::Kernel);

        let link_deleted = absent && (self.was_kernel_device || (!self.has_been_checked && unit_is_active()));
        self.has_been_checked = true;
        if absent {
            self.was_kernel_device = false;
        }
        DeviceFailure { was_open: held.is_some(), link_deleted }
    }

    /// Recreates a deleted interface. PID 1 restarts the unit wg0 and the units bound to it; if PID 1 cannot, the
    /// interface is recreated here. `alias` is the last alias of the interface: `node-agent wg0 --down` leaves a mark
    /// there, and then the interface stays deleted.
    pub async fn revive(settings: &Settings, alias: Option<&str>) {
        if alias == Some(settings.removal_mark().as_str()) {
            return;
        }
        let name = &settings.interface;
        let Err(restart_error) = supervisor::try_restart("wg0") else {
            info!("{name} was deleted: the unit wg0 starts again if it was active");
            return;
        };
        match wg::restore(settings).await {
            Ok(()) => info!("{name} was deleted: it is made anew"),
            Err(error) => warn!(
                "unable to make {name} anew, which was deleted: {error}, and PID 1 does not: {restart_error}; run \
                 'initctl restart wg0'"
            ),
        }
    }
}

/// Reads the state of the device. Corrects handshake times after a clock step, and fills in those that the device has
/// forgotten from `known`, its previous state.
async fn read_device(
    device: &mut Device,
    clock: &mut HandshakeTimeCorrection,
    known: Option<&Observed>,
) -> Result<Observed, wg::Error> {
    let mut observed = device.dump().await?;
    clock.correct(&mut observed, clock::unix_time(), clock::uptime());
    if let Some(known) = known {
        carry_over_handshakes(known, &mut observed);
    }
    Ok(observed)
}

/// The error for an action on a device that is not open.
fn closed(settings: &Settings) -> wg::Error {
    wg::Error::Absent(settings.interface.clone())
}

#[cfg(test)]
mod tests {
    use super::Interface;

    #[test]
    fn a_kernel_link_found_missing_after_another_error_counts_as_deleted() {
        let mut link = Interface { was_kernel_device: true, ..Interface::default() };
        assert!(!link.release(false, || false).link_deleted);
        assert!(link.release(true, || false).link_deleted);
    }

    #[test]
    fn a_link_that_is_missing_from_the_start_counts_as_deleted_only_if_its_unit_has_made_it() {
        assert!(Interface::default().release(true, || true).link_deleted);

        let mut link = Interface::default();
        assert!(!link.release(true, || false).link_deleted);
        assert!(!link.release(true, || true).link_deleted, "the unit has made it just now");
    }
}
