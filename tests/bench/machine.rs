//! Describes the machine on which results were measured, and the servers.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

/// Shortest gap that counts as a thread stall. Shorter ones come from caches and from the kernel's
/// own work.
const STALL_MIN: Duration = Duration::from_millis(1);

/// Column of the steal time in the first line of `/proc/stat`.
const STOLEN_COLUMN: usize = 8;

/// Thread stalls that no server caused.
pub(crate) struct SchedulerStalls {
    /// Fraction of the time that threads were stalled, from 0 to 1.
    pub share: f64,
    pub longest: Duration,
}

/// Measures stalls for `duration`, with one thread per core that only reads the clock.
pub(crate) fn measure_stalls(duration: Duration) -> SchedulerStalls {
    let cores = cores();
    let watch = || {
        let begin = Instant::now();
        let mut last = begin;
        let mut sum = Duration::ZERO;
        let mut longest = Duration::ZERO;
        while last - begin < duration {
            let now = Instant::now();
            let gap = now - last;
            if gap >= STALL_MIN {
                sum += gap;
                longest = longest.max(gap);
            }
            last = now;
        }
        (sum, longest)
    };
    let seen: Vec<(Duration, Duration)> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..cores).map(|_| scope.spawn(watch)).collect();
        threads.into_iter().filter_map(|thread| thread.join().ok()).collect()
    });
    let sum: Duration = seen.iter().map(|(sum, _)| *sum).sum();
    let longest = seen.iter().map(|(_, longest)| *longest).max().unwrap_or_default();
    SchedulerStalls { share: sum.div_duration_f64(duration * cores as u32), longest }
}

/// CPU steal time since boot, summed over all processors. Only a virtual machine reports it. It may
/// decrease after a migration to another host.
pub(crate) fn steal_time() -> Duration {
    let ticks = std::fs::read_to_string("/proc/stat").ok().and_then(|text| {
        let line = text.lines().next()?;
        line.split_whitespace().nth(STOLEN_COLUMN)?.parse::<u64>().ok()
    });
    Duration::from_secs(ticks.unwrap_or(0)) / rustix::param::clock_ticks_per_second() as u32
}

fn read_proc_field(file: &str, key: &str) -> Option<String> {
    let text = std::fs::read_to_string(file).ok()?;
    let line = text.lines().find(|line| line.starts_with(key))?;
    Some(line.split_once(':')?.1.trim().to_owned())
}

fn first_output_line(program: &Path, args: &[&str]) -> Option<String> {
    let output = Command::new(program).args(args).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    Some(text.lines().next()?.trim().to_owned()).filter(|line| !line.is_empty())
}

fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
}

fn cpu_model() -> String {
    read_proc_field("/proc/cpuinfo", "model name").unwrap_or_else(|| "unknown".to_owned())
}

/// The size of the memory as the kernel prints it, such as `8150000 kB`.
fn memory_text() -> String {
    read_proc_field("/proc/meminfo", "MemTotal").unwrap_or_default()
}

fn kernel_release() -> String {
    std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default().trim().to_owned()
}

pub(crate) fn description() -> String {
    format!("{} cores of {}, {}, Linux {}", cores(), cpu_model(), memory_text(), kernel_release())
}

pub(crate) fn json() -> Value {
    let memory_kib = memory_text().trim_end_matches(" kB").parse::<u64>().ok();

    json!({
        "cores": cores(),
        "cpu": cpu_model(),
        "memory_bytes": memory_kib.map(|kib| kib * 1024),
        "kernel": kernel_release(),
    })
}

/// Name and version of a server, such as `etcd 3.7.1`.
pub(crate) fn server_name(kind: &str, binary: &Path) -> String {
    let version = first_output_line(binary, &["--version"]);
    let version = version.as_deref().and_then(|line| line.rsplit(' ').next());
    format!("{kind} {}", version.unwrap_or("of unknown version"))
}

/// Git commit of the working directory, or `None` if it is not under version control.
pub(crate) fn commit() -> Option<String> {
    first_output_line(Path::new("git"), &["rev-parse", "--short", "HEAD"])
}
