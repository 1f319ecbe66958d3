//! Work that runs beside a load.

use std::sync::atomic::{AtomicBool, Ordering};

use norn_load::options::Options;
use norn_load::run::{Report, block_on, run_workload};

use crate::error::BenchError;

/// Runs a load, and concurrently a function on another thread. The flag is set when the load has
/// finished.
pub(crate) fn run_with_background<T: Send>(
    load: &Options,
    background: impl FnOnce(&AtomicBool) -> Result<T, BenchError> + Send,
) -> Result<(Report, T), BenchError> {
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| background(&is_done));
        let report = block_on(run_workload(load));
        is_done.store(true, Ordering::Relaxed);
        let result = thread.join().map_err(|_| BenchError::ThreadPanicked)?;
        Ok((report?, result?))
    })
}
