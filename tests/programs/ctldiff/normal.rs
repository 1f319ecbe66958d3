//! Normalizes command output by removing what necessarily differs between two servers: lease IDs,
//! the clock-derived IDs of added members, raft terms and indexes, sizes and times. Everything else
//! stays, including member and cluster IDs, because both servers use the same ports.

use std::sync::LazyLock;

use regex::{Captures, Regex};

use crate::ctldiff::script::Step;
use crate::ctldiff::side::{CommandOutput, RunResult};
use crate::ctldiff::{AllowedVariation, Scenario};

/// Patterns for the output of every command.
static ALWAYS: LazyLock<Vec<(Regex, &str)>> = LazyLock::new(|| {
    compile(&[
        // Log lines of etcdctl itself: their time, and addresses in its memory.
        (r#""ts":("[^"]*"|\d+\.\d+)"#, r#""ts":"T""#),
        (r#""took":\d+\.\d+"#, r#""took":"T""#),
        (r"\b0x[0-9a-f]{6,}", "POINTER"),
        (r"LocalAddr: '127.0.0.1:\d+'", "LocalAddr: 'HERE'"),
        (r"client-[0-9a-f-]{36}", "client-UUID"),
        (r"\b\d+(\.\d+)?(ns|µs|ms)\b|\b\d+\.\d+s\b", "T"),
        (r"remaining\(\d+s\)", "remaining(T)"),
        // The key of a session ends with its lease id.
        (r"/[0-9a-f]{14,16}\b", "/LEASE"),
        (
            r#""(raft_term|raftTerm|raftIndex|raftAppliedIndex|dbSize|dbSizeInUse)":\d+"#,
            r#""$1":0"#,
        ),
        (r#""(RaftTerm|RaftIndex|RaftAppliedIndex|DBSize|DBSizeInUse|Took)" : .*"#, r#""$1" : N"#),
        (r"current term: \d+", "current term: N"),
        // Norn reports an earlier patch release, as documented.
        (r"\b3\.7\.[1-9]\d*\b", "3.7.PATCH"),
        // An interrupt can come during a call, which is then logged, or between two calls.
        (r"(?m)^\{[^\n]*retrying of unary invoker failed[^\n]*context canceled[^\n]*\n?", ""),
        // So can an election, on either server. The client retries the read.
        (r"(?m)^\{[^\n]*retrying of unary invoker failed[^\n]*leader changed[^\n]*\n?", ""),
        // Norn adds advice to etcd's text.
        (
            r#"(expecting ID in Hex|not multiple \[[^\]]*\]|could not be read|initial cluster configuration): [^\n"]*"#,
            "$1",
        ),
        // Lease ids that were not captured.
        (r#""(Lease)" : \d{6,}"#, r#""$1" : LEASE"#),
        (r#""(lease)":\d{6,}"#, r#""$1":0"#),
        // Tables have columns of different widths, and protobuf's text format varies its spaces on
        // purpose.
        (r"─+", "─"),
        (r"-{4,}", "---"),
        (r" {2,}", " "),
    ])
});

/// Patterns for lease output: IDs that were not captured, and the remaining seconds.
static LEASE: LazyLock<Vec<(Regex, &str)>> = LazyLock::new(|| {
    compile(&[
        (r#""(ID|id)":\d+"#, r#""$1":0"#),
        (r#""(ID|LeaseID)" : [0-9a-f]+"#, r#""$1" : LEASE"#),
        (r"\b[0-9a-f]{15,16}\b", "LEASE"),
        (r#"("ttl":\d*)\d,"granted"#, r#""ttl":0,"granted"#),
        (r#""TTL" : \d+(\n"GrantedTTL")"#, r#""TTL" : T$1"#),
    ])
});

static REVISION: LazyLock<Vec<(Regex, &str)>> = LazyLock::new(|| {
    compile(&[
        (r#""revision":\d+"#, r#""revision":N"#),
        (r#""Revision" : \d+"#, r#""Revision" : N"#),
    ])
});

/// Pattern for the keys of sessions in JSON. They end with a lease id, which base64 hides.
static SESSION: LazyLock<Vec<(Regex, &str)>> =
    LazyLock::new(|| compile(&[(r#""key":"[^"]*""#, r#""key":"""#)]));

/// Patterns for snapshots: their size, and their hash, which depends on this cluster's ids.
static FILE: LazyLock<Vec<(Regex, &str)>> = LazyLock::new(|| {
    compile(&[
        (r#""(hash|totalSize)":\d+"#, r#""$1":0"#),
        (r#""(Hash|Size)" : .*"#, r#""$1" : N"#),
        (r"(?m)^[0-9a-f]{5,8}, ", "HASH, "),
        (r"(?m)^([│|]) [0-9a-f]{5,8} ", "$1 HASH "),
        (r"\b\d+(\.\d+)? [kM]B\b", "SIZE"),
        (r"sha256 \[[^\]]*\], got \[[^\]]*\]", "sha256 [A], got [B]"),
    ])
});

/// Cells of `endpoint status` that differ: numbers, sizes and percentages.
static STATUS_CELL: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"^(\d+|\d+(\.\d+)? ?[kMG]?B|\d+%)$").expect("a pattern of ours"));

/// The count of keys in the normalized output of `snapshot status`, with the text around it.
static TOTAL_KEYS: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r#"(\d+)(, SIZE| \| SIZE|,"totalSize")"#).expect("a pattern of ours")
});

fn compile(patterns: &[(&str, &'static str)]) -> Vec<(Regex, &'static str)> {
    patterns
        .iter()
        .map(|(pattern, with)| (Regex::new(pattern).expect("a pattern of ours"), *with))
        .collect()
}

pub(crate) fn normalize_output(
    response: &CommandOutput,
    run: &RunResult,
    scenario: &Scenario,
) -> CommandOutput {
    let arguments: Vec<&str> = response.command.split(' ').collect();

    CommandOutput {
        command: response.command.clone(),
        code: response.code.clone(),
        took: response.took,
        stdout: normalize_text(&response.stdout, &arguments, run, scenario),
        stderr: normalize_text(&response.stderr, &arguments, run, scenario),
    }
}

/// Turns etcd's normalized output into what Norn is expected to print.
///
/// Only etcdctl 3.5 and older have `snapshot status`. They count the rows of all buckets, and
/// Norn's snapshots have one more row, which holds the epochs.
pub(crate) fn expect_documented_differences(step: &Step, etcd: &mut CommandOutput) {
    let is_ctl = matches!(step, Step::Ctl { .. });
    if !is_ctl || !etcd.command.starts_with("snapshot status") {
        return;
    }

    let add_one = |found: &Captures| {
        let rows: u64 = found[1].parse().expect("a count of rows");
        format!("{}{}", rows + 1, &found[2])
    };
    etcd.stdout = TOTAL_KEYS.replace(&etcd.stdout, add_one).into_owned();
}

fn normalize_text(text: &str, arguments: &[&str], run: &RunResult, scenario: &Scenario) -> String {
    let has = |argument: &str| arguments.contains(&argument);
    let mut text = text.to_owned();
    for (name, value) in &run.captured {
        text = replace_captured(text, name, value);
    }

    if has("lease") {
        text = apply_patterns(text, &LEASE);
    }
    if has("lock") || has("elect") {
        text = apply_patterns(text, &SESSION);
    }
    if has("snapshot") {
        text = apply_patterns(text, &FILE);
    }
    if scenario.vary == AllowedVariation::Revisions {
        text = apply_patterns(text, &REVISION);
    }
    text = apply_patterns(text, &ALWAYS);

    if has("endpoint") && has("status") && !text.starts_with(['[', '"']) {
        text = text.lines().map(|line| normalize_status_line(line) + "\n").collect();
    }
    if is_unordered(arguments, scenario) {
        text = sort_output(&text);
    }
    text
}

/// Whether the order of a command's output may differ between two runs.
fn is_unordered(arguments: &[&str], scenario: &Scenario) -> bool {
    let has = |argument: &str| arguments.contains(&argument);
    let has_new_members = scenario.vary == AllowedVariation::Members;

    // All endpoints are queried concurrently.
    (has("endpoint") && has("health"))
        // The id of a new member can be anywhere in the order.
        || (has_new_members && (has("member") || has("--cluster")))
        // Leases are ordered by their expiry, which only the leader knows.
        || (has("lease") && has("list") && scenario.nodes > 1)
        // A real etcd lists the keys in the random order of a Go map.
        || has("timetolive")
}

fn apply_patterns(mut text: String, patterns: &[(Regex, &str)]) -> String {
    for (pattern, with) in patterns {
        text = pattern.replace_all(&text, *with).into_owned();
    }
    text
}

/// Replaces a captured id by its name, in all forms that etcdctl prints: hexadecimal and decimal.
fn replace_captured(mut text: String, name: &str, value: &str) -> String {
    let with = format!("<{name}>");
    if let Ok(number) = u64::from_str_radix(value, 16) {
        let quote = if text.starts_with(['{', '[']) { "\"" } else { "" };
        text = text.replace(&number.to_string(), &format!("{quote}{with}{quote}"));
        text = text.replace(&format!("{number:016x}"), &with);
        text = text.replace(&format!("{number:x}"), &with);
    }
    text.replace(value, &with)
}

fn normalize_status_line(line: &str) -> String {
    let separator = if line.contains('│') {
        '│'
    } else if line.contains('|') {
        '|'
    } else {
        ','
    };

    let normalize = |cell| if STATUS_CELL.is_match(str::trim(cell)) { " N " } else { cell };
    let cells: Vec<&str> = line.split(separator).map(normalize).collect();
    cells.join(&separator.to_string())
}

/// Sorts output so that its order does not depend on IDs: by paragraph for `fields`, by element for
/// JSON, by name in a list, or by line.
fn sort_output(text: &str) -> String {
    if text.starts_with('"') && text.contains("\n\n") {
        // The header is in the same paragraph as the first element.
        let text = text.replace("\n\"ID\" :", "\n\n\"ID\" :").replace("\n\n\n", "\n\n");
        let mut parts: Vec<&str> = text.split("\n\n").collect();
        parts.sort_unstable();
        return parts.join("\n\n");
    }
    if let Ok(mut json) = serde_json::from_str(text) {
        sort_arrays(&mut json);
        return format!("{json}\n");
    }

    let mut lines: Vec<String> = text.lines().map(sort_list_in_line).collect();
    lines.sort_unstable();
    lines.join("\n") + "\n"
}

fn sort_list_in_line(line: &str) -> String {
    if let Some(list) = line.strip_prefix("ETCD_INITIAL_CLUSTER=\"") {
        let members = sorted_words(list.trim_end_matches('"'), ",");
        return format!("ETCD_INITIAL_CLUSTER=\"{members}\"");
    }
    if let Some((head, list)) = line.split_once("attached keys([") {
        let keys = sorted_words(list.trim_end_matches("])"), " ");
        return format!("{head}attached keys({keys}");
    }
    line.to_owned()
}

fn sorted_words(list: &str, separator: &str) -> String {
    let mut words: Vec<&str> = list.split(separator).collect();
    words.sort_unstable();
    words.join(separator)
}

fn sort_arrays(json: &mut serde_json::Value) {
    match json {
        serde_json::Value::Array(list) => {
            list.iter_mut().for_each(sort_arrays);
            list.sort_by_cached_key(ToString::to_string);
        }
        serde_json::Value::Object(fields) => fields.values_mut().for_each(sort_arrays),
        _ => {}
    }
}
