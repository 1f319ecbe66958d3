//! Exits the process after a panic on any of its threads. This is for `nornd`: an embedded server
//! leaves the hook to its host program, and only stops itself.

use std::panic::{PanicHookInfo, set_hook, take_hook};
use std::sync::OnceLock;
use std::time::Duration;

use crate::log::{Level, Log};
use crate::platform::supervisor::{Panic, Supervisor};

/// The same status as for any other fatal error.
const EXIT_STATUS: i32 = 1;
/// Maximum time from a panic to the exit. The flight recorder needs a moment to write the inputs
/// that led to the panic, but a stalled disk or a blocked log must not keep the process alive.
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);

static LOG: OnceLock<Log> = OnceLock::new();

/// Makes every panic log a fatal line and exit the process with status 1.
pub fn install() {
    let print = take_hook();
    set_hook(Box::new(move |info| {
        let timer = std::thread::Builder::new().name("norn-exit".to_owned()).spawn(|| {
            std::thread::sleep(EXIT_TIMEOUT);
            std::process::exit(EXIT_STATUS);
        });
        let panic = Panic::new(info.payload());
        print(info);
        log(info, &panic);
        match Supervisor::current() {
            // The server stops serving at once, and `main` exits when it has closed its files.
            Some(supervisor) if timer.is_ok() => {
                supervisor.report(panic);
            }
            _ => std::process::exit(EXIT_STATUS),
        }
    }));
}

/// Sends the fatal line to this log. Until then it goes to stderr.
pub fn log_to(log: &Log) {
    LOG.get_or_init(|| log.clone());
}

fn log(info: &PanicHookInfo<'_>, panic: &Panic) {
    let Some(log) = LOG.get().cloned().or_else(|| Log::open("info", "json", "default", None).ok())
    else {
        return;
    };
    let error = panic.to_string();
    let location = info.location().map(ToString::to_string).unwrap_or_default();
    let fields = [("error", (&error).into()), ("location", (&location).into())];
    log.line(Level::Fatal, None, "exiting after a panic", &fields);
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::process::Command;

    use super::*;
    use crate::platform::runtime::{self, task};

    /// Set in the child process to select where it panics.
    const PANIC_SITE_VAR: &str = "NORN_TEST_PANIC_IN";
    const TEST: &str = "panic_hook::tests::a_panic_anywhere_exits_the_process";

    /// Runs like each mode of `nornd`: a main future that never ends by itself.
    fn serve_and_panic(site: &str) -> ! {
        install();
        let result = runtime::block_on(async {
            match site {
                "task" => drop(task::spawn_local(async { panic!("on purpose") })),
                "thread" => drop(std::thread::spawn(|| panic!("on purpose"))),
                _ => {
                    let body = || panic!("on purpose");
                    std::thread::spawn(crate::platform::supervisor::supervise_thread(body));
                    // Like a main thread that waits for a stalled disk.
                    loop {
                        std::thread::park();
                    }
                }
            }
            pending::<()>().await;
        });
        std::process::exit(i32::from(result.is_err()))
    }

    #[test]
    fn a_panic_anywhere_exits_the_process() {
        if let Ok(site) = std::env::var(PANIC_SITE_VAR) {
            serve_and_panic(&site);
        }
        for site in ["task", "thread", "thread while main is blocked"] {
            let mut child = Command::new("timeout");
            child.arg("60").arg(std::env::current_exe().unwrap());
            let output =
                child.args(["--exact", TEST, "--nocapture"]).env(PANIC_SITE_VAR, site).output();
            let output = output.unwrap();
            let stderr = String::from_utf8_lossy(&output.stderr);
            assert_eq!(output.status.code(), Some(EXIT_STATUS), "{site}: {stderr}");
            let parts = ["\"level\":\"fatal\"", "exiting after a panic", "on purpose"];
            let is_logged = |line: &str| parts.iter().all(|part| line.contains(part));
            assert!(stderr.lines().any(is_logged), "{site}: {stderr}");
        }
    }
}
