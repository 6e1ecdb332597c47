//! The link of the mesh as `node-agent start` maintains it: performs the reconciler's actions on the device, and
//! repairs what other programs have changed on the link.

use std::net::SocketAddr;

use log::{info, warn};

use super::clock::HandshakeTimeCorrection;
use super::wg::{self, Device, Mode, Question, Scout, Settings};
use super::{node, supervisor};
use crate::cluster::reconciler::{DeviceFailure, Probe};
use crate::mesh::WgKey;
use crate::mesh::endpoints::lives;
use crate::mesh::known::{awaken, displaced, perform, remember};
use crate::mesh::peers::{Observed, Operation};

/// After this host has changed its address, each peer gets a packet at this many reads of the device, because a peer
/// sends to the address from which it last received one. A packet may be lost, and the next one would come with the
/// keepalive.
const WAKEUPS: u8 = 3;

/// The link of the mesh.
#[derive(Default)]
pub struct Interface {
    device: Option<Device>,
    /// Whether the last device was one of the kernel. Kept after [`Interface::release`]: the device may fail with
    /// another error before its link is found missing.
    kernel: bool,
    /// The number of reads of the device at which each peer still gets a packet, because this host may have a new
    /// address.
    words: u8,
    scout: Scout,
    clock: HandshakeTimeCorrection,
}

impl Interface {
    /// The mode of the device; `None` if there is no device.
    pub fn mode(&self) -> Option<Mode> {
        self.device.as_ref().map(Device::mode)
    }

    /// Reads the whole device, and returns its state. Repairs what other programs have changed on the link, and the
    /// endpoints of peers; the reconciler repairs the rest. `own` is this node's public key, and `known` the last known
    /// state of the device.
    pub async fn check(
        &mut self,
        settings: &Settings,
        own: WgKey,
        known: Option<&Observed>,
    ) -> Result<Observed, wg::Error> {
        let name = &settings.interface;
        let begins = self.device.is_none();
        let device = match &mut self.device {
            Some(device) => device,
            None => self.device.insert(Device::open(name).await?),
        };
        let mut observed = seen(device, &mut self.clock, known).await?;
        let changed = wg::repair(settings, own, device, &observed).await?;
        if !changed.is_empty() {
            // Not logged at the first read: the unit wg0 may still be configuring the link, and this node may have a
            // new address in the mesh since then.
            if !begins {
                info!("{name} was changed by another program; restored: {}", changed.join(", "));
            }
            observed = seen(device, &mut self.clock, known).await?;
        }
        if let (Some(before), Mode::Kernel, false) = (known, device.mode(), begins) {
            let back = displaced(before, &observed);
            device.apply(&back).await?;
            perform(&mut observed, &back);
        }
        if begins && !observed.peers.is_empty() {
            // An earlier process held the device, and this host may have another address since then.
            self.words = WAKEUPS;
        }
        if self.words > 0 {
            // At the first read peers without a live session are left out: they are about to be removed and added
            // again, and a peer ignores a handshake that follows another one at once.
            let now = node::now();
            device.apply(&awaken(&observed, |peer| !begins || lives(peer, now))).await?;
            self.words -= 1;
        }
        self.kernel = false;
        Ok(observed)
    }

    /// Reads the open device without repairing it. `known` is its last known state.
    pub async fn read(&mut self, settings: &Settings, known: Option<&Observed>) -> Result<Observed, wg::Error> {
        let device = self.device.as_mut().ok_or_else(|| closed(settings))?;
        seen(device, &mut self.clock, known).await
    }

    /// Applies `operations` to the open device.
    pub async fn write(&mut self, settings: &Settings, operations: &[Operation]) -> Result<(), wg::Error> {
        self.device.as_mut().ok_or_else(|| closed(settings))?.apply(operations).await
    }

    /// Sends a handshake to each endpoint of these peers.
    pub fn probe(&mut self, settings: &Settings, probes: Vec<Probe>) {
        let Some(mode) = self.mode() else { return };
        let questions =
            probes.into_iter().map(|Probe { key, psk, endpoints }| Question { key, psk, places: endpoints });
        self.scout.ask(&settings.private_key, mode, questions.collect());
    }

    /// This host has a new address: at the next reads of the device each peer gets a packet, and then sends to that
    /// address.
    pub fn moved(&mut self) {
        self.words = WAKEUPS;
    }

    /// Waits until a silent peer answers a probe, and returns its key and the endpoint. Dropping the future loses
    /// nothing.
    pub async fn answered(&mut self) -> (WgKey, SocketAddr) {
        self.scout.answer().await
    }

    /// Closes the device after an error; `absent`: because its link is missing.
    pub fn release(&mut self, absent: bool) -> DeviceFailure {
        let held = self.device.take();
        self.kernel |= held.as_ref().is_some_and(|device| device.mode() == Mode::Kernel);
        DeviceFailure { was_open: held.is_some(), link_deleted: absent && std::mem::take(&mut self.kernel) }
    }

    /// Recreates a deleted link. PID 1 restarts the unit wg0 and the units bound to it; if PID 1 cannot, the link is
    /// recreated here. `alias` is the last alias of the link: `node-agent wg0 --down` leaves a mark there, and then the
    /// link stays deleted.
    pub async fn revive(settings: &Settings, alias: Option<&str>) {
        if alias == Some(settings.removal_mark().as_str()) {
            return;
        }
        let name = &settings.interface;
        let Err(unasked) = supervisor::try_restart("wg0") else {
            info!("{name} was deleted: the unit wg0 starts again if it was active");
            return;
        };
        match wg::restore(settings).await {
            Ok(()) => info!("{name} was deleted: it is made anew"),
            Err(error) => warn!(
                "unable to make {name} anew, which was deleted: {error}, and PID 1 does not: {unasked}; restart the unit wg0"
            ),
        }
    }
}

/// Reads the state of the device. Corrects the times of handshakes after a change of the clock, and takes those that
/// the device has forgotten from `known`, its state before.
async fn seen(
    device: &mut Device,
    clock: &mut HandshakeTimeCorrection,
    known: Option<&Observed>,
) -> Result<Observed, wg::Error> {
    let mut observed = device.dump().await?;
    clock.correct(&mut observed, node::now(), node::since_boot());
    if let Some(known) = known {
        remember(known, &mut observed);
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
    fn a_link_that_failed_and_was_missed_only_then_is_lost() {
        let mut link = Interface { kernel: true, ..Interface::default() };
        assert!(!link.release(false).link_deleted);
        assert!(link.release(true).link_deleted);
        // A link that never existed is not lost.
        let mut link = Interface::default();
        assert!(!link.release(true).link_deleted);
    }
}
