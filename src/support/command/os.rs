//! What differs between Linux and macOS.

#[cfg(target_os = "linux")]
pub(crate) use linux::is_signal_ignored;
#[cfg(not(target_os = "linux"))]
pub(crate) use macos::is_signal_ignored;

#[cfg(target_os = "linux")]
mod linux {
    /// Whether this process ignores a signal. `None` if that is unknown.
    pub(crate) fn is_signal_ignored(signal: i32) -> Option<bool> {
        let status = std::fs::read_to_string("/proc/self/status").ok()?;
        let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"))?;
        let ignored = u64::from_str_radix(mask.trim(), 16).ok()?;

        Some(ignored & (1 << (signal - 1)) != 0)
    }
}

#[cfg(any(not(target_os = "linux"), test))]
mod macos {
    use std::process::Command;

    /// Only `unsafe` code could ask the kernel. But a child inherits the ignored signals, so a
    /// shell survives its own signal exactly if this process ignores it.
    pub(crate) fn is_signal_ignored(signal: i32) -> Option<bool> {
        let script = format!("kill -{signal} $$");
        let output = Command::new("/bin/sh").args(["-c", &script]).output().ok()?;

        Some(output.status.success())
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use signal_hook::consts::{SIGHUP, SIGTERM};

    use super::*;

    /// The test runs itself again with SIGHUP ignored, which safe code cannot do in this process.
    #[test]
    fn ignored_signal_is_detected() {
        const IS_CHILD: &str = "NORN_TEST_IGNORES_SIGHUP";
        if std::env::var_os(IS_CHILD).is_some() {
            for is_ignored in [is_signal_ignored, macos::is_signal_ignored] {
                assert_eq!([SIGHUP, SIGTERM].map(is_ignored), [Some(true), Some(false)]);
            }
            return;
        }

        let script = r#"trap '' HUP; exec "$0" ignored_signal_is_detected"#;
        let mut child = Command::new("/bin/sh");
        child.args(["-c", script]).arg(std::env::current_exe().unwrap()).env(IS_CHILD, "1");

        let output = child.output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
    }
}
