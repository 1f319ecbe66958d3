//! A watch of the server itself, on behalf of a client that waits for a lock or observes a leader.

use std::sync::Arc;

use bytes::Bytes;
use norn_node::{Error, NodeInput, StreamId};
use norn_proto::etcdserverpb as pb;
use prost::Message as _;

use super::unknown_status;
use crate::admission::account::Account;
use crate::admission::budget::Use;
use crate::admission::upload::LARGE_BYTES;
use crate::client_api::auth::Caller;
use crate::connections::reply::{BodyPart, FRAME_HEAD_BYTES, Status, frame_lengths};
use crate::platform::runtime::sync::mpsc;

pub(super) fn watch_request(
    key: Bytes,
    range_end: Bytes,
    start_revision: i64,
) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() }
}

pub(super) struct InternalWatcher<'a> {
    caller: &'a Caller,
    account: Arc<Account>,
    stream: StreamId,
    parts: mpsc::UnboundedReceiver<BodyPart>,
    /// What is left of the last part, and the number of responses that the node counts for it.
    frames: Bytes,
    unreported: usize,
}

impl<'a> InternalWatcher<'a> {
    pub(super) fn open(
        caller: &'a Caller,
        account: &Arc<Account>,
        create: pb::WatchCreateRequest,
    ) -> Self {
        let (stream, parts) =
            caller.open_watch_with(caller.client_at(None), caller.by.clone(), true);
        let request = pb::watch_request::RequestUnion::CreateRequest(create);
        let body = pb::WatchRequest { request_union: Some(request) }.encode_to_vec().into();
        caller.enqueue(NodeInput::WatchRequest { stream, body });
        let (account, frames) = (Arc::clone(account), Bytes::new());
        InternalWatcher { caller, account, stream, parts, frames, unreported: 0 }
    }

    pub(super) async fn next(&mut self) -> Result<pb::WatchResponse, Status> {
        let frame = self.next_frame().await?.slice(FRAME_HEAD_BYTES..);
        let response = pb::WatchResponse::decode(frame).map_err(unknown_status)?;
        if response.compact_revision != 0 {
            return Err(unknown_status(Error::Compacted));
        }
        if response.canceled {
            return Err(unknown_status(response.cancel_reason));
        }
        Ok(response)
    }

    /// A large response stays in the node until the client's connection has the memory for it.
    async fn next_frame(&mut self) -> Result<Bytes, Status> {
        if self.frames.is_empty() {
            self.frames = self.next_part().await?;
        }
        let len = FRAME_HEAD_BYTES + frame_lengths(&self.frames).next().unwrap_or(0);
        if len <= self.frames.len().min(LARGE_BYTES.get()) {
            return Ok(self.frames.split_to(len));
        }
        let reserved = Arc::clone(&self.account).reserve(Use::Events, len).await;
        let mut frame = Vec::with_capacity(len);
        frame.extend_from_slice(&self.frames.split_to(len.min(self.frames.len())));
        while frame.len() < len {
            frame.extend_from_slice(&self.next_part().await?);
        }
        Ok(reserved.attach(frame.into()))
    }

    async fn next_part(&mut self) -> Result<Bytes, Status> {
        self.frames = Bytes::new();
        if let count @ 1.. = std::mem::take(&mut self.unreported) {
            self.caller.watch_responses_consumed(self.stream, count);
        }
        let part;
        (self.unreported, part) = match self.parts.recv().await {
            Some(BodyPart::Message(frames)) => (frame_lengths(&frames).count(), frames),
            Some(BodyPart::Raw(bytes)) => (1, bytes),
            Some(BodyPart::End(status)) => return Err(status),
            None => return Err(unknown_status(Error::Stopped)),
        };
        Ok(part)
    }
}

impl Drop for InternalWatcher<'_> {
    fn drop(&mut self) {
        self.caller.close_watch(self.stream);
    }
}
