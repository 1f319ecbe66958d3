//! A watcher gets progress notifications if it has asked for them, and only then. `progress_notify`
//! in rpc.proto.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use norn_harness::demand;
use norn_harness::failure::CheckResult;
use norn_node::StreamId;
use norn_proto::etcdserverpb as pb;
use pb::watch_request::RequestUnion;
use prost::Message as _;

use super::Turn;

/// Progress intervals for which a stream may stay silent. One is not enough: an interval with
/// events has no notification, and each is rounded up to ticks and has jitter.
const SILENT_INTERVALS_MAX: u64 = 3;

#[derive(Default)]
pub(super) struct Monitor {
    streams: BTreeMap<StreamId, Stream>,
    unsolicited: Option<pb::WatchResponse>,
}

#[derive(Default)]
struct Stream {
    /// `progress_notify` of the create requests that have no response yet, oldest first.
    creating: VecDeque<bool>,
    /// The watchers that have asked, and whether each is known to have reached its start revision.
    notified: BTreeMap<i64, bool>,
    unconsumed: usize,
    /// `Moment::awake_ms` since which the client has consumed every response.
    silent_since: Option<u64>,
}

impl Monitor {
    pub(super) fn on_close(&mut self, stream: StreamId) {
        self.streams.remove(&stream);
    }

    pub(super) fn on_request(&mut self, stream: StreamId, body: &Bytes) {
        let request =
            pb::WatchRequest::decode(body.clone()).ok().and_then(|request| request.request_union);
        let stream = self.streams.entry(stream).or_default();
        if let Some(RequestUnion::CreateRequest(create)) = request {
            stream.creating.push_back(create.progress_notify);
        }
    }

    pub(super) fn on_drained(&mut self, stream: StreamId, count: usize) {
        if let Some(stream) = self.streams.get_mut(&stream) {
            stream.unconsumed = stream.unconsumed.saturating_sub(count);
        }
    }

    /// Records an output on a stream. `response` is `None` if the output is part of a response.
    pub(super) fn on_output(&mut self, stream: StreamId, response: Option<&pb::WatchResponse>) {
        let Some(stream) = self.streams.get_mut(&stream) else { return };
        stream.unconsumed += 1;
        stream.silent_since = None;

        let Some(response @ &pb::WatchResponse { watch_id, .. }) = response else { return };
        if response.created && stream.creating.pop_front() == Some(true) && !response.canceled {
            let has_started = false;
            stream.notified.insert(watch_id, has_started);
        } else if response.canceled {
            stream.notified.remove(&watch_id);
        } else if let Some(has_started) = stream.notified.get_mut(&watch_id) {
            *has_started = true;
        } else if !response.created && response.events.is_empty() && watch_id >= 0 {
            // A negative ID marks the response to a progress request for the whole stream.
            self.unsolicited = Some(response.clone());
        }
    }

    /// Fails on an unsolicited notification, or if a stream that is owed notifications stays silent
    /// for too long. Silence counts only while the client has consumed every response.
    pub(super) fn check(&mut self, turn: &Turn<'_>) -> CheckResult {
        demand!(
            self.unsolicited.is_none(),
            "Only a watcher that has asked for progress notifications gets them.",
            "{:?}",
            self.unsolicited
        );

        let config = turn.node.config();
        let now_ms = turn.at.awake_ms;
        let limit_ms = SILENT_INTERVALS_MAX * (config.watch_progress_interval_ms + config.tick_ms);
        // As in etcd, a watcher that catches up gets no notification. One that waits for a large
        // revision to be read gets it afterwards. So silence does not count while any watcher is in
        // either state.
        let watchers = turn.node.watchers();
        let may_lag = watchers.catching_up_count() > 0 || watchers.has_parts();

        for (id, stream) in self.streams.iter_mut().filter(|(_, stream)| stream.unconsumed == 0) {
            if may_lag {
                stream.silent_since = None;
            }
            let silent_ms = now_ms - *stream.silent_since.get_or_insert(now_ms);
            demand!(
                silent_ms <= limit_ms || !stream.notified.values().any(|has_started| *has_started),
                "An idle watcher gets the progress notifications that it has asked for.",
                "{id:?} has had no response for {silent_ms} ms"
            );
        }
        Ok(())
    }
}
