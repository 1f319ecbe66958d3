//! The stack of the main thread, on which the node applies entries.

use norn_node::APPLY_STACK_BYTES;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Lets the stack grow to [`APPLY_STACK_BYTES`], or as far as the hard limit allows. Only the part
/// that is used takes memory.
pub fn raise_limit() {
    let limit = getrlimit(Resource::Stack);
    let wanted = limit.maximum.unwrap_or(u64::MAX).min(APPLY_STACK_BYTES as u64);

    if limit.current.is_some_and(|current| current < wanted) {
        // If the system refuses, the soft limit stays.
        let _ = setrlimit(Resource::Stack, Rlimit { current: Some(wanted), ..limit });
    }
}
