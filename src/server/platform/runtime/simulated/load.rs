//! Threads of a simulated process. They are tasks whose messages have arbitrary delays, and the
//! seed decides how busy they appear.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use super::{seed, task};

/// Least utilization of a saturated thread, in percent.
const SATURATED_PERCENT: u64 = 90;

#[derive(Debug, Default)]
pub struct ThreadLoad {
    last: AtomicU8,
    least: u64,
}

impl ThreadLoad {
    pub fn new() -> Arc<ThreadLoad> {
        Arc::default()
    }

    /// In half of the processes, the node thread is saturated all the time. Otherwise connections
    /// migrate back and forth, and few of them would share an I/O thread for long.
    pub fn current() -> Arc<ThreadLoad> {
        Arc::new(ThreadLoad { last: AtomicU8::new(0), least: seed() % 2 * SATURATED_PERCENT })
    }

    pub(crate) fn percent(&self) -> u8 {
        self.last.store((seed() % 101).max(self.least) as u8, Ordering::Relaxed);
        self.last_percent()
    }

    pub(crate) fn last_percent(&self) -> u8 {
        self.last.load(Ordering::Relaxed)
    }
}

/// Starts a task in place of a thread.
///
/// # Errors
/// Never. The signature matches the real runtime's.
pub(crate) fn start_thread<F: Future<Output = ()> + 'static>(
    _: &str,
    _: Arc<ThreadLoad>,
    program: impl FnOnce() -> F,
) -> std::io::Result<()> {
    task::spawn_local(program());
    Ok(())
}

pub(crate) fn threads_max() -> usize {
    3
}
