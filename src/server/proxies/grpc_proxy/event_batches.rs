//! Splits the events of a member's response into responses that a client can receive.
//!
//! A watch that the proxy paused or moved catches up from the history, where a member puts many
//! revisions into one response. Its client did not ask for history, and may not expect that size.

use norn_knobs::Knob;
use norn_proto::mvccpb::Event;
use prost::Message;

/// Size of the events in a response, unless they cannot be split. It is a quarter of gRPC's default
/// receive limit.
const BATCH_BYTES: Knob<usize> = Knob::new(1 << 20, 50..=1_000);

/// The events of one response.
pub(crate) struct EventBatch {
    pub events: Vec<Event>,
    /// Whether the next batch continues the last revision.
    pub is_fragment: bool,
}

pub(crate) fn event_revision(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

/// Splits between revisions. With `may_fragment`, it also splits a revision that is too large.
pub(crate) fn split(events: Vec<Event>, may_fragment: bool) -> Vec<EventBatch> {
    let together = |one: &Event, next: &Event| event_revision(one) == event_revision(next);
    let size = |events: &[Event]| events.iter().map(Event::encoded_len).sum::<usize>();

    // First decide how many events each batch has, then move the events.
    let mut lengths = Vec::new();
    let mut bytes = 0;
    for revision in events.chunk_by(together) {
        let is_split = may_fragment && size(revision) > BATCH_BYTES.get();
        for part in revision.chunks(if is_split { 1 } else { revision.len() }) {
            let part_bytes = size(part);
            match lengths.last_mut() {
                Some(length) if bytes + part_bytes <= BATCH_BYTES.get() => *length += part.len(),
                _ => {
                    lengths.push(part.len());
                    bytes = 0;
                }
            }
            bytes += part_bytes;
        }
    }

    let mut rest = events.into_iter();
    let take = |length| {
        let events: Vec<Event> = rest.by_ref().take(length).collect();
        let around_end = events.last().zip(rest.as_slice().first());
        let is_fragment = around_end.is_some_and(|(last, next)| together(last, next));
        EventBatch { events, is_fragment }
    };
    lengths.into_iter().map(take).collect()
}
