//! Chooses the few events of a recording that have led to its failure.
//!
//! They are the calls that show the failure, the chain of messages that ends at the member, the
//! last changes of the roles of the members in that chain, and the last faults.

use std::collections::{BTreeMap, BTreeSet};

use norn_raft::MessageKind;

use crate::record::{EventKind, TraceRecord};
use crate::recording::Recording;
use crate::report::write_lines;

/// Limits for each kind of cause, so that a report fits on a screen.
const MESSAGES_MAX: usize = 8;
const CHANGES_MAX: usize = 5;
const FAULTS_MAX: usize = 5;
const STEPS_MAX: usize = 8;
/// Without a chain of messages, the steps are all that explains a failure.
const STEPS_ALONE_MAX: usize = 20;

/// The positions of the events that have led to the failure, in order. Empty if the run has passed.
pub fn find(recording: &Recording) -> BTreeSet<usize> {
    let Some(failure) = &recording.failure else { return BTreeSet::new() };
    let records = &recording.records[..];

    let calls = events_of_calls(records, &failure.calls);
    let violation = records.iter().position(|record| violator(record).is_some());
    let end = violation.or(calls.last().copied()).unwrap_or(records.len());
    let before = &records[..end];

    let asked = calls.iter().rev().find_map(|at| match records[*at].what {
        EventKind::Ask { node, .. } => Some(node),
        _ => None,
    });
    let watched = failure.watch.map(|(node, ..)| node);
    let member = violation.and_then(|at| violator(&records[at])).or(asked).or(watched);

    let messages = member.map(|member| message_chain(before, member)).unwrap_or_default();
    let senders = messages.iter().filter_map(|at| sender(&records[*at]));
    let involved: BTreeSet<usize> = senders.chain(member).collect();

    let steps_max = if messages.is_empty() { STEPS_ALONE_MAX } else { STEPS_MAX };

    let mut causes: BTreeSet<usize> = calls.into_iter().chain(messages).chain(violation).collect();
    causes.extend(last_changes(before, &involved));
    causes.extend(last_matching(before, FAULTS_MAX, is_fault));
    causes.extend(last_matching(before, steps_max, |what| what == EventKind::Step));
    causes
}

/// The turn that has failed, and the events before it, as lines of a report.
pub fn explain(recording: &Recording) -> String {
    let causes = find(recording).into_iter().map(|at| &recording.records[at]);
    let (turn, events): (Vec<_>, Vec<_>) = causes.partition(|record| violator(record).is_some());

    let mut text = String::new();
    turn.iter().for_each(|record| write_lines(&record.more, &mut text));

    if !events.is_empty() {
        text += "events that led there:\n";
        events.iter().for_each(|record| write_lines(record.to_string().trim_end(), &mut text));
    }
    text
}

fn violator(record: &TraceRecord) -> Option<usize> {
    match record.what {
        EventKind::Violation { node } => Some(node),
        _ => None,
    }
}

fn sender(record: &TraceRecord) -> Option<usize> {
    match record.what {
        EventKind::Send { from, .. } => Some(from),
        _ => None,
    }
}

fn is_fault(event: EventKind) -> bool {
    matches!(
        event,
        EventKind::Fault { .. }
            | EventKind::Crash { .. }
            | EventKind::Failed { .. }
            | EventKind::Snapshot { .. }
            | EventKind::Heal
    )
}

fn last_matching(
    records: &[TraceRecord],
    count: usize,
    matches: impl Fn(EventKind) -> bool,
) -> impl Iterator<Item = usize> {
    (0..records.len()).rev().filter(move |at| matches(records[*at].what)).take(count)
}

/// The requests and the responses of the calls, each of which is a client and a time.
fn events_of_calls(records: &[TraceRecord], calls: &[(usize, u64)]) -> Vec<usize> {
    let mut ops = BTreeSet::new();

    let is_of_call = |at: &usize| match records[*at].what {
        EventKind::Ask { op, client, .. } => {
            calls.contains(&(client, records[*at].at)) && ops.insert(op)
        }
        EventKind::Answer { op, .. } => ops.contains(&op),
        _ => false,
    };
    (0..records.len()).filter(is_of_call).collect()
}

/// The last message that the member has received, the last one that its sender had received before
/// that, and so on. Heartbeats would fill the chain, so only the first message may be one.
fn message_chain(records: &[TraceRecord], mut member: usize) -> Vec<usize> {
    let heartbeats = [MessageKind::Heartbeat as u8, MessageKind::HeartbeatResp as u8];
    let mut chain = Vec::new();
    let mut end = records.len();

    while chain.len() < MESSAGES_MAX && end > 0 {
        end -= 1;
        let EventKind::Arrive { id, to } = records[end].what else { continue };
        if to != member {
            continue;
        }

        let is_sending = |record: &TraceRecord| matches!(record.what, EventKind::Send { id: sent, .. } if sent == id);
        let Some(sent_at) = records[..end].iter().rposition(is_sending) else { continue };
        let EventKind::Send { from, kind, .. } = records[sent_at].what else { continue };

        if chain.is_empty() || !heartbeats.contains(&kind) {
            chain.push(sent_at);
            member = from;
            end = sent_at;
        }
    }
    chain
}

/// The last events at which one of these members has changed its role or its term. If none is
/// known to be involved, any member counts.
fn last_changes(records: &[TraceRecord], members: &BTreeSet<usize>) -> Vec<usize> {
    let mut roles = BTreeMap::new();

    let is_change = |at: &usize| match records[*at].what {
        EventKind::Place { node, place } if members.is_empty() || members.contains(&node) => {
            let role = (place.role, place.term);
            roles.insert(node, role) != Some(role)
        }
        _ => false,
    };
    let changes: Vec<usize> = (0..records.len()).filter(is_change).collect();

    changes[changes.len().saturating_sub(CHANGES_MAX)..].to_vec()
}

#[cfg(test)]
mod tests {
    use norn_raft::Message;

    use super::*;
    use crate::failure::Failure;
    use crate::recording::Setup;
    use crate::trace::Trace;

    #[test]
    fn report_follows_the_messages_back_from_the_failing_turn() {
        let mut trace = Trace::new(true);
        let deliveries = [
            (0, 1, MessageKind::App),
            (0, 1, MessageKind::Heartbeat),
            (1, 0, MessageKind::AppResp),
            (1, 2, MessageKind::Vote),
        ];
        for (id, (from, to, kind)) in (1..).zip(deliveries) {
            let message = Message { kind, ..Message::default() };
            trace.record(id, EventKind::sent(id, from, to, &message, 1));
            trace.record(id, EventKind::Arrive { id, to });
        }

        trace.begin_turn(2, ["a request".to_owned()].into_iter());
        trace.add_outputs(["a vote".to_owned()].into_iter());
        trace.record_violation(5);

        let failure = Failure::new("Water flows down.", "");
        let recording = Recording::new(Setup::default(), 0, Some(&failure), trace.records.unwrap());
        assert_eq!(find(&recording), BTreeSet::from([0, 6, 8]));

        let report = explain(&recording);
        assert!(
            report.starts_with("n3 was handling: a request\nn3 has produced: a vote\n"),
            "{report}"
        );
        assert!(report.contains("#4 n2 -> n3 MsgVote"), "{report}");
    }
}
