//! A counting allocator, so that a fuzz body can limit the memory that an input may use.
#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

struct CountingAllocator;

thread_local! {
    static HELD: Cell<isize> = const { Cell::new(0) };
    static PEAK: Cell<isize> = const { Cell::new(0) };
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

fn record_change(change: isize) {
    // A thread that ends may free memory after its counters are gone. Its memory is no longer
    // measured then.
    let _ = HELD.try_with(|held| {
        held.set(held.get() + change);
        let _ = PEAK.try_with(|peak| peak.set(peak.get().max(held.get())));
    });
}

// SAFETY: every call goes to the system's allocator unchanged; counting allocates nothing (`const`
// thread locals).
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        record_change(layout.size() as isize);
        // SAFETY: the caller upholds the same contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        record_change(layout.size() as isize);
        // SAFETY: the caller upholds the same contract.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        record_change(-(layout.size() as isize));
        // SAFETY: the caller upholds the same contract.
        unsafe { System.dealloc(at, layout) }
    }

    unsafe fn realloc(&self, at: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        record_change(size as isize - layout.size() as isize);
        // SAFETY: the caller upholds the same contract.
        unsafe { System.realloc(at, layout, size) }
    }
}

/// Runs `work` and returns its result with the peak of its memory: the most bytes that this thread
/// held at once, above what it held before.
pub fn measure_peak<T>(work: impl FnOnce() -> T) -> (T, usize) {
    let before = HELD.with(Cell::get);
    PEAK.with(|peak| peak.set(before));
    let result = work();
    let peak = PEAK.with(Cell::get);
    (result, usize::try_from(peak - before).unwrap_or(0))
}

/// Runs `work` with a memory limit and returns its result.
///
/// # Panics
/// The thread held more than `fixed + times * input` bytes at once, above what it held before.
pub fn with_limit<T>(input: usize, times: usize, fixed: usize, work: impl FnOnce() -> T) -> T {
    let (result, peak) = measure_peak(work);
    let most = fixed + times * input;
    assert!(peak <= most, "{peak} bytes held for {input} bytes of input, limit is {most}");
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measures_peak_usage() {
        let ((), peak) = measure_peak(|| {
            drop(std::hint::black_box(vec![0u8; 5000]));
            drop(std::hint::black_box(vec![0u8; 3000]));
        });
        assert_eq!(peak, 5000);
    }

    #[test]
    #[should_panic(expected = "bytes held for 10 bytes of input")]
    fn exceeding_the_limit_panics() {
        with_limit(10, 4, 1000, || drop(std::hint::black_box(vec![0u8; 2000])));
    }
}
