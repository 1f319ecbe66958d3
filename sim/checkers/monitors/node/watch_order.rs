//! The lagging watchers of a stream are fed oldest first, so that none starves. Only one that is
//! far behind may be passed, so that its replay delays no other. docs/internals/overload.md.

use std::collections::BTreeMap;

use norn_node::StreamId;
use norn_proto::etcdserverpb as pb;

use crate::event_log::history::CheckResult;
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
    /// By watch ID: the last revision of its events, and that of the furthest watcher that has been
    /// fed from history since, before it was fed.
    watchers: BTreeMap<i64, (i64, i64)>,
}

impl Monitor {
    pub(super) fn on_close(&mut self, stream: StreamId) {
        self.streams.remove(&stream);
    }

    pub(super) fn on_response(&mut self, id: StreamId, response: &pb::WatchResponse) {
        let stream = self.streams.entry(id).or_default();
        if response.created || response.canceled {
            stream.watchers.remove(&response.watch_id);
        }
        let is_continued = std::mem::replace(&mut stream.continues_fragment, response.fragment);
        let mut revisions =
            response.events.iter().filter_map(|e| Some(e.kv.as_ref()?.mod_revision));
        let Some(first) = revisions.next() else { return };
        let now = (revisions.next_back().unwrap_or(first), 0);
        let last = stream.watchers.insert(response.watch_id, now);
        let Some((before, ahead)) = last.filter(|_| !is_continued) else { return };
        if first <= ahead {
            let watch = response.watch_id;
            self.violation =
                Some(format!("watch {watch} lacked {first} when one at {ahead} was fed"));
        }
        if first < header_revision(response) {
            let near = stream.watchers.values_mut().filter(|(last, _)| first - *last <= FAR_BEHIND);
            near.for_each(|(_, ahead)| *ahead = before.max(*ahead));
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
