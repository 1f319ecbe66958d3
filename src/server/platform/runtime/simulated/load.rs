//! Threads of a simulated process. They are tasks whose messages have arbitrary delays, and the
//! seed decides how busy they appear.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use super::{seed, task};

#[doc(hidden)]
pub use crate::platform::runtime::simulated::compat::in_machine_runtime_simulated_load::*;

#[derive(Debug, Default)]
pub struct ThreadLoad(AtomicU8);

impl ThreadLoad {
    pub fn new() -> Arc<ThreadLoad> {
        Arc::default()
    }

    pub fn current() -> Arc<ThreadLoad> {
        Arc::default()
    }

    pub fn percent(&self) -> u8 {
        self.0.store((seed() % 101) as u8, Ordering::Relaxed);
        self.last_percent()
    }

    pub fn last_percent(&self) -> u8 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Starts a task in place of a thread.
///
/// # Errors
/// Never. The signature matches the real runtime's.
pub fn start_thread<F: Future<Output = ()> + 'static>(
    _: &str,
    _: Arc<ThreadLoad>,
    program: impl FnOnce() -> F,
) -> std::io::Result<()> {
    task::spawn_local(program());
    Ok(())
}

pub fn threads_max() -> usize {
    3
}
