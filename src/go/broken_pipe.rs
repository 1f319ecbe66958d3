//! Broken pipes on stdout, as in `nornctl get --prefix '' | head`. A Go program is killed by
//! SIGPIPE. Rust programs ignore that signal for the sake of sockets, and `print!` panics instead.

use std::panic::{PanicHookInfo, set_hook, take_hook};

/// The status that a shell reports for a process killed by SIGPIPE: 128 + 13.
const SIGPIPE_EXIT_STATUS: i32 = 141;

/// Installs a panic hook that exits silently when printing fails with a broken pipe.
pub fn exit_on_broken_pipe() {
    let previous_hook = take_hook();
    set_hook(Box::new(move |panic| {
        if is_broken_pipe_panic(panic) {
            exit_with_sigpipe_status();
        }
        previous_hook(panic);
    }));
}

/// Exits as if killed by SIGPIPE. For output that does not go through `print!`.
pub fn exit_with_sigpipe_status() -> ! {
    std::process::exit(SIGPIPE_EXIT_STATUS)
}

/// Whether the panic comes from printing to a broken pipe. The standard library's message is
/// `failed printing to stdout: Broken pipe (os error 32)`.
fn is_broken_pipe_panic(panic: &PanicHookInfo<'_>) -> bool {
    let message = panic.payload().downcast_ref::<String>();
    message.is_some_and(|message| {
        message.starts_with("failed printing to std") && message.ends_with("(os error 32)")
    })
}
