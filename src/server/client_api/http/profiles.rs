//! Instantaneous profiles: memory use and threads. The CPU profile is separate, because it takes
//! time.

use std::collections::BTreeMap;

use crate::event_loop::Core;
use crate::platform::runtime::profile_file::{Frame, ProfileFile, SampleType};

/// The names of Go's profiles, and what each contains in a process without Go's runtime.
pub(crate) const INSTANT_PROFILES: &[(&str, &str)] = &[
    ("allocs", "Same as heap: freed memory is not counted"),
    ("block", "Blocking on synchronization: not measured, the profile is empty"),
    ("goroutine", "Current threads, by name"),
    ("heap", "Memory in use, by purpose"),
    ("mutex", "Contended locks: not measured, the profile is empty"),
    ("threadcreate", "Current threads, by name"),
];

/// An instantaneous profile: named rows with values of one kind.
pub(crate) struct InstantProfile {
    name: &'static str,
    kinds: &'static [SampleType],
    rows: Vec<(String, i64)>,
}

impl InstantProfile {
    /// Takes a profile. `None`: there is none with this name.
    pub(crate) fn take(name: &str, core: &Core) -> Option<InstantProfile> {
        let name = INSTANT_PROFILES.iter().map(|(known, _)| *known).find(|known| *known == name)?;
        let (kinds, rows): (&[SampleType], _) = match name {
            "heap" | "allocs" => (&[("inuse_space", "bytes")], memory_rows(core)),
            "goroutine" => (&[("goroutine", "count")], thread_rows()),
            "threadcreate" => (&[("threadcreate", "count")], thread_rows()),
            _ => (&[("contentions", "count"), ("delay", "nanoseconds")], Vec::new()),
        };
        Some(InstantProfile { name, kinds, rows })
    }

    /// The profile as a file for `go tool pprof`.
    pub(crate) fn to_pprof(&self) -> Vec<u8> {
        let mut file = ProfileFile::new(self.kinds);
        for (row, value) in &self.rows {
            file.sample(&[vec![Frame::named(row)]], vec![*value], None);
        }
        file.encode()
    }

    /// The profile as text, for requests with `?debug=1`.
    pub(crate) fn to_text(&self) -> String {
        let total: i64 = self.rows.iter().map(|(_, value)| value).sum();
        let mut text = format!("{} profile: total {total}\n", self.name);
        for (row, value) in &self.rows {
            text.push_str(&format!("{value} @\n#\t{row}\n\n"));
        }
        text
    }
}

/// Bytes in use by purpose. All memory that the node does not count is one row.
fn memory_rows(core: &Core) -> Vec<(String, i64)> {
    let usage = core.with_node(|node| node.resource_usage());
    let mut rows: Vec<(String, i64)> = usage
        .iter()
        .filter(|usage| usage.is_bytes)
        .map(|usage| (usage.what.to_owned(), i64::try_from(usage.count).unwrap_or(i64::MAX)))
        .collect();

    let known: i64 = rows.iter().map(|(_, bytes)| bytes).sum();
    let anonymous = i64::try_from(proc_status_bytes("RssAnon:")).unwrap_or(i64::MAX);
    rows.push(("index of keys, and all else".to_owned(), anonymous.saturating_sub(known).max(0)));
    rows
}

fn thread_rows() -> Vec<(String, i64)> {
    let mut names: BTreeMap<String, i64> = BTreeMap::new();
    let tasks = std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    for task in tasks {
        // A thread that has just ended has no name.
        if let Ok(name) = std::fs::read_to_string(task.path().join("comm")) {
            *names.entry(name.trim_end().to_owned()).or_default() += 1;
        }
    }
    names.into_iter().collect()
}

/// A value from `/proc/self/status` in bytes, or 0 if there is no such line.
pub(crate) fn proc_status_bytes(key: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix(key));
    let kb = line.and_then(|line| line.trim().trim_end_matches("kB").trim().parse::<u64>().ok());
    kb.unwrap_or(0) * 1024
}
