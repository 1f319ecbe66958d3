//! Whether the members have a leader, keep up with it, and hold the same data.

use std::collections::BTreeMap;
use std::time::Duration;

use norn_go::format_duration;
use norn_membership::{Advice, Remedy};

use super::{each_member, labels};
use crate::commands::diagnose::observed::{Cluster, Member, Sample, Unavailable};
use crate::commands::diagnose::problems;
use crate::commands::diagnose::report::Outcome;
use crate::commands::diagnose::report::Severity::{Critical, Warning};

/// A rolling restart of five members causes this many, with the first election.
const LEADER_CHANGES_MAX: f64 = 6.0;
/// The counter is never reset, so it is also compared with the member's uptime.
const LEADER_CHANGES_PER_HOUR_MAX: f64 = 1.0;
/// A healthy member applies an entry long before the second sample. The margin is for a burst.
const LAG_ENTRIES_MAX: u64 = 1_000;

pub(super) fn leader(cluster: &Cluster, out: &mut Outcome) {
    let mut with_leader = Vec::new();
    let mut leaderless = Vec::new();
    each_member(cluster, out, |member, _| {
        if member.second.has_leader()? {
            with_leader.push(member);
        } else {
            leaderless.push(member);
        }
        Ok(())
    });

    let voters = cluster.members.iter().filter(|member| member.is_voter()).count();
    let serving = cluster.serving().filter(|member| member.is_voter()).count();
    let quorum = voters / 2 + 1;

    let has_lost_quorum = with_leader.is_empty() && voters > 0 && serving < quorum;
    let found = if has_lost_quorum {
        let summary = format!(
            "there is no leader: a quorum is {quorum} of {voters} voters, and {serving} can vote"
        );
        Some((&problems::NO_QUORUM, summary))
    } else if !leaderless.is_empty() {
        let summary = format!("no leader is known to {}", labels(leaderless.iter().copied()));
        Some((&problems::NO_LEADER, summary))
    } else {
        None
    };

    // A member reaches its peers, and sees their logs, also where this command does not.
    // It may be wrong about a lost quorum, if it is the one that is cut off.
    let is_lost =
        |advice: &Advice| matches!(advice.remedy, Remedy::Recover | Remedy::FindDirectory);
    let mut advice = leaderless.iter().filter_map(|member| member.instruction());
    let advice = advice.find(|advice| with_leader.is_empty() || !is_lost(advice));

    match (found, advice) {
        (Some((problem, summary)), Some(advice)) => {
            let problem = if is_lost(advice) { &problems::NO_QUORUM } else { problem };
            let summary = format!("{summary}: {}", advice.finding);
            out.advise(Critical, problem, &summary, &advice.instruction);
        }
        (Some((problem, summary)), None) => out.find(Critical, problem, summary),
        (None, _) => {}
    }

    let mut most: Option<(f64, f64, &Member)> = None;
    each_member(cluster, out, |member, _| {
        let changes = member.second.metric("etcd_server_leader_changes_seen_total")?;
        if changes > most.map_or(LEADER_CHANGES_MAX, |(most, ..)| most) {
            let started = member.second.metric("process_start_time_seconds")?;
            let hours = (cluster.time.as_secs_f64() - started).max(0.0) / 3600.0;
            if changes > hours * LEADER_CHANGES_PER_HOUR_MAX {
                most = Some((changes, hours, member));
            }
        }
        Ok(())
    });

    if let Some((changes, hours, member)) = most {
        let uptime = format_duration(Duration::from_secs((hours * 3600.0) as u64));
        let summary = format!("{} has seen {changes} leader changes in {uptime}", member.label());
        out.find(Warning, &problems::ELECTIONS, summary);
    }
}

pub(super) fn lag(cluster: &Cluster, out: &mut Outcome) {
    each_member(cluster, out, |member, out| {
        let lag = cluster.lag(member)?;
        if lag > LAG_ENTRIES_MAX {
            let summary = format!("{} has not applied {lag} committed entries", member.label());
            out.find(Warning, &problems::LAG, summary);
        }
        Ok(())
    });
}

pub(super) fn hashes(cluster: &Cluster, out: &mut Outcome) {
    compare_hashes(cluster, out);
    if out.findings.is_empty() {
        compare_revisions(cluster, out);
    }
}

/// The same entries must yield the same revision. A hash misses a member that lacks the last ones.
fn compare_revisions(cluster: &Cluster, out: &mut Outcome) {
    let position = |sample: &Sample| {
        let status = sample.status().ok()?;
        let is_idle = status.raft_applied_index == status.raft_index;
        is_idle.then_some((status.raft_applied_index, status.header?.revision))
    };

    let mut by_index: BTreeMap<u64, BTreeMap<i64, Vec<&Member>>> = BTreeMap::new();
    // A status is not read atomically, so it counts only if it has not changed.
    for member in
        cluster.serving().filter(|member| position(&member.first) == position(&member.second))
    {
        if let Some((index, revision)) = position(&member.second) {
            by_index.entry(index).or_default().entry(revision).or_default().push(member);
        }
    }

    for (index, revisions) in by_index.into_iter().filter(|(_, revisions)| revisions.len() > 1) {
        let remedy = remedy_for_groups(cluster, revisions.values());
        let groups: Vec<String> = revisions
            .into_iter()
            .map(|(revision, members)| format!("{revision} on {}", labels(members)))
            .collect();
        let summary =
            format!("the revisions after log entry {index} differ: {}", groups.join("; "));
        out.advise(Critical, &problems::HASHES, &summary, &remedy);
    }
}

/// The remedy for members that fall into groups with different data. Only those that differ from a
/// majority of the voters are named.
fn remedy_for_groups<'a>(
    cluster: &Cluster,
    groups: impl Iterator<Item = &'a Vec<&'a Member>>,
) -> String {
    let count_voters = |group: &[&Member]| group.iter().filter(|member| member.is_voter()).count();
    let voters = cluster.members.iter().filter(|member| member.is_voter()).count();

    // Each of two clusters with the same ID has a majority of its own.
    let mut advice = cluster.members.iter().filter_map(|member| member.advice.as_ref());
    if advice.any(|advice| advice.remedy == Remedy::ChooseCluster) {
        return Remedy::ChooseCluster.summary().to_owned();
    }

    let (majority, others): (Vec<_>, Vec<_>) =
        groups.partition(|group| count_voters(group) > voters / 2);
    if majority.is_empty() {
        return problems::HASHES.remedy.to_owned();
    }

    let differing = labels(others.into_iter().flatten().copied());
    format!(
        "A majority agrees, and differs from {differing}. If its disks were rolled back, see \"A \
         majority was rolled back\" in the runbooks. Otherwise move the files of {differing} aside, \
         and replace it."
    )
}

fn compare_hashes(cluster: &Cluster, out: &mut Outcome) {
    let mut comparable: BTreeMap<_, BTreeMap<u32, Vec<&Member>>> = BTreeMap::new();
    each_member(cluster, out, |member, _| {
        let hash = member.hash.as_ref().map_err(Clone::clone)?;
        // A hash covers the history since the last compaction, and its input changed in etcd 3.6.
        let version = &member.second.status()?.version;
        let is_old = version.starts_with("3.4.") || version.starts_with("3.5.");
        let group = comparable.entry((hash.compact_revision.max(0), is_old)).or_default();
        group.entry(hash.hash).or_default().push(member);
        Ok(())
    });

    let is_split = comparable.len() > 1;
    for group in comparable.into_values() {
        let members: Vec<_> = group.values().flatten().copied().collect();
        if group.len() > 1 {
            let hashes: Vec<String> = group
                .iter()
                .map(|(hash, members)| format!("{hash} on {}", labels(members.clone())))
                .collect();
            let summary = format!("the hashes at one revision differ: {}", hashes.join("; "));
            let remedy = remedy_for_groups(cluster, group.values());
            out.advise(Critical, &problems::HASHES, &summary, &remedy);
        } else if is_split || members.len() == 1 {
            let reason = "the others have no hash, or another compacted revision or version";
            for member in members {
                out.skip(Some(member), &Unavailable::new(reason));
            }
        }
    }
}
