//! A watch of the server itself, on behalf of a client that waits for a lock or observes a leader.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt as _;
use norn_node::Error;
use norn_proto::etcdserverpb as pb;
use prost::Message as _;

use super::unknown_status;
use crate::admission::account::Account;
use crate::admission::budget::Use;
use crate::admission::upload::LARGE_BYTES;
use crate::client_api::auth::Rpc;
use crate::connections::reply::{BodyPart, FRAME_HEAD_BYTES, Status, frame_lengths};
use crate::event_loop::WatchResponses;

pub(super) fn watch_request(
    key: Bytes,
    range_end: Bytes,
    start_revision: i64,
) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() }
}

pub(super) struct InternalWatcher {
    account: Arc<Account>,
    parts: WatchResponses,
    /// The unread bytes of the last part.
    frames: Bytes,
}

impl InternalWatcher {
    pub(super) fn open(rpc: &Rpc, account: &Arc<Account>, create: pb::WatchCreateRequest) -> Self {
        let (mut requests, parts) =
            rpc.core.event_loop.watch(&rpc.clients.server(), rpc.context.credentials.clone(), true);
        let request = pb::watch_request::RequestUnion::CreateRequest(create);
        requests.submit(pb::WatchRequest { request_union: Some(request) }.encode_to_vec().into());
        InternalWatcher { account: Arc::clone(account), parts, frames: Bytes::new() }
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

    /// The next gRPC frame. A large response stays in the node until the client's connection has
    /// the memory for it.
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
        match self.parts.next().await {
            Some(BodyPart::Message(bytes) | BodyPart::Raw(bytes)) => Ok(bytes),
            Some(BodyPart::End(status)) => Err(status),
            None => Err(unknown_status(Error::Stopped)),
        }
    }
}
