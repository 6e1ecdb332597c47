//! Verifies an upgrade file: its manifest by the machine's keys, and its image by the manifest.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use sha2::{Digest, Sha256, Sha512};

use super::{health, signature};
use base::logging::reason;
use k3s::k3s_binary;
use node::machine::image::{RunningImage, read_manifest};
use node::{Host, Paths};
use upkeep::checks::Check;
use upkeep::k3s_binary::supply::{Demand, Supply};
use upkeep::upgrade::progress::{Stage, Transfer};
use upkeep::upgrade::ssh_signature::{NAMESPACE, SshSignature};
use upkeep::upgrade::{Manifest, Signatures, ssh_signature, uki};

/// The size of one read. A smaller one would make the sync of each chunk slow on a USB stick.
pub(super) const CHUNK_BYTES: usize = 4 << 20;

/// An upgrade file for this OS, whose signature and checksum are verified.
pub(super) struct NewImage<'a> {
    pub manifest: Manifest,
    signatures: Signatures,
    paths: &'a Paths,
    /// What the configuration needs of the image for k3s.
    demand: Demand,
    file: &'a File,
    progress: &'a dyn Fn(Transfer),
}

impl<'a> NewImage<'a> {
    /// Verifies `file`, but neither its architecture nor that it is newer. The error has cause and remedy.
    pub fn verify(
        paths: &'a Paths,
        file: &'a File,
        running: &RunningImage,
        progress: &'a dyn Fn(Transfer),
    ) -> base::Result<NewImage<'a>> {
        let unreadable = |error: io::Error| format!("{}; copy the file again", reason(&error));
        let keys = signature::trusted_keys(paths)?;
        let start = read_manifest(file).map_err(unreadable)?;
        let (length, appended) = signature::appended(file).map_err(unreadable)?;

        let signer = appended.as_ref().and_then(|text| SshSignature::parse(text, NAMESPACE).ok()).map(|it| it.key);

        // One trusted signature is enough. The appended SSH signature is checked only if the manifest's own signature
        // is not accepted.
        let (manifest, signature_to_check) = match (Manifest::parse(&start, &running.product, &keys), appended) {
            (Err(_), Some(appended)) => (Manifest::parse_unverified(&start, &running.product)?, Some(appended)),
            (manifest, _) => (manifest?, None),
        };
        if manifest.size.checked_add(manifest.length as u64) != Some(length) {
            return Err(unreadable(not_as_signed()).into());
        }

        // The digest covers the bytes of the manifest that were parsed. A second read could find a changed file.
        let parsed = start.get(..manifest.length).unwrap_or_default();
        let signatures = Signatures { manifest: String::from_utf8_lossy(parsed).into_owned(), signer };
        let image = NewImage { manifest, signatures, paths, demand: k3s_binary::demand(paths), file, progress };

        match signature_to_check {
            Some(text) => {
                let digest = image.verify_and_hash(Sha512::new_with_prefix(parsed)).map_err(unreadable)?;
                ssh_signature::verify(&text, &digest.finalize(), &keys)?;
            }
            None => image.read(Stage::Verify, |_| Ok(())).map_err(unreadable)?,
        }
        Ok(image)
    }

    /// Verifies the image by its manifest, and adds its bytes to `digest`.
    fn verify_and_hash(&self, mut digest: Sha512) -> io::Result<Sha512> {
        self.read(Stage::Verify, |chunk| {
            digest.update(chunk);
            Ok(())
        })?;
        Ok(digest)
    }

    /// Passes the chunks of the image to `take`, and verifies them, since the file may have changed.
    pub fn read(&self, stage: Stage, take: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        self.read_from(self.file, self.manifest.length as u64, stage, take)
    }

    pub fn verify_copy(&self, copy: &File) -> io::Result<()> {
        self.read_from(copy, 0, Stage::ReadBack, |_| Ok(()))
    }

    /// Fails with cause and remedy if the machine would lose its k3s. If the image does not say what it has for k3s,
    /// its trial boot decides.
    pub fn check_k3s(&self) -> base::Result<()> {
        // A machine that lacks its k3s already has nothing to lose.
        if k3s_binary::supply(self.paths).shortfall(self.demand).is_some() {
            return Ok(());
        }

        let supply = uki::os_release(&self.start()).and_then(Supply::from_os_release);
        match supply.and_then(|supply| supply.shortfall(self.demand)) {
            Some(shortfall) => Err(shortfall.to_string().into()),
            None => Ok(()),
        }
    }

    /// The start of the image, with its small sections.
    pub fn start(&self) -> Vec<u8> {
        let mut start = vec![0; CHUNK_BYTES];
        let count = self.file.read_at(&mut start, self.manifest.length as u64).unwrap_or_default();
        start.truncate(count);
        start
    }

    /// Stores the present health of the machine as the baseline for the trial boot of this image.
    pub fn store_baseline(&self) {
        let mut baseline = health::for_upgrade(self.paths, &self.manifest.version);
        if Host::new(self.paths).config_or_warn().is_some_and(|config| config.upgrade().channel.is_some()) {
            baseline.checks.insert(Check::Signature);
            baseline.signatures = Some(self.signatures.clone());
        }
        health::store_baseline(self.paths, &baseline);
    }

    fn read_from(
        &self,
        file: &File,
        start: u64,
        stage: Stage,
        mut take: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let Manifest { size, sha256, .. } = self.manifest;
        let mut sum = Sha256::new();
        let mut buffer = vec![0; CHUNK_BYTES];
        let mut done = 0;

        loop {
            (self.progress)(Transfer { stage, done, total: Some(size) });
            let count = file.read_at(&mut buffer, start + done)?;
            // A signature may follow the image.
            let count = count.min(usize::try_from(size - done).unwrap_or(usize::MAX));
            let Some(chunk) = buffer.get(..count).filter(|chunk| !chunk.is_empty()) else { break };
            sum.update(chunk);
            take(chunk)?;
            done += count as u64;
        }

        if done == size && sum.finalize().as_slice() == sha256 {
            return Ok(());
        }
        Err(not_as_signed())
    }
}

fn not_as_signed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "its content is not what was signed")
}
