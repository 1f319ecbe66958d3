//! The paths and names of earlier releases. `api`, `members` and `machine` re-export modules that
//! have moved, and `in_*` holds the old names in a module that has not.

mod callers;
pub(crate) mod server_config;

pub use crate::api::auth::{self, passwords};
pub use crate::api::grpc::{framing as frames, locks_and_elections as recipes, streams};
pub use crate::api::http::{
    self, client_api as http_api, debug as debug_http, gateway, paths as go_paths, profiles,
    websocket,
};
pub use crate::config::{default_host, file as config_file, flags};
pub use crate::connections::{client_runtime, compression, http2_stream, tls, traffic};
pub use crate::formats::json::{
    self, message as json_message, tokens as json_tokens, values as json_values,
};
pub use crate::formats::{jwt, prometheus};
pub use crate::machine::disk::{
    self, self as file_disk, cpu_yield as rest, received_snapshot as received,
};
pub use crate::machine::open_files;
pub use crate::machine::runtime::{self, profile_file};
pub use crate::members::core;
pub use crate::members::peer::{codec as peer_codec, transport};
pub use crate::proxies::{grpc_proxy, tcp_gateway};
pub use crate::telemetry::metrics;
pub use norn_go::urls as url;

pub mod grpc {
    norn_alias::ty! { Answer = UnaryResponder }
    pub use crate::api::grpc::*;
    pub use crate::connections::compression;
    pub use crate::connections::reply::Status;
    pub use crate::members::core::UnaryResponder;
    pub use crate::routes::{Labels, route_labels};
}

pub mod http2 {
    use crate::connections::http2_stream::*;
    norn_alias::ty! { Inbound = RequestBody }
    norn_alias::function! { async withdrawn = cancelled(respond: &mut Responder) }
    pub use crate::api::http2::*;
    pub use crate::connections::http2_stream::{RequestBody, cancelled, send};
}

pub mod listen {
    pub use crate::api::listen::*;
    norn_alias::reexport! { Serves = crate::connections::traffic::ListenerKind }
    pub use crate::connections::traffic::ListenerKind;
}

pub mod peer {
    norn_alias::ty! { Links = LinkFaults }
    pub use crate::connections::dialer::{self, Dialer};
    pub use crate::connections::links::{self, LinkFaults};
    pub use crate::members::peer::*;
}

pub mod reply {
    use crate::connections::http2_stream::*;
    #[deprecated(note = "renamed to `UnaryResponder`")]
    pub type Answer = crate::core::UnaryResponder;
    norn_alias::function! { refuse = send_status(respond: Responder, status: &crate::grpc::Status) }
    norn_alias::function! { send_elsewhere = refuse_stream_after_goaway(respond: Responder) }
    pub use crate::connections::http2_stream::{refuse_stream_after_goaway, send_status};
    pub use crate::connections::reply::*;
    pub use crate::members::core::UnaryResponder;
}

pub mod asker {
    pub use crate::api::auth::{
        Caller as Asker, credentials, user_from_certificate as common_name,
    };
}

pub mod calls {
    norn_alias::constant! { GRACE = DEADLINE_GRACE: std::time::Duration }
    #[deprecated(note = "renamed to `client_deadline`")]
    pub fn given_up_at(now: std::time::Duration, timeout: std::time::Duration) -> norn_node::Time {
        crate::members::core::pending_calls::client_deadline(now, timeout)
    }
    pub use crate::members::core::pending_calls::{
        DEADLINE_GRACE, PendingCalls as Calls, Waiter as Caller, client_deadline,
    };
}

pub mod client {
    pub use crate::connections::dialer::*;
    pub use crate::connections::reply::{JSON, PLAIN, page};
    use bytes::Bytes;
    use http::header::{AUTHORIZATION, CONTENT_TYPE};
    use http::request::Builder;
    impl Dialer {
        pub async fn get_with(
            &self,
            url: &str,
            path: &str,
            body: Bytes,
        ) -> Result<(u16, Bytes), DialError> {
            self.answer(url, request("GET", url, path), body).await
        }

        pub async fn post(
            &self,
            url: &str,
            path: &str,
            content_type: &str,
            body: Bytes,
        ) -> Result<(u16, Bytes), DialError> {
            let asked = request("POST", url, path).header(CONTENT_TYPE, content_type);
            self.answer(url, asked, body).await
        }

        pub async fn post_for(
            &self,
            url: &str,
            path: &str,
            token: Option<&str>,
        ) -> Result<(u16, Bytes), DialError> {
            let asked = request("POST", url, path);
            let asked = match token {
                Some(token) => asked.header(AUTHORIZATION, token),
                None => asked,
            };
            self.answer(url, asked, Bytes::new()).await
        }

        async fn answer(
            &self,
            url: &str,
            asked: Builder,
            body: Bytes,
        ) -> Result<(u16, Bytes), DialError> {
            let (status, body, _) = self.exchange(url, asked.body(body.into())?).await?;
            Ok((status, body))
        }
    }
}

pub mod collected {
    norn_alias::ty! { Flush<S> = Flusher }
    norn_alias::reexport! { Pipe = crate::machine::runtime::write_buffer::CorkableStream }
    pub use crate::machine::runtime::write_buffer::{
        CorkableStream, Flusher, WriteBuffer as Collected,
    };
}

pub mod descriptors {
    norn_alias::ty! { Seat = Permit }
    norn_alias::ty! { Seats = ConnectionLimiter }
    #[deprecated(note = "renamed to `raise_limit`")]
    pub fn claim() -> usize {
        crate::machine::open_files::raise_limit()
    }
    pub use crate::api::listen::limiter::{ConnectionLimiter, Permit};
    pub use crate::machine::open_files::raise_limit;
}

pub mod go_text {
    pub use crate::formats::json::tokens::position;
    pub use norn_go::{quote as quoted, quote_byte as quoted_byte};
}

pub mod packing {
    pub use crate::connections::compression::Compression as Packing;
}

pub mod go_values {
    pub use norn_go::{parse_duration_ns, parse_int, parse_uint};
}

impl crate::api::grpc::framing::MessageReader {
    #[deprecated(note = "use `norn_grpc::call::Messages`")]
    pub fn push(&mut self, data: bytes::Bytes) {
        self.0.push(data);
    }
    #[deprecated(note = "use `norn_grpc::call::Messages`")]
    pub fn next_message(&mut self) -> Result<Option<bytes::Bytes>, grpc::Status> {
        self.0.next_message().map_err(grpc::Status::from)
    }
}

impl core::Core {
    #[deprecated(note = "large responses are no longer produced on the node thread")]
    pub async fn make_piece<T>(&self, piece: impl FnOnce() -> T) -> T {
        runtime::task::yield_now().await;
        piece()
    }
}

#[deprecated(note = "call the RPC through `api::grpc::call`")]
pub fn health_watch(core: &std::rc::Rc<core::Core>, message: &[u8]) -> reply::Body {
    use crate::api::grpc::health::watch;

    // A malformed request used to count as one for an unknown service.
    const UNKNOWN_SERVICE: &[u8] = b"\x0a\x01?";
    watch(core, bytes::Bytes::copy_from_slice(message))
        .or_else(|_| watch(core, bytes::Bytes::from_static(UNKNOWN_SERVICE)))
        .expect("the second request is well-formed")
}

norn_alias::reexport! { client_world = crate::client_runtime }
norn_alias::reexport! { signed_tokens = crate::jwt }

pub(crate) mod in_config_file {
    use crate::config::file::*;
    norn_alias::reexport! { Problem = crate::config::file::ConfigFileError }
    norn_alias::function! { in_go = go_io_error(error: &std::io::Error) -> String }
}

pub(crate) mod in_config_flag_defaults {
    norn_alias::reexport! { Kind = crate::config::flag_defaults::FlagKind }
}

pub(crate) mod in_config_flags {
    use crate::config::flags::*;
    norn_alias::reexport! { Kind = crate::config::flags::FlagKind }
    norn_alias::reexport! { Refusal = crate::config::flags::FlagsError }
    norn_alias::ty! { Values = FlagValues }
    norn_alias::function! { feature_gates = parse_feature_gates(text: &str) -> Result<std::collections::BTreeMap<String, bool>, String> }
}

pub(crate) mod in_config_removed_flags {
    use crate::config::flags::removed::*;
    norn_alias::function! { removed = removed_flag_advice(name: &str) -> Option<String> }
}

pub(crate) mod in_config_start_line {
    #[allow(deprecated)]
    pub use super::server_config::fields;
    norn_alias::reexport! { Shown = crate::config::start_line::FieldValue }
}

pub(crate) mod in_config_tracing_flags {
    use crate::config::tracing_flags::*;
    norn_alias::ty! { Tracing = TracingConfig }
}

pub(crate) mod in_connections {
    norn_alias::reexport! { client_world = crate::connections::client_runtime }
    norn_alias::reexport! { letters = crate::connections::messages }
}

pub(crate) mod in_connections_client_runtime {
    use crate::connections::client_runtime::*;
    norn_alias::ty! { ClientWorld = LocalClientRuntime }
}

pub(crate) mod in_connections_compression {
    norn_alias::reexport! { Named = crate::connections::compression::FromHeaders }
}

pub(crate) mod in_connections_dialer {
    norn_alias::reexport! { Failure = crate::connections::dialer::DialError }
}

pub(crate) mod in_connections_grpc_timeout {
    use crate::connections::grpc_timeout::*;
    norn_alias::constant! { GRACE = DEADLINE_GRACE: std::time::Duration }
}

pub(crate) mod in_connections_http2_driver {
    norn_alias::reexport! { Keeper = crate::connections::http2_driver::ConnectionOwner }
    norn_alias::reexport! { Outcome = crate::connections::http2_driver::DriveOutcome }
}

pub(crate) mod in_connections_http2_link {
    use crate::connections::http2_link::*;
    norn_alias::constant! { AHEAD_BYTES_MAX = IN_FLIGHT_BYTES_MAX: usize }
    norn_alias::ty! { Link = ConnectionHandle }
    norn_alias::function! { answer = send_unary(connection: &mut norn_grpc::connection::Connection, stream: u32, message: bytes::Bytes) }
    norn_alias::function! { apply = execute_command(connection: &mut norn_grpc::connection::Connection, command: crate::connections::messages::ConnectionCommand, now: norn_grpc::Time) }
}

pub(crate) mod in_connections_http2_stream {
    use crate::connections::http2_stream::*;
    norn_alias::ty! { Inbound = RequestBody }
    norn_alias::ty! { Respond = Responder }
    norn_alias::reexport! { Withdrawn = crate::connections::http2_stream::RequestCancelled }
    norn_alias::function! { fields = header_fields(headers: &::http::HeaderMap) -> Vec<norn_grpc::connection::Field<'_>> }
    norn_alias::function! { refusal = status_headers(status: &crate::grpc::Status) -> http::HeaderMap }
    norn_alias::function! { refuse = send_status(respond: Responder, status: &crate::grpc::Status) }
    norn_alias::function! { send_elsewhere = refuse_stream_after_goaway(respond: Responder) }
    norn_alias::function! { async withdrawn = cancelled(respond: &mut Responder) }
}

pub(crate) mod in_connections_links {
    use crate::connections::links::*;
    norn_alias::ty! { Links = LinkFaults }
}

pub(crate) mod in_connections_mailbox {
    use crate::connections::mailbox::*;
    norn_alias::ty! { Post<T> = BatchSender }
}

pub(crate) mod in_connections_messages {
    use crate::connections::messages::*;
    norn_alias::constant! { ALL = NO_CONNECTION: ConnectionId }
    norn_alias::ty! { Answered = ServedRead }
    norn_alias::reexport! { MayRead = crate::connections::messages::BarrierResult }
    norn_alias::reexport! { Id = crate::connections::messages::ConnectionId }
    norn_alias::ty! { Moved = MigratingConnection }
    norn_alias::reexport! { Order = crate::connections::messages::ConnectionCommand }
    norn_alias::reexport! { News = crate::connections::messages::ConnectionEvent }
}

pub(crate) mod in_connections_reply {
    use crate::connections::reply::*;
    norn_alias::reexport! { Part = crate::connections::reply::BodyPart }
    norn_alias::function! { response = grpc_response<B>(body: B) -> http::Response<B> }
}

pub(crate) mod in_connections_threads {
    use crate::connections::threads::*;
    norn_alias::reexport! { Readable = crate::connections::threads::ReadService }
    norn_alias::reexport! { Accept = crate::connections::threads::RequestHandler }
    norn_alias::ty! { Threads = IoThreadPool }
    norn_alias::reexport! { host = crate::connections::threads::io_thread }
}

pub(crate) mod in_connections_threads_io_thread {
    use crate::connections::threads::io_thread::*;
    norn_alias::function! { async host = run_io_thread(commands: std::sync::Arc<crate::connections::mailbox::Mailbox<(crate::connections::messages::ConnectionId, crate::connections::messages::ConnectionCommand)>>, events: std::sync::Arc<crate::connections::mailbox::Mailbox<(crate::connections::messages::ConnectionId, crate::connections::messages::ConnectionEvent)>>, node: Option<std::sync::Arc<crate::connections::threads::shared_node::SharedNode>>) }
}

pub(crate) mod in_connections_tls {
    use crate::connections::tls::*;
    norn_alias::ty! { Dialling = PeerTlsConnector }
    norn_alias::ty! { Secured = TlsPeerIdentity }
    norn_alias::reexport! { Wire = crate::connections::tls::MaybeTlsStream }
    norn_alias::function! { is_meant = is_tls_url(url: &str) -> bool }
    norn_alias::function! { with_own_certificate = ensure_certificate(options: &crate::tls::Options, dir: &std::path::Path, urls: &[String], log: &crate::log::Log) -> Result<crate::tls::Options, String> }
    norn_alias::function! { with_self_signed_certificate = ensure_certificate(options: &crate::tls::Options, dir: &std::path::Path, urls: &[String], log: &crate::log::Log) -> Result<crate::tls::Options, String> }
}

pub(crate) mod in_connections_traffic {
    norn_alias::reexport! { Serves = crate::connections::traffic::ListenerKind }
}

pub(crate) mod in_formats {
    norn_alias::reexport! { signed_tokens = crate::formats::jwt }
}

pub(crate) mod in_formats_json {
    use crate::formats::json::*;
    norn_alias::ty! { Shapes = MethodTypes }
    norn_alias::function! { decode = to_protobuf(descriptor: &prost_reflect::MessageDescriptor, json: &values::Json) -> Result<bytes::Bytes, String> }
    norn_alias::function! { encode = from_protobuf(descriptor: &prost_reflect::MessageDescriptor, message: bytes::Bytes) -> Result<String, String> }
}

pub(crate) mod in_formats_json_message {
    use crate::formats::json::message::*;
    norn_alias::function! { message = read_message(descriptor: &prost_reflect::MessageDescriptor, json: &crate::formats::json::values::Json) -> Result<prost_reflect::DynamicMessage, String> }
    norn_alias::function! { parse_message = read_message(descriptor: &prost_reflect::MessageDescriptor, json: &crate::formats::json::values::Json) -> Result<prost_reflect::DynamicMessage, String> }
}

pub(crate) mod in_formats_json_tokens {
    use crate::formats::json::tokens::*;
    norn_alias::ty! { Tokens<'a> = Tokenizer }
    norn_alias::function! { is_word = is_literal_byte(byte: u8) -> bool }
}

pub(crate) mod in_formats_json_values {
    use crate::formats::json::values::*;
    norn_alias::ty! { Values = JsonSplitter }
}

pub(crate) mod in_formats_jwt {
    use crate::formats::jwt::*;
    norn_alias::ty! { SignedTokens = JwtProvider }
}

pub(crate) mod in_formats_prometheus {
    use crate::formats::prometheus::*;
    norn_alias::ty! { Page = MetricsPage }
}

pub(crate) mod in_proxies_grpc_proxy {
    use crate::proxies::grpc_proxy::*;
    norn_alias::function! { async serve_with = serve_with_flags(flags: &[String], log: std::rc::Rc<crate::log::Log>) -> Result<(), String> }
}

pub(crate) mod in_proxies_tcp_gateway {
    use crate::proxies::tcp_gateway::*;
    norn_alias::function! { async serve = forward_connections(options: Options, log: crate::log::Log) -> Result<(), String> }
}

pub(crate) mod in_serve {
    #[allow(deprecated)]
    pub use super::server_config::{run, serve};
    norn_alias::reexport! { End = crate::serve::ProcessExit }
}

pub(crate) mod in_telemetry_metrics {
    use crate::telemetry::metrics::*;
    norn_alias::ty! { Asked = RequestInfo }
    norn_alias::reexport! { Measured = crate::telemetry::metrics::MetricsProvider }
    norn_alias::ty! { Numbers<'a> = MetricSources }
    norn_alias::ty! { Started = StartedCall }
    norn_alias::function! { page = render(provider: &impl MetricsProvider) -> String }
}

#[doc(hidden)]
impl<'a> crate::formats::json::tokens::Tokenizer<'a> {
    #[deprecated(note = "renamed to `from_json`")]
    pub fn of(
        json: &'a crate::formats::json::values::Json,
    ) -> crate::formats::json::tokens::Tokenizer<'a> {
        Self::from_json(json)
    }
    norn_alias::associated! { next_token = read_token(self: &mut Self) -> Result<crate::formats::json::tokens::Token<'a>, String> }
    #[deprecated(note = "use `DecodeError`")]
    pub fn syntax_error(&self, at: usize, text: &str) -> String {
        format!("proto: syntax error ({}): {text}", self.position(at))
    }
    #[deprecated(note = "use `DecodeError`")]
    pub fn error(&self, at: usize, text: &str) -> String {
        format!("proto: ({}): {text}", self.position(at))
    }
}

#[doc(hidden)]
impl crate::log::Log {
    #[deprecated(note = "use `open`")]
    pub fn new(level: &str, format: &str, outputs: &str) -> Result<Self, String> {
        Self::open(level, format, outputs, None).map_err(|error| error.to_string())
    }
}

#[doc(hidden)]
#[allow(deprecated)]
impl crate::members::core::Core {
    #[deprecated(note = "use `enqueue`")]
    pub fn input(&self, input: norn_node::Input) {
        self.enqueue(input.into());
    }
}

mod methods {
    use crate::api::listen::limiter::Permit;
    use crate::config::flags::FlagValues;
    use crate::connections::dialer::DialError;
    use crate::connections::http2_link::ConnectionHandle;
    use crate::connections::mailbox::BatchSender;
    use crate::connections::threads::shared_node::SharedNode;
    use crate::disk::DiskMetrics;
    use crate::machine::runtime::time::Instant;
    use crate::members::core::Core;
    use crate::members::core::pending_calls::PendingCalls;
    use crate::members::peer::transport::Transport;
    use crate::metrics::{GrpcMetrics, NetworkMetrics, RequestInfo, TurnMetrics};
    use crate::tls::{MaybeTlsStream, Options};
    use bytes::Bytes;
    use norn_node::{Credentials, Method, Node};
    use std::rc::Rc;
    use std::time::Duration;
    norn_alias::method! { Core: async call_by = call_as(self: &Self, by: Credentials, method: Method, body: Bytes) -> Result<Bytes, norn_node::Error> }
    norn_alias::method! { Core: ask = submit(self: &Self, by: Credentials, method: Method, body: Bytes, timeout: Option<Duration>, response: crate::core::UnaryResponder) }
    norn_alias::method! { Core: watch_taken = watch_response_consumed(self: &Self, stream: norn_node::StreamId) }
    norn_alias::method! { Core: async watch_room = wait_for_watch_capacity(self: &Self, stream: norn_node::StreamId) }
    norn_alias::method! { Core: is_answering = has_calls_in_flight(self: &Self) -> bool }
    norn_alias::method! { Core: removed = mark_removed(self: &Self) }
    norn_alias::method! { Core: give_up_calls = fail_pending_calls(self: &Self) }
    norn_alias::method! { crate::auth::ExpiringToken: of = from_metadata(core: &Core, headers: &impl crate::connections::metadata::Metadata) -> Option<Self> }
    norn_alias::method! { crate::auth::ExpiringToken: ended = expired_credentials(self: &Self) -> Option<Credentials> }
    norn_alias::method! { crate::grpc::Status: said_in = from_trailers(trailers: &::http::HeaderMap) -> Option<Self> }
    norn_alias::method! { crate::reply::Body: pulled = from_stream(parts: impl futures_util::Stream<Item = crate::reply::BodyPart> + 'static) -> Self }
    norn_alias::method! { crate::grpc::RequestStream: next_if_there = try_next(self: &mut Self) -> Option<Option<Result<Bytes, crate::grpc::Status>>> }
    norn_alias::method! { crate::core::UnaryResponder: elsewhere = redirect_to_other_member(self: Self, metrics: &std::cell::RefCell<GrpcMetrics>) }
    norn_alias::method! { crate::connections::http2_stream::Responder: message = send_unary(self: Self, message: Bytes) }
    norn_alias::method! { crate::api::http::profiles::InstantProfile: file = to_pprof(self: &Self) -> Vec<u8> }
    norn_alias::method! { crate::api::http::profiles::InstantProfile: text = to_text(self: &Self) -> String }
    norn_alias::method! { crate::connections::threads::IoThreadPool: drives = on_connection_polled(self: &Rc<Self>, seen: &std::cell::Cell<u64>) -> bool }
    norn_alias::method! { crate::connections::threads::IoThreadPool: async serve_elsewhere = migrate(self: &Self, link: &ConnectionHandle, wire: MaybeTlsStream, began: Instant, accept: crate::connections::threads::RequestHandler) -> Option<MaybeTlsStream> }
    norn_alias::method! { crate::api::listen::limiter::ConnectionLimiter: async take = acquire(self: &Rc<Self>) -> Permit }
    norn_alias::method! { Permit: async pass = wait_for_batch_slot(self: &Self) }
    norn_alias::method! { Permit: async leave = throttle_tls_close(self: &Self) }
    norn_alias::method! { crate::api::listen::limiter::RateLimiter: async keep = throttle(self: &Self) }
    norn_alias::method! { crate::runtime::net::Listener: async bind_sharing = bind_with_reuse(address: &str, reuse_port: bool) -> std::io::Result<Self> }
    norn_alias::method! { crate::api::listen::ListenerContext: async open_sharing = bind_with_reuse(url: &str, serves: crate::connections::traffic::ListenerKind, options: &Options, reuse_port: bool) -> Result<Self, String> }
    norn_alias::method! { crate::api::listen::ListenerContext: async open_with_reuse = bind_with_reuse(url: &str, serves: crate::connections::traffic::ListenerKind, options: &Options, reuse_port: bool) -> Result<Self, String> }
    norn_alias::method! { Options: of_clients = for_clients(values: &FlagValues) -> Result<Self, String> }
    norn_alias::method! { Options: from_client_flags = for_clients(values: &FlagValues) -> Result<Self, String> }
    norn_alias::method! { Options: of_members = for_peers(values: &FlagValues) -> Result<Self, String> }
    norn_alias::method! { Options: from_peer_flags = for_peers(values: &FlagValues) -> Result<Self, String> }
    norn_alias::method! { crate::connections::dialer::Dialer: over = with_links(self: Self, links: std::sync::Arc<crate::connections::links::LinkFaults>) -> Self }
    norn_alias::method! { crate::connections::dialer::Dialer: from_address = with_local_address(self: Self, local: Option<std::net::IpAddr>) -> Self }
    norn_alias::method! { PendingCalls: is_wanted = is_live(self: &Self, token: norn_node::CallId) -> bool }
    norn_alias::method! { PendingCalls: overdue = pop_overdue(self: &mut Self, now: norn_node::Time) -> Option<norn_node::CallId> }
    norn_alias::method! { for<S: crate::machine::runtime::write_buffer::CorkableStream> crate::machine::runtime::write_buffer::Flusher<S>: async behind = run_with_flush<F: Future>(self: &Self, connection: F) -> F::Output }
    norn_alias::method! { FlagValues: of_file = for_file() -> Self }
    norn_alias::method! { FlagValues: say = set(self: &mut Self, flag: &'static crate::config::flag_defaults::Flag, value: String) }
    norn_alias::method! { crate::config::tracing_flags::TracingConfig: take_variables = apply_env(self: &mut Self, variables: Vec<(String, String)>) -> Vec<String> }
    norn_alias::method! { crate::formats::jwt::JwtProvider: claims_and_end = claims_and_expiry(self: &Self, token: &str, now: Duration) -> Option<(crate::formats::jwt::Claims, Duration)> }
    norn_alias::method! { ConnectionHandle: depart = detach(self: &Self, id: crate::connections::messages::ConnectionId, sender: Rc<BatchSender<(crate::connections::messages::ConnectionId, crate::connections::messages::ConnectionCommand)>>) -> Option<norn_grpc::connection::Connection> }
    norn_alias::method! { ConnectionHandle: call_back = recall(self: &Self) }
    norn_alias::method! { ConnectionHandle: arrive = reattach(self: &Self, connection: norn_grpc::connection::Connection, now: norn_grpc::Time) }
    norn_alias::method! { ConnectionHandle: hear = handle_event(self: &Self, event: crate::connections::messages::ConnectionEvent) }
    norn_alias::method! { ConnectionHandle: poll_room = poll_capacity(self: &Self, stream: u32, task: &std::task::Waker) -> std::task::Poll<Result<(), ()>> }
    norn_alias::method! { ConnectionHandle: poll_over = poll_closed(self: &Self, stream: u32, task: &std::task::Waker) -> std::task::Poll<()> }
    norn_alias::method! { ConnectionHandle: message = send_unary(self: &Self, stream: u32, message: Bytes) }
    norn_alias::method! { ConnectionHandle: give_up = cancel_if_unfinished(self: &Self, stream: u32) }
    norn_alias::method! { ConnectionHandle: leave = graceful_shutdown(self: &Self, now: norn_grpc::Time) }
    norn_alias::method! { for<T> BatchSender<T>: carried = delivery_count(self: &Self) -> u64 }
    norn_alias::method! { for<T> BatchSender<T>: async carry = run(self: &Self) }
    norn_alias::method! { crate::connections::messages::ConnectionCommand: ends = ended_stream(self: &Self) -> Option<u32> }
    norn_alias::method! { for<T> crate::connections::mailbox::Mailbox<T>: async take = recv_batch(self: &Self, batch: &mut Vec<T>) -> bool }
    norn_alias::method! { SharedNode: look = read<T>(self: &Self, read: impl FnOnce(&Node<crate::machine::runtime::disk::Reader>) -> T) -> T }
    norn_alias::method! { SharedNode: async look_between_turns = read_between_turns<T>(self: &Self, read: impl FnMut(&Node<crate::machine::runtime::disk::Reader>) -> T) -> T }
    norn_alias::method! { SharedNode: take = lock_for_turn(self: &Self) -> std::sync::RwLockWriteGuard<'_, Node<crate::machine::runtime::disk::Reader>> }
    norn_alias::method! { SharedNode: turned = notify_turn_end(self: &Self) }
    norn_alias::method! { SharedNode: next_end = next_turn_end(self: &Self) -> impl Future<Output = ()> + '_ }
    norn_alias::method! { crate::log::Log: is_on = is_enabled(self: &Self, level: crate::log::Level) -> bool }
    norn_alias::method! { crate::tls::PeerTlsConnector: async shake = connect(self: &Self, host: &str, stream: crate::runtime::net::Stream) -> std::io::Result<MaybeTlsStream> }
    norn_alias::method! { crate::formats::json::values::JsonSplitter: held = buffered_len(self: &Self) -> usize }
    norn_alias::method! { crate::formats::json::MethodTypes: of = lookup(service: &str, method: &str) -> Option<Self> }
    norn_alias::method! { DiskMetrics: wrote = record_write(self: &Self, took: Duration, bytes: usize, file: &str) }
    norn_alias::method! { DiskMetrics: slow_sync = take_slow_sync(self: &Self, longest: Duration) -> Option<Duration> }
    norn_alias::method! { DiskMetrics: synced = record_sync(self: &Self, took: Duration, file: &str) }
    norn_alias::method! { crate::machine::open_files::FdBudget: now = current() -> Self }
    norn_alias::method! { crate::machine::open_files::FdBudget: beside = for_clients(clients: usize) -> Self }
    norn_alias::method! { crate::machine::runtime::profile_file::ProfileFile: timed = set_timing(self: &mut Self, began: std::time::SystemTime, period: i64) }
    norn_alias::method! { crate::runtime::load::ThreadLoad: here = current() -> std::sync::Arc<Self> }
    norn_alias::method! { GrpcMetrics: started = record_started(self: &mut Self, route: usize) -> crate::metrics::StartedCall }
    norn_alias::method! { GrpcMetrics: asked = record_client_version(self: &mut Self, is_stream: bool, version: &str) }
    norn_alias::method! { GrpcMetrics: handled = record_handled(self: &mut Self, call: crate::metrics::StartedCall, code: u8) }
    norn_alias::method! { GrpcMetrics: answered_elsewhere = record_served_read(self: &mut Self, route: usize, call: &crate::connections::messages::ServedRead) }
    norn_alias::method! { GrpcMetrics: received = record_received(self: &mut Self, route: usize, bytes: usize) }
    norn_alias::method! { GrpcMetrics: sent = record_sent(self: &mut Self, route: usize, bytes: usize) }
    norn_alias::method! { GrpcMetrics: requests = call_counts(self: &Self) -> impl Iterator<Item = crate::telemetry::metrics::grpc::CallCounts> }
    norn_alias::method! { RequestInfo: at = started_at(at: Instant, method: Method, body: &Bytes) -> Self }
    norn_alias::method! { RequestInfo: keeping = with_body(self: Self, body: &Bytes) -> Self }
    norn_alias::method! { RequestInfo: took = elapsed(self: &Self) -> Duration }
    norn_alias::method! { TurnMetrics: answered = record_completed(self: &Self, info: RequestInfo, error: Option<&norn_node::Error>, disk: &DiskMetrics) }
    norn_alias::method! { TurnMetrics: read_elsewhere = record_io_thread_reads(self: &Self, calls: &[crate::connections::messages::ServedRead]) }
    norn_alias::method! { TurnMetrics: ranges_elsewhere = io_thread_ranges(self: &Self) -> u64 }
    norn_alias::method! { TurnMetrics: requested = record_request(self: &Self, kind: &'static str, is_ok: bool, took: Duration) }
    norn_alias::method! { TurnMetrics: turned = record_turn<R: norn_node::Reader>(self: &Self, began: Instant, node: &Node<R>) -> Option<Duration> }
    norn_alias::method! { crate::metrics::HealthMetrics: answered = record_health(self: &Self, is_healthy: bool) }
    norn_alias::method! { crate::metrics::HealthMetrics: checked = record_check(self: &Self, kind: &'static str, check: &'static str, passed: bool) }
    norn_alias::method! { Transport: async post_body = post_pooled(self: &Self, url: &str, path: &str, content_type: &str, body: Bytes) -> Result<(u16, Bytes), DialError> }
    norn_alias::method! { Transport: async post_for = post_with_token(self: &Self, url: &str, path: &str, token: Option<&str>) -> Result<(u16, Bytes), DialError> }
    norn_alias::method! { Transport: knows = has_peer(self: &Self, id: u64) -> bool }
    norn_alias::method! { Transport: meet = add_unknown_peer(self: &Self, from: u64, urls: &str) }
    norn_alias::method! { Transport: async watch_versions = poll_versions(self: Rc<Self>, local: Rc<impl crate::members::peer::transport::LocalMember>) }
    norn_alias::method! { crate::members::peer::codec::SnapshotHeaderDecoder: take = try_decode(self: &mut Self) -> Result<Option<(norn_raft::Message, Bytes)>, crate::members::peer::codec::SnapshotHeaderError> }
    norn_alias::method! { crate::members::peer::codec::ChunkedBuffer: into_whole = into_chunks(self: Self) -> Vec<Bytes> }
    norn_alias::method! { NetworkMetrics: answered = record_round_trip(self: &Self, peer: u64, took: Duration) }
    norn_alias::method! { NetworkMetrics: active = set_active(self: &Self, peer: u64, is_active: bool) }
    norn_alias::method! { NetworkMetrics: snapshot_begins = snapshot_send_started(self: &Self, to: u64) }
    norn_alias::method! { NetworkMetrics: snapshot_comes = snapshot_receive_started(self: &Self, from: u64) }
    norn_alias::method! { PendingCalls: into_callers = into_waiters(self: Self) -> impl Iterator<Item = crate::members::core::pending_calls::Waiter> }
    norn_alias::method! { crate::embed::Server: start = start_with_flags(flags: impl IntoIterator<Item = String>) -> Result<Self, String> }
    norn_alias::method! { crate::embed::Server: wait_ready = wait_until_ready(self: &mut Self, timeout: Duration) -> Result<Vec<String>, String> }
    norn_alias::method! { crate::embed::Server: stop = shut_down(self: Self) -> Result<(), String> }
    norn_alias::method! { crate::config::MemberConfig: new = from_flags(values: &FlagValues) -> Result<Self, String> }
    norn_alias::method! { crate::config::MemberConfig: with_default_host = from_flags_with_host(values: &FlagValues, machine: Option<std::net::IpAddr>) -> Result<Self, String> }
    norn_alias::method! { crate::config::discovery::Discovery: read = from_flags(values: &FlagValues) -> Result<Self, String> }
    norn_alias::method! { crate::config::gates::Gates: read = parse(text: &str) -> Result<Self, String> }
    norn_alias::method! { crate::config::tracing_flags::TracingConfig: read = from_flags(values: &FlagValues) -> Result<Option<Self>, String> }
    norn_alias::method! { crate::tls::Options: check_suites = validate_suites(self: &Self) -> Result<(), String> }
    norn_alias::method! { crate::tls::Acceptor: new = from_options(options: &Options, serves: crate::traffic::ListenerKind) -> Result<Self, String> }
    norn_alias::method! { crate::tls::PeerTlsConnector: new = from_options(options: &Options) -> Result<Self, String> }
    norn_alias::method! { crate::connections::dialer::Dialer: new = from_options(options: &Options) -> Result<Self, String> }
    norn_alias::method! { crate::listener::ListenerContext: async open = bind(url: &str, serves: crate::traffic::ListenerKind, options: &Options) -> Result<Self, String> }
    norn_alias::method! { crate::log::Log: rotating = open(level: &str, format: &str, outputs: &str, rotation: Option<&str>) -> Result<Self, String> }
    norn_alias::method! { crate::jwt::JwtProvider: read = from_flag(flag: &str) -> Result<Option<Self>, String> }
    norn_alias::method! { crate::json_values::JsonSplitter: next_value = next_json(self: &mut Self) -> Result<Option<crate::json_values::Json>, String> }
    norn_alias::method! { crate::json_values::JsonSplitter: last_value = last_json(self: &mut Self) -> Result<Option<crate::json_values::Json>, String> }
    norn_alias::method! { crate::runtime::net::Listener: bind_unix = bind_socket_file(path: &str) -> Result<Self, String> }
    norn_alias::method! { crate::runtime::profile::Sampling: start = begin() -> Result<Self, String> }
    norn_alias::method! { crate::runtime::profile::Sampling: async finish = into_file(self: Self) -> Result<Vec<u8>, String> }
}

pub mod api {
    pub mod auth {
        pub use crate::client_api::auth::*;
        norn_alias::ty! { Expiring = ExpiringToken }
        norn_alias::function! { lasting_credentials = stream_credentials(core: &crate::members::core::Core, headers: &impl crate::connections::metadata::Metadata, extensions: &http::Extensions) -> norn_node::Credentials }
        pub mod passwords {
            pub use crate::compat::callers::{add_user, authenticate, change_password};
            norn_alias::function! { async change = change_password(caller: &crate::auth::Caller, message: bytes::Bytes) -> Result<bytes::Bytes, crate::grpc::Status> }
        }
    }
    pub mod grpc {
        pub use crate::client_api::grpc::*;
        norn_alias::ty! { Question = RequestStream }
        norn_alias::function! { has_grpc = has_grpc_content_type(metadata: &impl crate::connections::metadata::Metadata) -> bool }
        pub mod framing {
            pub use crate::client_api::grpc::framing::*;
            norn_alias::ty! { Frames = MessageReader }
        }
        pub mod locks_and_elections {
            pub use crate::compat::callers::{observe, run};
            pub use crate::routes::Recipe;
        }
        pub mod streams {
            pub use crate::client_api::grpc::streams::{
                decode, keep_alive, validate_message, watch,
            };
            pub use crate::compat::callers::{downgrade, promote, range, snapshot, time_to_live};
            #[allow(deprecated)]
            pub use crate::compat::health_watch;
            #[deprecated(note = "renamed to `validate_message`")]
            pub fn checked<M: prost::Message + Default>(
                message: bytes::Bytes,
            ) -> Result<bytes::Bytes, crate::grpc::Status> {
                crate::api::grpc::streams::validate_message::<M>(message)
            }
        }
    }
    pub mod http {
        pub use crate::client_api::http::*;
        pub mod client_api {
            pub use crate::client_api::http::routes::*;
            #[allow(deprecated)]
            pub use crate::compat::server_config::serve_http as serve;
            norn_alias::function! { async look = serve_status_endpoints<B>(core: &std::rc::Rc<crate::members::core::Core>, request: &http::Request<B>) -> http::Response<crate::reply::Body> }
        }
        pub mod debug {
            pub use crate::client_api::http::debug::*;
            #[allow(deprecated)]
            pub use crate::compat::server_config::serve_debug as serve;
        }
        pub mod gateway {
            pub use crate::client_api::http::gateway::*;
            norn_alias::constant! { FOLDER = PATH_PREFIX: &str }
            norn_alias::constant! { JSON_TIMES = JSON_SIZE_FACTOR: usize }
            norn_alias::ty! { Lines = JsonLines }
            norn_alias::ty! { Metadata = GatewayMetadata }
            norn_alias::function! { bound = method_for_path(path: &str) -> Option<(&'static str, &'static str)> }
            norn_alias::function! { metadata = read_metadata(given: &::http::HeaderMap) -> Result<GatewayMetadata, String> }
            norn_alias::function! { extract_metadata = read_metadata(given: &::http::HeaderMap) -> Result<GatewayMetadata, String> }
            norn_alias::function! { serves = is_gateway_path(path: &str) -> bool }
        }
        pub mod paths {
            pub use crate::client_api::http::paths::*;
            norn_alias::function! { asked = query_values(query: &str, name: &str) -> Vec<String> }
            norn_alias::function! { current = without_v3beta(path: &str) -> String }
            norn_alias::function! { elsewhere = redirect_to_canonical(method: &http::Method, uri: &http::Uri, folder: Option<&str>) -> Option<http::Response<crate::reply::Body>> }
            norn_alias::function! { refused = reject_invalid(uri: &http::Uri) -> Option<http::Response<crate::reply::Body>> }
            norn_alias::reexport! { unescaped = crate::api::http::paths::percent_decode }
        }
        pub mod profiles {
            pub use crate::client_api::http::profiles::*;
            norn_alias::constant! { MOMENTS = INSTANT_PROFILES: &[(&str, &str)] }
            norn_alias::ty! { Moment = InstantProfile }
            norn_alias::function! { status_bytes = proc_status_bytes(key: &str) -> u64 }
        }
        pub mod websocket {
            pub use crate::client_api::http::websocket::*;
            norn_alias::ty! { Call = UpgradedCall }
            norn_alias::function! { begin = handshake<B>(request: &http::Request<B>) -> http::Response<crate::reply::Body> }
            norn_alias::function! { is_asked = is_upgrade_request(headers: &::http::HeaderMap) -> bool }
        }
    }
    pub mod http2 {
        pub use crate::client_api::http2::*;
        #[allow(deprecated)]
        pub use crate::compat::server_config::serve_http2 as serve;
        norn_alias::ty! { Manners = Http2Limits }
        norn_alias::function! { async requests = serve_requests(stream: (crate::tls::MaybeTlsStream, Vec<u8>), limits: Http2Limits, stop: tokio::sync::watch::Receiver<bool>, threads: Option<&std::rc::Rc<crate::connections::threads::IoThreadPool>>, accept: crate::connections::threads::RequestHandler) }
    }
    pub mod listen {
        #[allow(deprecated)]
        pub use crate::compat::server_config::accept;
        pub use crate::listener::*;
        norn_alias::ty! { Entrance = ListenerContext }
        norn_alias::reexport! { seats = crate::api::listen::limiter }
        pub mod limiter {
            pub use crate::admission::connection_limiter::*;
            norn_alias::constant! { DOORWAY_MAX = ACCEPT_BATCH_MAX: usize }
            norn_alias::ty! { Pace = RateLimiter }
            norn_alias::ty! { Seat = Permit }
            norn_alias::ty! { Seats = ConnectionLimiter }
        }
    }
}

pub mod members {
    pub mod core {
        pub use crate::event_loop::*;
        norn_alias::ty! { Answer = UnaryResponder }
        pub mod pending_calls {
            pub use crate::event_loop::pending_calls::*;
            norn_alias::constant! { GRACE = DEADLINE_GRACE: std::time::Duration }
            norn_alias::function! { given_up_at = client_deadline(now: std::time::Duration, timeout: std::time::Duration) -> norn_node::Time }
        }
    }
    pub mod peer {
        pub use crate::peers::*;
        norn_alias::reexport! { Local = crate::peers::LocalMember }
        pub mod codec {
            pub use crate::peers::codec::*;
            norn_alias::reexport! { BadHead = crate::peers::codec::SnapshotHeaderError }
            norn_alias::reexport! { BadStream = crate::peers::codec::StreamDecodeError }
            norn_alias::ty! { Pieces = ChunkedBuffer }
            norn_alias::ty! { SnapshotHead = SnapshotHeaderDecoder }
        }
        pub mod transport {
            pub use crate::peers::transport::*;
            norn_alias::reexport! { Local = crate::peers::transport::LocalMember }
        }
    }
}

pub mod machine {
    pub mod disk {
        pub use crate::platform::disk::*;
        pub mod cpu_yield {
            pub use crate::platform::disk::cpu_yield::*;
            norn_alias::function! { begin = enable() }
        }
        pub mod received_snapshot {
            pub use crate::platform::disk::received_snapshot::*;
            norn_alias::ty! { Received = SnapshotReceiver }
        }
    }
    pub mod open_files {
        pub use crate::platform::open_files::*;
        norn_alias::ty! { Shares = FdBudget }
        norn_alias::function! { claim = raise_limit() -> usize }
    }
    pub mod runtime {
        pub use crate::platform::runtime::*;
        pub mod profile_file {
            pub use crate::platform::runtime::profile_file::*;
            norn_alias::reexport! { Kind = crate::platform::runtime::profile_file::SampleType }
        }
        pub mod write_buffer {
            pub use crate::platform::runtime::write_buffer::*;
            norn_alias::ty! { Flush<S> = Flusher }
            norn_alias::reexport! { Pipe = crate::platform::runtime::write_buffer::CorkableStream }
        }
    }
}
