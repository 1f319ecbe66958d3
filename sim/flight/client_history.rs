//! The calls of the recorded members' clients, with their responses, converted to the simulator's
//! history format.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use norn_harness::failure::CheckResult;
use norn_harness::record::{CallOutcome, EventKind};
use norn_harness::trace::Trace;
use norn_node::{CallId, Credentials, Error, Method, NodeInput, StreamId};
use norn_proto::etcdserverpb as pb;
use pb::watch_create_request::FilterType;
use pb::watch_request::RequestUnion;
use prost::Message;

use crate::checkers::invariants::{revision, watch};
use crate::checkers::model::Model;
use crate::event_log::history::{Op, OpRequest, Outcome};
use crate::event_log::watch_history::WatchHistory;
use crate::workload;

/// Maximum number of calls, and of watches, that are kept. They take a few gigabytes. Later ones
/// are replayed, but not checked.
const HISTORY_MAX: usize = 1_000_000;

/// Time of an event: microseconds since the first start, and the number of the turn.
pub(super) type Timestamp = (u64, u64);

/// Numbers for clients or watchers. Calls that overlap get different numbers, so that they do not
/// cover each other on a page.
#[derive(Default)]
struct LaneAllocator {
    free: BTreeSet<usize>,
    count: usize,
}

impl LaneAllocator {
    fn allocate(&mut self) -> usize {
        self.free.pop_first().unwrap_or_else(|| {
            self.count += 1;
            self.count - 1
        })
    }
}

/// A watch stream and its watches.
#[derive(Default)]
struct Stream {
    /// Watches that were requested but not created yet, as indexes of their spans. `None`: a kind
    /// of watch that is not checked.
    pending: VecDeque<Option<usize>>,
    spans: BTreeMap<i64, usize>,
    lane: usize,
}

/// The clients' calls and watches, with their responses.
#[derive(Default)]
pub(super) struct ClientHistory {
    ops: Vec<Op>,
    spans: Vec<WatchHistory>,
    /// Spans whose watches did not request previous values.
    without_previous: BTreeSet<usize>,
}

#[derive(Default)]
pub(super) struct HistoryRecorder {
    history: ClientHistory,
    open: BTreeMap<(usize, CallId), usize>,
    clients: LaneAllocator,
    watchers: LaneAllocator,
    streams: BTreeMap<(usize, StreamId), Stream>,
}

fn decode<M: Message + Default>(body: &Bytes) -> Option<M> {
    M::decode(body.clone()).ok()
}

/// Converts a call into the form of the simulator's clients. `None`: they have no such call.
fn to_client_op(method: Method, body: &Bytes) -> Option<OpRequest> {
    Some(match method {
        Method::Put => {
            let put: pb::PutRequest = decode(body)?;
            if put.prev_kv || put.ignore_value || put.ignore_lease {
                return None;
            }
            OpRequest::Put { key: put.key, value: put.value, lease: put.lease }
        }
        Method::Range => OpRequest::Query(decode(body)?),
        Method::DeleteRange => OpRequest::DeleteRange(decode(body)?),
        Method::Txn => OpRequest::Txn(decode(body)?),
        Method::LeaseRevoke => OpRequest::Revoke { id: decode::<pb::LeaseRevokeRequest>(body)?.id },
        Method::Compact => {
            OpRequest::Compact { revision: decode::<pb::CompactionRequest>(body)?.revision }
        }
        _ => return None,
    })
}

impl HistoryRecorder {
    pub(super) fn clients(&self) -> usize {
        self.clients.count
    }

    pub(super) fn watchers(&self) -> usize {
        self.watchers.count
    }

    /// Records an input of a member.
    pub(super) fn on_input(
        &mut self,
        at: Timestamp,
        node: usize,
        incarnation: u64,
        input: &NodeInput,
        trace: &mut Trace,
    ) {
        match input {
            NodeInput::Call { id: call_id, method, body, credentials }
                if *credentials != Credentials::Server =>
            {
                let Some(ask) = to_client_op(*method, body) else { return };
                if self.history.ops.len() >= HISTORY_MAX {
                    return;
                }

                let client = self.clients.allocate();
                let op = self.history.ops.len();
                trace.record_with_detail(at.0, EventKind::Ask { op, client, node }, || {
                    format!("{ask:?}")
                });

                self.history.ops.push(Op {
                    client,
                    node,
                    incarnation,
                    ask,
                    called: at,
                    returned: None,
                    outcome: Outcome::Unknown,
                });
                self.open.insert((node, *call_id), op);
            }
            NodeInput::WatchOpen { stream, .. } => {
                let lane = self.watchers.allocate();
                self.streams.insert((node, *stream), Stream { lane, ..Stream::default() });
            }
            NodeInput::WatchRequest { stream, body } => {
                self.on_watch_request(at, node, *stream, body, trace);
            }
            NodeInput::WatchClose { stream } => {
                if let Some(stream) = self.streams.remove(&(node, *stream)) {
                    trace.record(at.0, EventKind::Unwatch { watcher: stream.lane });
                    self.watchers.free.insert(stream.lane);
                }
            }
            _ => {}
        }
    }

    fn on_watch_request(
        &mut self,
        at: Timestamp,
        node: usize,
        stream: StreamId,
        body: &Bytes,
        trace: &mut Trace,
    ) {
        let Some(stream) = self.streams.get_mut(&(node, stream)) else { return };
        let request = decode::<pb::WatchRequest>(body).and_then(|request| request.request_union);
        let Some(RequestUnion::CreateRequest(create)) = request else { return };

        let event = EventKind::Watch { watcher: stream.lane, node, start: create.start_revision };
        trace.record_with_detail(at.0, event, || format!("{create:?}"));

        let watches_all_keys = create.key[..] == [0] && create.range_end[..] == [0];
        let is_checked = (watches_all_keys || create.range_end.is_empty()) && !create.fragment;
        if !is_checked || self.history.spans.len() >= HISTORY_MAX {
            return stream.pending.push_back(None);
        }

        let span = self.history.spans.len();
        if !create.prev_kv {
            self.history.without_previous.insert(span);
        }
        stream.pending.push_back(Some(span));

        let leaves_out = |filter: FilterType| create.filters.contains(&filter.into());
        self.history.spans.push(WatchHistory {
            node,
            no_put: leaves_out(FilterType::Noput),
            no_delete: leaves_out(FilterType::Nodelete),
            key: (!watches_all_keys).then_some(create.key),
            end: Bytes::new(),
            start: create.start_revision,
            responses: Vec::new(),
            moments: Vec::new(),
        });
    }

    pub(super) fn on_response(
        &mut self,
        at: Timestamp,
        node: usize,
        call_id: CallId,
        result: Result<Bytes, Error>,
        trace: &mut Trace,
    ) {
        let Some(op) = self.open.remove(&(node, call_id)) else { return };
        let entry = &mut self.history.ops[op];
        entry.outcome = workload::decode_outcome(&entry.ask, result);
        entry.returned = Some(at);

        let (end, revision) = entry.outcome.end();
        let event = EventKind::Answer { op, client: entry.client, end, revision };
        trace.record_with_detail(at.0, event, || format!("{:?}", entry.outcome));

        self.clients.free.insert(entry.client);
    }

    /// Records the end of a call whose response was not recorded. `revision`: the member's, if the
    /// call succeeded.
    pub(super) fn on_response_digest(
        &mut self,
        at: Timestamp,
        node: usize,
        call_id: CallId,
        revision: Option<i64>,
        trace: &mut Trace,
    ) {
        let Some(op) = self.open.remove(&(node, call_id)) else { return };
        let client = self.history.ops[op].client;

        let end = if revision.is_some() { CallOutcome::Done } else { CallOutcome::Refused };
        trace.record(at.0, EventKind::Answer { op, client, end, revision: revision.unwrap_or(0) });
        self.clients.free.insert(client);
    }

    pub(super) fn on_watch_response(
        &mut self,
        at: Timestamp,
        node: usize,
        stream: StreamId,
        response: Bytes,
        trace: &mut Trace,
    ) {
        let Some(stream) = self.streams.get_mut(&(node, stream)) else { return };
        let Ok(response) = pb::WatchResponse::decode(response) else { return };

        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        let watcher = stream.lane;
        let events = response.events.len();
        let event = EventKind::Told { watcher, node, revision, events };
        trace.record_with_detail(at.0, event, || format!("{response:?}"));

        let id = response.watch_id;
        if response.created
            && let Some(span) = stream.pending.pop_front().flatten()
        {
            stream.spans.insert(id, span);
        }

        if let Some(span) = stream.spans.get(&id) {
            self.history.spans[*span].record(at, response);
        }
    }

    /// Records the exit of a member's process, which closes all its connections.
    pub(super) fn on_exit(&mut self, at: Timestamp, node: usize, trace: &mut Trace) {
        self.open.retain(|(member, _), op| {
            let is_gone = *member == node;
            if is_gone {
                self.clients.free.insert(self.history.ops[*op].client);
            }
            !is_gone
        });

        self.streams.retain(|(member, _), stream| {
            let is_gone = *member == node;
            if is_gone {
                trace.record(at.0, EventKind::Unwatch { watcher: stream.lane });
                self.watchers.free.insert(stream.lane);
            }
            !is_gone
        });
    }

    /// Takes the history since the last call. Calls and watches that are still open are not checked
    /// later.
    pub(super) fn take_history(&mut self) -> ClientHistory {
        let open = std::mem::take(&mut self.open);
        self.clients.free.extend(open.into_values().map(|op| self.history.ops[op].client));

        for stream in self.streams.values_mut() {
            stream.pending.iter_mut().for_each(|span| *span = None);
            stream.spans.clear();
        }

        std::mem::take(&mut self.history)
    }
}

impl ClientHistory {
    pub(super) fn len(&self) -> usize {
        self.ops.len()
    }

    /// Checks every response and event against the model. `clock_skew_us`: the largest difference
    /// between the members' clocks.
    pub(super) fn check(mut self, model: &Model, clock_skew_us: u64) -> CheckResult {
        for op in &mut self.ops {
            if let Some((at, _)) = &mut op.returned {
                *at += clock_skew_us;
            }
        }

        revision::check(&self.ops, model)?;

        for (index, span) in self.spans.iter().enumerate() {
            let has_previous = !self.without_previous.contains(&index);
            watch::check_now(span, model, watch::Expectation { until: None, has_previous })?;
        }
        Ok(())
    }
}
