//! Linux signals in a Go program: their names, and what its runtime does about those that the
//! program does not handle.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use signal_hook::consts::signal::{
    SIGALRM, SIGHUP, SIGINT, SIGIO, SIGPROF, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGVTALRM,
    SIGXCPU, SIGXFSZ,
};
use signal_hook::flag;

const SIGPWR: i32 = 30;
/// The real-time signals that no C library reserves.
const REAL_TIME: std::ops::RangeInclusive<i32> = 35..=64;
/// The status of a Go program that its own signal could not end.
const INIT_EXIT_STATUS: i32 = 2;

/// Survives the signals that have no effect on a Go program. Scripts for log rotation send SIGUSR1,
/// for example. Child processes start with the default actions.
pub fn ignore_unused_signals() {
    let named = [SIGUSR1, SIGUSR2, SIGALRM, SIGXCPU, SIGXFSZ, SIGVTALRM, SIGPROF, SIGIO, SIGPWR];
    let unread = Arc::new(AtomicBool::new(false));
    for signal in named.into_iter().chain(REAL_TIME) {
        // An emulator may reserve a signal. It then keeps its default action.
        let _ = flag::register(signal, Arc::clone(&unread));
    }
}

/// The termination signals for which a program has its own handlers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handled {
    None,
    /// SIGINT and SIGTERM.
    Shutdown,
}

/// Makes termination signals end the first process of a container. The kernel discards a signal for
/// which that process has no handler, and a Go program has one for each.
pub fn exit_on_signals_as_init(handled: Handled) {
    if std::process::id() != 1 {
        return;
    }
    let signals: &[i32] = match handled {
        Handled::None => &[SIGHUP, SIGQUIT, SIGINT, SIGTERM],
        Handled::Shutdown => &[SIGHUP, SIGQUIT],
    };
    let always = Arc::new(AtomicBool::new(true));
    for &signal in signals {
        // Without the handler, the container's runtime falls back to SIGKILL.
        let _ = flag::register_conditional_shutdown(signal, INIT_EXIT_STATUS, Arc::clone(&always));
    }
}

const NAMES: [&str; 15] = [
    "hangup",
    "interrupt",
    "quit",
    "illegal instruction",
    "trace/breakpoint trap",
    "aborted",
    "bus error",
    "floating point exception",
    "killed",
    "user defined signal 1",
    "segmentation fault",
    "user defined signal 2",
    "broken pipe",
    "alarm clock",
    "terminated",
];

/// Returns the name of a signal, or `signal N` if it has none.
pub fn signal_name(number: i32) -> String {
    let index = usize::try_from(number).ok().and_then(|number| number.checked_sub(1));
    let name = index.and_then(|index| NAMES.get(index));
    name.map_or_else(|| format!("signal {number}"), |name| (*name).to_owned())
}
