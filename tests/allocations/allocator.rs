//! Counts the memory of an embedded server: that of all threads but the client's.
#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicIsize, AtomicU64};

struct CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

static HELD: AtomicIsize = AtomicIsize::new(0);
static PEAK: AtomicIsize = AtomicIsize::new(0);
static ALLOCATIONS: AtomicU64 = AtomicU64::new(0);

thread_local! {
    static IS_CLIENT: Cell<bool> = const { Cell::new(false) };
}

fn record(change: isize) {
    if !IS_CLIENT.get() {
        PEAK.fetch_max(HELD.fetch_add(change, Relaxed) + change, Relaxed);
        ALLOCATIONS.fetch_add(u64::from(change > 0), Relaxed);
    }
}

// SAFETY: every call goes to the system's allocator unchanged, and counting allocates nothing.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        record(layout.size() as isize);
        // SAFETY: the caller upholds the same contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        record(-(layout.size() as isize));
        // SAFETY: the caller upholds the same contract.
        unsafe { System.dealloc(at, layout) }
    }

    unsafe fn realloc(&self, at: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        record(size as isize - layout.size() as isize);
        // SAFETY: the caller upholds the same contract.
        unsafe { System.realloc(at, layout, size) }
    }
}

/// Marks the calling thread as the client's.
pub(crate) fn ignore_this_thread() {
    IS_CLIENT.set(true);
}

/// The number of allocations so far, including the growth of existing ones.
pub(crate) fn allocations() -> u64 {
    ALLOCATIONS.load(Relaxed)
}

/// Runs `work`, which must stay on this thread. Returns by how many bytes the memory of the other
/// threads rose at most.
pub(crate) async fn peak_growth(work: impl Future<Output = ()>) -> usize {
    ignore_this_thread();
    let before = HELD.load(Relaxed);
    PEAK.store(before, Relaxed);
    work.await;
    usize::try_from(PEAK.load(Relaxed) - before).unwrap_or(0)
}
