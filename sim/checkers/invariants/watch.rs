//! Watches: events are ordered, unique and complete; revisions are not split; progress
//! notifications and previous values are correct.

use norn_harness::failure::{CheckResult, Failure};

use norn_proto::mvccpb::{KeyValue, event::EventType};

use crate::checkers::model::Model;
use crate::event_log::watch_history::{WatchHistory, header_revision};

/// What a watcher must have received, besides the events that its history selects.
#[derive(Clone, Copy)]
pub(crate) struct Expectation {
    /// The watcher must have received everything up to this revision.
    pub until: Option<i64>,
    /// Whether it has asked for previous values.
    pub has_previous: bool,
}

/// Checks all responses to a watcher. Every compaction until now may explain a gap.
pub(crate) fn check_now(
    watch: &WatchHistory,
    model: &Model,
    expectation: Expectation,
) -> CheckResult {
    check(watch, model, expectation, |_| model.compacted)
}

/// Like [`check_now`], after the end of the watch. `compacted_at` gives the compacted revision at
/// the time of the n-th response, because a later compaction excuses nothing.
pub(crate) fn check(
    watch: &WatchHistory,
    model: &Model,
    expectation: Expectation,
    compacted_at: impl Fn(usize) -> i64,
) -> CheckResult {
    let Expectation { until, has_previous } = expectation;
    let Some(created) = watch.responses.iter().find(|response| response.created) else {
        return match until {
            Some(_) => Err(violation(
                "Every watch creation gets a response.",
                watch,
                0,
                "no response to the create request",
            )),
            None => Ok(()),
        };
    };
    // Start revision 0 asks for the changes after the watch's creation.
    let start = if watch.start == 0 { header_revision(created) + 1 } else { watch.start };

    // A watcher may begin with the compacted revision itself. Of that revision, a compaction keeps
    // only the last change of each key, as in etcd. Earlier changes by the same transaction are
    // gone.
    let is_delivered = |kv: &KeyValue| {
        watch
            .responses
            .iter()
            .flat_map(|response| &response.events)
            .any(|event| event.kv.as_ref() == Some(kv))
    };
    let first_delivery = watch.responses.iter().position(|response| !response.events.is_empty());
    let compacted_at_first = first_delivery.map_or(model.compacted, &compacted_at);
    let is_gone = |kv: &KeyValue| {
        let is_at_edge = kv.mod_revision == start && start <= compacted_at_first;
        is_at_edge && is_replaced(kv, &model.events[&start]) && !is_delivered(kv)
    };
    let mut expected = model
        .events
        .range(start..)
        .flat_map(|(_, events)| events)
        .filter(|kv| watch.matches(kv) && !is_gone(kv))
        .peekable();

    let mut delivered = start - 1;
    let mut last_header = 0;
    for (at, response) in watch.responses.iter().enumerate() {
        let violated = |invariant, problem| Err(violation(invariant, watch, at, problem));

        // A response that cancels the watch has no revision.
        let now = if response.canceled { last_header } else { header_revision(response) };
        if now < last_header || now > model.revision {
            let problem =
                format!("revision {now} after {last_header}; the log ends at {}", model.revision);
            return violated(
                "A watch's revision never decreases, and never exceeds the store's.",
                problem,
            );
        }

        // The creation names the current revision, and the history that follows names earlier ones.
        if response.created {
            continue;
        }
        last_header = now;

        if response.events.is_empty() && !response.canceled && now < delivered.max(start - 1) {
            let problem =
                format!("progress at {now}, delivered up to {delivered}, start revision {start}");
            return violated(
                "A progress notification never lags the delivered events or the start revision.",
                problem,
            );
        }
        if response.canceled {
            let is_compacted = response.compact_revision <= compacted_at(at);
            if (response.compact_revision <= delivered + 1 || !is_compacted)
                && response.compact_revision > 0
            {
                let problem = format!("cancelled as compacted at {}", response.compact_revision);
                return violated(
                    "A watch is cancelled as compacted only if its next revision was compacted.",
                    problem,
                );
            }
            return Ok(());
        }

        for event in &response.events {
            let got = event.kv.clone().unwrap_or_default();
            let Some(next) = expected.next() else {
                return violated("A watch delivers only committed events.", format!("{got:?}"));
            };
            let is_delete = event.r#type == i32::from(EventType::Delete);
            if *next != got || is_delete != (next.version == 0) {
                let problem = format!("got {got:?}\nexpected {next:?}");
                return violated("A watch delivers every event once and in order.", problem);
            }

            if !has_previous && event.prev_kv.is_some() {
                return violated("An event has prev_kv only on request.", format!("{event:?}"));
            }

            let before = model.previous_of(&got).filter(|_| has_previous);
            // A compaction may have removed the previous value before the event was sent.
            let may_miss = before.is_none() || got.mod_revision <= compacted_at(at);
            let is_valid = event.prev_kv == before || (event.prev_kv.is_none() && may_miss);
            if !is_valid {
                let problem = format!("{:?}, expected {before:?}", event.prev_kv);
                return violated("An event's prev_kv is the key's previous value.", problem);
            }
            delivered = got.mod_revision;
        }

        let undelivered: Option<&&KeyValue> = expected.peek();
        if undelivered.is_some_and(|kv| kv.mod_revision == delivered) && !response.events.is_empty()
        {
            let problem = format!("revision {delivered} is split");
            return violated("All events of a revision arrive in one response.", problem);
        }
        if response.events.is_empty()
            && undelivered.is_some_and(|kv| kv.mod_revision <= header_revision(response))
        {
            let problem =
                format!("progress at {}, undelivered: {undelivered:?}", header_revision(response));
            return violated(
                "A progress notification follows all events up to its revision.",
                problem,
            );
        }
        if undelivered.is_some_and(|kv| kv.mod_revision <= now) || now < delivered {
            let problem = format!("revision {now} with {delivered}, undelivered: {undelivered:?}");
            return violated("A watch can resume after the revision of any response.", problem);
        }
    }

    if let Some(until) = until
        && let Some(kv) = expected.peek()
        && kv.mod_revision <= until
    {
        let problem = format!("at revision {until}, undelivered: {kv:?}");
        return Err(violation(
            "A watch eventually delivers every event.",
            watch,
            watch.responses.len(),
            problem,
        ));
    }
    Ok(())
}

/// Whether a later change in the same revision replaces this one.
fn is_replaced(kv: &KeyValue, revision: &[KeyValue]) -> bool {
    let of_key = revision.iter().rfind(|other| other.key == kv.key);
    of_key.is_some_and(|last| last != kv)
}

/// A failure that shows the watch's response number `at` and the two responses before it.
fn violation(
    invariant: &'static str,
    watch: &WatchHistory,
    at: usize,
    problem: impl Into<String>,
) -> Failure {
    let key = watch.key.as_ref().map_or("all keys".into(), |key| format!("{key:?}"));
    let shown = at.saturating_sub(2)..(at + 1).min(watch.responses.len());
    let around: Vec<String> =
        watch.responses[shown].iter().map(|response| format!("  {response:?}")).collect();
    let detail = format!(
        "watch of {key} from {} on n{}, response {at}: {}\n{}",
        watch.start,
        watch.node + 1,
        problem.into(),
        around.join("\n")
    );

    let revision = watch.responses.get(at).map_or(0, header_revision);
    Failure { watch: Some((watch.node, watch.start, revision)), ..Failure::new(invariant, detail) }
}
