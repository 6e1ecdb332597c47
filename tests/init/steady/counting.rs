//! The system's allocator with counters.

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicU64, Ordering};

/// The number of all allocations so far, and the number of bytes allocated now.
pub static COUNTED: [AtomicU64; 2] = [AtomicU64::new(0), AtomicU64::new(0)];

/// Passes each call to the system's allocator, and counts it.
pub struct Counting;

impl Counting {
    /// Counts one call that allocates `allocated` bytes and frees `freed` bytes.
    fn count(allocated: usize, freed: usize) {
        COUNTED[0].fetch_add(u64::from(allocated > 0), Ordering::Relaxed);
        COUNTED[1].fetch_add(allocated as u64, Ordering::Relaxed);
        COUNTED[1].fetch_sub(freed as u64, Ordering::Relaxed);
    }
}

// SAFETY: every call is forwarded to the system allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        Counting::count(layout.size(), 0);
        // SAFETY: the caller upholds the same contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        Counting::count(0, layout.size());
        // SAFETY: the caller upholds the same contract.
        unsafe { System.dealloc(at, layout) }
    }

    unsafe fn realloc(&self, at: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        Counting::count(size, layout.size());
        // SAFETY: the caller upholds the same contract.
        unsafe { System.realloc(at, layout, size) }
    }
}
