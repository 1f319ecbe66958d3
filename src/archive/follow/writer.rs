//! Appends the buffer's segments to the log, one at a time.

use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;

use super::context::{BACKOFF_MAX, Context, Session};
use super::sync::{Backoff, Shared, unless};
use crate::catalog::Head;
use crate::format::{Name, digest_of};
use crate::point::Timestamp;
use crate::ports::Level;

/// After a pause of this length, or of half the retention period, a writer checks that its last
/// segment still exists. Another writer may have continued the log, and deleted that part of it.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Why a writer may not continue.
pub(super) enum Displaced {
    /// Another writer has created the segment with this sequence number.
    Conflict(u64),
    /// The last segment is gone.
    HeadDeleted,
}

/// Writes until the session is closed and its buffer is empty. Returns the last segment.
pub(super) async fn write(
    cx: &Context,
    session: &Shared<Session>,
    mut head: Head,
) -> Result<Head, Displaced> {
    let host = cx.host();
    let mut due = Duration::ZERO;
    let mut head_seen = Timestamp(0);
    loop {
        session.wait(|session| session.is_closed || session.buffer.has_segment()).await;
        let is_urgent = |session: &Session| session.is_closed || session.buffer.has_full_segment();
        unless(host.sleep(due.saturating_sub(host.monotonic())), session.wait(is_urgent)).await;
        let Some(mut segment) = session.update(|session| session.buffer.take()) else {
            return Ok(head);
        };
        due = host.monotonic().saturating_add(cx.options.interval);
        segment.header.writer_id = cx.writer_id;
        segment.header.previous_digest =
            if head.sequence == 0 { Vec::new() } else { head.digest.to_vec() };
        let sequence = head.sequence + 1;
        let name = Name::Segment(head.timeline, sequence);
        let object = cx.archive.seal(name, &segment.encode_to_vec());
        append(cx, &head, &mut head_seen, &object).await?;
        head =
            Head { sequence, digest: digest_of(&object), header: segment.header.clone(), ..head };
        cx.status.borrow_mut().segments += 1;
        session.update(|session| {
            session.buffer.release(&segment);
            session.durable = Some(head.clone());
        });
        cx.publish(&session.read());
        probe_store(cx, name, object).await;
    }
}

/// Creates the segment after `head`. `head_seen` is when the log was last known to have its end
/// there. It uses the wall clock, because the monotonic one stops while a machine is suspended.
async fn append(
    cx: &Context,
    head: &Head,
    head_seen: &mut Timestamp,
    object: &Bytes,
) -> Result<(), Displaced> {
    let mut backoff = Backoff::up_to(BACKOFF_MAX);
    let name = |sequence| Name::Segment(head.timeline, sequence);
    loop {
        let now = cx.host().now();
        if head.sequence > 0 && now.since(*head_seen) > PAUSE_MAX.min(cx.options.retention / 2) {
            match cx.archive.read_sealed(name(head.sequence)).await {
                Ok(Some(_)) => *head_seen = now,
                Ok(None) => return Err(Displaced::HeadDeleted),
                Err(error) => {
                    cx.report("an upload failed, and is retried", &error);
                    backoff.wait(cx.host()).await;
                    continue;
                }
            }
        }
        match cx.try_create(name(head.sequence + 1), object).await {
            Some(true) => {
                *head_seen = now;
                return Ok(());
            }
            Some(false) => return Err(Displaced::Conflict(head.sequence + 1)),
            None => backoff.wait(cx.host()).await,
        }
    }
}

/// Creates the first segment of this process again. Some S3 servers ignore `If-None-Match`.
async fn probe_store(cx: &Context, name: Name, object: Bytes) {
    let is_probed = std::mem::replace(&mut cx.schedule.borrow_mut().is_store_probed, true);
    if !is_probed && matches!(cx.archive.create(name, object).await, Ok(true)) {
        let message =
            "the store ignores conditional writes: a second instance would corrupt the log";
        cx.host().log(Level::Warning, message, &[]);
    }
}
