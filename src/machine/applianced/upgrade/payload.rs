//! Writes the files of a new image to the ESP, and reads them back.

use std::fs::File;
use std::io::{self, Read, Write};

use super::image::{CHUNK_BYTES, NewImage};
use base::logging::reason;
use upkeep::upgrade::boot_loader::{BootLoader, Part};
use upkeep::upgrade::progress::{Stage, Transfer};
use upkeep::upgrade::uki::Parts;

/// A verified image, in the form that the disk's boot loader needs.
pub(super) struct Payload<'a> {
    pub image: &'a NewImage<'a>,
    /// For GRUB: the UKI and its parts. It is held in memory, because the signature covers only the whole of it.
    unpacked: Option<(Vec<u8>, Parts)>,
    progress: &'a dyn Fn(Transfer),
}

impl<'a> Payload<'a> {
    /// Prepares `image` for `loader`. The error has cause and remedy.
    pub fn new(image: &'a NewImage<'a>, loader: BootLoader, progress: &'a dyn Fn(Transfer)) -> base::Result<Self> {
        if loader == BootLoader::SystemdBoot {
            return Ok(Payload { image, unpacked: None, progress });
        }
        let mut uki = Vec::new();
        let size = image.manifest.size;
        uki.try_reserve_exact(usize::try_from(size).unwrap_or(usize::MAX))
            .map_err(|_| format!("unpacking it needs {} MB of memory; stop a service, and try again", size >> 20))?;
        let read = image.read(Stage::Verify, |chunk| uki.write_all(chunk));
        read.map_err(|error| format!("{}; copy the file again", reason(&error)))?;
        let parts = Parts::find(&uki)?;
        Ok(Payload { image, unpacked: Some((uki, parts)), progress })
    }

    /// Writes a part to `copy`.
    pub fn write(&self, part: Part, mut copy: &File) -> io::Result<()> {
        // Each chunk is synced, so that the progress is that of the disk.
        let write = |chunk: &[u8]| copy.write_all(chunk).and_then(|()| copy.sync_data());
        match part {
            Part::Uki => self.image.read(Stage::Write, write),
            _ => self.for_chunks(part, Stage::Write, write),
        }
    }

    /// Checks that `copy` has a part, and nothing else.
    pub fn verify(&self, part: Part, mut copy: &File) -> io::Result<()> {
        if part == Part::Uki {
            return self.image.verify_copy(copy);
        }
        let differs = || io::Error::new(io::ErrorKind::InvalidData, "the disk returns other bytes than were written");
        let mut buffer = Vec::new();
        self.for_chunks(part, Stage::ReadBack, |chunk| {
            buffer.clear();
            copy.take(chunk.len() as u64).read_to_end(&mut buffer)?;
            if buffer == chunk { Ok(()) } else { Err(differs()) }
        })?;
        if copy.read(&mut [0])? == 0 { Ok(()) } else { Err(differs()) }
    }

    /// Passes the chunks of an unpacked part to `take`. The progress is the position in the UKI.
    fn for_chunks(&self, part: Part, stage: Stage, mut take: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        let (uki, parts) = self.unpacked.as_ref().ok_or(io::ErrorKind::InvalidInput)?;
        let (mut done, bytes) = match part {
            Part::Uki => (0, Some(uki.as_slice())),
            Part::Kernel => (parts.kernel.start, uki.get(parts.kernel.clone())),
            Part::Initrd => (parts.initrd.start, uki.get(parts.initrd.clone())),
            Part::Script => (uki.len(), Some(parts.script.as_bytes())),
        };
        for chunk in bytes.ok_or(io::ErrorKind::InvalidInput)?.chunks(CHUNK_BYTES) {
            (self.progress)(Transfer { stage, done: done as u64, total: Some(uki.len() as u64) });
            take(chunk)?;
            done += chunk.len();
        }
        Ok(())
    }
}
