//! Watchers, which resume where their streams ended.

use bytes::Bytes;
use norn_node::{NodeInput, StreamId, WatchPart};
use norn_proto::etcdserverpb as pb;
use prost::Message as _;

use super::{ScheduledEvent, Watcher, World};
use crate::driver::watches;
use crate::event_log::history::Failure;
use crate::event_log::record::EventKind;
use crate::event_log::watch_history::WatchHistory;
use crate::rng::mix;
use crate::run_plan::options::{HarnessMutant, MANY_WATCHERS};
use crate::workload;

/// Share of watches that use the stream of another, or of many watchers that do not: one in this
/// many.
const SHARED_ONE_IN: u64 = 3;
/// With more watchers, those of a member all share one stream.
const STREAMS_MAX: usize = 100;
/// Share of responses after which the watcher cancels its watch: one in this many.
const CANCELLED_ONE_IN: u64 = 50;

/// Maximum time that a watcher needs to consume a response. All must be consumed by the time the
/// run is checked.
const DRAIN_MAX_US: u64 = 1_000_000;

impl World {
    pub(super) fn open_watch(&mut self, watcher: usize) {
        if self.watchers[watcher].on.is_some() {
            return;
        }
        let mut node = self.rng.below(self.members.len() as u64) as usize;
        // Watch ranges only enclose one another if many watchers share a member.
        if self.has_many_watchers() && !watcher.is_multiple_of(4) {
            node = self.options.rng_for("watched member").next() as usize % self.members.len();
        }
        if self.members[node].host.is_none() {
            let delay = self.rng.heavy_tailed(100_000);
            return self.schedule(delay, ScheduledEvent::Watch { watcher });
        }
        // Not drawn from the world's RNG, so that later draws from it stay the same.
        let bits = mix(self.options.seed ^ self.spans.len() as u64);
        let before = self.watchers[watcher].span.map(|span| &self.spans[span]);
        let watch = watches::draw((&self.options, &self.raft.model), before, &mut self.rng, bits);
        let incarnation = self.members[node].incarnation;
        let shared = (bits >> 20).is_multiple_of(SHARED_ONE_IN) != self.has_many_watchers()
            || self.watchers.len() > STREAMS_MAX;
        let on = Some((node, incarnation));
        let host = self.watchers.iter().find(|other| shared && other.on == on);
        let shared = host.map(|other| other.stream);
        self.next_call_id += 1;
        let stream = shared.unwrap_or(StreamId(self.next_call_id));
        let id = self.choose_id(stream, watcher, bits >> 30);
        let span = self.spans.len();
        let (start, history) = (watch.start, WatchHistory { node, incarnation, ..watch });
        let may_split = bits & 0x4000 == 0;
        let body = workload::watch(&history, self.rng.chance_permille(500), id, may_split);
        self.spans.push(history);
        self.trace.record(self.now, EventKind::Watch { watcher, node, start });
        let (fragments, fragment_revision) = (Vec::new(), 0);
        self.watchers[watcher] =
            Watcher { stream, id, on, span: Some(span), fragments, fragment_revision };
        let mut inputs = Vec::new();
        if shared.is_none() {
            inputs.push(NodeInput::WatchOpen { stream, credentials: self.root_credentials() });
        }
        inputs.push(NodeInput::WatchRequest { stream, body });
        self.turns(node, inputs);
    }

    /// Handles a response or a part of one.
    pub(super) fn on_watch_output(&mut self, node: usize, stream: StreamId, output: Bytes) {
        self.trace.fold_bytes(&output);
        #[allow(deprecated)]
        let part = match WatchPart::decode(output) {
            Ok(part) => part,
            Err(response) if self.watch_parts.contains_key(&stream) => {
                let invariant = "No response comes between the parts of another.";
                return self.fail(Failure::new(invariant, format!("n{}: {response:?}", node + 1)));
            }
            Err(response) => return self.on_watch_response(node, stream, response),
        };
        if part == WatchPart::Abort {
            self.watch_parts.remove(&stream);
            self.generated_watches.remove(&stream);
            for watcher in 0..self.watchers.len() {
                if self.watchers[watcher].stream == stream
                    && self.watchers[watcher].on.take().is_some()
                {
                    self.trace.record(self.now, EventKind::Unwatch { watcher });
                    self.schedule(10_000, ScheduledEvent::Watch { watcher });
                }
            }
        } else if let Some(response) = self.watch_parts.entry(stream).or_default().push(part) {
            self.watch_parts.remove(&stream);
            self.on_watch_response(node, stream, response);
        } else {
            self.schedule_watch_drain(node, stream);
        }
    }

    /// Lets the connection consume a response or a part. Returns after how long it does.
    pub(super) fn schedule_watch_drain(&mut self, node: usize, stream: StreamId) -> u64 {
        let mut drain = 100;
        if self.rng.chance_permille(self.options.slow_watcher_permille) && !self.is_healed {
            drain = self.rng.heavy_tailed(400_000).min(DRAIN_MAX_US);
        }
        let (incarnation, input) =
            (self.members[node].incarnation, NodeInput::WatchDrained { stream, count: 1 });
        self.schedule(drain, ScheduledEvent::Input { node, incarnation, input });
        drain
    }

    fn on_watch_response(&mut self, node: usize, stream: StreamId, response: Bytes) {
        if self.on_generated_watch_response(stream, &response) {
            return;
        }
        let response = pb::WatchResponse::decode(response).expect("a watch response");
        let incarnation = self.members[node].incarnation;
        let has_stream = |w: &Watcher| {
            w.stream == stream && w.on == Some((node, incarnation)) && w.span.is_some()
        };
        let listens = self.watchers.iter().any(has_stream);
        if response.created && !response.canceled {
            self.assign_watch_id(stream, response.watch_id);
        }
        let known = self.by_stream.get(&(stream, response.watch_id)).copied();
        if known.is_none() && listens && !response.events.is_empty() {
            let detail = format!("n{}: {response:?}", node + 1);
            return self.fail(Failure::new("A cancelled watch gets no more responses.", detail));
        }
        if response.watch_id == -1 && response.canceled && listens {
            return self.fail(Failure::new("Creating a watch succeeds.", format!("{response:?}")));
        }
        // A progress notification for a whole stream has watch ID -1 and applies to all of its
        // watches.
        let all: Vec<usize> = match response.watch_id {
            -1 => (0..self.watchers.len())
                .filter(|w| has_stream(&self.watchers[*w]) && self.is_created(*w))
                .collect(),
            _ => known.into_iter().filter(|w| has_stream(&self.watchers[*w])).collect(),
        };
        if !listens {
            return;
        }
        let drain = self.schedule_watch_drain(node, stream);
        if !response.events.is_empty() && self.rng.chance_permille(100) {
            let input = NodeInput::WatchRequest { stream, body: workload::watch_progress() };
            self.schedule(drain, ScheduledEvent::Input { node, incarnation, input });
        }
        if self.options.bug == Some(HarnessMutant::WatchResponseLost)
            && self.rng.chance_permille(20)
        {
            return;
        }
        for watcher in all {
            self.deliver_to_watcher(node, watcher, response.clone());
        }
    }

    /// Chooses the ID of a new watch on its stream. 0 lets the server choose.
    fn choose_id(&mut self, stream: StreamId, watcher: usize, draw: u64) -> i64 {
        let ids = self.watch_ids.entry(stream).or_default();
        // Use small IDs, which the server might choose too. As in etcd, the IDs of cancelled
        // watches are not reused.
        let id = (1..).find(|id| !ids.used.contains(id)).unwrap_or(0) + (draw % 2) as i64;
        if ids.awaiting_id.is_empty() && draw % 4 < 2 && !ids.used.contains(&id) {
            ids.used.insert(id);
            self.by_stream.insert((stream, id), watcher);
            return id;
        }
        ids.awaiting_id.push_back(watcher);
        0
    }

    /// Records the ID of a watch that the server has created. If no client chose it, it belongs to
    /// the watcher that has waited longest for an ID.
    fn assign_watch_id(&mut self, stream: StreamId, id: i64) {
        let Some(ids) = self.watch_ids.get_mut(&stream) else { return };
        ids.used.insert(id);
        if !self.by_stream.contains_key(&(stream, id))
            && let Some(watcher) = ids.awaiting_id.pop_front()
        {
            self.by_stream.insert((stream, id), watcher);
            self.watchers[watcher].id = id;
        }
    }

    /// Whether a watch that must catch up has received an event of the quiet revision or an older
    /// one after `time`.
    pub(crate) fn has_delivered_backlog_since(&self, time: u64) -> bool {
        self.spans[..self.quiet_spans].iter().any(|span| {
            let responses = span.responses.iter().zip(&span.moments).rev();
            let recent = responses.take_while(|(_, (at, _))| *at > time);
            let mut kvs = recent.flat_map(|(response, _)| &response.events).flat_map(|e| &e.kv);
            kvs.any(|kv| kv.mod_revision <= self.quiet_revision)
        })
    }

    fn has_many_watchers(&self) -> bool {
        self.watchers.len() > MANY_WATCHERS
    }

    fn is_created(&self, watcher: usize) -> bool {
        let span = self.watchers[watcher].span.map(|span| &self.spans[span]);
        span.is_some_and(|span| span.responses.iter().any(|response| response.created))
    }

    fn deliver_to_watcher(&mut self, node: usize, watcher: usize, mut response: pb::WatchResponse) {
        let w = &mut self.watchers[watcher];
        let (stream, id, Some(span)) = (w.stream, w.id, w.span) else { return };
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        if !w.fragments.is_empty() && w.fragment_revision != revision {
            let detail =
                format!("a fragment of revision {}, then {response:?}", w.fragment_revision);
            return self.fail(Failure::new("A fragmented watch response is complete.", detail));
        }
        if response.fragment {
            w.fragment_revision = revision;
            return w.fragments.append(&mut response.events);
        }
        if !w.fragments.is_empty() {
            self.counts.pieces += 1;
            let rest = std::mem::replace(&mut response.events, std::mem::take(&mut w.fragments));
            response.events.extend(rest);
        }
        let kind = EventKind::Told { watcher, node, revision, events: response.events.len() };
        self.trace.record_with_detail(self.now, kind, || format!("{response:?}"));
        let one_in = if self.has_many_watchers() { CANCELLED_ONE_IN / 5 } else { CANCELLED_ONE_IN };
        let (is_over, has_events) = (response.canceled, !response.events.is_empty());
        self.number += 1;
        self.spans[span].record((self.now, self.number), response);
        if is_over {
            self.trace.record(self.now, EventKind::Unwatch { watcher });
            self.watchers[watcher].on = None;
            self.by_stream.remove(&(stream, id));
            self.schedule(10_000, ScheduledEvent::Watch { watcher });
        } else if has_events && !self.is_healed && mix(self.number).is_multiple_of(one_in) {
            let incarnation = self.members[node].incarnation;
            let input = NodeInput::WatchRequest { stream, body: workload::watch_cancel(id) };
            self.schedule(100, ScheduledEvent::Input { node, incarnation, input });
        }
    }

    /// Indexes of the watch histories whose watch is still open.
    pub fn open_watches(&self) -> Vec<usize> {
        // A removed member may still run, and gets no more entries.
        let is_open = |w: &&Watcher| w.on.is_some_and(|(node, _)| self.members[node].is_member);
        self.watchers.iter().filter(is_open).filter_map(|w| w.span).collect()
    }
}
