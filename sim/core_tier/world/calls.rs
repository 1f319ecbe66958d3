//! Sends the generated calls to the members of the core tier, and has every response checked.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use norn_harness::record::EventKind;
use norn_node::{
    CallId, Credentials, EXPORT_IN_PARTS, Error, Method, NodeInput, RangeStream, StreamId,
    StreamStep,
};
use norn_proto::etcdserverpb as pb;
use norn_storage::FileName;
use prost::Message as _;

use super::exports::{Export, Recipient};
use super::{PendingCall, ScheduledEvent, World};
use crate::checkers::model::users::ROOT;
use crate::checkers::responses::{CallFailure, Circumstances, Exchange, Path};
use crate::driver::Cluster as _;
use crate::driver::calls::{Abilities, Call, CallGenerator, Caller, HistoryWatch, create_watch};
use crate::run_plan::options::Options;
use crate::workload::rpc::Request;
use crate::workload::wire;

const CHUNK_PAUSE_US: u64 = 500;

/// A streamed range response that is being received.
pub(super) struct StreamedRange {
    call_id: u64,
    call: Box<Call>,
    stream: RangeStream,
    read: pb::RangeResponse,
}

pub(super) fn generator(options: &Options) -> CallGenerator {
    let non_root_users = options.non_root_users;
    let has_fixed_members = options.machines() == options.nodes && options.stray_every_us == 0;
    let abilities = Abilities {
        non_root_users,
        has_guest_certificates: true,
        allows_anonymous: true,
        has_fixed_members,
    };
    CallGenerator::new(options, abilities)
}

/// Does to a request what a server would. `number` takes the place of its random numbers.
fn prepare_for_node(request: &mut Request, number: u64) -> Bytes {
    let hash = |password: &mut String| {
        BASE64_STANDARD.encode(format!("{}{number}", std::mem::take(password)))
    };
    match request {
        // Otherwise the server would ask for a read index first.
        Request::RangeStream(range) => range.serializable = true,
        Request::Snapshot(_) => return EXPORT_IN_PARTS,
        Request::UserAdd(add) => add.hashed_password = hash(&mut add.password),
        Request::UserChangePassword(change) if !change.password.is_empty() => {
            change.hashed_password = hash(&mut change.password);
        }
        Request::Authenticate(pb::AuthenticateRequest { name, password }) => {
            let name = name.clone();
            let password = password.clone();
            let simple_token = format!("{number:016}");
            let internal = pb::InternalAuthenticateRequest { name, password, simple_token };
            return internal.encode_to_vec().into();
        }
        _ => {}
    }
    request.encode()
}

impl World {
    /// Credentials of all callers that are not non-root users.
    pub(super) fn root_credentials(&self) -> Credentials {
        match self.options.non_root_users {
            0 => Credentials::None,
            _ => Credentials::Name(ROOT.into()),
        }
    }

    pub(super) fn begin_exchange(
        &mut self,
        call_id: u64,
        node: usize,
        request: Request,
        by: &Credentials,
    ) {
        let Some(host) = &self.members[node].host else { return };
        let running = self.members.iter().filter(|member| member.is_member);
        let applied = running.filter_map(|member| Some(member.host.as_ref()?.node().applied()));

        let exchange = Exchange {
            request,
            credentials: by.clone(),
            path: Path::Node,
            member: Some(host.node().id()),
            machine: Some(node),
            applied: host.node().applied(),
            slowest: applied.min().unwrap_or(0),
            newest: self.raft.model.applied,
            sent_us: self.now,
            connected_us: None,
            deadline_us: None,
        };
        self.raft.on_request_sent(&exchange, &mut self.trace.faults);
        self.exchanges.insert(call_id, exchange);
    }

    /// Records that the member has been told that a call's deadline has passed.
    pub(super) fn expire_exchange(&mut self, call_id: u64) {
        if let Some(exchange) = self.exchanges.get_mut(&call_id) {
            exchange.deadline_us = Some(self.now);
        }
    }

    pub(super) fn end_exchange(&mut self, call_id: u64, result: &Result<Bytes, Error>) {
        let Some(exchange) = self.exchanges.remove(&call_id) else { return };
        let circumstances =
            Circumstances { now_us: self.now, faults: &self.trace.faults, times: &self.times };

        let result = result.clone().map_err(CallFailure::Status);
        if let Err(failure) = self.raft.check_response(circumstances, &exchange, &result) {
            self.fail(failure);
        }
    }

    pub(super) fn generate_call(&mut self) {
        if self.is_healed || !self.calls.is_active(&self.options) {
            return;
        }

        let members = self.members();
        let call = self.calls.draw(&self.options, &self.raft.model, &members);
        let pause_us = self.calls.pause_us(&self.options);
        self.schedule(pause_us, ScheduledEvent::GenerateCall);

        if let Some(call) = call {
            self.send_generated(call);
        }
    }

    pub(super) fn send_generated(&mut self, mut call: Call) {
        let node = call.target.node;
        let method = call.request.method();
        let body = prepare_for_node(&mut call.request, call.number);
        self.trace.record_with_detail(self.now, EventKind::Log { node }, || format!("{call:?}"));

        let credentials = match &call.caller {
            Caller::Root => self.root_credentials(),
            Caller::Certificate(name) => Credentials::Name(name.as_str().into()),
            Caller::Token(token) => Credentials::Token(token.clone()),
            Caller::Anonymous => Credentials::None,
        };
        self.next_call_id += 1;
        let call_id = self.next_call_id;
        self.begin_exchange(call_id, node, call.request.clone(), &credentials);

        if let Request::RangeStream(range) = &call.request
            && let Err(error) = RangeStream::new(range)
        {
            return self.complete_call(call_id, &call, &Err(error));
        }

        if let Request::Watch(create) = &call.request {
            let stream = StreamId(call_id);
            let body = create_watch(create);
            let watch = HistoryWatch::new(node, create, &self.raft.model);
            self.generated_watches.insert(stream, (call, watch));
            let open = NodeInput::WatchOpen { stream, credentials };
            return self.turns(node, vec![open, NodeInput::WatchRequest { stream, body }]);
        }

        // Only a server releases the file of a cancelled export. A physical compaction keeps its
        // caller until it ends.
        let can_cancel = !matches!(method, Method::Export | Method::Compact);
        if let Some(after_us) = call.cancel_after_us.filter(|_| can_cancel) {
            self.schedule(after_us, ScheduledEvent::CancelCall { call_id });
        }
        self.waiting.insert(call_id, (node, PendingCall::Generated(Box::new(call))));
        self.turn(node, NodeInput::Call { id: CallId(call_id), method, body, credentials });
    }

    pub(super) fn cancel_call(&mut self, call_id: u64) {
        if let Some((node, _)) = self.waiting.remove(&call_id) {
            self.exchanges.remove(&call_id);
            self.turn(node, NodeInput::Cancel { id: CallId(call_id) });
        }
    }

    pub(super) fn on_generated_reply(
        &mut self,
        call_id: u64,
        call: Box<Call>,
        result: Result<Bytes, Error>,
    ) {
        let node = call.target.node;
        match (&call.request, &result) {
            (Request::RangeStream(range), Ok(_)) => {
                let stream = RangeStream::new(range).expect("it was valid when it was sent");
                self.next_chunk(StreamedRange { call_id, call, stream, read: Default::default() });
            }
            (Request::Snapshot(_), Ok(name)) => {
                let file = FileName::new(String::from_utf8_lossy(name));
                self.open_export(node, file, Recipient::Client { call_id, call });
            }
            _ => self.complete_call(call_id, &call, &result),
        }
    }

    pub(super) fn complete_download(
        &mut self,
        call_id: u64,
        call: &Call,
        export: Result<Export, Error>,
    ) {
        let result = export.map(|export| {
            let response = pb::SnapshotResponse { blob: export.bytes, ..Default::default() };
            Bytes::from(response.encode_to_vec())
        });
        self.complete_call(call_id, call, &result);
    }

    fn complete_call(&mut self, call_id: u64, call: &Call, result: &Result<Bytes, Error>) {
        self.end_exchange(call_id, result);
        self.calls.on_response(call, result);
    }

    /// Handles a response to a generated watch. Returns false for other streams.
    pub(super) fn on_generated_watch_response(&mut self, stream: StreamId, body: &Bytes) -> bool {
        let Some((call, mut watch)) = self.generated_watches.remove(&stream) else { return false };
        let node = call.target.node;
        let incarnation = call.target.incarnation;
        if watch.is_new() {
            self.complete_call(stream.0, &call, &Ok(body.clone()));
        }

        let response = pb::WatchResponse::decode(body.clone()).expect("a watch response");
        let is_complete = watch.receive(response);
        if !is_complete {
            self.generated_watches.insert(stream, (call, watch));
            self.schedule_watch_drain(node, stream);
            return true;
        }

        if let Err(failure) = watch.check(&self.raft.model)
            && self.raft.lost_at.is_none()
        {
            self.fail(failure);
        }
        let input = NodeInput::WatchClose { stream };
        self.schedule(0, ScheduledEvent::Input { node, incarnation, input });
        true
    }

    /// Reads the next chunk of a streamed response. The member's state may change between chunks.
    pub(super) fn next_chunk(&mut self, mut streamed: StreamedRange) {
        let call_id = streamed.call_id;
        let target = streamed.call.target;
        let member = &self.members[target.node];
        let Some(host) = member.host.as_ref().filter(|_| member.incarnation == target.incarnation)
        else {
            return;
        };

        match streamed.stream.next(host.node()) {
            Ok(StreamStep::Later) => {}
            Ok(StreamStep::Message(bytes)) => wire::append_chunk(&mut streamed.read, bytes),
            Ok(StreamStep::Over) => {
                let whole = Ok(streamed.read.encode_to_vec().into());
                return self.complete_call(call_id, &streamed.call, &whole);
            }
            Err(error) => return self.complete_call(call_id, &streamed.call, &Err(error)),
        }

        let pause = self.rng.heavy_tailed(CHUNK_PAUSE_US);
        self.schedule(pause, ScheduledEvent::Chunk(Box::new(streamed)));
    }
}
