//! The findings about this node's disks and image.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::sys::statvfs::statvfs;

use base::render::size;
use cluster::alerts::finding::{Finding, Kind};
use cluster::alerts::smart::FailingDisks;
use cluster::alerts::status::Status;
use cluster::summary::Usage;
use config::Config;
use node::machine::image::RunningImage;
use node::machine::{appliance_status, upgrade_state};
use node::state::alert_files::AlertFile;
use node::{Paths, clock};

/// Above this share of a file system, kubelet deletes unused images. It evicts pods soon after.
const MAX_USED_PERCENT: u128 = 85;
const STATE_DIRECTORY: &str = "/var/lib/cluster-os";
/// Where a container or a Debian node may have a file system for k3s.
const K3S_DIRECTORIES: [&str; 3] = ["/var/lib/rancher", "/var/lib/rancher/k3s", "/var/lib/kubelet"];

/// The file system of `path`. As in df(1), the blocks that are reserved for root do not count.
pub(super) fn usage(path: &Path) -> Option<Usage> {
    let found = statvfs(path).ok()?;
    let used = found.blocks().saturating_sub(found.blocks_free());
    let bytes = |blocks: u64| blocks.saturating_mul(found.fragment_size());
    Some(Usage { used_bytes: bytes(used), total_bytes: bytes(used.saturating_add(found.blocks_available())) })
}

/// The file systems that are nearly full, and the disks that fail.
pub(super) fn disks(paths: &Paths, config: Option<&Config>) -> Vec<Finding> {
    let device = |path: &Path| fs::metadata(paths.resolve(path)).ok().map(|metadata| metadata.dev());
    let is_mounted = |point: &&str| device(Path::new(point)) != Path::new(point).parent().and_then(device);
    let further = config.into_iter().flat_map(|config| config.disks.keys().map(String::as_str)).chain(K3S_DIRECTORIES);
    let mut devices = BTreeSet::new();
    let points = [STATE_DIRECTORY].into_iter().chain(further.filter(is_mounted));
    let full = points.filter(|point| devices.insert(device(Path::new(point)))).filter_map(|point| {
        let Usage { used_bytes, total_bytes } = usage(&paths.resolve(Path::new(point)))?;
        let percent = (u128::from(used_bytes) * 100).div_ceil(u128::from(total_bytes.max(1)));
        (percent > MAX_USED_PERCENT).then(|| {
            let (total, top) = (size::format(total_bytes), if point == STATE_DIRECTORY { "/var" } else { point });
            let text = format!(
                "the disk of {top} is {percent} % full, of {total}; delete files there: 'du -xh -d 3 {top}' shows the large ones"
            );
            Finding::fault(Kind::DiskFull, point, text)
        })
    });
    full.chain(FailingDisks::read(paths).unwrap_or_default().findings()).collect()
}

/// The same as warnings of the status. The disks are watched only while a node sends alerts.
pub(crate) fn disk_warnings(paths: &Paths, config: Option<&Config>) -> impl Iterator<Item = String> {
    let sender = Status::read(paths).and_then(|status| status.sender);
    sender.map(|_| disks(paths, config)).into_iter().flatten().map(|finding| finding.text)
}

/// The age of a machine's image, and its rollback.
pub(super) fn image(paths: &Paths, _: Option<&Config>) -> Vec<Finding> {
    let (Some(status), Some(RunningImage { version, .. })) = (appliance_status::read(paths), RunningImage::read(paths))
    else {
        return Vec::new();
    };
    let trial = upgrade_state::ledger(paths).failed_trial;
    appliance::image_findings::findings(&version, status.upgrade.as_ref(), trial, clock::now())
}
