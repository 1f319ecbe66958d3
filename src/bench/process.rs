//! Resource usage of running servers.

use std::collections::BTreeMap;
use std::time::Duration;

/// User and system time that a process has used so far.
pub(crate) fn cpu_time(pid: u32) -> Option<Duration> {
    read_cpu_time(&format!("/proc/{pid}/stat"))
}

fn read_cpu_time(file: &str) -> Option<Duration> {
    let stat = std::fs::read_to_string(file).ok()?;
    // Count fields 14 and 15 from after the name, which is in parentheses and may contain anything.
    let rest = stat.rsplit_once(')')?.1;
    let ticks: u64 =
        rest.split_whitespace().skip(11).take(2).filter_map(|t| t.parse::<u64>().ok()).sum();
    let per_second = rustix::param::clock_ticks_per_second();
    Some(Duration::from_nanos(ticks * (1_000_000_000 / per_second)))
}

/// User and system time of each thread of these processes, by thread ID.
pub(crate) fn thread_cpu(pids: &[u32]) -> BTreeMap<u32, Duration> {
    let tasks = pids.iter().filter_map(|pid| std::fs::read_dir(format!("/proc/{pid}/task")).ok());
    let each = tasks.flatten().flatten().filter_map(|task| {
        let number = task.file_name().to_str()?.parse().ok()?;
        Some((number, read_cpu_time(task.path().join("stat").to_str()?)?))
    });
    each.collect()
}

/// CPU time of the busiest thread since `before`.
pub(crate) fn busiest_thread_cpu(pids: &[u32], before: &BTreeMap<u32, Duration>) -> Duration {
    let since = |(number, now): (u32, Duration)| {
        now.saturating_sub(before.get(&number).copied().unwrap_or_default())
    };
    thread_cpu(pids).into_iter().map(since).max().unwrap_or_default()
}

pub fn cpu_sum(pids: &[u32]) -> Duration {
    pids.iter().filter_map(|&pid| cpu_time(pid)).sum()
}

/// Resident memory of a process in bytes.
pub fn rss(pid: u32) -> Option<u64> {
    status_field(pid, "VmRSS:").map(|kib| kib * 1024)
}

/// The number in a line of `/proc/PID/status`.
pub fn status_field(pid: u32, name: &str) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find(|line| line.starts_with(name))?;
    line.split_whitespace().nth(1)?.parse().ok()
}

pub fn rss_sum(pids: &[u32]) -> u64 {
    pids.iter().filter_map(|&pid| rss(pid)).sum()
}

/// The number in a line of `/proc/PID/io`.
pub fn io_field(pid: u32, name: &str) -> Option<u64> {
    let io = std::fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
    io.lines().find_map(|line| line.strip_prefix(name))?.trim().parse().ok()
}

/// Bytes that a process has caused to be written to disk.
fn written_bytes(pid: u32) -> Option<u64> {
    io_field(pid, "write_bytes:")
}

pub fn written_sum(pids: &[u32]) -> u64 {
    pids.iter().filter_map(|&pid| written_bytes(pid)).sum()
}
