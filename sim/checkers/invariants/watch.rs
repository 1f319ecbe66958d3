//! Watches: events are ordered, unique and complete; revisions are not split; progress
//! notifications and previous values are correct.

use norn_proto::mvccpb::{KeyValue, event::EventType};

use crate::checkers::model::Model;
use crate::event_log::history::{CheckResult, Failure};
use crate::event_log::watch_history::{WatchHistory, header_revision};

/// Checks all responses to a watcher. `until`: it must have received everything up to this
/// revision.
pub fn check(span: &WatchHistory, model: &Model, until: Option<i64>) -> CheckResult {
    check_with_compactions(span, model, until, |_| model.compacted)
}

/// Like [`check`], after the end of the watch. `compacted_at` gives the compacted revision at the
/// time of the n-th response, because a later compaction excuses nothing.
pub(crate) fn check_with_compactions(
    span: &WatchHistory,
    model: &Model,
    until: Option<i64>,
    compacted_at: impl Fn(usize) -> i64,
) -> CheckResult {
    let Some(created) = span.responses.iter().find(|r| r.created) else {
        return match until {
            Some(_) => Err(violation(
                "Every watch creation gets a response.",
                span,
                0,
                "no response to the create request",
            )),
            None => Ok(()),
        };
    };
    let start = if span.start == 0 { header_revision(created) + 1 } else { span.start };
    // A watcher may begin with the compacted revision itself. Of that revision, a compaction keeps
    // only the last change of each key, as in etcd. Earlier changes by the same transaction are
    // gone.
    let is_delivered = |kv: &KeyValue| {
        span.responses.iter().flat_map(|r| &r.events).any(|event| event.kv.as_ref() == Some(kv))
    };
    let first_delivery = span.responses.iter().position(|response| !response.events.is_empty());
    let compacted_at_first = first_delivery.map_or(model.compacted, &compacted_at);
    let is_gone = |kv: &KeyValue| {
        let is_at_edge = kv.mod_revision == start && start <= compacted_at_first;
        is_at_edge && is_replaced(kv, &model.events[&start]) && !is_delivered(kv)
    };
    let mut wanted = model
        .events
        .range(start..)
        .flat_map(|(_, events)| events)
        .filter(|kv| span.matches(kv) && !is_gone(kv))
        .peekable();
    let mut last = start - 1;
    let mut shown = 0;
    for (at, r) in span.responses.iter().enumerate() {
        let violated = |invariant, what| Err(violation(invariant, span, at, what));
        // A response that cancels the watch has no revision.
        let now = if r.canceled { shown } else { header_revision(r) };
        if now < shown || now > model.revision {
            let what = format!("revision {now} after {shown}; the log ends at {}", model.revision);
            return violated(
                "A watch's revision never decreases, and never exceeds the store's.",
                what,
            );
        }
        shown = now;
        if r.created {
            continue;
        }
        if r.events.is_empty() && !r.canceled && now < last.max(start - 1) {
            let what = format!("progress at {now}, delivered up to {last}, start revision {start}");
            return violated(
                "A progress notification never lags the delivered events or the start revision.",
                what,
            );
        }
        if r.canceled {
            let is_compacted = r.compact_revision <= compacted_at(at);
            if (r.compact_revision <= last + 1 || !is_compacted) && r.compact_revision > 0 {
                let what = format!("cancelled as compacted at {}", r.compact_revision);
                return violated(
                    "A watch is cancelled as compacted only if its next revision was compacted.",
                    what,
                );
            }
            return Ok(());
        }
        for event in &r.events {
            let got = event.kv.clone().unwrap_or_default();
            let Some(next) = wanted.next() else {
                return violated("A watch delivers only committed events.", format!("{got:?}"));
            };
            let is_delete = event.r#type == i32::from(EventType::Delete);
            if *next != got || is_delete != (next.version == 0) {
                let what = format!("got {got:?}\nexpected {next:?}");
                return violated("A watch delivers every event once and in order.", what);
            }
            let before = model.previous_of(&got);
            let may_miss = before.is_none() || got.mod_revision <= compacted_at(at);
            if event.prev_kv != before && !(event.prev_kv.is_none() && may_miss) {
                let what = format!("{:?}, expected {before:?}", event.prev_kv);
                return violated("An event's prev_kv is the key's previous value.", what);
            }
            last = got.mod_revision;
        }
        let rest: Option<&&KeyValue> = wanted.peek();
        if rest.is_some_and(|kv| kv.mod_revision == last) && !r.events.is_empty() {
            let what = format!("revision {last} is split");
            return violated("All events of a revision arrive in one response.", what);
        }
        if r.events.is_empty() && rest.is_some_and(|kv| kv.mod_revision <= header_revision(r)) {
            let what = format!("progress at {}, undelivered: {rest:?}", header_revision(r));
            return violated(
                "A progress notification follows all events up to its revision.",
                what,
            );
        }
    }
    if let Some(until) = until
        && let Some(kv) = wanted.peek()
        && kv.mod_revision <= until
    {
        let what = format!("at revision {until}, undelivered: {kv:?}");
        return Err(violation(
            "A watch eventually delivers every event.",
            span,
            span.responses.len(),
            what,
        ));
    }
    Ok(())
}

/// Whether a later change in the same revision replaces this one.
fn is_replaced(kv: &KeyValue, revision: &[KeyValue]) -> bool {
    let of_key = revision.iter().rfind(|other| other.key == kv.key);
    of_key.is_some_and(|last| last != kv)
}

fn violation(
    invariant: &'static str,
    span: &WatchHistory,
    at: usize,
    what: impl Into<String>,
) -> Failure {
    let key = span.key.as_ref().map_or("all keys".into(), |k| format!("{k:?}"));
    let around: Vec<String> = span.responses
        [at.saturating_sub(2)..(at + 1).min(span.responses.len())]
        .iter()
        .map(|r| format!("  {r:?}"))
        .collect();
    let detail = format!(
        "watch of {key} from {} on n{}, response {at}: {}\n{}",
        span.start,
        span.node + 1,
        what.into(),
        around.join("\n")
    );
    let revision = span.responses.get(at).map_or(0, header_revision);
    Failure { watch: Some((span.node, span.start, revision)), ..Failure::new(invariant, detail) }
}
