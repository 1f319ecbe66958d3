//! Reads the files for a handshake between members on another thread.
//!
//! These handshakes run on the node thread, which a hung mount must not block. While a mount hangs,
//! handshakes use the last contents, so that members can still reconnect.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use super::error::SetupError;
use crate::platform::runtime::sync::{Semaphore, oneshot};
use crate::platform::runtime::{self, time};

/// Time after which the last contents are used. Both sides may wait this long within one dial
/// timeout.
const LOAD_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Clone, Debug)]
pub(super) struct FileLoader<T> {
    last: Arc<Mutex<Option<Result<T, SetupError>>>>,
    /// One read at a time, so that a hung mount blocks only one thread.
    permit: Arc<Semaphore>,
}

// The state is a single value that is replaced as a whole, so it is valid after a panic.
impl<T> std::panic::UnwindSafe for FileLoader<T> {}

impl<T: Clone + Send + 'static> FileLoader<T> {
    /// Creates a loader. `initial` is what was read at startup, if anything.
    pub(super) fn new(initial: Option<T>) -> FileLoader<T> {
        let last = Arc::new(Mutex::new(initial.map(Ok)));
        FileLoader { last, permit: Arc::new(Semaphore::new(1)) }
    }

    /// Returns the result of `read`, or the previous one if it takes too long.
    pub(super) async fn load(
        &self,
        read: impl Fn() -> Result<T, SetupError> + Send + 'static,
    ) -> Result<T, SetupError> {
        let mut loading = std::pin::pin!(self.run(read));
        if let Ok(result) = time::timeout(LOAD_TIMEOUT, &mut loading).await {
            return result;
        }

        let last = self.last.lock().unwrap_or_else(PoisonError::into_inner).clone();
        match last {
            Some(last) => last,
            None => loading.await,
        }
    }

    /// Runs `read` once on a thread of its own, which stores the result even if nobody waits for it
    /// any more.
    async fn run(
        &self,
        read: impl Fn() -> Result<T, SetupError> + Send + 'static,
    ) -> Result<T, SetupError> {
        let permit = Arc::clone(&self.permit).acquire_owned().await.map_err(loader_error)?;

        let (sender, receiver) = oneshot::channel();
        let last = Arc::clone(&self.last);
        let mut pending = Some((sender, permit));
        let read_once = move || {
            if let Some((sender, _permit)) = pending.take() {
                let result = read();
                *last.lock().unwrap_or_else(PoisonError::into_inner) = Some(result.clone());
                drop(sender.send(result));
            }
            false
        };

        runtime::poll_in_background("norn-tls-load", Duration::ZERO, read_once)
            .map_err(loader_error)?;
        receiver.await.map_err(loader_error)?
    }
}

fn loader_error(error: impl std::error::Error + Send + Sync + 'static) -> SetupError {
    SetupError::Loader(Arc::new(error))
}
