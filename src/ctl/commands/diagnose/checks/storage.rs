//! Alarms, the quota, compaction and the disk.

use std::collections::BTreeSet;

use norn_go::format_size;

use super::each_member;
use crate::commands::diagnose::observed::{Cluster, Observed, Sample};
use crate::commands::diagnose::problems;
use crate::commands::diagnose::report::Outcome;
use crate::commands::diagnose::report::Severity::{Critical, Warning};

/// The threshold of the alert `NornQuotaNearlyUsed`.
const QUOTA_PERCENT_MAX: u64 = 80;
/// Beyond this part of the quota, history is worth a warning, and a defragmentation is not enough.
const IN_USE_PERCENT_MAX: u64 = 50;
/// With more revisions than this for each key, most of a database is history.
const REVISIONS_PER_KEY_MAX: f64 = 2.0;
/// A store that has never been compacted after this many revisions probably never will be.
const UNCOMPACTED_REVISIONS_MAX: f64 = 100_000.0;
/// The first bucket above the threshold of the alert `NornDiskSlow`.
const SLOW_FSYNC_SECONDS: f64 = 0.128;
/// That alert is on the 99th percentile.
const SLOW_FSYNC_SHARE_MAX: f64 = 0.01;
/// Fewer slow fsyncs are outliers, such as those that create the WAL.
const SLOW_FSYNCS_MIN: f64 = 5.0;
/// The counts since the start hide a disk that has just become slow. Only a few slow fsyncs fit
/// between the samples.
const RECENT_SLOW_FSYNCS_MIN: f64 = 2.0;
/// The default election timeout, after which a member counts itself as stalled.
const STALL_SECONDS_MAX: f64 = 1.0;

pub(super) fn alarms(cluster: &Cluster, out: &mut Outcome) {
    let mut raised = BTreeSet::new();
    each_member(cluster, out, |member, _| {
        raised.extend(raised_alarms(&member.second)?);
        Ok(())
    });

    for (kind, id) in raised {
        let member = cluster.members.iter().find(|member| member.id() == Some(id));
        let name = member.map_or_else(|| format!("member {id:x}"), |member| member.label());
        let (problem, blocked) = match kind {
            "NOSPACE" => (&problems::NOSPACE, "puts and lease grants"),
            _ => (&problems::CORRUPT, "all writes"),
        };
        out.find(Critical, problem, format!("the {kind} alarm of {name} blocks {blocked}"));
    }
}

/// The Alarm call would append to the log, and needs a quorum. A status lists the alarms too, as
/// in `memberID:1 alarm:NOSPACE`.
fn raised_alarms(sample: &Sample) -> Observed<Vec<(&str, u64)>> {
    fn field<'a>(error: &'a str, name: &str) -> Option<&'a str> {
        error.split_once(name)?.1.split_whitespace().next()
    }

    if let Ok(status) = sample.status() {
        let alarms = status.errors.iter().filter_map(|error| {
            let id = field(error, "memberID:").and_then(|id| id.parse().ok());
            Some((field(error, "alarm:")?, id.unwrap_or(0)))
        });
        return Ok(alarms.collect());
    }

    let active = sample
        .metrics()?
        .series("etcd_debugging_server_alarms")
        .filter(|series| series.value > 0.0);
    Ok(active.filter_map(|series| series.label("alarm_type").zip(series.id("server_id"))).collect())
}

fn percent(part: u64, whole: u64) -> u64 {
    part.saturating_mul(100) / whole
}

pub(super) fn quota(cluster: &Cluster, out: &mut Outcome) {
    each_member(cluster, out, |member, out| {
        let sample = &member.second;
        let size = sample.size()?;
        let in_use = sample.size_in_use()?;
        let quota = sample.quota()?;
        if percent(size, quota) >= QUOTA_PERCENT_MAX {
            let summary = format!(
                "the database of {} takes {}% of its quota of {}, and {} are in use",
                member.label(),
                percent(size, quota),
                format_size(quota),
                format_size(in_use),
            );
            let is_full = percent(in_use, quota) >= IN_USE_PERCENT_MAX;
            let problem = if is_full { &problems::QUOTA } else { &problems::FRAGMENTED };
            out.find(Warning, problem, summary);
        }
        Ok(())
    });
}

pub(super) fn compaction(cluster: &Cluster, out: &mut Outcome) {
    each_member(cluster, out, |member, out| {
        let sample = &member.second;
        let compacted = sample.metric("etcd_debugging_mvcc_compact_revision")?.max(0.0);
        let retained = sample.metric("etcd_debugging_mvcc_current_revision")? - compacted;
        let keys = sample.metric("etcd_debugging_mvcc_keys_total")?;
        let in_use = sample.size_in_use()?;

        let is_large =
            sample.quota().is_ok_and(|quota| percent(in_use, quota) >= IN_USE_PERCENT_MAX);
        let is_neglected = compacted == 0.0 && retained > UNCOMPACTED_REVISIONS_MAX;
        // Transactions, or a few large keys, make much history in few revisions.
        let is_rewritten = cluster.prefixes.as_ref().is_ok_and(|found| {
            found.written_bytes as f64 > REVISIONS_PER_KEY_MAX * found.sampled_bytes as f64
                && found.bytes().is_some_and(|bytes| bytes < in_use / 2)
        });
        let has_many = retained > REVISIONS_PER_KEY_MAX * keys.max(1.0);
        let is_history = has_many || (is_rewritten && retained > REVISIONS_PER_KEY_MAX);

        // All members have the same history, so one finding is enough.
        if is_history && (is_large || is_neglected) && out.findings.is_empty() {
            let never = if compacted == 0.0 { ", and has never been compacted" } else { "" };
            let size = format_size(in_use);
            let summary =
                format!("the store retains {retained} revisions for {keys} keys in {size}{never}");
            out.find(Warning, &problems::HISTORY, summary);
        }
        Ok(())
    });
}

/// The numbers of slow fsyncs and of all.
fn fsync_counts(sample: &Sample) -> Observed<(f64, f64)> {
    let buckets = sample.fsyncs()?;
    let up_to = |limit| {
        let within = buckets.iter().filter(|(bound, _)| *bound <= limit);
        within.map(|(_, count)| *count).fold(0.0, f64::max)
    };
    Ok((up_to(f64::INFINITY) - up_to(SLOW_FSYNC_SECONDS), up_to(f64::INFINITY)))
}

pub(super) fn disk(cluster: &Cluster, out: &mut Outcome) {
    each_member(cluster, out, |member, out| {
        let name = member.label();
        let metrics = member.second.metrics()?;
        if metrics.value("norn_disk_full").is_some_and(|is_full| is_full > 0.0) {
            out.find(Critical, &problems::FULL_DISK, format!("the disk of {name} is full"));
        }
        if let Some(stall) = metrics.value("norn_disk_stall_seconds")
            && stall > STALL_SECONDS_MAX
        {
            let summary = format!("the disk of {name} has held up a write for {stall:.0} s");
            out.find(Critical, &problems::STALLED_DISK, summary);
        }
        if let Some(files) =
            metrics.value("norn_disk_unrepaired_files").filter(|files| *files > 0.0)
        {
            let summary = format!("the last scrub of {name} could not repair {files} of its files");
            out.find(Critical, &problems::DAMAGE, summary);
        }

        let (slow_before, all_before) = fsync_counts(&member.first)?;
        let (slow, all) = fsync_counts(&member.second)?;
        let periods = [
            ((slow, all), SLOW_FSYNCS_MIN, "since its start"),
            ((slow - slow_before, all - all_before), RECENT_SLOW_FSYNCS_MIN, "just now"),
        ];
        let slow = periods
            .into_iter()
            .find(|((slow, all), min, _)| slow >= min && *slow > all * SLOW_FSYNC_SHARE_MAX);
        if let Some(((slow, all), _, when)) = slow {
            let limit = SLOW_FSYNC_SECONDS * 1e3;
            let summary =
                format!("{slow} of {all} WAL fsyncs of {name} took more than {limit} ms {when}");
            out.find(Warning, &problems::SLOW_DISK, summary);
        }
        Ok(())
    });
}
