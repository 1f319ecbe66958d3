//! Sends the generated calls to the members of the core tier.

use bytes::Bytes;
use norn_node::{
    AuthCall, CallId, Credentials, Error, Method, NodeInput, RangeStream, StreamId, StreamStep,
};
use norn_proto::etcdserverpb as pb;
use norn_storage::{DiskRead, FileName};
use pb::watch_request::RequestUnion;
use prost::Message as _;

use super::{CallPurpose, PendingCall, ScheduledEvent, World};
use crate::checkers::invariants::permissions::AuthAttempt;
use crate::driver::Cluster as _;
use crate::driver::calls::{Abilities, Call, CallGenerator, Caller, Request, Responder, Scene};
use crate::event_log::record::EventKind;
use crate::run_plan::options::Options;
use crate::workload::inspection::InspectorRequest;
use crate::workload::{guests, wire};

const CHUNK_PAUSE_US: u64 = 500;

/// A call without a response, and its index in the history if it is an operation.
#[derive(Debug)]
pub(super) struct SentCall {
    pub call: Call,
    op: Option<usize>,
}

/// A streamed range response that is being received.
pub(super) struct StreamedRange {
    sent: Box<SentCall>,
    stream: RangeStream,
    read: pb::RangeResponse,
}

pub(super) fn generator(options: &Options) -> CallGenerator {
    let abilities = Abilities {
        guests: options.guests,
        has_guest_certificates: true,
        allows_anonymous: true,
        has_fixed_urls: true,
    };
    CallGenerator::new(options, abilities)
}

impl World {
    /// Credentials of all callers that are not guests.
    pub(super) fn root_credentials(&self) -> Credentials {
        match self.options.guests {
            0 => Credentials::None,
            _ => Credentials::Name(guests::ROOT.into()),
        }
    }

    pub fn auth_attempts(&self) -> &[AuthAttempt] {
        self.calls.auth_attempts()
    }

    pub(super) fn with_scene<T>(
        &mut self,
        act: impl FnOnce(&mut CallGenerator, &Scene<'_>) -> T,
    ) -> T {
        let mut targets = self.members();
        targets.retain(|member| member.status.is_some());
        let (options, raft, members) = (&self.options, &self.raft, self.membership.members());
        act(&mut self.calls, &Scene { options, raft, targets, members })
    }

    pub(super) fn generate_call(&mut self) {
        let Some(pause) = self.calls.pause_us(&self.options).filter(|_| !self.is_healed) else {
            return;
        };
        self.schedule(pause, ScheduledEvent::GenerateCall);
        if let Some(call) = self.with_scene(CallGenerator::draw) {
            self.send_call(call);
        }
    }

    pub(super) fn send_call(&mut self, mut call: Call) {
        if let Request::StreamedRange(range) = &mut call.request {
            // Otherwise the server would ask for a read index first.
            range.serializable = true;
        }
        let node = call.target.node;
        self.trace.record_with_detail(self.now, EventKind::Log { node }, || format!("{call:?}"));
        let by = match &call.caller {
            Caller::Root => self.root_credentials(),
            Caller::Certificate { name } => Credentials::Name(name.as_str().into()),
            Caller::Token { token, .. } => Credentials::Token(token.clone()),
            Caller::Anonymous => Credentials::None,
        };
        let op = call.op().map(|ask| {
            self.record_op(self.clients.len(), node, ask);
            self.ops.len() - 1
        });
        let (method, body) = match &call.request {
            Request::Watch(range) => {
                let range = range.clone();
                return self.watch_once(SentCall { call, op }, range, by);
            }

            Request::StreamedRange(range) => (Method::MayRead, range.encode_to_vec().into()),
            Request::Authenticate { name, .. } => {
                let (name, simple_token) = (name.clone(), format!("{:016}", call.number));
                let r =
                    pb::InternalAuthenticateRequest { name, simple_token, ..Default::default() };
                (Method::Auth(AuthCall::Authenticate), r.encode_to_vec().into())
            }
            _ => call.encode().expect("the other requests are unary"),
        };
        self.next_token += 1;
        let token = self.next_token;
        // Only a server releases the file of a cancelled export. A physical compaction keeps its
        // caller until it ends.
        let can_cancel = !matches!(method, Method::Export | Method::Compact);
        if let Some(after_us) = call.cancel_after_us.filter(|_| can_cancel) {
            self.schedule(after_us, ScheduledEvent::CancelCall { token });
        }
        self.waiting.insert(token, (node, PendingCall::Generated(Box::new(SentCall { call, op }))));
        self.turn(node, NodeInput::Call { id: CallId(token), method, body, credentials: by });
        if method == Method::Export && self.rng.chance_permille(500) {
            // An export in progress must be complete even though the history is compacted now.
            let revision = self.raft.model.revision;
            let body = pb::CompactionRequest { revision, physical: false }.encode_to_vec().into();
            self.call(node, CallPurpose::Change, Method::Compact, body);
        }
    }

    pub(super) fn cancel_call(&mut self, token: u64) {
        if let Some((node, _)) = self.waiting.remove(&token) {
            self.turn(node, NodeInput::Cancel { id: CallId(token) });
        }
    }

    pub(super) fn on_generated_reply(&mut self, sent: Box<SentCall>, result: Result<Bytes, Error>) {
        let node = sent.call.target.node;
        match (&sent.call.request, &result) {
            (Request::StreamedRange(range), Ok(_)) => {
                let stream = RangeStream::new(range).expect("the range is valid for a stream");
                self.next_chunk(StreamedRange { sent, stream, read: pb::RangeResponse::default() });
            }
            (Request::Inspect(InspectorRequest::Export), Ok(name)) => {
                let file = FileName::new(String::from_utf8_lossy(name));
                // If the file cannot be read, the server sends nothing.
                if let Ok(database) = self.members[node].disk.read_at(&file, 0, usize::MAX) {
                    self.complete_call(&sent, Ok(database));
                }
                self.deliver_input_later(node, NodeInput::ExportDone { file });
            }
            _ => self.complete_call(&sent, result),
        }
    }

    fn complete_call(&mut self, SentCall { call, op }: &SentCall, result: Result<Bytes, Error>) {
        let member = &self.members[call.target.node];
        let responder = member.host.as_ref().map(|host| Responder {
            applied_before: member.applied_before,
            applied_after: host.node().applied(),
            is_learner: Some(host.node().is_learner()),
        });
        match self
            .with_scene(|calls, scene| calls.on_response(scene, (call, *op), result, responder))
        {
            Ok(outcome) => {
                if let (Some(op), Some(outcome)) = (*op, outcome) {
                    self.number += 1;
                    (self.ops[op].outcome, self.ops[op].returned) =
                        (outcome, Some((self.now, self.number)));
                }
            }
            Err(failure) => self.fail(failure),
        }
    }

    fn watch_once(&mut self, sent: SentCall, range: pb::RangeRequest, by: Credentials) {
        self.next_token += 1;
        let (stream, node) = (StreamId(self.next_token), sent.call.target.node);
        self.generated_watches.insert(stream, sent);
        let create = pb::WatchCreateRequest {
            key: range.key,
            range_end: range.range_end,
            ..Default::default()
        };
        let request_union = Some(RequestUnion::CreateRequest(create));
        let body = pb::WatchRequest { request_union }.encode_to_vec().into();
        self.turns(
            node,
            vec![
                NodeInput::WatchOpen { stream, credentials: by },
                NodeInput::WatchRequest { stream, body },
            ],
        );
    }

    /// Handles the first response to a generated watch, and closes its stream. Returns false for
    /// other streams.
    pub(super) fn on_generated_watch_response(
        &mut self,
        stream: StreamId,
        response: &Bytes,
    ) -> bool {
        let Some(sent) = self.generated_watches.remove(&stream) else { return false };
        self.complete_call(&sent, Ok(response.clone()));
        let node = sent.call.target.node;
        let (incarnation, input) =
            (self.members[node].incarnation, NodeInput::WatchClose { stream });
        self.schedule(0, ScheduledEvent::Input { node, incarnation, input });
        true
    }

    /// Reads the next chunk of a streamed response. The member's state may change between chunks.
    pub(super) fn next_chunk(&mut self, mut streamed: StreamedRange) {
        let target = streamed.sent.call.target;
        let member = &self.members[target.node];
        let Some(host) = member.host.as_ref().filter(|_| member.incarnation == target.incarnation)
        else {
            return;
        };
        match streamed.stream.next(host.node()) {
            Ok(StreamStep::Later) => {}
            Ok(StreamStep::Message(bytes)) => {
                wire::append_chunk(&mut streamed.read, bytes);
            }
            Ok(StreamStep::Over) => {
                return self
                    .complete_call(&streamed.sent, Ok(streamed.read.encode_to_vec().into()));
            }
            Err(error) => return self.complete_call(&streamed.sent, Err(error)),
        }
        let pause = self.rng.heavy_tailed(CHUNK_PAUSE_US);
        self.schedule(pause, ScheduledEvent::Chunk(Box::new(streamed)));
    }
}
