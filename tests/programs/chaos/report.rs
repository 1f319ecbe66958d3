//! The text for one schedule, and the totals of all.

use std::time::Duration;

use crate::chaos::execute::Outcome;
use crate::chaos::verdict::{self, Step};

/// A lost write makes many checks fail. The first few findings show the cause.
const VIOLATIONS_PRINTED_MAX: usize = 10;

/// Why the schedule fails. Empty if it passes.
pub(crate) fn failures(subject: &Outcome, reference: Option<&Outcome>) -> Vec<String> {
    let mut lines = violations(subject);
    lines.extend(subject.abort.iter().map(|(episode, why)| format!("episode {episode}: {why}")));

    let Some(reference) = reference else { return lines };
    let differences = verdict::differences(&subject.steps, &reference.steps);
    lines.extend(differences.iter().map(ToString::to_string));
    if let Some((episode, why)) = &reference.abort {
        lines.push(format!("no comparison, because etcd did not finish episode {episode}: {why}"));
    }
    lines
}

pub(crate) fn violations(outcome: &Outcome) -> Vec<String> {
    outcome.violations.iter().take(VIOLATIONS_PRINTED_MAX).map(ToString::to_string).collect()
}

/// A row for each step that both runs have finished.
pub(crate) fn step_table(subject: &[Step], reference: &[Step]) -> Vec<String> {
    let cells = |step: &Step| {
        let outage = step.outage.as_secs_f64();
        let stall = step.stall.as_secs_f64();
        let length = step.length.as_secs_f64();
        format!("{length:6.2} {outage:6.2} {:9} {:5} {stall:5.2}", step.elections, step.split_votes)
    };
    let columns = "length outage elections split stall";
    let rows = subject.iter().zip(reference).map(|(ours, theirs)| {
        format!("{:26} {} |       {}  {:.2?}", ours.name, cells(ours), cells(theirs), ours.impact)
    });
    [format!("{:26} {columns} | etcd: {columns}  impact", "step")].into_iter().chain(rows).collect()
}

/// Sums over the steps that both runs have finished.
pub(crate) fn comparison(pairs: &[(Step, Step)]) -> String {
    let (ours, theirs): (Vec<&Step>, Vec<&Step>) = pairs.iter().map(|(a, b)| (a, b)).unzip();
    let both = |sum: &dyn Fn(&[&Step]) -> String| format!("{} (etcd {})", sum(&ours), sum(&theirs));
    format!(
        "no service for {}, elections {}, split votes {}, machine stalled for {}",
        both(&|steps| format!(
            "{:.1} s",
            steps.iter().map(|s| s.outage).sum::<Duration>().as_secs_f64()
        )),
        both(&|steps| steps.iter().map(|s| s.elections).sum::<u32>().to_string()),
        both(&|steps| steps.iter().map(|s| s.split_votes).sum::<u32>().to_string()),
        both(&|steps| format!(
            "{:.1} s",
            steps.iter().map(|s| s.stall).sum::<Duration>().as_secs_f64()
        )),
    )
}

/// The median failover times, if a leader was killed under a load of writes.
pub(crate) fn failover(pairs: &[(Step, Step)]) -> Option<String> {
    let (mut ours, mut theirs): (Vec<Duration>, Vec<Duration>) =
        pairs.iter().filter_map(|(a, b)| a.failover.zip(b.failover)).unzip();
    ours.sort();
    theirs.sort();
    let kills = ours.len();
    let ours = ours.get(kills / 2)?;
    let theirs = theirs.get(kills / 2)?;
    Some(format!(
        "failover after a killed leader: {} ms, etcd {} ms, ratio {:.1} (medians of {kills})",
        ours.as_millis(),
        theirs.as_millis(),
        theirs.div_duration_f64(*ours)
    ))
}
