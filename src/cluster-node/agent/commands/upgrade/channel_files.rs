//! Downloads the files of a channel, verifies them, and keeps them on the data partition.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use log::{info, warn};
use nix::sys::statvfs::statvfs;

use crate::upgrade::install::{Step, call};
use crate::upgrade::source::{Source, UpgradeFile};
use base::logging::reason;
use base::{Context, Error, bail};
use node::files::{self, Location};
use node::http::{Route, open_url};
use node::machine::image::read_manifest;
use node::{Failure, Paths};
use upkeep::upgrade::channel::{INDEX_NAME, Listing, MAX_INDEX_BYTES, file_url, parse_index};
use upkeep::upgrade::manifest::{Claim, MAX_MANIFEST_BYTES};
use upkeep::upgrade::scheduler::PollError;
use upkeep::upgrade::ssh_signature::MAX_SIGNATURE_BYTES;

/// The file that is being received.
const INCOMING: &str = "incoming";
/// The time for one file. A server that sends a byte a minute must not hold the command for ever.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(3600);
/// The space that a download leaves free, so that the node and its pods can still write.
const RESERVE_BYTES: u64 = 256 << 20;
/// The error for an index or a signature that is too large to be one.
const OTHER_CONTENT: &str = "the server sends something else, such as a web page; check the URL, and upload that file";

/// A channel, and this machine's copies of its files.
pub(super) struct Channel<'a> {
    pub paths: &'a Paths,
    /// The URL with its secrets.
    pub url: &'a str,
}

fn unavailable(cause: Error) -> PollError {
    PollError::Unavailable(cause.to_string())
}

/// Removes a stored file, if it exists. A failure is only logged.
pub(super) fn remove_or_warn(path: &Path) {
    if let Err(error) = files::ignore_missing(fs::remove_file(path)) {
        warn!("unable to remove {}: {}; check the disk", path.display(), reason(&error));
    }
}

impl Channel<'_> {
    pub fn path(&self, claim: &Claim) -> PathBuf {
        self.paths.channel_files().join(format!("{}-{}.upgrade", claim.version, claim.architecture))
    }

    /// Copies the file `name` of the channel to `out`. `excess` is the error message for a file larger than
    /// `max_bytes`.
    fn download(&self, name: &str, max_bytes: u64, excess: &str, out: &mut dyn Write) -> base::Result<()> {
        let began = Instant::now();
        let mut buffer = vec![0; 1 << 16];
        let mut done = 0;

        let url = file_url(self.url, name);
        let mut stream = open_url(self.paths, &url, Route::Environment).context(name)?;
        loop {
            let count = (stream.read)(&mut buffer).context(name)?;
            done += count as u64;
            if done > max_bytes || stream.total.is_some_and(|total| total > max_bytes) {
                bail!("{name}: {excess}");
            }
            if began.elapsed() > DOWNLOAD_TIMEOUT {
                bail!("{name}: its download takes more than an hour; check the server and the network");
            }
            if count == 0 {
                return Ok(());
            }
            let Some(chunk) = buffer.get(..count) else { return Ok(()) };
            out.write_all(chunk).map_err(|error| self.unwritable(&error)).context(name)?;
        }
    }

    fn unwritable(&self, error: &io::Error) -> String {
        format!("unable to write to {}: {}; check the disk", self.paths.channel_files().display(), reason(error))
    }

    pub fn index(&self) -> Result<Vec<Listing>, PollError> {
        let mut bytes = Vec::new();
        self.download(INDEX_NAME, MAX_INDEX_BYTES, OTHER_CONTENT, &mut bytes).map_err(unavailable)?;
        parse_index(&bytes).map_err(unavailable)
    }

    /// Whether the channel's file `name` is still the same as the stored `copy`. Only the manifests are compared, since
    /// a manifest has the image's checksum.
    fn still_offers(&self, name: &str, copy: &UpgradeFile) -> base::Result<bool> {
        let mut stream = open_url(self.paths, &file_url(self.url, name), Route::Environment)?;
        let mut start = vec![0; MAX_MANIFEST_BYTES];
        let mut done = 0;
        while done < start.len() {
            match (stream.read)(&mut start[done..])? {
                0 => break,
                count => done += count,
            }
        }
        Ok(done > 0 && read_manifest(&copy.file).is_ok_and(|own| own.starts_with(&start[..done])))
    }

    /// Downloads, verifies and stores the file of a listing. A stored copy is reused only while its signer is trusted
    /// and the channel still offers the same file.
    pub fn fetch(&self, Listing { claim, file: name }: Listing) -> Result<Claim, PollError> {
        if let Some(copy) = self.open(&claim)
            && self.still_offers(&name, &copy).context(&name).map_err(unavailable)?
        {
            return Ok(claim);
        }
        remove_or_warn(&self.path(&claim));

        let incoming = self.paths.channel_files().join(INCOMING);
        let unwritable = |error: io::Error| PollError::Unavailable(self.unwritable(&error));
        let refused = |failure: Failure| PollError::Refused(failure.text);
        files::create_parent(&incoming, Location::State).map_err(unwritable)?;
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(true).open(&incoming);
        let mut upgrade = UpgradeFile { source: Source::new(name.as_str().into()), file: file.map_err(unwritable)? };

        let free = statvfs(&incoming).map_or(u64::MAX, |it| it.blocks_available().saturating_mul(it.fragment_size()));
        info!("downloading {name} from the channel");
        let room = free.saturating_sub(RESERVE_BYTES);
        let excess = format!("there is room for only {room} bytes; check that file, and /var");
        self.download(&name, room, &excess, &mut upgrade.file).map_err(unavailable)?;

        // If the file has no valid signature of its own, the channel may have one in a separate file.
        if let Err(failure) = call(self.paths, Step::Verify, &upgrade, &mut drop) {
            let mut signature = Vec::new();
            self.download(&format!("{name}.sig"), MAX_SIGNATURE_BYTES, OTHER_CONTENT, &mut signature)
                .map_err(|cause| PollError::Refused(format!("{cause}. Without that file: {failure}")))?;
            upgrade.file.seek(SeekFrom::End(0)).map_err(unwritable)?;
            upgrade.file.write_all(&signature).map_err(unwritable)?;
            call(self.paths, Step::Verify, &upgrade, &mut drop).map_err(refused)?;
        }

        let found = upgrade.claim().map_err(refused)?;
        if found != claim {
            return Err(PollError::Refused(format!(
                "{name} is {} for {}, and {INDEX_NAME} says otherwise; copy both from one release",
                found.version, found.architecture
            )));
        }

        upgrade.file.sync_all().map_err(unwritable)?;
        fs::rename(incoming, self.path(&claim)).map_err(unwritable)?;
        info!("the channel has {} for {}", claim.version, claim.architecture);
        Ok(claim)
    }

    /// Opens a stored file, and verifies it again. A file that fails is removed.
    pub fn open(&self, claim: &Claim) -> Option<UpgradeFile> {
        let path = self.path(claim);
        let upgrade = UpgradeFile { file: File::open(&path).ok()?, source: Source::new(path.clone().into()) };
        if let Err(failure) = call(self.paths, Step::Verify, &upgrade, &mut drop) {
            warn!("{failure}");
            remove_or_warn(&path);
            return None;
        }
        Some(upgrade)
    }

    /// Removes all files but `kept`.
    pub fn keep_only<'a>(&self, kept: impl Iterator<Item = &'a Claim>) {
        let kept: Vec<PathBuf> = kept.map(|claim| self.path(claim)).collect();
        let others = files::entries(self.paths.channel_files()).filter(|entry| !kept.contains(&entry.path()));
        for entry in others {
            remove_or_warn(&entry.path());
        }
    }
}
