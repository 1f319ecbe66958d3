//! The adapter for a host that takes each watch response in one piece.
//!
//! Watchers always stream a large revision. For such a host, this runs all steps of the streamed
//! response at once, and joins its parts. So no response is ever partly sent.

use std::ops::ControlFlow;

use bytes::Bytes;
use norn_mvcc::{Event, Revision, Store, Values};

use super::Watchers;
use crate::Error;
use crate::encoding::wire::Header;
use crate::watch::part::{WatchAssembler, WatchOutput};
use crate::watch::split_events::SplitEvents;
use crate::watch::streamed::StreamedResponse;

/// Size of the parts, which are joined at once. It only limits how much one step encodes.
const PART_BYTES: usize = 1 << 20;

impl Watchers {
    /// Sends all streamed responses as whole ones, unless the host accepts parts. `newest` are the
    /// events of a transaction that `values` may not have yet.
    pub(super) fn assemble_backlogs<V: Values<Error: std::fmt::Display>>(
        &mut self,
        header: &Header,
        store: &Store,
        values: &V,
        newest: &[Event],
    ) -> Result<(), Error> {
        if self.host_accepts_parts {
            return Ok(());
        }

        // A stream stays runnable until its backlog is empty.
        while let Some(&stream) = self.outbox.runnable.first() {
            let state = self.streams.get_mut(&stream).expect("a listed stream exists");
            let responses = &mut state.responses;
            let (id, first) =
                responses.backlog.first_streamed().expect("a runnable stream has a backlog");

            if !first.survives_purge(store.purged()) {
                self.cancel_compacted((stream, id), header, store);
                continue;
            }

            let assembled = assemble(first, id, store, &History { values, newest })?;
            self.event_count += assembled.events;
            for response in assembled.responses {
                responses.emit(stream, response, &mut self.outbox);
            }

            responses.change_backlog(stream, &mut self.outbox, |backlog| backlog.complete_first());
            self.can_catch_up.insert(stream);
        }
        Ok(())
    }
}

#[derive(Default)]
struct Assembled {
    /// There are several if the watcher has asked for fragments.
    responses: Vec<Bytes>,
    events: u64,
}

/// Runs all steps of a streamed response for the watcher `id`.
fn assemble<V: Values<Error: std::fmt::Display>>(
    streamed: &mut StreamedResponse,
    id: i64,
    store: &Store,
    values: &V,
) -> Result<Assembled, Error> {
    let mut assembled = Assembled::default();
    let mut assembler = WatchAssembler::default();
    let mut split = SplitEvents::default();
    let has_preview = false;

    loop {
        let step = streamed.step(id, (store, values), PART_BYTES, has_preview, &mut split)?;
        assembled.events += step.events;

        match step.output {
            Some(WatchOutput::Response(response)) => assembled.responses.push(response),
            Some(WatchOutput::Part(part)) => assembled.responses.extend(assembler.push(part)),
            None => {}
        }
        if step.is_done {
            return Ok(assembled);
        }
    }
}

/// What a streamed response reads. It waits for the disk, as the trait's default `try_read` and
/// `try_scan` do.
struct History<'a, V> {
    values: &'a V,
    newest: &'a [Event],
}

impl<V: Values> Values for History<'_, V> {
    type Error = V::Error;

    fn read(&self, revision: Revision) -> Result<Bytes, V::Error> {
        self.values.read(revision)
    }

    fn record_bytes(&self, revision: Revision) -> Result<usize, V::Error> {
        self.values.record_bytes(revision)
    }

    fn scan(
        &self,
        from: Revision,
        to_main: i64,
        visit: &mut dyn FnMut(Revision, bool, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), V::Error> {
        // A streamed response scans only its own transaction.
        if self.newest.first().is_none_or(|first| first.revision.main != from.main) {
            return self.values.scan(from, to_main, visit);
        }

        let start = self.newest.partition_point(|event| event.revision < from);
        for event in &self.newest[start..] {
            if visit(event.revision, event.tombstone, &event.kv).is_break() {
                break;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use norn_mvcc::MemoryValues;
    use norn_proto::etcdserverpb as pb;
    use prost::Message as _;

    use super::*;
    use crate::ids::StreamId;
    use crate::watch::limits::WatchLimits;
    use crate::{Credentials, Time};

    const STREAM: StreamId = StreamId(1);

    fn header(store: &Store) -> Header {
        Header { revision: store.current(), ..Header::default() }
    }

    fn watch_all(watchers: &mut Watchers, store: &Store, start_revision: i64) {
        let all = Bytes::from_static(&[0]);
        let request = pb::WatchCreateRequest {
            key: all.clone(),
            range_end: all,
            start_revision,
            ..Default::default()
        };
        watchers.create(STREAM, &request, None, &header(store));
    }

    fn watchers(limits: WatchLimits) -> Watchers {
        let mut watchers = Watchers::new(1 << 20, 60_000, limits);
        watchers.open(STREAM, Credentials::None, Time::default(), 0);
        watchers
    }

    #[test]
    fn large_transaction_is_sent_although_the_values_lack_it() {
        const KEYS: usize = 100;
        let mut store = Store::new();
        let mut watchers = watchers(WatchLimits { bytes_in_flight: 2_000, ..Default::default() });
        watch_all(&mut watchers, &store, 0);
        watchers.take_outputs();

        let mut txn = store.write();
        for number in 0..KEYS {
            txn.put(format!("k{number}").into(), vec![0; 1_000].into(), 0);
        }
        let events = txn.finish().iter().map(Event::from_change).collect();
        watchers.notify(events, &header(&store), &store, &MemoryValues::default()).unwrap();

        let [(_, WatchOutput::Response(response))] = &watchers.take_outputs()[..] else {
            panic!("not one response")
        };
        assert_eq!(pb::WatchResponse::decode(response.clone()).unwrap().events.len(), KEYS);
    }

    #[test]
    fn replay_does_not_wait_for_a_client_whose_stream_has_capacity() {
        let mut store = Store::new();
        let mut values = MemoryValues::default();
        for _ in 0..400 {
            let mut txn = store.write();
            txn.put("k".into(), vec![0; 10_000].into(), 0);
            for change in txn.finish() {
                values.insert(change.revision, change.tombstone, change.record);
            }
        }

        let mut watchers = watchers(WatchLimits {
            responses_in_flight: usize::MAX,
            bytes_in_flight: usize::MAX,
            ..Default::default()
        });
        watch_all(&mut watchers, &store, 0);
        watch_all(&mut watchers, &store, 2);

        while watchers.catch_up(&header(&store), &store, &values).unwrap() {}
        assert_eq!(watchers.catching_up_count(), 0);
    }
}
