//! A counting allocator, so that a fuzz body can limit the memory that an input may use.
#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

struct CountingAllocator;

thread_local! {
    static HELD_BYTES: Cell<isize> = const { Cell::new(0) };
    static PEAK_BYTES: Cell<isize> = const { Cell::new(0) };
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

fn record_change(change: isize) {
    // A thread that ends may free memory after its counters are gone. Its memory is no longer
    // measured then.
    let _ = HELD_BYTES.try_with(|held| {
        held.set(held.get() + change);
        let _ = PEAK_BYTES.try_with(|peak| peak.set(peak.get().max(held.get())));
    });
}

// SAFETY: every call goes to the system's allocator unchanged. Counting allocates nothing, because
// the thread locals are `const`.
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

    unsafe fn dealloc(&self, ptr: *mut u8, layout: Layout) {
        record_change(-(layout.size() as isize));
        // SAFETY: the caller upholds the same contract.
        unsafe { System.dealloc(ptr, layout) }
    }

    unsafe fn realloc(&self, ptr: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        record_change(size as isize - layout.size() as isize);
        // SAFETY: the caller upholds the same contract.
        unsafe { System.realloc(ptr, layout, size) }
    }
}

/// Runs `work` and returns its result with the peak of its memory: the most bytes that this thread
/// held at once, above what it held before.
fn measure_peak<T>(work: impl FnOnce() -> T) -> (T, usize) {
    let before = HELD_BYTES.with(Cell::get);
    PEAK_BYTES.with(|peak| peak.set(before));

    let result = work();

    let peak = PEAK_BYTES.with(Cell::get);
    (result, usize::try_from(peak - before).unwrap_or(0))
}

/// Runs `work` with a memory limit and returns its result.
///
/// # Panics
/// The thread held more than `fixed_bytes + factor * input_bytes` at once, above what it held
/// before.
pub(crate) fn with_limit<T>(
    input_bytes: usize,
    factor: usize,
    fixed_bytes: usize,
    work: impl FnOnce() -> T,
) -> T {
    let (result, peak) = measure_peak(work);

    let limit = fixed_bytes + factor * input_bytes;
    assert!(peak <= limit, "{peak} bytes held for {input_bytes} bytes of input, limit is {limit}");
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
