//! Process metrics, read from `/proc`.

use crate::platform::runtime::HAS_PROCFS;
use crate::prometheus::MetricsPage;

pub(super) fn write(page: &mut MetricsPage) {
    if !HAS_PROCFS {
        return;
    }

    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let bytes = |key: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(key))?;
        line.trim().trim_end_matches("kB").trim().parse::<f64>().ok().map(|kb| kb * 1024.0)
    };
    if let Some(bytes) = bytes("VmRSS:") {
        page.gauge("process_resident_memory_bytes", "Resident memory size in bytes.", bytes);
    }
    if let Some(bytes) = bytes("VmSize:") {
        page.gauge("process_virtual_memory_bytes", "Virtual memory size in bytes.", bytes);
    }

    let limit = |resource| {
        let limit = rustix::process::getrlimit(resource).current;
        limit.map_or(u64::MAX as f64, |limit| limit as f64)
    };
    page.gauge(
        "process_virtual_memory_max_bytes",
        "Maximum amount of virtual memory available in bytes.",
        limit(rustix::process::Resource::As),
    );

    let fds = open_descriptors().unwrap_or(0) as f64;
    page.gauge("process_open_fds", "Number of open file descriptors.", fds);
    page.gauge("os_fd_used", "The number of used file descriptors.", fds);
    let fds_max = limit(rustix::process::Resource::Nofile);
    page.gauge("process_max_fds", "Maximum number of open file descriptors.", fds_max);
    page.gauge("os_fd_limit", "The file descriptor limit.", fds_max);

    // Fields are counted from after the process name, which may contain spaces. The 12th and 13th
    // are user and system time, and the 20th is the process's start time since boot, all in
    // hundredths of a second.
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let after_name = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    let fields: Vec<f64> =
        after_name.split_whitespace().map(|field| field.parse().unwrap_or(0.0)).collect();
    let ticks = |at: usize| fields.get(at).copied().unwrap_or(0.0);
    page.counters("process_cpu_seconds_total", "Total user and system CPU time spent in seconds.")
        .sample(&[], (ticks(11) + ticks(12)) / 100.0);
    if let Some(booted) = boot_time() {
        page.gauge(
            "process_start_time_seconds",
            "Start time of the process since unix epoch in seconds.",
            booted + ticks(19) / 100.0,
        );
    }

    let (received, sent) = network_bytes().unwrap_or_default();
    page.counters(
        "process_network_receive_bytes_total",
        "Number of bytes received by the process over the network.",
    )
    .sample(&[], received);
    page.counters(
        "process_network_transmit_bytes_total",
        "Number of bytes sent by the process over the network.",
    )
    .sample(&[], sent);
}

/// Since Linux 6.2, the size of the directory is the count. Before, it is 0, and the directory must
/// be listed, which takes time for each connection.
fn open_descriptors() -> std::io::Result<u64> {
    const DIRECTORY: &str = "/proc/self/fd";

    match std::fs::metadata(DIRECTORY)?.len() {
        0 => Ok(std::fs::read_dir(DIRECTORY)?.count() as u64),
        count => Ok(count),
    }
}

/// The boot time in Unix seconds.
fn boot_time() -> Option<f64> {
    let stat = std::fs::read_to_string("/proc/stat").ok()?;
    stat.lines().find_map(|line| line.strip_prefix("btime "))?.trim().parse().ok()
}

/// Bytes received and sent. The system counts them for the whole network namespace of the process.
fn network_bytes() -> Option<(f64, f64)> {
    let netstat = std::fs::read_to_string("/proc/self/net/netstat").ok()?;
    let mut lines = netstat.lines().filter_map(|line| line.strip_prefix("IpExt: "));
    let names = lines.next()?;
    let values = lines.next()?;
    let value = |wanted: &str| {
        let at = names.split(' ').position(|name| name == wanted)?;
        values.split(' ').nth(at)?.parse().ok()
    };
    Some((value("InOctets")?, value("OutOctets")?))
}
