//! A cache of freed blocks in front of musl's `malloc`.
//!
//! musl unmaps a group of blocks as soon as all of them are free. PID 1 and `logd` have few blocks, so most temporary
//! buffers would cost an mmap, a page fault and an munmap. That would double PID 1's system calls for an event.

use std::alloc::{GlobalAlloc, Layout, System};
use std::ptr::null_mut;
use std::sync::atomic::{AtomicPtr, Ordering};

/// Blocks up to this size are cached.
const MAX_BYTES: usize = 32 << 10;
/// Smaller blocks are not cached: their groups also contain long-lived blocks, so musl does not unmap them.
const MIN_BYTES: usize = 64;
/// The alignment of every block of `malloc`.
const ALIGNMENT: usize = 16;
/// There are four classes of sizes from one power of two to the next.
const CLASSES: usize = 4 * (MAX_BYTES.ilog2() as usize + 1);
const BLOCKS_PER_CLASS: usize = 4;

type Slots = [AtomicPtr<u8>; BLOCKS_PER_CLASS];

static FREE_BLOCKS: [Slots; CLASSES] = [const { [const { AtomicPtr::new(null_mut()) }; BLOCKS_PER_CLASS] }; CLASSES];

/// The allocator for `#[global_allocator]`.
pub struct Caching;

/// The slots for `layout`, and the size of their blocks; `None` if such blocks are not cached.
fn class_of(layout: Layout) -> Option<(&'static Slots, usize)> {
    if !(MIN_BYTES..=MAX_BYTES).contains(&layout.size()) || layout.align() > ALIGNMENT {
        return None;
    }

    // The size is above 2^power, and at most twice that. Rounded up to quarters of 2^power, it is 5 to 8 steps, which
    // select one of the four classes of that power.
    let power = (layout.size() - 1).ilog2() as usize;
    let step = 1 << (power - 2);
    let steps = layout.size().div_ceil(step);
    Some((FREE_BLOCKS.get(4 * power + steps - 5)?, steps * step))
}

// SAFETY: each block is one of `malloc`, with the whole size of its class. A swap gives it to exactly one owner.
unsafe impl GlobalAlloc for Caching {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's guarantees are passed on.
        let Some((slots, bytes)) = class_of(layout) else { return unsafe { System.alloc(layout) } };
        let cached = slots.iter().map(|slot| slot.swap(null_mut(), Ordering::AcqRel)).find(|block| !block.is_null());
        // SAFETY: malloc takes any size.
        cached.unwrap_or_else(|| unsafe { libc::malloc(bytes).cast() })
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        let try_cache = |slot: &AtomicPtr<u8>| {
            slot.compare_exchange(null_mut(), block, Ordering::AcqRel, Ordering::Relaxed).is_ok()
        };
        if !class_of(layout).is_some_and(|(slots, _)| slots.iter().any(try_cache)) {
            // SAFETY: `System` is malloc, too, and nothing else owns the block.
            unsafe { libc::free(block.cast()) };
        }
    }
}

/// Frees the cached blocks.
pub(crate) fn release() {
    for slot in FREE_BLOCKS.as_flattened().iter().filter(|slot| !slot.load(Ordering::Relaxed).is_null()) {
        // SAFETY: the swap has made us the only owner.
        unsafe { libc::free(slot.swap(null_mut(), Ordering::AcqRel).cast()) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_blocks_of_a_class_have_one_size_that_fits_all() {
        let mut sizes = std::collections::BTreeMap::new();
        for size in MIN_BYTES..=MAX_BYTES {
            let (slots, bytes) = class_of(Layout::from_size_align(size, 8).unwrap()).unwrap();
            assert!((size..=size + size / 4).contains(&bytes), "{size}: {bytes}");
            assert_eq!(*sizes.entry(slots.as_ptr()).or_insert(bytes), bytes, "{size}");
        }
    }

    #[test]
    fn freed_blocks_serve_their_class_until_they_are_released() {
        let layout = Layout::from_size_align(4000, 8).unwrap();
        let (slots, _) = class_of(layout).unwrap();
        let cached = || slots.each_ref().map(|slot| slot.load(Ordering::Acquire));

        // SAFETY: the layout is not empty.
        let blocks = [(); BLOCKS_PER_CLASS + 1].map(|()| unsafe { Caching.alloc(layout) });
        for block in blocks {
            // SAFETY: it was allocated with this layout.
            unsafe { Caching.dealloc(block, layout) };
        }
        assert_eq!(cached(), blocks[..BLOCKS_PER_CLASS]);

        let similar = Layout::from_size_align(4096, 16).unwrap();
        // SAFETY: the layout is not empty.
        let reused = unsafe { Caching.alloc(similar) };
        assert_eq!(reused, blocks[0]);
        assert!(!cached().contains(&reused));

        // SAFETY: it was allocated with this layout.
        unsafe { Caching.dealloc(reused, similar) };
        release();
        assert_eq!(cached(), [null_mut(); BLOCKS_PER_CLASS]);
    }
}
