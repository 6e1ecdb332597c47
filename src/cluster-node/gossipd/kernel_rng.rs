//! Random numbers from the kernel.

use base::rng::Rng;

/// Number of random bytes that are read from the kernel at once.
const BUFFER_BYTES: usize = 256;

/// A source of random numbers that reads them from the kernel.
///
/// The numbers that pick members and delays come from a buffer. The bytes of [`Rng::fill`] become nonces, and are read
/// from the kernel at each call: a virtual machine that is reverted to a snapshot would repeat the buffer's bytes.
#[derive(Debug)]
pub struct KernelRng {
    buffer: [u8; BUFFER_BYTES],
    used: usize,
}

impl KernelRng {
    /// Creates a source that has not read any bytes yet.
    pub const fn new() -> KernelRng {
        KernelRng { buffer: [0; BUFFER_BYTES], used: BUFFER_BYTES }
    }
}

impl Rng for KernelRng {
    fn next(&mut self) -> u64 {
        if self.used + 8 > BUFFER_BYTES {
            read(&mut self.buffer);
            self.used = 0;
        }
        let mut number = [0; 8];
        if let Some(bytes) = self.buffer.get(self.used..self.used + 8) {
            number.copy_from_slice(bytes);
        }
        self.used += 8;
        u64::from_le_bytes(number)
    }

    fn fill(&mut self, bytes: &mut [u8]) {
        read(bytes);
    }
}

fn read(bytes: &mut [u8]) {
    // Without random numbers, the nonces of the encryption would repeat. The call cannot fail after the kernel has
    // seeded its generator at boot.
    if getrandom::fill(bytes).is_err() {
        std::process::abort();
    }
}

#[cfg(test)]
mod tests {
    use super::KernelRng;
    use base::rng::Rng;

    #[test]
    fn no_number_comes_twice() {
        let mut rng = KernelRng::new();
        let numbers: std::collections::BTreeSet<_> = (0..1000).map(|_| rng.next()).collect();
        assert_eq!(numbers.len(), 1000);
    }

    #[test]
    fn a_copy_of_the_generator_does_not_repeat_nonces() {
        let mut original = KernelRng::new();
        original.next();
        let mut copy = KernelRng { ..original };

        let mut first = [0; 12];
        let mut second = [0; 12];
        original.fill(&mut first);
        copy.fill(&mut second);

        assert_ne!(first, second);
    }
}
