//! A node's panic is a result of the run, so its message is captured instead of printed.

use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Once;

thread_local! {
    static IS_CAPTURING: Cell<bool> = const { Cell::new(false) };
    static LAST: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Runs a function that may panic, and captures the message. Call it inside `catch_unwind`.
pub fn capture<T>(run: impl FnOnce() -> T) -> T {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let default = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if IS_CAPTURING.get() {
                LAST.set(info.to_string());
                IS_CAPTURING.set(false);
            } else {
                default(info);
            }
        }));
    });

    IS_CAPTURING.set(true);
    let result = run();
    IS_CAPTURING.set(false);
    result
}

/// Runs a function, and returns the message if it panics.
pub fn catch<T>(run: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(|| capture(run))).map_err(|_| take_message())
}

/// Takes the message of the last panic.
pub fn take_message() -> String {
    LAST.take()
}
