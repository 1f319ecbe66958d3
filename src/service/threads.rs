//! The thread on which a whole state is saved or restored.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use tokio::sync::oneshot;

/// serde recurses for each level of a state, with large frames in a debug build. Only the pages
/// that are used take memory.
const STACK_BYTES: usize = 64 << 20;

/// Runs `work`, and passes its panic on. Unlike one of tokio's blocking threads, this one does not
/// keep the process from ending.
pub(crate) async fn on_large_stack<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    let (sender, result) = oneshot::channel();

    let thread = std::thread::Builder::new().name("norn-state".to_owned()).stack_size(STACK_BYTES);
    let run = move || drop(sender.send(catch_unwind(AssertUnwindSafe(work))));
    thread.spawn(run).expect("the process can start a thread");

    result.await.expect("the thread sends a result").unwrap_or_else(|panic| resume_unwind(panic))
}
