//! Carries the streams of the [watchers](crate::driver::watcher), several of which may share one.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use norn_harness::failure::Failure;
use norn_harness::record::EventKind;
use norn_harness::rng::Rng;
use norn_node::{NodeInput, StreamId, WatchOutput, WatchPart};
use norn_proto::etcdserverpb as pb;
use prost::Message as _;

use super::{ScheduledEvent, World};
use crate::driver::watcher::{self, Reaction, WatchContext, Watcher};
use crate::run_plan::options::{HarnessMutant, MANY_WATCHERS};

/// Share of watches that use the stream of another, or of many watchers that do not: one in this
/// many.
const SHARED_ONE_IN: u64 = 3;
/// With more watchers, those of a member all share one stream.
const STREAMS_MAX: usize = 100;
/// Time for a connection to consume a response, unless its client is slow.
const DRAIN_US: u64 = 100;
const REOPEN_US: u64 = 10_000;

/// A watcher, and where its watch is.
pub(super) struct WatchSlot {
    pub role: Watcher,
    stream: StreamId,
    /// ID of the watch on its stream, which may carry other watches too.
    id: i64,
    /// Member and incarnation of the open stream. `None`: there is none.
    pub on: Option<(usize, u64)>,
}

impl WatchSlot {
    pub(super) fn new(number: usize, rng: Rng) -> WatchSlot {
        WatchSlot { role: Watcher::new(number, rng), stream: StreamId(0), id: 0, on: None }
    }
}

/// Ids of the watches on a stream.
#[derive(Default)]
pub(super) struct WatchIds {
    used: BTreeSet<i64>,
    /// Watchers whose ID the server chooses and has not sent yet.
    awaiting_id: VecDeque<usize>,
}

impl World {
    fn watcher_in_context(&mut self, watcher: usize) -> (&mut Watcher, WatchContext<'_>) {
        self.number += 1;
        let run = WatchContext {
            options: &self.options,
            model: &self.raft.model,
            spans: &mut self.spans,
            without_previous: &mut self.without_previous,
            trace: &mut self.trace,
            moment: (self.now, self.number),
            is_healed: self.is_healed,
        };
        (&mut self.watchers[watcher].role, run)
    }

    pub(super) fn reopen_watch(&mut self, watcher: usize, after_us: u64) {
        self.watchers[watcher].on = None;
        self.trace.record(self.now, EventKind::Unwatch { watcher });
        self.schedule(after_us, ScheduledEvent::Watch { watcher });
    }

    /// Opens a watcher's next watch at a random member, on a new stream or on that of another
    /// watcher.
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

        let bits = self.rng.next();
        let incarnation = self.members[node].incarnation;
        let on = Some((node, incarnation));
        let wants_to_share = (bits >> 20).is_multiple_of(SHARED_ONE_IN) != self.has_many_watchers()
            || self.watchers.len() > STREAMS_MAX;
        let neighbour = self.watchers.iter().find(|other| wants_to_share && other.on == on);
        let shared_stream = neighbour.map(|other| other.stream);
        self.next_call_id += 1;
        let stream = shared_stream.unwrap_or(StreamId(self.next_call_id));

        let id = self.choose_id(stream, watcher, bits >> 30);
        let (role, run) = self.watcher_in_context(watcher);
        let body = role.open(run, node, id);
        let slot = &mut self.watchers[watcher];
        slot.stream = stream;
        slot.id = id;
        slot.on = on;

        let mut inputs = Vec::new();
        if shared_stream.is_none() {
            inputs.push(NodeInput::WatchOpen { stream, credentials: self.root_credentials() });
        }
        inputs.push(NodeInput::WatchRequest { stream, body });
        self.turns(node, inputs);
    }

    /// Handles a response or a part of one.
    pub(super) fn on_watch_output(&mut self, node: usize, stream: StreamId, output: WatchOutput) {
        self.trace.fold_bytes(output.bytes());

        let part = match output {
            WatchOutput::Part(part) => part,
            WatchOutput::Response(response) if self.watch_parts.contains_key(&stream) => {
                let invariant = "No response comes between the parts of another.";
                return self.fail(Failure::new(invariant, format!("n{}: {response:?}", node + 1)));
            }
            WatchOutput::Response(response) => {
                return self.on_watch_response(node, stream, response);
            }
        };

        if matches!(part, WatchPart::Abort | WatchPart::LoginRevoked) {
            self.watch_parts.remove(&stream);
            self.generated_watches.remove(&stream);
            for watcher in 0..self.watchers.len() {
                if self.watchers[watcher].stream == stream && self.watchers[watcher].on.is_some() {
                    self.reopen_watch(watcher, REOPEN_US);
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
        let delay = watcher::draw_delay_us(&self.options, self.is_healed, &mut self.rng);
        let drain = delay.unwrap_or(DRAIN_US);
        let incarnation = self.members[node].incarnation;
        let input = NodeInput::WatchDrained { stream, count: 1 };
        self.schedule(drain, ScheduledEvent::Input { node, incarnation, input });
        drain
    }

    fn on_watch_response(&mut self, node: usize, stream: StreamId, response: Bytes) {
        if self.on_generated_watch_response(stream, &response) {
            return;
        }

        let response = pb::WatchResponse::decode(response).expect("a watch response");
        let incarnation = self.members[node].incarnation;
        let has_stream =
            |slot: &WatchSlot| slot.stream == stream && slot.on == Some((node, incarnation));
        let has_listener = self.watchers.iter().any(has_stream);
        if response.created && !response.canceled {
            self.assign_watch_id(stream, response.watch_id);
        }

        let known = self.by_stream.get(&(stream, response.watch_id)).copied();
        if known.is_none() && has_listener && !response.events.is_empty() {
            let detail = format!("n{}: {response:?}", node + 1);
            return self.fail(Failure::new("A cancelled watch gets no more responses.", detail));
        }
        if response.watch_id == -1 && response.canceled && has_listener {
            return self.fail(Failure::new("Creating a watch succeeds.", format!("{response:?}")));
        }
        if !has_listener {
            return;
        }

        // A progress notification for a whole stream has watch ID -1 and applies to all of its
        // watches.
        let is_on_stream = |watcher: &usize| has_stream(&self.watchers[*watcher]);
        let recipients: Vec<usize> = match response.watch_id {
            -1 => (0..self.watchers.len())
                .filter(|watcher| is_on_stream(watcher) && self.is_created(*watcher))
                .collect(),
            _ => known.into_iter().filter(is_on_stream).collect(),
        };

        let drain = self.schedule_watch_drain(node, stream);
        if self.options.bug == Some(HarnessMutant::WatchResponseLost)
            && self.rng.chance_permille(20)
        {
            return;
        }
        for watcher in recipients {
            self.deliver_to_watcher(watcher, response.clone(), drain);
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
            let mut kvs =
                recent.flat_map(|(response, _)| &response.events).flat_map(|event| &event.kv);
            kvs.any(|kv| kv.mod_revision <= self.quiet_revision)
        })
    }

    fn has_many_watchers(&self) -> bool {
        self.watchers.len() > MANY_WATCHERS
    }

    fn is_created(&self, watcher: usize) -> bool {
        let span = self.watchers[watcher].role.span.map(|span| &self.spans[span]);
        span.is_some_and(|span| span.responses.iter().any(|response| response.created))
    }

    /// The watcher's own request follows after `drain_us`.
    fn deliver_to_watcher(&mut self, watcher: usize, response: pb::WatchResponse, drain_us: u64) {
        let WatchSlot { stream, id, on: Some((node, incarnation)), ref role } =
            self.watchers[watcher]
        else {
            return;
        };
        self.counts.pieces += u64::from(role.has_partial_response() && !response.fragment);

        let (role, run) = self.watcher_in_context(watcher);
        match role.receive(run, response) {
            Err(failure) => self.fail(failure),
            Ok(Reaction::Reopen) => {
                self.by_stream.remove(&(stream, id));
                self.reopen_watch(watcher, REOPEN_US);
            }
            Ok(reaction) => {
                let Some(body) = reaction.request(id) else { return };
                let input = NodeInput::WatchRequest { stream, body };
                self.schedule(drain_us, ScheduledEvent::Input { node, incarnation, input });
            }
        }
    }

    /// Indexes of the watch histories whose watch is still open.
    pub(crate) fn open_watches(&self) -> Vec<usize> {
        // A removed member may still run, and gets no more entries.
        let is_open =
            |slot: &&WatchSlot| slot.on.is_some_and(|(node, _)| self.members[node].is_member);
        self.watchers.iter().filter(is_open).filter_map(|slot| slot.role.span).collect()
    }
}
