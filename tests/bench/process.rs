//! Metrics of running servers, and resource usage that the load generator does not report.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;
use norn_load::process::{io_field, status_field};

use crate::error::BenchError;

/// The CPU time of these processes, to the nanosecond instead of the clock tick. It includes the
/// threads that have ended.
#[cfg(target_os = "linux")]
pub(crate) fn precise_cpu_sum(pids: &[u32]) -> std::io::Result<Duration> {
    let cpu_time = |pid: &u32| {
        let clock = nix::time::clock_getcpuclockid(nix::unistd::Pid::from_raw(pid.cast_signed()))?;
        Ok(Duration::from(clock.now()?))
    };
    pids.iter().map(cpu_time).sum()
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn precise_cpu_sum(_pids: &[u32]) -> std::io::Result<Duration> {
    Err(std::io::Error::new(std::io::ErrorKind::Unsupported, "this measurement needs Linux"))
}

/// Whether a thread of the process runs, or waits for a CPU or for a disk.
pub(crate) fn has_active_thread(pid: u32) -> bool {
    let tasks = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let mut stats = tasks.filter_map(|task| std::fs::read_to_string(task.path().join("stat")).ok());

    // The state follows the name, which is in parentheses and may contain anything.
    stats.any(|stat| stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with(['R', 'D'])))
}

/// The CPU time of all child processes that have been waited for.
pub(crate) fn children_cpu_time() -> std::io::Result<Duration> {
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN)?;
    let micros = (usage.user_time() + usage.system_time()).num_microseconds();

    Ok(Duration::from_micros(micros.cast_unsigned()))
}

/// The time for which the calling thread has waited for a CPU. Zero if the kernel does not tell.
pub(crate) fn own_scheduling_delay() -> Duration {
    let stat = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    let nanoseconds = stat.split(' ').nth(1).and_then(|time| time.parse().ok());

    Duration::from_nanos(nanoseconds.unwrap_or(0))
}

/// The highest resident memory of a process in bytes, since its start or [`reset_peak_rss`].
pub(crate) fn peak_rss(pid: u32) -> Option<u64> {
    status_field(pid, "VmHWM:").map(|kib| kib * 1024)
}

pub(crate) fn reset_peak_rss(pid: u32) -> std::io::Result<()> {
    std::fs::write(format!("/proc/{pid}/clear_refs"), "5")
}

/// Bytes that a process has read with system calls. Mapped files do not count.
pub(crate) fn read_bytes(pid: u32) -> Option<u64> {
    io_field(pid, "rchar:")
}

/// Fetches a server's metrics page.
pub(crate) fn metrics(endpoint: &str) -> std::io::Result<String> {
    let address = endpoint.trim_start_matches("http://");
    let mut stream = TcpStream::connect(address)?;
    write!(stream, "GET /metrics HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n")?;
    let mut page = Vec::new();
    stream.read_to_end(&mut page)?;
    Ok(String::from_utf8_lossy(&page).into_owned())
}

/// Metrics that count missed heartbeats and lost leaders.
const INSTABILITY_METRICS: [&str; 2] =
    ["etcd_server_leader_changes_seen_total", "etcd_server_heartbeat_send_failures_total"];

/// Number of times that servers lost a leader or failed to send a heartbeat.
pub(crate) fn count_leader_instability(endpoints: &[String]) -> Result<f64, BenchError> {
    let mut sum = 0.0;
    for endpoint in endpoints {
        let page = metrics(endpoint)
            .map_err(|source| BenchError::Metrics { endpoint: endpoint.clone(), source })?;
        let values = page.lines().filter_map(|line| line.split_once(' '));
        let missed = values.filter(|(name, _)| INSTABILITY_METRICS.contains(name));
        sum += missed.filter_map(|(_, value)| value.parse::<f64>().ok()).sum::<f64>();
    }
    Ok(sum)
}
