//! Whether the members run, reach each other, and run the same build.

use std::collections::BTreeMap;

use norn_advice::Remedy;

use super::{each_member, labels};
use crate::commands::diagnose::observed::{Cluster, Member, Observed};
use crate::commands::diagnose::problems;
use crate::commands::diagnose::report::Outcome;
use crate::commands::diagnose::report::Severity::{Critical, Warning};

pub(super) fn members(cluster: &Cluster, out: &mut Outcome) {
    for member in &cluster.members {
        let name = member.label();
        if let Some(advice) = member.instruction().filter(|_| has_met_other_cluster(member)) {
            let summary = format!("{name} reports: {}", advice.finding);
            out.advise(Critical, &problems::TWO_CLUSTERS, &summary, &advice.instruction);
        } else if member.endpoint.is_empty() {
            unstarted(cluster, member, out);
        } else if let Some(reason) = member.waits_for() {
            let (reason, remedy) = match member.instruction() {
                Some(advice) => (advice.finding.as_str(), advice.instruction.as_str()),
                None => (reason, problems::WAITING.remedy),
            };
            let summary = format!("{name} serves no clients: {reason}");
            out.advise(Critical, &problems::WAITING, &summary, remedy);
        } else if !member.responds() {
            unresponsive(cluster, member, out);
        } else if let Some((id, own)) = cluster.foreign_id(member).zip(cluster.id()) {
            let summary = format!("{} belongs to cluster {id:x}, not {own:x}", member.endpoint);
            out.find(Critical, &problems::FOREIGN, summary);
        } else {
            for result in [connections(cluster, member, out), readiness(member, out)] {
                if let Err(reason) = result {
                    out.skip(Some(member), &reason);
                }
            }
        }
    }
}

fn has_met_other_cluster(member: &Member) -> bool {
    member.advice.as_ref().is_some_and(|advice| advice.remedy == Remedy::ChooseCluster)
}

/// A member publishes its URLs only after it has received the data, which may take long.
fn unstarted(cluster: &Cluster, member: &Member, out: &mut Outcome) {
    let name = member.label();

    if cluster.serving().any(|peer| peer.is_connected_to(member) == Ok(true)) {
        out.find(Warning, &problems::JOINING, format!("{name} is connected, and is catching up"));
    } else {
        out.find(Warning, &problems::UNSTARTED, format!("{name} was added, but never started"));
    }
}

fn unresponsive(cluster: &Cluster, member: &Member, out: &mut Outcome) {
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
