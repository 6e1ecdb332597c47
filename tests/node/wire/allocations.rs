//! Measures the peak heap allocation of a function.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

thread_local! {
    /// The bytes that this thread has allocated now, and their maximum.
    static ALLOCATED: (Cell<isize>, Cell<isize>) = const { (Cell::new(0), Cell::new(0)) };
}

struct Counting;

impl Counting {
    /// Adds `taken` bytes to the counters; it is negative for freed memory.
    fn count(taken: isize) {
        // At the end of a thread its counters may already be gone.
        let _ = ALLOCATED.try_with(|(now, max)| {
            now.set(now.get() + taken);
            max.set(max.get().max(now.get()));
        });
    }
}

// SAFETY: every call is forwarded to the system allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        Counting::count(layout.size() as isize);
        // SAFETY: the caller upholds the same contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        Counting::count(-(layout.size() as isize));
        // SAFETY: the caller upholds the same contract.
        unsafe { System.dealloc(at, layout) }
    }

    unsafe fn realloc(&self, at: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // While the data is moved, both blocks are allocated.
        Counting::count(size as isize);
        Counting::count(-(layout.size() as isize));
        // SAFETY: the caller upholds the same contract.
        unsafe { System.realloc(at, layout, size) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// The result of `work`, and the maximum number of bytes that it had allocated at one time.
pub fn peak<T>(work: impl FnOnce() -> T) -> (T, usize) {
    let before = ALLOCATED.with(|(now, max)| {
        max.set(now.get());
        now.get()
    });
    let given = work();
    (given, ALLOCATED.with(|(_, max)| usize::try_from(max.get() - before).unwrap_or_default()))
}

#[test]
fn the_peak_allocation_is_counted() {
    let (kept, max) = peak(|| {
        drop(vec![0_u8; 10_000]);
        vec![0_u8; 1000]
    });
    assert_eq!(kept.len(), 1000);
    assert_eq!(max, 10_000);
}
