//! A watch on raw protobuf messages. When its stream breaks, it resumes after the last revision
//! delivered.

use std::future::poll_fn;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use norn_proto::{etcdserverpb as pb, mvccpb};
use pb::watch_request::RequestUnion;
use prost::Message;

use super::continuity::Seen;
use crate::call::{EncodedRequest, OpenedStream, RetryState, backoff};
use crate::client::Client;
use crate::connection::CallKind;
use crate::error::{AttemptError, Error};
use crate::frames::encode_frame;
use crate::method::{Idempotency, WATCH};
use crate::runtime::BoxFuture;
use crate::status::{Code, Status};

/// A stream that ends sooner than this is reopened with backoff, although it was accepted.
const STABLE_AFTER: Duration = Duration::from_secs(1);

/// A watch on a dedicated stream. While the caller does not read, HTTP/2 flow control applies
/// backpressure to this watch alone.
pub struct ResumedWatch {
    client: Client,
    /// The request for reopening the stream. Its `start_revision` is always the point to resume
    /// from.
    request: pb::WatchCreateRequest,
    /// The last revision whose events were delivered. 0: none.
    delivered_revision: i64,
    /// The highest header revision delivered. An older progress notification is dropped.
    header_revision: i64,
    seen: Seen,
    fail_without_leader: bool,
    /// Whether progress notifications are delivered to the caller.
    delivers_progress: bool,
    last_message: pb::WatchResponse,
    /// The events of the fragments received so far, which belong to one response.
    fragments: Vec<mvccpb::Event>,
    state: StreamState,
    /// When the current stream was opened.
    opened_at: Duration,
    /// Number of consecutive streams that ended within [`STABLE_AFTER`].
    unstable_streams: u32,
}

enum StreamState {
    Open(Box<OpenedStream>),
    Opening(BoxFuture<Result<(OpenedStream, pb::WatchResponse), Error>>),
    Closed,
}

impl ResumedWatch {
    /// Opens a watch and waits until the server has created it. If the request sets `fragment`, the
    /// fragments of a response are delivered as one response.
    ///
    /// # Errors
    /// The server rejects the watch, or the client's timeout expires.
    pub async fn open(
        client: &Client,
        request: pb::WatchCreateRequest,
    ) -> Result<ResumedWatch, Error> {
        ResumedWatch::create(client, request, false).await
    }

    /// Opens a watch that fails with "etcdserver: no leader" when no member has a leader, as
    /// `etcdctl watch` does.
    ///
    /// # Errors
    /// The server rejects the watch, or the client's timeout expires.
    pub async fn open_with_leader(
        client: &Client,
        request: pb::WatchCreateRequest,
    ) -> Result<ResumedWatch, Error> {
        ResumedWatch::create(client, request, true).await
    }

    async fn create(
        client: &Client,
        mut request: pb::WatchCreateRequest,
        fail_without_leader: bool,
    ) -> Result<ResumedWatch, Error> {
        let delivers_progress = request.progress_notify;
        // Always request progress notifications. Otherwise an idle watch would resume from a
        // revision that may be compacted by then.
        request.progress_notify = true;

        let encoded = encode_create_request(client, &request)?;
        let mut retry = retry_state(fail_without_leader);
        let opened = client.open(&encoded, client.timeout, &mut retry).await?;
        let created = decode_response(&opened.first)?;
        if created.canceled {
            return Err(cancellation_error(&created));
        }

        let revision = created.header.as_ref().map_or(0, |header| header.revision);
        if request.start_revision == 0 {
            request.start_revision = revision.saturating_add(1);
        }
        let delivered_revision = request.start_revision.saturating_sub(1);
        let watch = ResumedWatch {
            client: client.clone(),
            request,
            delivered_revision,
            header_revision: 0,
            seen: Seen::new(&created),
            fail_without_leader,
            delivers_progress,
            last_message: created,
            fragments: Vec::new(),
            state: StreamState::Open(Box::new(opened)),
            opened_at: client.runtime().now(),
            unstable_streams: 0,
        };
        Ok(watch)
    }

    /// Returns the next events or progress notification, or `None` after the watch has ended with
    /// an error.
    pub async fn next(&mut self) -> Option<Result<pb::WatchResponse, Error>> {
        poll_fn(|cx| self.poll_next(cx)).await
    }

    /// The polling form of [`ResumedWatch::next`].
    pub fn poll_next(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<pb::WatchResponse, Error>>> {
        loop {
            let received = match &mut self.state {
                StreamState::Closed => return Poll::Ready(None),
                StreamState::Opening(opening) => match ready!(opening.as_mut().poll(cx)) {
                    Ok((opened, created)) => {
                        self.state = StreamState::Open(Box::new(opened));
                        self.opened_at = self.client.runtime().now();
                        Ok(created)
                    }
                    Err(error) => Err(error),
                },
                StreamState::Open(opened) => match ready!(opened.exchange.poll_next(cx)) {
                    Ok(Some(message)) => decode_response(&message),
                    end => {
                        let ended = || AttemptError::lost("the server ended the watch");
                        let failure = end.err().unwrap_or_else(ended);
                        self.client.inner.pool.abandon(&opened.connection);
                        self.reopen(failure);
                        continue;
                    }
                },
            };

            match received.and_then(|reply| self.process_response(reply)) {
                Ok(Some(reply)) => return Poll::Ready(Some(Ok(reply))),
                Ok(None) => {}
                Err(error) => {
                    self.state = StreamState::Closed;
                    return Poll::Ready(Some(Err(error)));
                }
            }
        }
    }

    /// Drops events that were already delivered. Returns `None` if nothing is left to deliver.
    fn process_response(
        &mut self,
        mut reply: pb::WatchResponse,
    ) -> Result<Option<pb::WatchResponse>, Error> {
        if reply.canceled {
            let ended = self.handle_cancellation(&reply);
            self.last_message = reply;
            return ended.map(|()| None);
        }
        if reply.created {
            return Ok(None);
        }

        // A fragment may end within a revision, and a watch can only resume between revisions.
        if reply.fragment {
            self.fragments.append(&mut reply.events);
            return Ok(None);
        }
        if !self.fragments.is_empty() {
            self.fragments.append(&mut reply.events);
            reply.events = std::mem::take(&mut self.fragments);
        }

        self.seen.record(&reply);

        let delivered = self.delivered_revision;
        let revision = |event: &mvccpb::Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
        let header_revision = reply.header.as_ref().map_or(0, |header| header.revision);
        if reply.events.is_empty() {
            // Resume at this revision, not after it: some etcd versions send a progress
            // notification before the revision's events.
            self.request.start_revision = self.request.start_revision.max(header_revision);
            // After a failover, the new member may lag behind the previous one.
            let is_current = header_revision >= self.header_revision;
            self.header_revision = self.header_revision.max(header_revision);
            return Ok((is_current && self.delivers_progress).then_some(reply));
        }

        reply.events.retain(|event| revision(event) > delivered);
        let Some(last) = reply.events.last() else { return Ok(None) };
        self.delivered_revision = revision(last);
        self.request.start_revision = self.delivered_revision.saturating_add(1);
        self.header_revision = self.header_revision.max(header_revision);
        Ok(Some(reply))
    }

    /// # Errors
    /// The watch cannot be resumed.
    fn handle_cancellation(&mut self, reply: &pb::WatchResponse) -> Result<(), Error> {
        let has_password = self.client.inner.tokens.credentials.is_some();
        let failure = cancellation_failure(reply);
        // The rejection of a creation has been retried already.
        if reply.created || !has_password || !failure.is_token_rejection() {
            return Err(cancellation_error(reply));
        }
        self.reopen(failure);
        Ok(())
    }

    fn reopen(&mut self, failure: AttemptError) {
        let client = self.client.clone();
        let request = self.request.clone();
        let seen = self.seen.clone();
        self.fragments.clear();
        let mut retry = retry_state(self.fail_without_leader);
        if let StreamState::Open(opened) = &self.state {
            retry.token = opened.token.clone();
        }

        let is_stable = client.runtime().now().saturating_sub(self.opened_at) >= STABLE_AFTER;
        self.unstable_streams = if is_stable { 0 } else { self.unstable_streams.saturating_add(1) };
        let delay = self.unstable_streams.checked_sub(2).map(backoff);

        self.state = StreamState::Opening(Box::pin(async move {
            let encoded = encode_create_request(&client, &request)?;
            retry.on_failure(&client.inner, encoded.path.as_str(), failure).await?;
            if let Some(delay) = delay {
                client.runtime().sleep(delay).await;
            }
            let opened = retry.run(&client.inner, &encoded, None).await?;
            let created = decode_response(&opened.first)?;
            if created.canceled {
                return Ok((opened, created));
            }

            let cancellation = seen.check(&client, &request.key, &created).await;
            Ok((opened, cancellation.unwrap_or(created)))
        }));
    }

    /// The last response that was not delivered: the one that created the watch, or the one that
    /// canceled it.
    pub fn last_message(&self) -> &pb::WatchResponse {
        &self.last_message
    }

    /// Requests a progress notification: a response without events, whose revision says how far the
    /// watch has been delivered.
    ///
    /// # Errors
    /// The connection is broken. The watch still resumes.
    pub fn request_progress(&mut self) -> Result<(), Error> {
        self.delivers_progress = true;
        let StreamState::Open(opened) = &mut self.state else { return Ok(()) };
        let union = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
        let message = pb::WatchRequest { request_union: Some(union) };
        let framed =
            encode_frame(&message, self.client.inner.send_bytes_max).map_err(Error::Refused)?;
        opened.exchange.send(framed, false).map_err(Error::from)
    }
}

fn retry_state(fail_without_leader: bool) -> RetryState {
    let mut retry = RetryState::new(Idempotency::ReadOnly);
    retry.fail_without_leader = fail_without_leader;
    retry.find_rejection = |first| {
        let response = decode_response(first).ok()?;
        response.canceled.then(|| cancellation_failure(&response))
    };
    retry
}

fn cancellation_failure(response: &pb::WatchResponse) -> AttemptError {
    let reason = &response.cancel_reason;
    let reason = reason.split_once("desc = ").map_or(reason.as_str(), |(_, reason)| reason);
    AttemptError::responded(Status::new(Code::FailedPrecondition, reason))
}

fn cancellation_error(response: &pb::WatchResponse) -> Error {
    match response.compact_revision {
        0 => Error::Refused(cancellation_failure(response).status),
        revision => Error::Compacted { revision },
    }
}

fn encode_create_request(
    client: &Client,
    request: &pb::WatchCreateRequest,
) -> Result<EncodedRequest, Error> {
    let union = RequestUnion::CreateRequest(request.clone());
    let message = pb::WatchRequest { request_union: Some(union) };
    EncodedRequest::new(&WATCH, CallKind::Stream, &message, client.inner.send_bytes_max)
}

fn decode_response(message: &bytes::Bytes) -> Result<pb::WatchResponse, Error> {
    pb::WatchResponse::decode(message.clone()).map_err(|error| {
        Error::Refused(Status::new(Code::Internal, format!("cannot decode the response: {error}")))
    })
}
