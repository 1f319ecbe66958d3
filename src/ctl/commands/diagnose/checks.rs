//! The checks: pure functions from what was observed to findings.

mod backup;
mod certificates;
mod consensus;
mod load;
mod members;
mod storage;
#[cfg(test)]
mod tests;

use super::observed::{Cluster, Member, Observed, Unavailable};
use super::report::{Outcome, Report};

type Check = fn(&Cluster, &mut Outcome);

/// Causes come before their symptoms.
const CHECKS: [(&str, Check); 12] = [
    ("members", members::members),
    ("leader", consensus::leader),
    ("lag", consensus::lag),
    ("versions", members::versions),
    ("alarms", storage::alarms),
    ("quota", storage::quota),
    ("compaction", storage::compaction),
    ("disk", storage::disk),
    ("certificates", certificates::certificates),
    ("hashes", consensus::hashes),
    ("clients", load::clients),
    ("prefixes", load::prefixes),
];

pub(super) fn run(cluster: &Cluster) -> Report {
    let of_backup = cluster.backup.as_ref().map(|_| ("backup", backup::backup as Check));

    let outcomes = CHECKS.into_iter().chain(of_backup).map(|(check, run)| {
        let mut outcome = Outcome { check, ..Outcome::default() };
        // No check can tell that it has seen all members.
        if let Err(reason) = &cluster.listing {
            outcome.skip(None, &Unavailable(format!("cannot list the members: {reason}")));
        }
        run(cluster, &mut outcome);
        outcome
    });
    Report(outcomes.collect())
}

/// Runs `check` for each member that serves. Records a skip for the others, and where it fails.
fn each_member<'a>(
    cluster: &'a Cluster,
    out: &mut Outcome,
    mut check: impl FnMut(&'a Member, &mut Outcome) -> Observed<()>,
) {
    for member in &cluster.members {
        if let Err(reason) = cluster.ensure_serving(member).and_then(|()| check(member, out)) {
            out.skip(Some(member), &reason);
        }
    }
}

fn labels<'a>(members: impl IntoIterator<Item = &'a Member>) -> String {
    members.into_iter().map(Member::label).collect::<Vec<_>>().join(", ")
}
