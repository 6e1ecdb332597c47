//! The outputs of the main loop: `/etc/hosts`, peers.json, the supervisor's status text and the log.

use std::net::IpAddr;
use std::time::Duration;

use log::{Level, info, log, warn};

use super::agent::Agent;
use crate::diagnostics::Reason;
use crate::gossip_client::{self, LEAVE_TIMEOUT};
use base::Time;
use findings::{Finding, Kind, Severity};
use mesh::keyring::Fingerprint;
use mesh::overlap::Overlap;
use network::report::Document;
use network::wg::{self, Mode};
use node::files::{self, Location, writer};
use node::state::stored::FAILED_JOBS;
use node::state::{hosts, keyring, left, thefts};
use node::{Paths, clock, notify};

/// Minimum interval between probes of the hosts that contact this node with another key.
const PROBE_INTERVAL: Duration = Duration::from_secs(30);
/// Gossip shows the former name of a renamed node as alive for some seconds. A member that stays alive for longer is
/// another computer.
const FORMER_NAME_LIFETIME: Duration = Duration::from_secs(30);

impl Agent<'_> {
    /// Updates all outputs at the end of an iteration of the event loop.
    pub(super) async fn publish(&mut self, device_failed: bool, new_members: bool) {
        let has_logged_problem = !self.outputs.last_message.is_empty();
        if !device_failed && has_logged_problem {
            self.outputs.last_message.clear();
            info!("{} is up, and its peers are up to date", self.interface);
        }
        self.publish_unsaved();
        if left::has_left(self.paths) {
            return self.stay_out();
        }
        if new_members {
            self.outputs.hosts_are_current = false;
        }
        self.update_hosts(!device_failed);
        self.update_copy_timer();

        let Some(mut draft) = self.draft_report() else {
            self.mark_former_report();
            let status = if device_failed { "waiting for wg0 and gossip" } else { "waiting for gossip" };
            return self.report_status(status.to_owned());
        };
        self.record_key(draft.document.membership.key);
        self.probe_callers(&draft.reasons);

        self.drop_misleading_reasons(&mut draft.reasons);
        self.diagnose_conflicts(&mut draft);

        self.follow_restores(&mut draft.document);
        draft.document.findings.extend(self.unresolved_name());
        draft.document.findings.extend(self.waiting_settings());
        draft.document.findings.extend(writer::finding());
        self.follow_lan_address();
        self.probe_tunnels(&mut draft.document).await;

        let document = self.finish_report(draft);
        self.write_report(&document);
        if device_failed {
            self.report_status(format!("waiting for {}", self.interface));
        } else {
            self.report_peers(&document);
        }
    }

    /// Gives the other tasks and the commands what the disk does not have yet.
    pub(super) fn publish_unsaved(&self) {
        let membership = self.reconciler.membership();
        // If `/run` takes no writes, the failure to write the report is logged.
        drop(keyring::set_unsaved(self.paths, membership.unsaved_key()));
        drop(thefts::publish(self.paths, membership.thefts()));
    }

    /// The outputs of a node that has left. Its gossip starts with the node, and so has to leave again.
    fn stay_out(&mut self) {
        self.outputs.hosts_are_current = false;
        hosts::queue_clearing(self.paths);

        let local = self.reconciler.local();
        let roster = self.reconciler.roster();
        let mut document = Document::new(local, self.node.ula(), self.interface, &[], roster, &[]);
        Mode::word(self.link.mode()).clone_into(&mut document.own.mode);
        document.show_as_left(self.paths);
        self.write_report(&document);

        self.report_status("has left the cluster".to_owned());
        if !self.outputs.ready {
            self.report_ready_anyway();
        }
        if self.reconciler.is_gossip_connected() && !left::is_locked(self.paths) {
            let own = self.own();
            // After a failure the next iteration asks again.
            tokio::spawn(async move { gossip_client::leave(&own.rpc, &own.password, LEAVE_TIMEOUT).await });
        }
    }

    /// Updates the mesh names in `/etc/hosts` while the interface exists. The command that removes the interface also
    /// removes the names.
    fn update_hosts(&mut self, has_interface: bool) {
        if self.node.config.networking.hosts == Some(false) {
            if !self.outputs.hosts_are_current {
                self.outputs.hosts_are_current = true;
                hosts::queue_clearing(self.paths);
            }
        } else if has_interface && let Some(members) = self.reconciler.members() {
            if !self.outputs.hosts_are_current {
                self.outputs.hosts_are_current = true;
                hosts::update(self.paths, self.reconciler.local(), self.reconciler.roster(), members);
            }
        } else {
            self.outputs.hosts_are_current = false;
        }
    }

    /// Records in an earlier agent's report that gossip is silent. Otherwise the health check would still pass.
    fn mark_former_report(&mut self) {
        if let Some(since) = self.reconciler.history().silent_since
            && let Ok(Some(mut document)) = Document::read(self.paths)
        {
            document.news.silent = Some(since);
            self.write_report(&document);
        }
    }

    /// Starts or clears the timer after which another member with this node's identity counts as a second computer.
    fn update_copy_timer(&mut self) {
        if self.reconciler.roster().original().is_some() {
            self.outputs.copy_proven_at.get_or_insert(clock::uptime() + FORMER_NAME_LIFETIME);
        } else {
            self.outputs.copy_proven_at = None;
        }
    }

    /// When the loop has to wake: for the reconciler, or for a report that changes by itself.
    pub(super) fn deadline(&self) -> Time {
        let slow_at = writer::time_until_slow().map_or(Time::MAX, |left| clock::clocks().boot() + left);
        let deadline = self.reconciler.deadline().min(slow_at);
        match self.outputs.copy_proven_at {
            Some(at) if clock::uptime() < at => deadline.min(at),
            _ => deadline,
        }
    }

    /// Reports readiness although gossip or the interface is missing.
    pub(super) fn report_ready_anyway(&mut self) {
        self.outputs.ready = true;
        notify::ready(&self.outputs.status);
    }

    /// Records when the cluster's key changes.
    fn record_key(&mut self, key: Option<Fingerprint>) {
        let before = std::mem::replace(&mut self.outputs.key, key);
        if before.is_some() && before != key {
            self.outputs.key_changed = Some(clock::uptime());
        }
    }

    /// While this node is alone, probes the hosts that contact it with another key. A bootstrap node with an empty disk
    /// has no join target to probe, but its old cluster keeps contacting it.
    fn probe_callers(&mut self, reasons: &[Reason]) {
        let callers: Vec<IpAddr> = reasons.iter().filter_map(|reason| reason.host).collect();
        let is_alone = self.reconciler.history().alone_since.is_some();
        let is_due = self.outputs.probed.is_none_or(|at| clock::uptime() >= at + PROBE_INTERVAL);

        if is_alone && !callers.is_empty() && is_due {
            self.outputs.probed = Some(clock::uptime());
            for host in callers {
                self.membership.resolve(host.to_string());
            }
        }
    }

    /// Follows a restore of etcd on another server, and adds its warning.
    fn follow_restores(&mut self, document: &mut Document) {
        if let Some(message) = self.outputs.restores.follow(&self.host, document) {
            document.findings.push(Finding::from_message(Severity::Warning, Kind::K3s, "restore", message));
        }
    }

    /// Restarts k3s if the host's LAN address has changed.
    fn follow_lan_address(&mut self) {
        k3s::lan_address::follow(
            &mut self.outputs.lan,
            self.paths,
            &self.node.config,
            self.node.subnet,
            health::checks::run,
        );
    }

    /// Adds the state of the interface and its tunnels, and sends the test packets that are due.
    async fn probe_tunnels(&mut self, document: &mut Document) {
        let link_status = wg::link_status(self.interface, self.node.ula()).await;
        document.observe(Mode::word(self.link.mode()), link_status, self.reconciler.observed(), clock::unix_time());

        self.path_mtu.follow(document);
        self.host_firewall.report(document);
    }

    /// Writes peers.json, if it has changed.
    fn write_report(&mut self, document: &Document) {
        let text = serde_json::to_string_pretty(document).unwrap_or_default() + "\n";
        if text == self.outputs.peers_json {
            return;
        }

        let path = self.paths.peers_json();
        match files::replace(&path, &text, false, Location::Run) {
            Ok(()) => self.outputs.peers_json = text,
            Err(error) => warn!("unable to write {}: {error}; 'node-agent peers' shows what was", path.display()),
        }
    }

    /// Tells the supervisor the number of peers. The first call also reports readiness.
    fn report_peers(&mut self, document: &Document) {
        let (peers, connected) = document.counts();
        let status = if self.reconciler.history().silent_since.is_some() {
            "waiting for gossip".to_owned()
        } else {
            format!("{peers} peers, {connected} connected")
        };

        if self.outputs.ready {
            return self.report_status(status);
        }
        self.outputs.ready = true;
        notify::ready(&status);
        self.outputs.status = status;
    }

    /// Checks whether an address or route of this host overlaps the mesh, and logs a change.
    pub(super) async fn check_overlap(&mut self) {
        let Ok(holdings) = wg::held(self.interface).await else { return };
        let nodes =
            self.reconciler.roster().verified().map(|peer| (peer.record().name.as_str(), peer.record().address));
        let found = Overlap::find(self.node.subnet, &holdings, nodes);
        if found == self.outputs.overlap {
            return;
        }
        match &found {
            Some(clash) => warn!("this host overlaps the mesh: {clash}"),
            None => info!("nothing of this host overlaps the mesh any more"),
        }
        self.outputs.overlap = found;
    }

    /// Reports the status to the supervisor, if it has changed.
    fn report_status(&mut self, status: String) {
        if status != self.outputs.status {
            notify::status(&status);
            self.outputs.status = status;
        }
    }

    /// Logs a message, unless it is the same as the last one.
    pub(super) fn log_once(&mut self, level: Level, text: String) {
        if text != self.outputs.last_message {
            log!(level, "{text}");
            self.outputs.last_message = text;
        }
    }
}

/// Stores which jobs have failed, for the next boot. A failed write is ignored, because a disk that takes no writes is
/// reported separately.
pub(super) fn store_failed_jobs(paths: &Paths) {
    let Some(status) = node::supervisor::status() else { return };
    // Most reports change nothing, and need no thread.
    if let Ok(stored) = FAILED_JOBS.read(paths).map(Option::unwrap_or_default) {
        let mut updated = stored.clone();
        updated.update(&status.units);
        if updated == stored && !writer::is_pending(&FAILED_JOBS.path(paths)) {
            return;
        }
    }

    let paths = paths.clone();
    writer::write(FAILED_JOBS.path(&paths), move || {
        drop(FAILED_JOBS.update(&paths, |jobs| jobs.update(&status.units)));
        Ok(())
    });
}
