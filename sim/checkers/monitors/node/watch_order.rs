//! The lagging watchers of a stream are fed oldest first, so that none starves. Only one that is
//! far behind may be passed, so that its replay delays no other. docs/internals/overload.md.

use std::collections::BTreeMap;

use norn_harness::demand;
use norn_harness::failure::CheckResult;
use norn_node::StreamId;
use norn_proto::etcdserverpb as pb;

use crate::event_log::watch_history::header_revision;

/// The distance in revisions from which a watcher may be passed.
const FAR_BEHIND: i64 = 16;

#[derive(Default)]
pub(super) struct Monitor {
    streams: BTreeMap<StreamId, Stream>,
    violation: Option<String>,
}

#[derive(Default)]
struct Stream {
    continues_fragment: bool,
    watchers: BTreeMap<i64, Watcher>,
    /// The revision at which each watcher was created.
    created_at: BTreeMap<i64, i64>,
}

struct Watcher {
    /// The revision of the last event that this watcher has received.
    delivered: i64,
    /// The highest `delivered` at which a watcher has been fed from history since then, or 0.
    passed_at: i64,
}

impl Monitor {
    pub(super) fn on_close(&mut self, stream: StreamId) {
        self.streams.remove(&stream);
    }

    /// Records how far a watcher has been fed. Stores a violation if this watcher gets a revision
    /// only now, although another that had already received that revision was fed first.
    pub(super) fn on_response(&mut self, id: StreamId, response: &pb::WatchResponse) {
        let stream = self.streams.entry(id).or_default();
        if response.created || response.canceled {
            stream.watchers.remove(&response.watch_id);
            stream.created_at.insert(response.watch_id, header_revision(response));
        }

        let is_continued = std::mem::replace(&mut stream.continues_fragment, response.fragment);
        let mut revisions =
            response.events.iter().filter_map(|event| Some(event.kv.as_ref()?.mod_revision));
        let Some(first) = revisions.next() else { return };
        let delivered = revisions.next_back().unwrap_or(first);
        let before = stream.watchers.insert(response.watch_id, Watcher { delivered, passed_at: 0 });
        let Some(before) = before.filter(|_| !is_continued) else { return };

        let ahead = before.passed_at;
        if first <= ahead {
            let watch = response.watch_id;
            self.violation =
                Some(format!("watch {watch} lacked {first} when one at {ahead} was fed"));
        }

        // Events that are older than the header, or than their watcher, come from history.
        let created_at = stream.created_at.get(&response.watch_id);
        if first < header_revision(response) || created_at.is_some_and(|at| first <= *at) {
            for watcher in stream.watchers.values_mut() {
                if first - watcher.delivered <= FAR_BEHIND {
                    watcher.passed_at = watcher.passed_at.max(before.delivered);
                }
            }
        }
    }

    pub(super) fn check(&self) -> CheckResult {
        demand!(
            self.violation.is_none(),
            "The lagging watchers of a stream are fed oldest first.",
            "{:?}",
            self.violation
        );
        Ok(())
    }
}
