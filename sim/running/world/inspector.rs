//! The inspector sends the requests that ordinary clients do not: for state other than keys, for
//! hundreds of keys at once, and with streamed responses.

use bytes::Bytes;
use norn_node::{CallId, Error, Input, Method, RangeStream, StreamStep};
use norn_proto::etcdserverpb as pb;
use norn_storage::{DiskRead, FileName};
use pb::request_op::Request;
use prost::Message as _;

use super::{CallPurpose, PendingCall, ScheduledEvent, World};
use crate::checking::invariants::inspection;
use crate::rng::Rng;
use crate::tracing::history::{Failure, OpRequest, OpResponse, Outcome};
use crate::tracing::record::EventKind;
use crate::workload;
use crate::workload::inspection::{InspectorRequest, encode};
use crate::workload::invalid_requests;

const REQUEST_INTERVAL_US: u64 = 40_000;
/// Number of keys for bulk requests. High enough that the key index has to split its blocks.
const BULK_KEYS: u64 = 600;
const BULK_PUTS_MAX: u64 = 100;
/// Length of large values. High enough that watchers that allow fragmentation get fragmented
/// responses.
const LONG_BYTES: usize = 4_000;
const CHUNK_PAUSE_US: u64 = 500;

pub(super) struct Inspector {
    rng: Rng,
    requests_sent: u64,
}

impl Inspector {
    pub(super) fn new(rng: Rng) -> Inspector {
        Inspector { rng, requests_sent: 0 }
    }
}

/// A streamed range response that is being received.
pub(super) struct StreamedRange {
    op: usize,
    stream: RangeStream,
    read: pb::RangeResponse,
}

impl World {
    pub(super) fn send_inspector_request(&mut self) {
        let pause = self.inspector.rng.heavy_tailed(REQUEST_INTERVAL_US) * self.slowdown();
        self.schedule(pause, ScheduledEvent::Inspect);
        let node = self.inspector.rng.below(self.members.len() as u64) as usize;
        if self.members[node].host.is_none() || self.members[node].is_retired {
            return;
        }
        if !self.is_healed && self.inspector.rng.chance_permille(150) {
            return self.send_bulk_request(node);
        }
        let Some(request) = self.random_inspector_request(node) else { return };
        if matches!(request, InspectorRequest::Export) && !self.is_healed {
            // An export in progress must be complete even though the history is compacted now.
            let revision = self.raft.model.revision;
            let body = pb::CompactionRequest { revision, physical: false }.encode_to_vec().into();
            self.call(node, CallPurpose::Change, Method::Compact, body);
        }
        let (method, body) = encode(&request);
        self.next_token += 1;
        let token = self.next_token;
        self.trace.record_with_detail(self.now, EventKind::Log { node }, || {
            format!("request: {request:?}")
        });
        self.waiting.insert(token, (node, PendingCall::Inspector { question: Box::new(request) }));
        let by = self.root_credentials();
        self.turn(node, Input::Call { token: CallId(token), method, body, by });
    }

    fn random_inspector_request(&mut self, node: usize) -> Option<InspectorRequest> {
        let (rng, model) = (&mut self.inspector.rng, &self.raft.model);
        let mut leases: Vec<i64> = model.leases.keys().copied().collect();
        leases.push(7);
        let name = |names: Vec<&String>, rng: &mut Rng| match names.is_empty() {
            true => "nobody".to_owned(),
            false => (*rng.pick(&names)).clone(),
        };
        let drawn = rng.below(if self.is_healed { 14 } else { 25 });
        Some(match drawn {
            0 | 1 => InspectorRequest::Status,
            2 => InspectorRequest::Leases,
            3 | 4 => InspectorRequest::TimeToLive(*rng.pick(&leases)),
            5 => InspectorRequest::Members { linearizable: rng.chance_permille(500) },
            6 => InspectorRequest::Alarms,
            7 => InspectorRequest::AuthStatus,
            8 => InspectorRequest::Users,
            9 => InspectorRequest::User(name(model.users.users.keys().collect(), rng)),
            10 => InspectorRequest::Roles,
            11 => InspectorRequest::Role(name(model.users.roles.keys().collect(), rng)),
            12 => match rng.below(3) {
                0 => InspectorRequest::Defragment,
                1 => InspectorRequest::Hash,
                _ => InspectorRequest::Validate,
            },
            13 => InspectorRequest::Export,
            14 => InspectorRequest::Grant { ttl: rng.between(1, 5).cast_signed() },
            15 => InspectorRequest::Compact { revision: (model.revision - 20).max(1) },
            16 => {
                let members = self.members[node].host.as_ref()?.node().members();
                let members: Vec<&norn_node::Member> = members.iter().collect();
                if members.is_empty() {
                    return None;
                }
                let member = rng.pick(&members);
                InspectorRequest::Update { id: member.id, urls: member.peer_urls.clone() }
            }
            17 if rng.chance_permille(500) => {
                // Only the leader handles this request.
                let host = self.members[node].host.as_ref()?.node();
                let voters: Vec<u64> = host.members().voters().map(|voter| voter.id).collect();
                if !host.is_leader() || voters.is_empty() {
                    return None;
                }
                InspectorRequest::Promote { id: *rng.pick(&voters) }
            }
            17..20 => {
                let has_users = usize::from(self.options.guests > 0);
                let number = rng.below((invalid_requests::all().len() - has_users) as u64);
                InspectorRequest::Blunder(number as usize)
            }
            // The oldest lease is probably the first to expire.
            20..24 => InspectorRequest::Renew(leases[0]),
            _ if self.options.profile.is_fault_free() => return None,
            _ => InspectorRequest::Move {
                to: self.members[rng.below(self.options.nodes as u64) as usize].id,
            },
        })
    }

    pub(super) fn on_inspector_response(
        &mut self,
        node: usize,
        request: &InspectorRequest,
        response: &Result<Bytes, Error>,
    ) {
        let Some(host) = &self.members[node].host else { return };
        if let (InspectorRequest::Export, Ok(name)) = (request, response) {
            let file = FileName::new(String::from_utf8_lossy(name));
            let whole = self.members[node].disk.read_at(&file, 0, usize::MAX);
            // If the file cannot be read, the server sends nothing.
            if let (Ok(whole), true) = (whole, self.raft.lost_at.is_none())
                && let Err(failure) = inspection::check_export(whole, &self.raft.model)
            {
                return self.fail(failure);
            }
            return self.deliver_input_later(node, Input::ExportDone { file });
        }
        if let (InspectorRequest::Move { to }, Ok(_)) = (request, response)
            && !self.raft.has_led(*to)
        {
            let detail = format!("n{} reports {to:x} as the leader", node + 1);
            return self.fail(Failure::new(
                "After a successful leadership transfer, the target has been leader.",
                detail,
            ));
        }
        let between = (self.members[node].applied_before, host.node().applied());
        if self.raft.lost_at.is_none()
            && let Err(failure) =
                inspection::check(request, response, host.node(), between, &self.raft.model)
        {
            self.fail(failure);
        }
    }

    /// Writes, deletes or reads many keys with one request.
    fn send_bulk_request(&mut self, node: usize) {
        self.inspector.requests_sent += 1;
        let (rng, sent) = (&mut self.inspector.rng, self.inspector.requests_sent);
        let key = |number: u64| Bytes::from(format!("c/{number:03}"));
        let from = rng.below(BULK_KEYS);
        let range_end = key(from + rng.below(BULK_KEYS / 4));
        let ask = match rng.below(6) {
            0..3 => {
                let step = rng.between(1, 5);
                let long = if self.options.has_long_values { LONG_BYTES } else { 0 };
                let puts = (0..rng.between(1, BULK_PUTS_MAX)).map(|at| {
                    let value = Bytes::from(format!("many-{sent}-{at}{:>long$}", ""));
                    Request::RequestPut(workload::put(
                        &key((from + at * step) % BULK_KEYS),
                        &value,
                        0,
                    ))
                });
                let mut puts: Vec<Request> = puts.collect();
                // A transaction may put each key only once.
                puts.truncate((BULK_KEYS / step) as usize);
                OpRequest::Txn(workload::txn(vec![], puts, vec![]))
            }
            3 => OpRequest::DeleteRange(pb::DeleteRangeRequest {
                key: key(from),
                range_end,
                prev_kv: true,
            }),
            4 => {
                let limit = *rng.pick(&[0, 5, 40]);
                let (key, serializable) = (key(from), true);
                let r =
                    pb::RangeRequest { key, range_end, limit, serializable, ..Default::default() };
                return self.read_in_chunks(node, r);
            }
            _ => {
                let (key, limit) = (key(from), *rng.pick(&[0, 5, 40]));
                let range = pb::RangeRequest { key, range_end, limit, ..Default::default() };
                let seen = self.raft.model.revision.cast_unsigned();
                let bound = rng.below(seen + 1).cast_signed();
                OpRequest::Query(match rng.below(4) {
                    0 => pb::RangeRequest { min_create_revision: bound, ..range },
                    1 => pb::RangeRequest { max_create_revision: bound, ..range },
                    2 => pb::RangeRequest { min_mod_revision: bound, ..range },
                    _ => range,
                })
            }
        };
        let (method, body) = workload::encode(&ask);
        let op = self.ops.len();
        self.record_op(self.clients.len(), node, ask);
        self.call(node, CallPurpose::Aside(op), method, body);
    }

    fn read_in_chunks(&mut self, node: usize, r: pb::RangeRequest) {
        let Ok(stream) = RangeStream::new(&r) else { return };
        let op = self.ops.len();
        self.record_op(self.clients.len(), node, OpRequest::Query(r));
        self.next_chunk(node, StreamedRange { op, stream, read: pb::RangeResponse::default() });
    }

    /// Reads the next chunk of a streamed response. The member's state may change between chunks.
    pub(super) fn next_chunk(&mut self, node: usize, mut streamed: StreamedRange) {
        let Some(host) = &self.members[node].host else { return };
        match streamed.stream.next(host.node()) {
            Ok(StreamStep::Later) => {}
            Ok(StreamStep::Message(bytes)) => {
                let message = pb::RangeStreamResponse::decode(bytes).expect("a chunk");
                let mut chunk = message.range_response.unwrap_or_default();
                streamed.read.kvs.append(&mut chunk.kvs);
                streamed.read = pb::RangeResponse { kvs: streamed.read.kvs, ..chunk };
            }
            Ok(StreamStep::Over) => {
                let header = streamed.read.header.take().unwrap_or_default();
                self.number += 1;
                let response = OpResponse::Listed(streamed.read);
                self.ops[streamed.op].outcome =
                    Outcome::Ok { revision: header.revision, answer: response };
                self.ops[streamed.op].returned = Some((self.now, self.number));
                return;
            }
            Err(_) => return,
        }
        let (incarnation, pause) =
            (self.members[node].incarnation, self.inspector.rng.heavy_tailed(CHUNK_PAUSE_US));
        self.schedule(
            pause,
            ScheduledEvent::Chunk { node, incarnation, streamed: Box::new(streamed) },
        );
    }
}
