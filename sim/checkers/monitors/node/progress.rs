//! Only a watcher that has asked for progress notifications gets them. `progress_notify` in
//! rpc.proto.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use norn_node::StreamId;
use norn_proto::etcdserverpb as pb;
use pb::watch_request::RequestUnion;
use prost::Message as _;

use crate::event_log::history::CheckResult;

#[derive(Default)]
pub(super) struct Monitor {
    streams: BTreeMap<StreamId, Stream>,
    violation: Option<pb::WatchResponse>,
}

#[derive(Default)]
struct Stream {
    /// `progress_notify` of the create requests that have no response yet, oldest first.
    creating: VecDeque<bool>,
    notified: BTreeSet<i64>,
}

impl Monitor {
    pub(super) fn on_close(&mut self, stream: StreamId) {
        self.streams.remove(&stream);
    }

    pub(super) fn on_request(&mut self, stream: StreamId, body: &Bytes) {
        let request = pb::WatchRequest::decode(body.clone()).ok().and_then(|r| r.request_union);
        if let Some(RequestUnion::CreateRequest(create)) = request {
            self.streams.entry(stream).or_default().creating.push_back(create.progress_notify);
        }
    }

    pub(super) fn on_response(&mut self, stream: StreamId, response: &pb::WatchResponse) {
        let Some(stream) = self.streams.get_mut(&stream) else { return };
        let id = response.watch_id;
        if response.created && stream.creating.pop_front() == Some(true) {
            stream.notified.insert(id);
        }
        // The response to a progress request is for the whole stream, and has a negative ID.
        let is_notification = !response.created && response.events.is_empty() && id >= 0;
        if response.canceled {
            stream.notified.remove(&id);
        } else if is_notification && !stream.notified.contains(&id) {
            self.violation = Some(response.clone());
        }
    }

    pub(super) fn check(&self) -> CheckResult {
        demand!(
            self.violation.is_none(),
            "Only a watcher that has asked for progress notifications gets them.",
            "{:?}",
            self.violation
        );
        Ok(())
    }
}
