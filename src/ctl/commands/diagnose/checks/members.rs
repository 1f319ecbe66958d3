//! Whether the members run, reach each other, and run the same build.

use std::collections::BTreeMap;
use std::time::Duration;

use norn_go::format_duration;
use norn_membership::Remedy;

use super::{each_member, labels};
use crate::commands::diagnose::observed::{Cluster, Member, Observed};
use crate::commands::diagnose::problems::{self, Problem};
use crate::commands::diagnose::report::Outcome;
use crate::commands::diagnose::report::Severity::{Critical, Warning};

/// A larger difference between two clocks is reported. etcd logs the same.
const CLOCK_DRIFT_SECONDS_MAX: f64 = 1.0;

/// A problem that several members may have in common. It is reported once.
struct SharedFinding<'a> {
    problem: &'static Problem,
    /// What the members do, for one of them and for several.
    verbs: [&'static str; 2],
    detail: String,
    remedy: &'a str,
}

pub(super) fn members(cluster: &Cluster, out: &mut Outcome) {
    let mut shared: Vec<(SharedFinding, Vec<&Member>)> = Vec::new();
    let mut others = Vec::new();

    for member in &cluster.members {
        let Some(finding) = shared_finding(cluster, member) else {
            others.push(member);
            continue;
        };

        // Each member describes a situation from its own side, so only the remedies are compared.
        let is_same = |known: &SharedFinding| {
            let is_advised = member.instruction().is_some();
            (known.problem, known.remedy) == (finding.problem, finding.remedy)
                && (is_advised || known.detail == finding.detail)
        };
        match shared.iter_mut().find(|(known, _)| is_same(known)) {
            Some((_, members)) => members.push(member),
            None => shared.push((finding, vec![member])),
        }
    }

    for (SharedFinding { problem, verbs, detail, remedy }, members) in shared {
        let verb = verbs[usize::from(members.len() > 1)];
        let severity = if *problem == problems::CERTIFICATE_REFUSED { Warning } else { Critical };

        out.advise(severity, problem, &format!("{} {verb} {detail}", labels(members)), remedy);
    }

    for member in others {
        if member.endpoint.is_empty() {
            unstarted(cluster, member, out);
        } else if !member.responds() {
            unresponsive(cluster, member, out);
        } else {
            for result in [connections(cluster, member, out), readiness(member, out)] {
                if let Err(reason) = result {
                    out.skip(Some(member), &reason);
                }
            }
        }
    }

    missing_members(cluster, out);
    clocks(cluster, out);
}

fn shared_finding<'a>(cluster: &Cluster, member: &'a Member) -> Option<SharedFinding<'a>> {
    let advice = member.instruction();
    let finding = |problem: &'static Problem, verbs, detail| {
        let remedy = advice.map_or(problem.remedy, |advice| advice.instruction.as_str());
        Some(SharedFinding { problem, verbs, detail, remedy })
    };

    if let Some(advice) = advice.filter(|_| has_met_other_cluster(member)) {
        return finding(&problems::TWO_CLUSTERS, ["reports:", "report:"], advice.finding.clone());
    }
    if let Some(reason) = member.waits_for() {
        let reason = advice.map_or(reason, |advice| &advice.finding);
        return finding(&problems::WAITING, ["serves", "serve"], format!("no clients: {reason}"));
    }

    // A member with a leader gives this advice only about a certificate.
    let has_leader = member.second.has_leader() == Ok(true);
    if let Some(advice) =
        advice.filter(|advice| has_leader && advice.remedy == Remedy::CorrectFlags)
    {
        let detail = advice.finding.clone();
        return finding(&problems::CERTIFICATE_REFUSED, ["reports:", "report:"], detail);
    }

    let own = cluster.id()?;
    let (problem, verbs, detail) = match cluster.foreign_id(member) {
        Some(id) => {
            let detail = format!("to cluster {id:x}, not {own:x}");
            (&problems::FOREIGN, ["belongs", "belong"], detail)
        }
        None if member.has_other_history => {
            let detail = format!("the ID of cluster {own:x}, but another history");
            (&problems::TWO_CLUSTERS, ["has", "have"], detail)
        }
        None => return None,
    };
    Some(SharedFinding { problem, verbs, detail, remedy: problem.remedy })
}

/// Finds members that were restored or recovered alone. The others may serve as further clusters.
fn missing_members(cluster: &Cluster, out: &mut Outcome) {
    let lacks_members = |member: &&Member| {
        member.second.metric("norn_listed_members_missing").is_ok_and(|count| count > 0.0)
    };
    let members: Vec<&Member> = cluster.serving().filter(lacks_members).collect();

    if !members.is_empty() {
        let summary = format!(
            "the --initial-cluster of {} names members that this cluster has never had",
            labels(members)
        );
        out.find(Warning, &problems::MISSING, summary);
    }
}

/// Finds the members whose clocks differ from most others'. This machine's clock only breaks a tie.
fn clocks(cluster: &Cluster, out: &mut Outcome) {
    let offsets =
        || cluster.members.iter().filter_map(|member| Some((member, member.clock_offset?)));
    let agree = |one: f64, other: f64| (one - other).abs() <= CLOCK_DRIFT_SECONDS_MAX;

    let support = |offset: f64| offsets().filter(|(_, other)| agree(offset, *other)).count();
    let rank = |offset: &f64| (support(*offset), agree(*offset, 0.0));
    let Some(common) = offsets().map(|(_, offset)| offset).max_by_key(rank) else { return };

    for (member, offset) in offsets().filter(|(_, offset)| !agree(*offset, common)) {
        let drift = Duration::from_secs((offset - common).abs().round() as u64);
        let direction = if offset > common { "ahead of" } else { "behind" };
        let summary = format!(
            "the clock of {} is {} {direction} the others'",
            member.label(),
            format_duration(drift)
        );
        out.find(Warning, &problems::CLOCK, summary);
    }
}

fn has_met_other_cluster(member: &Member) -> bool {
    member.advice.as_ref().is_some_and(|advice| advice.remedy == Remedy::ChooseCluster)
}

/// A member publishes its URLs only after it has received the data, which may take long.
fn unstarted(cluster: &Cluster, member: &Member, out: &mut Outcome) {
    let name = member.label();

    if !cluster.serving().any(|peer| peer.is_connected_to(member) == Ok(true)) {
        out.find(Warning, &problems::UNSTARTED, format!("{name} was added, but never started"));
        return;
    }

    // If two clusters have met, the member may belong to the other one, and never catch up.
    if !cluster.members.iter().any(has_met_other_cluster) {
        out.find(Warning, &problems::JOINING, format!("{name} is connected, and is catching up"));
    }
}

fn unresponsive(cluster: &Cluster, member: &Member, out: &mut Outcome) {
    if let Some(error) = member.certificate_error() {
        let is_connected = cluster.serving().any(|peer| peer.is_connected_to(member) == Ok(true));
        let severity = if member.is_voter() && !is_connected { Critical } else { Warning };

        let summary = format!("{} runs, but a certificate is refused: {error}", member.label());
        return out.find(severity, &problems::CERTIFICATE_REFUSED, summary);
    }

    // A failure to connect is the most precise cause.
    let cause = member.certificate_expiry.as_ref().err().or(member.second.status.as_ref().err());
    let cause = cause.map_or("", |cause| &cause.0);
    let Member { endpoint, .. } = member;
    if member.listed.is_none() {
        let summary = format!("{endpoint} does not respond: {cause}");
        return out.find(Warning, &problems::UNREACHABLE, summary);
    }

    let summary = format!("{} does not respond at {endpoint}: {cause}", member.label());
    // A firewall may hide a healthy member from this machine, but not from its peers.
    if cluster.serving().any(|peer| peer.is_connected_to(member) == Ok(true)) {
        let summary = format!("{summary}; its peers are still connected to it");
        out.find(Warning, &problems::UNREACHABLE, summary);
    } else {
        let severity = if member.is_voter() { Critical } else { Warning };

        // Without a leader nothing can be replaced, and this member's data may be the newest.
        let has_leader = cluster.serving().any(|peer| peer.second.has_leader() == Ok(true));
        let remedy = if has_leader {
            problems::MEMBER_DOWN.remedy
        } else {
            "Read the end of its log, and start or restart it. Keep its files."
        };
        out.advise(severity, &problems::MEMBER_DOWN, &summary, remedy);
    }
}

fn connections(cluster: &Cluster, member: &Member, out: &mut Outcome) -> Observed<()> {
    let mut missing = Vec::new();
    for peer in cluster.serving().filter(|peer| peer.listed.is_some() && peer.id() != member.id()) {
        if !member.is_connected_to(peer)? {
            missing.push(peer);
        }
    }
    if !missing.is_empty() {
        let summary = format!("{} has no peer connection to {}", member.label(), labels(missing));
        out.find(Warning, &problems::DISCONNECTED, summary);
    }
    Ok(())
}

fn readiness(member: &Member, out: &mut Outcome) -> Observed<()> {
    // The checks of the leader and the alarms report these causes. A learner is never ready.
    if member.second.has_leader() == Ok(false) || member.role() == "learner" {
        return Ok(());
    }

    let failed = member.unready.as_ref().map_err(Clone::clone)?;
    if let Some(line) = failed.iter().find(|line| !line.starts_with("data_corruption")) {
        out.find(Warning, &problems::UNREADY, format!("{} is not ready: {line}", member.label()));
    }
    Ok(())
}

pub(super) fn versions(cluster: &Cluster, out: &mut Outcome) {
    let mut builds = BTreeMap::new();
    let mut versions = BTreeMap::new();
    let mut target = None;
    each_member(cluster, out, |member, _| {
        if let Ok(status) = member.second.status() {
            versions.entry(status.version.clone()).or_insert_with(Vec::new).push(member);
            let downgrade = status.downgrade_info.as_ref().filter(|info| info.enabled);
            target = target.or(downgrade.map(|info| &info.target_version));
        }
        builds.entry(member.second.build()?).or_insert_with(Vec::new).push(member);
        Ok(())
    });

    if let Some(groups) = [builds, versions].into_iter().find(|groups| groups.len() > 1) {
        let groups: Vec<String> = groups
            .into_iter()
            .map(|(build, members)| format!("{build} on {}", labels(members)))
            .collect();
        let summary = format!("the members differ: {}", groups.join("; "));
        out.find(Warning, &problems::VERSIONS, summary);
    }
    if let Some(target) = target {
        out.find(Warning, &problems::DOWNGRADE, format!("a downgrade to {target} is enabled"));
    }
}
