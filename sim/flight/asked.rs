//! The calls of the recorded members' clients, with their responses, converted to the simulator's
//! history format.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use norn_node::{Credentials, Error, Input, Method, StreamId, Token};
use norn_proto::etcdserverpb as pb;
use pb::watch_create_request::FilterType;
use pb::watch_request::RequestUnion;
use prost::Message;

use crate::checking::model::Model;
use crate::checking::promises::{revision, watch};
use crate::tracing::history::{Ask, Op, Outcome, Verdict};
use crate::tracing::record::{End, What};
use crate::tracing::span::Span;
use crate::tracing::trace::Trace;
use crate::workload;

/// Maximum number of calls, and of watches, that are kept. They take a few gigabytes. Later ones
/// are replayed, but not checked.
const REMEMBERED_MAX: usize = 1_000_000;

/// Time of an event: microseconds since the first start, and the number of the turn.
pub type Moment = (u64, u64);

/// Numbers for clients or watchers. Calls that overlap get different numbers, so that they do not
/// cover each other on a page.
#[derive(Default)]
struct Lanes {
    free: BTreeSet<usize>,
    count: usize,
}

impl Lanes {
    fn take(&mut self) -> usize {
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
    coming: VecDeque<Option<usize>>,
    spans: BTreeMap<i64, usize>,
    lane: usize,
}

/// The clients' calls and watches, with their responses.
#[derive(Default)]
pub struct Answers {
    ops: Vec<Op>,
    spans: Vec<Span>,
    /// Spans whose watches did not request previous values.
    without_previous: BTreeSet<usize>,
}

#[derive(Default)]
pub struct Asked {
    answers: Answers,
    open: BTreeMap<(usize, Token), usize>,
    clients: Lanes,
    watchers: Lanes,
    streams: BTreeMap<(usize, StreamId), Stream>,
}

fn decoded<M: Message + Default>(body: &Bytes) -> Option<M> {
    M::decode(body.clone()).ok()
}

/// Converts a call into the form of the simulator's clients. `None`: they have no such call.
fn ask(method: Method, body: &Bytes) -> Option<Ask> {
    Some(match method {
        Method::Put => {
            let r: pb::PutRequest = decoded(body)?;
            if r.prev_kv || r.ignore_value || r.ignore_lease {
                return None;
            }
            Ask::Put { key: r.key, value: r.value, lease: r.lease }
        }
        Method::Range => Ask::Query(decoded(body)?),
        Method::DeleteRange => Ask::DeleteRange(decoded(body)?),
        Method::Txn => Ask::Txn(decoded(body)?),
        Method::LeaseRevoke => Ask::Revoke { id: decoded::<pb::LeaseRevokeRequest>(body)?.id },
        Method::Compact => {
            Ask::Compact { revision: decoded::<pb::CompactionRequest>(body)?.revision }
        }
        _ => return None,
    })
}

impl Asked {
    pub fn clients(&self) -> usize {
        self.clients.count
    }

    pub fn watchers(&self) -> usize {
        self.watchers.count
    }

    /// Records an input of a member. `node`: the member and its incarnation.
    pub fn given(&mut self, at: Moment, node: (usize, u64), input: &Input, trace: &mut Trace) {
        match input {
            Input::Call { token, method, body, by } if *by != Credentials::Server => {
                let Some(ask) = ask(*method, body) else { return };
                if self.answers.ops.len() >= REMEMBERED_MAX {
                    return;
                }
                let (client, op) = (self.clients.take(), self.answers.ops.len());
                let (node, incarnation) = node;
                trace.tell(at.0, What::Ask { op, client, node }, || format!("{ask:?}"));
                let (outcome, returned) = (Outcome::Unknown, None);
                self.answers.ops.push(Op {
                    client,
                    node,
                    incarnation,
                    ask,
                    called: at,
                    returned,
                    outcome,
                });
                self.open.insert((node, *token), op);
            }
            Input::WatchOpen { stream, .. } => {
                let lane = self.watchers.take();
                self.streams.insert((node.0, *stream), Stream { lane, ..Stream::default() });
            }
            Input::WatchRequest { stream, body } => self.watch(at, node, *stream, body, trace),
            Input::WatchClose { stream } => {
                if let Some(stream) = self.streams.remove(&(node.0, *stream)) {
                    trace.note(at.0, What::Unwatch { watcher: stream.lane });
                    self.watchers.free.insert(stream.lane);
                }
            }
            _ => {}
        }
    }

    fn watch(
        &mut self,
        at: Moment,
        (node, incarnation): (usize, u64),
        stream: StreamId,
        body: &Bytes,
        trace: &mut Trace,
    ) {
        let Some(stream) = self.streams.get_mut(&(node, stream)) else { return };
        let request = decoded::<pb::WatchRequest>(body).and_then(|request| request.request_union);
        let Some(RequestUnion::CreateRequest(r)) = request else { return };
        let what = What::Watch { watcher: stream.lane, node, start: r.start_revision };
        trace.tell(at.0, what, || format!("{r:?}"));
        let is_all = r.key[..] == [0] && r.range_end[..] == [0];
        let is_judged = (is_all || r.range_end.is_empty()) && !r.fragment;
        if !is_judged || self.answers.spans.len() >= REMEMBERED_MAX {
            return stream.coming.push_back(None);
        }
        if !r.prev_kv {
            self.answers.without_previous.insert(self.answers.spans.len());
        }
        stream.coming.push_back(Some(self.answers.spans.len()));
        let leaves_out = |filter: FilterType| r.filters.contains(&filter.into());
        self.answers.spans.push(Span {
            node,
            incarnation,
            no_put: leaves_out(FilterType::Noput),
            no_delete: leaves_out(FilterType::Nodelete),
            key: (!is_all).then_some(r.key),
            end: Bytes::new(),
            start: r.start_revision,
            responses: Vec::new(),
            moments: Vec::new(),
        });
    }

    pub fn answered(
        &mut self,
        at: Moment,
        node: usize,
        token: Token,
        result: Result<Bytes, Error>,
        trace: &mut Trace,
    ) {
        let Some(op) = self.open.remove(&(node, token)) else { return };
        let told = &mut self.answers.ops[op];
        (told.outcome, told.returned) = (workload::outcome(&told.ask, result), Some(at));
        let (end, revision) = told.outcome.end();
        let what = What::Answer { op, client: told.client, end, revision };
        trace.tell(at.0, what, || format!("{:?}", told.outcome));
        self.clients.free.insert(told.client);
    }

    /// Records the end of a call whose response was not recorded. `revision`: the member's, if the
    /// call succeeded.
    pub fn heard(
        &mut self,
        at: Moment,
        node: usize,
        token: Token,
        revision: Option<i64>,
        trace: &mut Trace,
    ) {
        let Some(op) = self.open.remove(&(node, token)) else { return };
        let client = self.answers.ops[op].client;
        let end = if revision.is_some() { End::Done } else { End::Refused };
        trace.note(at.0, What::Answer { op, client, end, revision: revision.unwrap_or(0) });
        self.clients.free.insert(client);
    }

    pub fn told(
        &mut self,
        at: Moment,
        node: usize,
        stream: StreamId,
        response: Bytes,
        trace: &mut Trace,
    ) {
        let Some(stream) = self.streams.get_mut(&(node, stream)) else { return };
        let Ok(response) = pb::WatchResponse::decode(response) else { return };
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        let (watcher, events) = (stream.lane, response.events.len());
        let what = What::Told { watcher, node, revision, events };
        trace.tell(at.0, what, || format!("{response:?}"));
        let id = response.watch_id;
        if response.created
            && let Some(span) = stream.coming.pop_front().flatten()
        {
            stream.spans.insert(id, span);
        }
        if let Some(span) = stream.spans.get(&id) {
            self.answers.spans[*span].tell(at, response);
        }
    }

    /// Records the exit of a member's process, which closes all its connections.
    pub fn ended(&mut self, at: Moment, node: usize, trace: &mut Trace) {
        self.open.retain(|(of, _), op| {
            let is_gone = *of == node;
            if is_gone {
                self.clients.free.insert(self.answers.ops[*op].client);
            }
            !is_gone
        });
        self.streams.retain(|(of, _), stream| {
            let is_gone = *of == node;
            if is_gone {
                trace.note(at.0, What::Unwatch { watcher: stream.lane });
                self.watchers.free.insert(stream.lane);
            }
            !is_gone
        });
    }

    /// Takes the history since the last call. Calls and watches that are still open are not checked
    /// later.
    pub fn take_answers(&mut self) -> Answers {
        let open = std::mem::take(&mut self.open);
        self.clients.free.extend(open.into_values().map(|op| self.answers.ops[op].client));
        for stream in self.streams.values_mut() {
            stream.coming.iter_mut().for_each(|span| *span = None);
            stream.spans.clear();
        }
        std::mem::take(&mut self.answers)
    }
}

impl Answers {
    pub fn len(&self) -> usize {
        self.ops.len()
    }

    /// Checks every response and event against the model. `clock_skew_us`: the largest difference
    /// between the members' clocks.
    pub fn judge(mut self, model: &Model, doubt_us: u64) -> Verdict {
        for op in &mut self.ops {
            if let Some((at, _)) = &mut op.returned {
                *at += doubt_us;
            }
        }
        revision::check(&self.ops, model)?;
        for (at, span) in self.spans.iter_mut().enumerate() {
            if self.without_previous.contains(&at) {
                let events = span.responses.iter_mut().flat_map(|response| &mut response.events);
                for event in events {
                    let kv = event.kv.as_ref();
                    event.prev_kv = kv.and_then(|kv| model.get_at(&kv.key, kv.mod_revision - 1));
                }
            }
            watch::check(span, model, None)?;
        }
        Ok(())
    }
}
