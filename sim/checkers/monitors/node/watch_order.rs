//! The lagging watchers of a stream are fed oldest first, so that none starves. docs/overload.md.

use std::collections::BTreeMap;

use norn_node::StreamId;
use norn_proto::etcdserverpb as pb;

use crate::event_log::history::CheckResult;
use crate::event_log::watch_history::header_revision;

#[derive(Default)]
pub(super) struct Monitor {
    streams: BTreeMap<StreamId, Stream>,
    violation: Option<String>,
}

#[derive(Default)]
struct Stream {
    responses: u64,
    continues_fragment: bool,
    /// By watch ID: the number of its last response with events, and their last revision.
    watchers: BTreeMap<i64, (u64, i64)>,
    /// The watcher that was furthest ahead when it was fed from history: its last revision before
    /// that, and the number of the response.
    furthest: (i64, u64),
}

impl Monitor {
    pub(super) fn on_close(&mut self, stream: StreamId) {
        self.streams.remove(&stream);
    }

    pub(super) fn on_response(&mut self, id: StreamId, response: &pb::WatchResponse) {
        let stream = self.streams.entry(id).or_default();
        stream.responses += 1;
        if response.created || response.canceled {
            stream.watchers.remove(&response.watch_id);
        }
        let is_continued = std::mem::replace(&mut stream.continues_fragment, response.fragment);
        let mut revisions =
            response.events.iter().filter_map(|e| Some(e.kv.as_ref()?.mod_revision));
        let Some(first) = revisions.next() else { return };
        let now = (stream.responses, revisions.next_back().unwrap_or(first));
        let last = stream.watchers.insert(response.watch_id, now);
        let Some((waits_since, before)) = last.filter(|_| !is_continued) else { return };
        let (ahead, fed_at) = stream.furthest;
        if first <= ahead && waits_since < fed_at {
            let watch = response.watch_id;
            self.violation =
                Some(format!("watch {watch} lacked {first} when one at {ahead} was fed"));
        }
        if first < header_revision(response) {
            stream.furthest = stream.furthest.max((before, stream.responses));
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
