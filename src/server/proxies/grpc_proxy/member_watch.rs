//! One watch on a member.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use norn_node::Code;
use norn_proto::etcdserverpb::{self as pb, WatchCreateRequest, WatchResponse};

use super::member_stream::{MemberStream, NO_WATCH_ID};
use super::member_streams::{MemberStreams, Placement, StreamHeaders};
use super::watch_inbox::WatchInbox;
use crate::connections::grpc_client::is_no_leader;
use crate::connections::reply::Status;
use crate::platform::runtime::time;

/// Delay before another attempt to open a watch.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(100);

/// How long an existing watch that requires a leader waits for any member to have one. An election
/// with the default timeouts takes less.
const LEADER_WAIT: Duration = Duration::from_secs(3);

/// What is watched, and by whom. Only watches with equal keys are shared.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WatchKey {
    pub key: Bytes,
    pub end: Bytes,
    pub headers: StreamHeaders,
}

/// Why a watch was not opened.
pub(crate) enum OpenError {
    /// The member refused it with this response.
    Refused(Box<WatchResponse>),
    /// The stream ended with this status.
    Failed(Status),
}

impl OpenError {
    /// The status for a client whose existing watch cannot continue, usually because its token has
    /// expired since. `Unavailable` makes it reconnect and resume, as if its member had failed. A
    /// cancellation would end the watch for good.
    pub(crate) fn into_interruption(self) -> Status {
        match self {
            OpenError::Refused(response) => {
                let reason = response.cancel_reason;
                let text = format!("the proxy cannot resume a watch, so create it again: {reason}");
                Status::new(Code::Unavailable, text)
            }
            OpenError::Failed(status) => status,
        }
    }
}

/// Whether a watch that was interrupted with this status continues on its own stream. A response
/// beyond `--max-recv-bytes` ends the stream without naming its watch, which then fails again
/// alone.
pub(crate) fn needs_own_stream(placement: Placement, status: &Status) -> bool {
    placement == Placement::Shared && status.code == Code::ResourceExhausted as u8
}

/// A watch that a member has accepted. Dropping it cancels the watch.
pub(crate) struct MemberWatch {
    stream: Rc<MemberStream>,
    id: i64,
    inbox: Rc<WatchInbox>,
    /// The header of the member's `created` response.
    pub header: pb::ResponseHeader,
    /// The lowest revision whose events are needed. One in the future also gets earlier events.
    pub start: i64,
}

impl MemberWatch {
    /// Opens a watch at revision `start`, or after the current revision if it is 0. Retries while
    /// no member is reachable. A watch that starts in the history is alone on its stream, whatever
    /// the `placement`.
    pub(crate) async fn open(
        streams: &Rc<MemberStreams>,
        watch_key: &WatchKey,
        start: i64,
        mut placement: Placement,
    ) -> Result<MemberWatch, OpenError> {
        loop {
            match MemberWatch::open_once(streams, watch_key, start, placement).await {
                Err(OpenError::Failed(status)) if needs_own_stream(placement, &status) => {
                    placement = Placement::Alone;
                }
                Err(OpenError::Failed(status))
                    if streams.upstream.is_transient(&status) && !is_no_leader(&status) => {}
                opened => return opened,
            }
            time::sleep(RETRY_DELAY).await;
        }
    }

    /// Like [`open`](Self::open), for a watch that a client already has. The member that it left
    /// may have been the leader, so the others get time for an election.
    pub(crate) async fn reopen(
        streams: &Rc<MemberStreams>,
        watch_key: &WatchKey,
        start: i64,
        placement: Placement,
    ) -> Result<MemberWatch, OpenError> {
        let began = time::Instant::now();
        loop {
            match MemberWatch::open(streams, watch_key, start, placement).await {
                Err(OpenError::Failed(status))
                    if streams.upstream.is_transient(&status) && began.elapsed() < LEADER_WAIT => {}
                opened => return opened,
            }
            time::sleep(RETRY_DELAY).await;
        }
    }

    async fn open_once(
        streams: &Rc<MemberStreams>,
        watch_key: &WatchKey,
        start: i64,
        placement: Placement,
    ) -> Result<MemberWatch, OpenError> {
        if start == 0 {
            return MemberWatch::create(streams, watch_key, 0, placement).await;
        }

        loop {
            let watch = MemberWatch::create(streams, watch_key, start, Placement::Alone).await?;
            if watch.starts_in_history() {
                return Ok(watch);
            }
            drop(watch);

            // A watch from a future revision would keep the member from answering the progress
            // requests of its whole stream. Receivers skip the events before their start.
            let mut watch = MemberWatch::create(streams, watch_key, 0, placement).await?;
            if watch.start <= start {
                watch.start = start;
                return Ok(watch);
            }
        }
    }

    /// Makes one attempt to open a watch after the current revision. It reads no history, so a
    /// compaction cannot affect it.
    pub(crate) async fn open_successor(
        streams: &Rc<MemberStreams>,
        watch_key: &WatchKey,
        placement: Placement,
    ) -> Result<MemberWatch, OpenError> {
        MemberWatch::create(streams, watch_key, 0, placement).await
    }

    async fn create(
        streams: &Rc<MemberStreams>,
        watch_key: &WatchKey,
        start: i64,
        placement: Placement,
    ) -> Result<MemberWatch, OpenError> {
        let stream = streams.with_room(&watch_key.headers, placement).map_err(OpenError::Failed)?;
        let (id, inbox) = stream.create(WatchCreateRequest {
            key: watch_key.key.clone(),
            range_end: watch_key.end.clone(),
            start_revision: start,
            prev_kv: true,
            progress_notify: true,
            ..WatchCreateRequest::default()
        });
        let mut watch = MemberWatch { stream, id, inbox, header: Default::default(), start };

        let response = watch.next().await.map_err(OpenError::Failed)?;
        if response.canceled {
            let refusal = WatchResponse { watch_id: NO_WATCH_ID, ..response };
            return Err(OpenError::Refused(Box::new(refusal)));
        }

        watch.header = response.header.unwrap_or_default();
        if start == 0 {
            watch.start = watch.header.revision + 1;
        }
        Ok(watch)
    }

    pub(crate) fn placement(&self) -> Placement {
        if self.stream.is_shared() { Placement::Shared } else { Placement::Alone }
    }

    /// Whether the watch delays the others on its stream.
    pub(crate) fn is_busy(&self) -> bool {
        self.stream.is_shared() && self.inbox.is_busy.get()
    }

    /// Whether the watch begins with events from the member's history.
    pub(crate) fn starts_in_history(&self) -> bool {
        self.start <= self.header.revision
    }

    /// The response comes once no watch of the stream has events left in the history.
    pub(crate) fn request_progress(&self) {
        self.stream.request_progress(self.id);
    }

    /// Waits for the next response. Cancel safe.
    pub(crate) async fn next(&self) -> Result<WatchResponse, Status> {
        self.inbox.next().await
    }

    /// Like [`next`](Self::next), but stays with a member that is avoided.
    pub(crate) async fn next_even_if_avoided(&self) -> Result<WatchResponse, Status> {
        self.inbox.next_until_closed().await
    }
}

impl Drop for MemberWatch {
    fn drop(&mut self) {
        self.stream.cancel(self.id);
    }
}
