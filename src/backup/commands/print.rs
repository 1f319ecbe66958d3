//! Output that several commands share. Keys and values are quoted, so that they cannot control the
//! terminal.

use norn_archive::{Catalog, Difference, History, Point, RestorableRange, Target};
use norn_command::exit::{CommandResult, failed};
use norn_command::table;
use norn_go as go;

/// The point that a target selected.
pub(crate) fn chosen(history: &History, target: Target) -> String {
    let Point { revision, time, .. } = history.point();
    let timeline = history.timeline();
    let mut text = match target {
        Target::Time(instant) => {
            format!("revision {revision} of timeline {timeline}, the state at {instant}")
        }
        _ => format!("revision {revision} of timeline {timeline}, committed by {time}"),
    };

    if let Some(doubt) = clock_doubt(history) {
        text += &format!("\nWarning: {doubt}.");
    }
    if let Some(other) = history.unproven_predecessor() {
        text += &format!(
            "\nWarning: timeline {timeline} may be of another cluster than timeline {other}, \
             which --timeline selects."
        );
    }
    text
}

fn clock_doubt(history: &History) -> Option<String> {
    let when = if history.precedes_clock_jump() { "later" } else { "earlier" };

    (history.precedes_clock_jump() || history.follows_clock_jump()).then(|| {
        format!("the clock of `follow` jumped {when}, and may have been wrong at this time")
    })
}

/// Refuses a time by a clock that may have been wrong. Only `diff` uses such a time, because it
/// changes nothing.
pub(crate) fn require_right_clock(history: &History) -> CommandResult {
    let Some(doubt) = clock_doubt(history) else { return Ok(()) };
    let timeline = history.timeline();
    let revision = history.point().revision;

    failed(format!(
        "--to is ambiguous: {doubt}. By that clock, it means revision {revision}. Check that with \
         `nornbackup diff`, and pass --timeline {timeline} --to {revision}"
    ))
}

/// The restorable ranges as a table, with a row for each gap between them.
pub(crate) fn ranges(catalog: &Catalog) -> String {
    let mut rows = Vec::new();
    let mut previous: Option<RestorableRange> = None;
    for range in catalog.ranges() {
        let mut row = |from: Point, to: Point, revisions: String, snapshots: String| {
            let timeline = range.timeline.to_string();
            let cluster = format!("{:x}", range.cluster_id);
            let from = from.time.to_string();
            let to = to.time.to_string();
            rows.push(vec![timeline, cluster, from, to, revisions, snapshots]);
        };
        if let Some(before) = previous.filter(|before| before.timeline == range.timeline) {
            row(before.last, range.first, "gap".to_owned(), String::new());
        }
        let revisions = format!("{} to {}", range.first.revision, range.last.revision);
        row(range.first, range.last, revisions, range.snapshots.to_string());
        previous = Some(range);
    }

    if rows.is_empty() {
        return "Nothing is restorable: the backup has no usable snapshot.\n".to_owned();
    }
    table::render(&["TIMELINE", "CLUSTER", "FROM", "TO", "REVISIONS", "SNAPSHOTS"], &rows)
}

/// One line for each object that is unusable, incomplete or unknown, and for each clock that
/// jumped.
pub(crate) fn findings(catalog: &Catalog) -> String {
    let problems = catalog.problems().into_iter().map(|problem| format!("Unusable: {problem}\n"));
    let incomplete = catalog.missing_manifests().into_iter().map(|name| {
        format!("Note: {name} is missing: that snapshot is in progress, or was interrupted\n")
    });
    let unknown = (catalog.unknown_names().iter())
        .map(|name| format!("Note: {} is not part of the backup\n", go::quote(name.as_bytes())));
    let jumps = catalog.clock_jumps().into_iter().map(|(timeline, time)| {
        format!("Note: the clock of timeline {timeline} jumped, last to {time}: times near a jump are uncertain\n")
    });
    problems.chain(incomplete).chain(unknown).chain(jumps).collect()
}

/// A difference on one line: `+` for a new key, `-` for a deleted one, `~` for a changed one.
pub(crate) fn difference(difference: &Difference, with_values: bool) -> String {
    let Difference { key, before, after, .. } = difference;
    let sign = match (before, after) {
        (None, _) => '+',
        (_, None) => '-',
        _ => '~',
    };
    let mut line = format!("{sign} {}", go::quote(key));
    if with_values {
        let values: Vec<String> =
            before.iter().chain(after).map(|kv| go::quote(&kv.value)).collect();
        line += &format!(": {}", values.join(" -> "));
    }

    let lease = |id: i64| if id == 0 { "none".to_owned() } else { format!("{id:x}") };
    match [before, after].map(|kv| kv.as_ref().map(|kv| kv.lease)) {
        [Some(old), Some(new)] if old != new => {
            format!("{line} (lease {} -> {})", lease(old), lease(new))
        }
        [_, Some(id)] | [Some(id), None] if id != 0 => format!("{line} (lease {})", lease(id)),
        _ => line,
    }
}

pub(crate) fn counts(differences: &[Difference]) -> String {
    let created = differences.iter().filter(|difference| difference.before.is_none()).count();
    let deleted = differences.iter().filter(|difference| difference.after.is_none()).count();
    let changed = differences.len() - created - deleted;
    format!("{created} created, {changed} changed, {deleted} deleted")
}
