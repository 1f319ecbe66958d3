//! Appends the buffer's segments to the log, one at a time.

use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;

use super::context::{BACKOFF_MAX, Conditions, Context, Session};
use super::resume::LogEnd;
use crate::catalog::Head;
use crate::error::Error;
use crate::format::{Name, digest_of};
use crate::log::{Extent, ends_an_object};
use crate::ports::Level;
use crate::sync::{Backoff, Shared, unless};

/// Why a writer may not continue.
pub(super) enum Displaced {
    /// Another writer has created the segment with this sequence number.
    Conflict(u64),
    /// The last segment is gone, or is no longer the one that this writer knows.
    HeadDeleted,
}

/// Writes until the session is closed and its buffer is empty. Returns the end of the log.
pub(super) async fn write(
    cx: &Context,
    session: &Shared<Session>,
    mut end: LogEnd,
) -> Result<LogEnd, Displaced> {
    let host = cx.host();
    let mut due = Duration::ZERO;
    let mut is_first = true;
    loop {
        session.wait(|session| session.is_closed || session.buffer.has_segment()).await;
        let is_urgent = |session: &Session| session.is_closed || session.buffer.has_full_segment();
        unless(host.sleep(due.saturating_sub(host.monotonic())), session.wait(is_urgent)).await;
        let Some(mut segment) = session.update(|session| session.buffer.take()) else {
            return Ok(LogEnd { jumps: session.read().buffer.jumps(), ..end });
        };
        due = host.monotonic().saturating_add(cx.options.interval);

        let header = &mut segment.header;
        let head = &end.head;
        let sequence = end.head.sequence + 1;
        header.writer_id = cx.writer_id;
        header.steady_ms = cx.clock.steady_ms(host);
        header.previous_digest = if sequence == 1 { Vec::new() } else { head.digest.to_vec() };
        let is_same_period = header.clock.number == head.header.clock.number;
        header.clock.first_segment =
            if is_same_period { head.header.clock.first_segment } else { sequence };
        header.auth_segment = match segment.auth {
            Some(_) => sequence,
            None if header.auth_version == head.header.auth_version => head.header.auth_segment,
            None => 0,
        };

        let name = Name::Segment(head.timeline, sequence);
        let object = cx.archive.seal(name, &segment.encode_to_vec());
        append(cx, &mut end, &object, is_first).await?;
        is_first = false;

        let digest = digest_of(&object);
        let header = segment.header.clone();
        end.head = Head { sequence, digest, header, ..end.head };
        cx.status.borrow_mut().segments += 1;
        cx.schedule.borrow_mut().has_saved_data |= !segment.changes.is_empty();
        cx.follow(&end.head, &end.head.header);
        session.update(|session| {
            session.buffer.release(&segment);
            session.durable = Some(end.head.clone());
        });
        cx.publish(&session.read());

        probe_store(cx, name, object).await;
    }
}

/// Creates the next segment.
///
/// Creating a name proves little after a pause: another writer may have continued the log, and then
/// merged or deleted that part of it. That takes longer than `pause_max`.
async fn append(
    cx: &Context,
    end: &mut LogEnd,
    object: &Bytes,
    is_first: bool,
) -> Result<(), Displaced> {
    let head = &end.head;
    let next = end.head.sequence + 1;
    let name = Name::Segment(head.timeline, next);
    let pause_max = cx.options.check_interval.min(cx.options.retention) / 2;
    let was_paused = || cx.now().at_most_since(end.seen) > pause_max;

    let attempt = async || {
        let began = cx.now();
        let conditions = cx.conditions.get();
        if (was_paused() || conditions == Conditions::Ignored) && !is_stored(cx, head).await? {
            return Ok(Some(Err(Displaced::HeadDeleted)));
        }

        // Without conditions, a read narrows the race between two writers to one request.
        let is_ours = match conditions {
            Conditions::Honoured => None,
            Conditions::Unknown | Conditions::Ignored => cx.archive.holds(name, object).await?,
        };
        let is_ours = match is_ours {
            None => cx.try_create(name, object).await,
            known => known,
        };
        Ok(match is_ours {
            Some(true) => Some(Ok(began)),
            Some(false) => Some(Err(Displaced::Conflict(next))),
            None => None,
        })
    };
    let began = persist(cx, attempt).await?;

    if is_first || was_paused() {
        // Look for the pack and then for the head, in the reverse of the order in which merging
        // deletes.
        let is_end = async || Ok(Some(!begins_pack(cx, name).await? && is_stored(cx, head).await?));
        if !persist(cx, is_end).await {
            return Err(Displaced::HeadDeleted);
        }
    }

    end.seen = began;
    Ok(())
}

/// Repeats an attempt until it has a result.
async fn persist<T>(cx: &Context, attempt: impl AsyncFn() -> Result<Option<T>, Error>) -> T {
    let mut backoff = Backoff::up_to(BACKOFF_MAX);
    loop {
        match attempt().await {
            Ok(Some(result)) => return result,
            Ok(None) => {}
            Err(error) => cx.report("an upload failed, and is retried", &error),
        }
        backoff.wait(cx.host()).await;
    }
}

/// Whether the log can end with `head`. It ends with a pack if the later segments are lost.
async fn is_stored(cx: &Context, head: &Head) -> Result<bool, Error> {
    Ok(head.sequence == 0
        || ends_an_object(&cx.archive, head.timeline, head.sequence, &head.digest).await?)
}

/// Whether a pack begins with this segment. Parts are deleted oldest first, so only then can the
/// previous segment outlive it.
async fn begins_pack(cx: &Context, segment: Name) -> Result<bool, Error> {
    let first = Extent::of(segment).expect("a segment has an extent").first;
    for pack in
        Extent::all_around(first).rev().filter(|extent| extent.first == first && extent.len() > 1)
    {
        if cx.archive.exists(pack.name(segment.timeline())).await? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Creates a segment again, until it is known whether the store enforces `If-None-Match`.
async fn probe_store(cx: &Context, name: Name, object: Bytes) {
    if cx.conditions.get() != Conditions::Unknown {
        return;
    }

    match cx.archive.create(name, object).await {
        Ok(false) => cx.conditions.set(Conditions::Honoured),
        Ok(true) => {
            cx.conditions.set(Conditions::Ignored);
            let message = "the store rejects or ignores conditional writes: run only one instance";
            cx.host().log(Level::Warning, message, &[]);
        }
        Err(error) => cx.report("cannot test the store for conditional writes", &error),
    }
}
