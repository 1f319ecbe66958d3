//! Broken pipes on stdout, as in `nornctl get --prefix '' | head`. A Go program is killed by
//! SIGPIPE. Rust programs ignore that signal for the sake of sockets, and `print!` panics instead.

use std::io::Write as _;
use std::panic::{PanicHookInfo, set_hook, take_hook};

/// The status that a shell reports for a process killed by SIGPIPE: 128 + 13.
const SIGPIPE_EXIT_STATUS: i32 = 141;

/// Installs a panic hook that exits silently when printing fails with a broken pipe.
pub fn exit_on_broken_pipe() {
    let previous_hook = take_hook();
    set_hook(Box::new(move |panic| {
        if print_failure(panic).is_some_and(|message| message.ends_with("(os error 32)")) {
            exit_with_sigpipe_status();
        }
        previous_hook(panic);
    }));
}

/// Like [`exit_on_broken_pipe`], and exits with an error when printing fails in another way.
pub fn exit_on_print_failure() {
    let previous_hook = take_hook();
    set_hook(Box::new(move |panic| {
        if let Some(message) = print_failure(panic) {
            // If stderr is what failed, only the exit status is left.
            let _ = writeln!(std::io::stderr(), "Error: {message}");
            std::process::exit(1);
        }
        previous_hook(panic);
    }));
    exit_on_broken_pipe();
}

/// Exits as if killed by SIGPIPE. For output that does not go through `print!`.
pub fn exit_with_sigpipe_status() -> ! {
    std::process::exit(SIGPIPE_EXIT_STATUS)
}

/// The message of a panic that comes from printing, such as
/// `failed printing to stdout: Broken pipe (os error 32)`.
fn print_failure<'a>(panic: &'a PanicHookInfo<'_>) -> Option<&'a String> {
    let message = panic.payload().downcast_ref::<String>();
    message.filter(|message| message.starts_with("failed printing to std"))
}
