//! Broken pipes on stdout, as in `nornctl get --prefix '' | head`. A Go program is killed by
//! SIGPIPE. Rust programs ignore that signal for the sake of sockets, and `print!` panics instead.

use std::panic::{PanicHookInfo, set_hook, take_hook};

/// The status that a shell reports for a process killed by SIGPIPE: 128 + 13.
const ENDED_BY_SIGPIPE: i32 = 141;

/// Installs a panic hook that exits silently when printing fails with a broken pipe.
pub fn end_when_unread() {
    let usual = take_hook();
    set_hook(Box::new(move |panic| {
        if is_of_print(panic) {
            reader_has_gone();
        }
        usual(panic);
    }));
}

/// Exits as if killed by SIGPIPE. For output that does not go through `print!`.
pub fn reader_has_gone() -> ! {
    std::process::exit(ENDED_BY_SIGPIPE)
}

/// Whether the panic comes from printing to a broken pipe. The standard library's message is
/// `failed printing to stdout: Broken pipe (os error 32)`.
fn is_of_print(panic: &PanicHookInfo<'_>) -> bool {
    let said = panic.payload().downcast_ref::<String>();
    said.is_some_and(|said| {
        said.starts_with("failed printing to std") && said.ends_with("(os error 32)")
    })
}
