//! Names that moved items had in earlier versions, for programs that were written for them.

pub(crate) mod server_config;

pub use norn_go::urls as url;

pub use crate::api::auth::{self, passwords};
pub use crate::api::grpc::{framing as frames, locks_and_elections as recipes, streams};
pub use crate::api::http::{
    self, client_api as http_api, debug as debug_http, gateway, paths as go_paths,
    peer_api as peer_http, profiles, websocket,
};
pub use crate::config::{default_host, file as config_file, flags};
pub use crate::connections::{
    client_runtime, compression, grpc_methods, http2_stream, tls, traffic,
};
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

pub mod grpc {
    #[deprecated(note = "renamed to `UnaryResponder`")]
    pub type Answer = crate::core::UnaryResponder;
    pub use crate::api::grpc::*;
    pub use crate::connections::compression;
    pub use crate::connections::grpc_methods::{Labels, route_labels};
    pub use crate::connections::reply::Status;
    pub use crate::members::core::UnaryResponder;
}
pub mod http2 {
    #[deprecated(note = "renamed to `RequestBody`")]
    pub type Inbound = crate::connections::http2_stream::RequestBody;
    #[deprecated(note = "renamed to `cancelled`")]
    pub async fn withdrawn(respond: &mut crate::connections::http2_stream::Responder) {
        crate::connections::http2_stream::cancelled(respond).await;
    }
    pub use crate::api::http2::*;
    pub use crate::connections::http2_stream::{RequestBody, cancelled, send};
}
pub mod listen {
    pub use crate::api::listen::*;
    #[deprecated(note = "renamed to `ListenerKind`")]
    pub use crate::connections::traffic::ListenerKind as Serves;
    pub use crate::connections::traffic::ListenerKind;
}
pub mod peer {
    #[deprecated(note = "renamed to `LinkFaults`")]
    pub type Links = crate::connections::links::LinkFaults;
    pub use crate::connections::dialer::{self, Dialer};
    pub use crate::connections::links::{self, LinkFaults};
    pub use crate::members::peer::*;
}
pub mod reply {
    #[deprecated(note = "renamed to `UnaryResponder`")]
    pub type Answer = crate::core::UnaryResponder;
    #[deprecated(note = "renamed to `send_status`")]
    pub fn refuse(
        respond: crate::connections::http2_stream::Responder,
        status: &crate::grpc::Status,
    ) {
        crate::connections::http2_stream::send_status(respond, status);
    }
    #[deprecated(note = "renamed to `refuse_stream_after_goaway`")]
    pub fn send_elsewhere(respond: crate::connections::http2_stream::Responder) {
        crate::connections::http2_stream::refuse_stream_after_goaway(respond);
    }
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
    #[deprecated(note = "renamed to `DEADLINE_GRACE`")]
    pub const GRACE: std::time::Duration = crate::connections::grpc_timeout::DEADLINE_GRACE;
    #[deprecated(note = "renamed to `client_deadline`")]
    pub fn given_up_at(now: std::time::Duration, timeout: std::time::Duration) -> norn_node::Time {
        crate::members::core::pending_calls::client_deadline(now, timeout)
    }
    pub use crate::members::core::pending_calls::{
        DEADLINE_GRACE, PendingCalls as Calls, Waiter as Caller, client_deadline,
    };
}
pub mod client {
    use bytes::Bytes;
    use http::header::{AUTHORIZATION, CONTENT_TYPE};
    use http::request::Builder;

    pub use crate::connections::dialer::*;
    pub use crate::connections::reply::{JSON, PLAIN, page};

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
    #[deprecated(note = "renamed to `Flusher`")]
    pub type Flush<S> = crate::machine::runtime::write_buffer::Flusher<S>;
    #[deprecated(note = "renamed to `CorkableStream`")]
    pub use crate::machine::runtime::write_buffer::CorkableStream as Pipe;
    pub use crate::machine::runtime::write_buffer::{
        CorkableStream, Flusher, WriteBuffer as Collected,
    };
}
pub mod descriptors {
    #[deprecated(note = "renamed to `Permit`")]
    pub type Seat = crate::api::listen::limiter::Permit;
    #[deprecated(note = "renamed to `ConnectionLimiter`")]
    pub type Seats = crate::api::listen::limiter::ConnectionLimiter;
    #[deprecated(note = "renamed to `raise_limit`")]
    pub fn claim() -> usize {
        crate::machine::open_files::raise_limit()
    }
    pub use crate::api::listen::limiter::{ConnectionLimiter, Permit};
    pub use crate::machine::open_files::raise_limit;
}
pub mod go_text {
    pub use norn_go::{quote as quoted, quote_byte as quoted_byte};

    pub use crate::formats::json::tokens::position;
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
    #[deprecated(note = "long responses are no longer produced on the node thread")]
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

#[deprecated(note = "renamed to `client_runtime`")]
pub use crate::client_runtime as client_world;
#[deprecated(note = "renamed to `jwt`")]
pub use crate::jwt as signed_tokens;

pub(crate) mod in_api_auth {
    #[deprecated(note = "renamed to `ExpiringToken`")]
    pub type Expiring = crate::api::auth::ExpiringToken;
    #[deprecated(note = "renamed to `stream_credentials`")]
    pub fn lasting_credentials(
        core: &crate::members::core::Core,
        headers: &impl crate::connections::metadata::Metadata,
        extensions: &http::Extensions,
    ) -> norn_node::Credentials {
        crate::api::auth::stream_credentials(core, headers, extensions)
    }
}

pub(crate) mod in_api_auth_passwords {
    #[deprecated(note = "renamed to `change_password`")]
    pub async fn change(
        caller: &crate::auth::Caller,
        message: bytes::Bytes,
    ) -> Result<bytes::Bytes, crate::grpc::Status> {
        crate::api::auth::passwords::change_password(caller, message).await
    }
}

pub(crate) mod in_api_grpc {
    #[deprecated(note = "renamed to `RequestStream`")]
    pub type Question = crate::api::grpc::RequestStream;
    #[deprecated(note = "renamed to `has_grpc_content_type`")]
    pub fn has_grpc(metadata: &impl crate::connections::metadata::Metadata) -> bool {
        crate::api::grpc::has_grpc_content_type(metadata)
    }
}

pub(crate) mod in_api_grpc_framing {
    #[deprecated(note = "renamed to `MessageReader`")]
    pub type Frames = crate::api::grpc::framing::MessageReader;
}

pub(crate) mod in_api_grpc_streams {
    #[deprecated(note = "renamed to `validate_message`")]
    pub fn checked<M: prost::Message + Default>(
        message: bytes::Bytes,
    ) -> Result<bytes::Bytes, crate::grpc::Status> {
        crate::api::grpc::streams::validate_message::<M>(message)
    }
}

pub(crate) mod in_api_http_client_api {
    #[allow(deprecated)]
    pub use super::server_config::serve_http as serve;
    #[deprecated(note = "renamed to `serve_status_endpoints`")]
    pub async fn look<B>(
        core: &std::rc::Rc<crate::members::core::Core>,
        request: &http::Request<B>,
    ) -> http::Response<crate::reply::Body> {
        crate::api::http::client_api::serve_status_endpoints(core, request).await
    }
}

pub(crate) mod in_api_http_gateway {
    #[deprecated(note = "renamed to `PATH_PREFIX`")]
    pub const FOLDER: &str = crate::api::http::gateway::PATH_PREFIX;
    #[deprecated(note = "renamed to `JSON_SIZE_FACTOR`")]
    pub const JSON_TIMES: usize = crate::api::http::gateway::JSON_SIZE_FACTOR;
    #[deprecated(note = "renamed to `JsonLines`")]
    pub type Lines = crate::api::http::gateway::JsonLines;
    #[deprecated(note = "renamed to `GatewayMetadata`")]
    pub type Metadata = crate::api::http::gateway::GatewayMetadata;
    #[deprecated(note = "renamed to `method_for_path`")]
    pub fn bound(path: &str) -> Option<(&'static str, &'static str)> {
        crate::api::http::gateway::method_for_path(path)
    }
    #[deprecated(note = "renamed to `extract_metadata`")]
    pub fn metadata(
        given: &::http::HeaderMap,
    ) -> Result<crate::api::http::gateway::GatewayMetadata, String> {
        crate::api::http::gateway::extract_metadata(given)
    }
    #[deprecated(note = "renamed to `is_gateway_path`")]
    pub fn serves(path: &str) -> bool {
        crate::api::http::gateway::is_gateway_path(path)
    }
}

pub(crate) mod in_api_http_paths {
    #[deprecated(note = "renamed to `query_values`")]
    pub fn asked(query: &str, name: &str) -> Vec<String> {
        crate::api::http::paths::query_values(query, name)
    }
    #[deprecated(note = "renamed to `without_v3beta`")]
    pub fn current(path: &str) -> String {
        crate::api::http::paths::without_v3beta(path)
    }
    #[deprecated(note = "renamed to `redirect_to_canonical`")]
    pub fn elsewhere(
        method: &http::Method,
        uri: &http::Uri,
        folder: Option<&str>,
    ) -> Option<http::Response<crate::reply::Body>> {
        crate::api::http::paths::redirect_to_canonical(method, uri, folder)
    }
    #[deprecated(note = "renamed to `reject_invalid`")]
    pub fn refused(uri: &http::Uri) -> Option<http::Response<crate::reply::Body>> {
        crate::api::http::paths::reject_invalid(uri)
    }
    #[deprecated(note = "renamed to `percent_decode`")]
    pub use crate::api::http::paths::percent_decode as unescaped;
}

pub(crate) mod in_api_http_profiles {
    #[deprecated(note = "renamed to `INSTANT_PROFILES`")]
    pub const MOMENTS: &[(&str, &str)] = crate::api::http::profiles::INSTANT_PROFILES;
    #[deprecated(note = "renamed to `InstantProfile`")]
    pub type Moment = crate::api::http::profiles::InstantProfile;
    #[deprecated(note = "renamed to `proc_status_bytes`")]
    pub fn status_bytes(key: &str) -> u64 {
        crate::api::http::profiles::proc_status_bytes(key)
    }
}

pub(crate) mod in_api_http_websocket {
    #[deprecated(note = "renamed to `UpgradedCall`")]
    pub type Call = crate::api::http::websocket::UpgradedCall;
    #[deprecated(note = "renamed to `handshake`")]
    pub fn begin<B>(request: &http::Request<B>) -> http::Response<crate::reply::Body> {
        crate::api::http::websocket::handshake(request)
    }
    #[deprecated(note = "renamed to `is_upgrade_request`")]
    pub fn is_asked(headers: &::http::HeaderMap) -> bool {
        crate::api::http::websocket::is_upgrade_request(headers)
    }
}

pub(crate) mod in_api_http2 {
    #[allow(deprecated)]
    pub use super::server_config::serve_http2 as serve;
    #[deprecated(note = "renamed to `Http2Limits`")]
    pub type Manners = crate::api::http2::Http2Limits;
    #[deprecated(note = "renamed to `serve_requests`")]
    pub async fn requests(
        stream: (crate::tls::MaybeTlsStream, Vec<u8>),
        limits: crate::api::http2::Http2Limits,
        stop: tokio::sync::watch::Receiver<bool>,
        threads: Option<&std::rc::Rc<crate::connections::threads::IoThreadPool>>,
        accept: crate::connections::threads::RequestHandler,
    ) {
        crate::api::http2::serve_requests(stream, limits, stop, threads, accept).await;
    }
}

pub(crate) mod in_api_listen {
    #[allow(deprecated)]
    pub use super::server_config::accept;
    #[deprecated(note = "renamed to `ListenerContext`")]
    pub type Entrance = crate::api::listen::ListenerContext;
    #[deprecated(note = "renamed to `limiter`")]
    pub use crate::api::listen::limiter as seats;
}

pub(crate) mod in_api_listen_limiter {
    #[deprecated(note = "renamed to `ACCEPT_BATCH_MAX`")]
    pub const DOORWAY_MAX: usize = crate::api::listen::limiter::ACCEPT_BATCH_MAX;
    #[deprecated(note = "renamed to `RateLimiter`")]
    pub type Pace = crate::api::listen::limiter::RateLimiter;
    #[deprecated(note = "renamed to `Permit`")]
    pub type Seat = crate::api::listen::limiter::Permit;
    #[deprecated(note = "renamed to `ConnectionLimiter`")]
    pub type Seats = crate::api::listen::limiter::ConnectionLimiter;
}

pub(crate) mod in_config_file {
    #[deprecated(note = "renamed to `ConfigFileError`")]
    pub use crate::config::file::ConfigFileError as Problem;
    #[deprecated(note = "renamed to `go_io_error`")]
    pub fn in_go(error: &std::io::Error) -> String {
        crate::config::file::go_io_error(error)
    }
}

pub(crate) mod in_config_flag_defaults {
    #[deprecated(note = "renamed to `FlagKind`")]
    pub use crate::config::flag_defaults::FlagKind as Kind;
}

pub(crate) mod in_config_flags {
    #[deprecated(note = "renamed to `FlagKind`")]
    pub use crate::config::flags::FlagKind as Kind;
    #[deprecated(note = "renamed to `FlagsError`")]
    pub use crate::config::flags::FlagsError as Refusal;
    #[deprecated(note = "renamed to `FlagValues`")]
    pub type Values = crate::config::flags::FlagValues;
}

pub(crate) mod in_config_removed_flags {
    #[deprecated(note = "renamed to `removed_flag_advice`")]
    pub fn removed(name: &str) -> Option<String> {
        crate::config::removed_flags::removed_flag_advice(name)
    }
}

pub(crate) mod in_config_start_line {
    #[allow(deprecated)]
    pub use super::server_config::fields;
    #[deprecated(note = "renamed to `FieldValue`")]
    pub use crate::config::start_line::FieldValue as Shown;
}

pub(crate) mod in_config_tracing_flags {
    #[deprecated(note = "renamed to `TracingConfig`")]
    pub type Tracing = crate::config::tracing_flags::TracingConfig;
}

pub(crate) mod in_connections {
    #[deprecated(note = "renamed to `client_runtime`")]
    pub use crate::connections::client_runtime as client_world;
    #[deprecated(note = "renamed to `messages`")]
    pub use crate::connections::messages as letters;
}

pub(crate) mod in_connections_client_runtime {
    #[deprecated(note = "renamed to `LocalClientRuntime`")]
    pub type ClientWorld = crate::connections::client_runtime::LocalClientRuntime;
}

pub(crate) mod in_connections_compression {
    #[deprecated(note = "renamed to `FromHeaders`")]
    pub use crate::connections::compression::FromHeaders as Named;
}

pub(crate) mod in_connections_dialer {
    #[deprecated(note = "renamed to `DialError`")]
    pub use crate::connections::dialer::DialError as Failure;
}

pub(crate) mod in_connections_grpc_methods {
    #[deprecated(note = "renamed to `RouteEntry`")]
    pub use crate::connections::grpc_methods::RouteEntry as Entry;
}

pub(crate) mod in_connections_grpc_timeout {
    #[deprecated(note = "renamed to `DEADLINE_GRACE`")]
    pub const GRACE: std::time::Duration = crate::connections::grpc_timeout::DEADLINE_GRACE;
}

pub(crate) mod in_connections_http2_driver {
    #[deprecated(note = "renamed to `ConnectionOwner`")]
    pub use crate::connections::http2_driver::ConnectionOwner as Keeper;
    #[deprecated(note = "renamed to `DriveOutcome`")]
    pub use crate::connections::http2_driver::DriveOutcome as Outcome;
}

pub(crate) mod in_connections_http2_link {
    #[deprecated(note = "renamed to `IN_FLIGHT_BYTES_MAX`")]
    pub const AHEAD_BYTES_MAX: usize = crate::connections::http2_link::IN_FLIGHT_BYTES_MAX;
    #[deprecated(note = "renamed to `ConnectionHandle`")]
    pub type Link = crate::connections::http2_link::ConnectionHandle;
    #[deprecated(note = "renamed to `send_unary`")]
    pub fn answer(
        connection: &mut norn_grpc::connection::Connection,
        stream: u32,
        message: bytes::Bytes,
    ) {
        crate::connections::http2_link::send_unary(connection, stream, message);
    }
    #[deprecated(note = "renamed to `execute_command`")]
    pub fn apply(
        connection: &mut norn_grpc::connection::Connection,
        command: crate::connections::messages::ConnectionCommand,
        now: norn_grpc::Time,
    ) {
        crate::connections::http2_link::execute_command(connection, command, now);
    }
}

pub(crate) mod in_connections_http2_stream {
    #[deprecated(note = "renamed to `RequestBody`")]
    pub type Inbound = crate::connections::http2_stream::RequestBody;
    #[deprecated(note = "renamed to `Responder`")]
    pub type Respond = crate::connections::http2_stream::Responder;
    #[deprecated(note = "renamed to `RequestCancelled`")]
    pub use crate::connections::http2_stream::RequestCancelled as Withdrawn;
    #[deprecated(note = "renamed to `header_fields`")]
    pub fn fields(headers: &::http::HeaderMap) -> Vec<norn_grpc::connection::Field<'_>> {
        crate::connections::http2_stream::header_fields(headers)
    }
    #[deprecated(note = "renamed to `status_headers`")]
    pub fn refusal(status: &crate::grpc::Status) -> http::HeaderMap {
        crate::connections::http2_stream::status_headers(status)
    }
    #[deprecated(note = "renamed to `send_status`")]
    pub fn refuse(
        respond: crate::connections::http2_stream::Responder,
        status: &crate::grpc::Status,
    ) {
        crate::connections::http2_stream::send_status(respond, status);
    }
    #[deprecated(note = "renamed to `refuse_stream_after_goaway`")]
    pub fn send_elsewhere(respond: crate::connections::http2_stream::Responder) {
        crate::connections::http2_stream::refuse_stream_after_goaway(respond);
    }
    #[deprecated(note = "renamed to `cancelled`")]
    pub async fn withdrawn(respond: &mut crate::connections::http2_stream::Responder) {
        crate::connections::http2_stream::cancelled(respond).await;
    }
}

pub(crate) mod in_connections_links {
    #[deprecated(note = "renamed to `LinkFaults`")]
    pub type Links = crate::connections::links::LinkFaults;
}

pub(crate) mod in_connections_mailbox {
    #[deprecated(note = "renamed to `BatchSender`")]
    pub type Post<T> = crate::connections::mailbox::BatchSender<T>;
}

pub(crate) mod in_connections_messages {
    #[deprecated(note = "renamed to `NO_CONNECTION`")]
    pub const ALL: crate::connections::messages::ConnectionId =
        crate::connections::messages::NO_CONNECTION;
    #[deprecated(note = "renamed to `ServedRead`")]
    pub type Answered = crate::connections::messages::ServedRead;
    #[deprecated(note = "renamed to `BarrierResult`")]
    pub use crate::connections::messages::BarrierResult as MayRead;
    #[deprecated(note = "renamed to `ConnectionId`")]
    pub use crate::connections::messages::ConnectionId as Id;
    #[deprecated(note = "renamed to `MigratingConnection`")]
    pub type Moved = crate::connections::messages::MigratingConnection;
    #[deprecated(note = "renamed to `ConnectionCommand`")]
    pub use crate::connections::messages::ConnectionCommand as Order;
    #[deprecated(note = "renamed to `ConnectionEvent`")]
    pub use crate::connections::messages::ConnectionEvent as News;
}

pub(crate) mod in_connections_reply {
    #[deprecated(note = "renamed to `BodyPart`")]
    pub use crate::connections::reply::BodyPart as Part;
    #[deprecated(note = "renamed to `grpc_response`")]
    pub fn response<B>(body: B) -> http::Response<B> {
        crate::connections::reply::grpc_response(body)
    }
}

pub(crate) mod in_connections_threads {
    #[deprecated(note = "renamed to `ReadService`")]
    pub use crate::connections::threads::ReadService as Readable;
    #[deprecated(note = "renamed to `RequestHandler`")]
    pub use crate::connections::threads::RequestHandler as Accept;
    #[deprecated(note = "renamed to `IoThreadPool`")]
    pub type Threads = crate::connections::threads::IoThreadPool;
    #[deprecated(note = "renamed to `io_thread`")]
    pub use crate::connections::threads::io_thread as host;
}

pub(crate) mod in_connections_threads_io_thread {
    #[deprecated(note = "renamed to `run_io_thread`")]
    pub async fn host(
        commands: std::sync::Arc<
            crate::connections::mailbox::Mailbox<(
                crate::connections::messages::ConnectionId,
                crate::connections::messages::ConnectionCommand,
            )>,
        >,
        events: std::sync::Arc<
            crate::connections::mailbox::Mailbox<(
                crate::connections::messages::ConnectionId,
                crate::connections::messages::ConnectionEvent,
            )>,
        >,
        node: Option<std::sync::Arc<crate::connections::threads::shared_node::SharedNode>>,
    ) {
        crate::connections::threads::io_thread::run_io_thread(commands, events, node).await;
    }
}

pub(crate) mod in_connections_tls {
    #[deprecated(note = "renamed to `PeerTlsConnector`")]
    pub type Dialling = crate::connections::tls::PeerTlsConnector;
    #[deprecated(note = "renamed to `TlsPeerIdentity`")]
    pub type Secured = crate::connections::tls::TlsPeerIdentity;
    #[deprecated(note = "renamed to `MaybeTlsStream`")]
    pub use crate::connections::tls::MaybeTlsStream as Wire;
    #[deprecated(note = "renamed to `is_tls_url`")]
    pub fn is_meant(url: &str) -> bool {
        crate::connections::tls::is_tls_url(url)
    }
    #[deprecated(note = "renamed to `with_self_signed_certificate`")]
    pub fn with_own_certificate(
        options: &crate::tls::Options,
        dir: &std::path::Path,
        urls: &[String],
        log: &crate::log::Log,
    ) -> Result<crate::tls::Options, String> {
        crate::connections::tls::with_self_signed_certificate(options, dir, urls, log)
    }
}

pub(crate) mod in_connections_traffic {
    #[deprecated(note = "renamed to `ListenerKind`")]
    pub use crate::connections::traffic::ListenerKind as Serves;
}

pub(crate) mod in_formats {
    #[deprecated(note = "renamed to `jwt`")]
    pub use crate::formats::jwt as signed_tokens;
}

pub(crate) mod in_formats_json {
    #[deprecated(note = "renamed to `MethodTypes`")]
    pub type Shapes = crate::formats::json::MethodTypes;
}

pub(crate) mod in_formats_json_message {
    #[deprecated(note = "renamed to `parse_message`")]
    pub fn message(
        descriptor: &prost_reflect::MessageDescriptor,
        json: &crate::formats::json::values::Json,
    ) -> Result<prost_reflect::DynamicMessage, String> {
        crate::formats::json::message::parse_message(descriptor, json)
    }
}

pub(crate) mod in_formats_json_tokens {
    #[deprecated(note = "renamed to `Tokenizer`")]
    pub type Tokens<'a> = crate::formats::json::tokens::Tokenizer<'a>;
    #[deprecated(note = "renamed to `is_literal_byte`")]
    pub fn is_word(byte: u8) -> bool {
        crate::formats::json::tokens::is_literal_byte(byte)
    }
}

pub(crate) mod in_formats_json_values {
    #[deprecated(note = "renamed to `JsonSplitter`")]
    pub type Values = crate::formats::json::values::JsonSplitter;
}

pub(crate) mod in_formats_jwt {
    #[deprecated(note = "renamed to `JwtProvider`")]
    pub type SignedTokens = crate::formats::jwt::JwtProvider;
}

pub(crate) mod in_formats_prometheus {
    #[deprecated(note = "renamed to `MetricsPage`")]
    pub type Page = crate::formats::prometheus::MetricsPage;
}

pub(crate) mod in_machine_disk_cpu_yield {
    #[deprecated(note = "renamed to `enable`")]
    pub fn begin() {
        crate::machine::disk::cpu_yield::enable();
    }
}

pub(crate) mod in_machine_disk_received_snapshot {
    #[deprecated(note = "renamed to `SnapshotReceiver`")]
    pub type Received = crate::machine::disk::received_snapshot::SnapshotReceiver;
}

pub(crate) mod in_machine_open_files {
    #[deprecated(note = "renamed to `FdBudget`")]
    pub type Shares = crate::machine::open_files::FdBudget;
    #[deprecated(note = "renamed to `raise_limit`")]
    pub fn claim() -> usize {
        crate::machine::open_files::raise_limit()
    }
}

pub(crate) mod in_machine_runtime_profile_file {
    #[deprecated(note = "renamed to `SampleType`")]
    pub use crate::machine::runtime::profile_file::SampleType as Kind;
}

pub(crate) mod in_machine_runtime_write_buffer {
    #[deprecated(note = "renamed to `Flusher`")]
    pub type Flush<S> = crate::machine::runtime::write_buffer::Flusher<S>;
    #[deprecated(note = "renamed to `CorkableStream`")]
    pub use crate::machine::runtime::write_buffer::CorkableStream as Pipe;
}

pub(crate) mod in_members_core {
    #[deprecated(note = "renamed to `UnaryResponder`")]
    pub type Answer = crate::members::core::UnaryResponder;
}

pub(crate) mod in_members_core_pending_calls {
    #[deprecated(note = "renamed to `DEADLINE_GRACE`")]
    pub const GRACE: std::time::Duration = crate::members::core::pending_calls::DEADLINE_GRACE;
    #[deprecated(note = "renamed to `client_deadline`")]
    pub fn given_up_at(now: std::time::Duration, timeout: std::time::Duration) -> norn_node::Time {
        crate::members::core::pending_calls::client_deadline(now, timeout)
    }
}

pub(crate) mod in_members_peer {
    #[deprecated(note = "renamed to `LocalMember`")]
    pub use crate::members::peer::LocalMember as Local;
}

pub(crate) mod in_members_peer_codec {
    #[deprecated(note = "renamed to `SnapshotHeaderError`")]
    pub use crate::members::peer::codec::SnapshotHeaderError as BadHead;
    #[deprecated(note = "renamed to `StreamDecodeError`")]
    pub use crate::members::peer::codec::StreamDecodeError as BadStream;
    #[deprecated(note = "renamed to `ChunkedBuffer`")]
    pub type Pieces = crate::members::peer::codec::ChunkedBuffer;
    #[deprecated(note = "renamed to `SnapshotHeaderDecoder`")]
    pub type SnapshotHead = crate::members::peer::codec::SnapshotHeaderDecoder;
}

pub(crate) mod in_members_peer_transport {
    #[deprecated(note = "renamed to `LocalMember`")]
    pub use crate::members::peer::transport::LocalMember as Local;
}

pub(crate) mod in_serve {
    #[allow(deprecated)]
    pub use super::server_config::{run, serve};
    #[deprecated(note = "renamed to `ProcessExit`")]
    pub use crate::serve::ProcessExit as End;
}

pub(crate) mod in_telemetry_metrics {
    #[deprecated(note = "renamed to `RequestInfo`")]
    pub type Asked = crate::telemetry::metrics::RequestInfo;
    #[deprecated(note = "renamed to `MetricsProvider`")]
    pub use crate::telemetry::metrics::MetricsProvider as Measured;
    #[deprecated(note = "renamed to `MetricSources`")]
    pub type Numbers<'a> = crate::telemetry::metrics::MetricSources<'a>;
    #[deprecated(note = "renamed to `StartedCall`")]
    pub type Started = crate::telemetry::metrics::StartedCall;
    #[deprecated(note = "renamed to `render`")]
    pub fn page(provider: &impl crate::telemetry::metrics::MetricsProvider) -> String {
        crate::telemetry::metrics::render(provider)
    }
}

#[doc(hidden)]
impl crate::members::core::Core {
    #[deprecated(note = "renamed to `call_as`")]
    pub async fn call_by(
        &self,
        by: norn_node::Credentials,
        method: norn_node::Method,
        body: bytes::Bytes,
    ) -> Result<bytes::Bytes, norn_node::Error> {
        self.call_as(by, method, body).await
    }
    #[deprecated(note = "renamed to `submit`")]
    pub fn ask(
        &self,
        by: norn_node::Credentials,
        method: norn_node::Method,
        body: bytes::Bytes,
        timeout: Option<std::time::Duration>,
        response: crate::core::UnaryResponder,
    ) {
        self.submit(by, method, body, timeout, response);
    }
    #[deprecated(note = "renamed to `watch_response_consumed`")]
    pub fn watch_taken(&self, stream: norn_node::StreamId) {
        self.watch_response_consumed(stream);
    }
    #[deprecated(note = "renamed to `wait_for_watch_capacity`")]
    pub async fn watch_room(&self, stream: norn_node::StreamId) {
        self.wait_for_watch_capacity(stream).await;
    }
    #[deprecated(note = "renamed to `has_calls_in_flight`")]
    pub fn is_answering(&self) -> bool {
        self.has_calls_in_flight()
    }
    #[deprecated(note = "renamed to `mark_removed`")]
    pub fn removed(&self) {
        self.mark_removed();
    }
    #[deprecated(note = "renamed to `fail_pending_calls`")]
    pub fn give_up_calls(&self) {
        self.fail_pending_calls();
    }
}

#[doc(hidden)]
impl crate::auth::ExpiringToken {
    #[deprecated(note = "renamed to `from_metadata`")]
    pub fn of(
        core: &crate::members::core::Core,
        headers: &impl crate::connections::metadata::Metadata,
    ) -> Option<crate::auth::ExpiringToken> {
        Self::from_metadata(core, headers)
    }
    #[deprecated(note = "renamed to `expired_credentials`")]
    pub fn ended(&self) -> Option<norn_node::Credentials> {
        self.expired_credentials()
    }
}

#[doc(hidden)]
impl crate::grpc::Status {
    #[deprecated(note = "renamed to `from_trailers`")]
    pub fn said_in(trailers: &::http::HeaderMap) -> Option<crate::grpc::Status> {
        Self::from_trailers(trailers)
    }
}

#[doc(hidden)]
impl crate::reply::Body {
    #[deprecated(note = "renamed to `from_stream`")]
    pub fn pulled(
        parts: impl futures_util::Stream<Item = crate::reply::BodyPart> + 'static,
    ) -> crate::reply::Body {
        Self::from_stream(parts)
    }
}

#[doc(hidden)]
impl crate::grpc::RequestStream {
    #[deprecated(note = "renamed to `try_next`")]
    pub fn next_if_there(&mut self) -> Option<Option<Result<bytes::Bytes, crate::grpc::Status>>> {
        self.try_next()
    }
}

#[doc(hidden)]
impl crate::core::UnaryResponder {
    #[deprecated(note = "renamed to `redirect_to_other_member`")]
    pub fn elsewhere(self, metrics: &std::cell::RefCell<crate::metrics::GrpcMetrics>) {
        self.redirect_to_other_member(metrics);
    }
}

#[doc(hidden)]
impl crate::connections::http2_stream::Responder {
    #[deprecated(note = "renamed to `send_unary`")]
    pub fn message(self, message: bytes::Bytes) {
        self.send_unary(message);
    }
}

#[doc(hidden)]
impl crate::api::http::profiles::InstantProfile {
    #[deprecated(note = "renamed to `to_pprof`")]
    pub fn file(&self) -> Vec<u8> {
        self.to_pprof()
    }
    #[deprecated(note = "renamed to `to_text`")]
    pub fn text(&self) -> String {
        self.to_text()
    }
}

#[doc(hidden)]
impl crate::connections::threads::IoThreadPool {
    #[deprecated(note = "renamed to `on_connection_polled`")]
    pub fn drives(
        self: &std::rc::Rc<crate::connections::threads::IoThreadPool>,
        seen: &std::cell::Cell<u64>,
    ) -> bool {
        self.on_connection_polled(seen)
    }
    #[deprecated(note = "renamed to `migrate`")]
    pub async fn serve_elsewhere(
        &self,
        link: &crate::connections::http2_link::ConnectionHandle,
        wire: crate::tls::MaybeTlsStream,
        began: crate::machine::runtime::time::Instant,
        accept: crate::connections::threads::RequestHandler,
    ) -> Option<crate::tls::MaybeTlsStream> {
        self.migrate(link, wire, began, accept).await
    }
}

#[doc(hidden)]
impl crate::api::listen::limiter::ConnectionLimiter {
    #[deprecated(note = "renamed to `acquire`")]
    pub async fn take(
        self: &std::rc::Rc<crate::api::listen::limiter::ConnectionLimiter>,
    ) -> crate::api::listen::limiter::Permit {
        self.acquire().await
    }
}

#[doc(hidden)]
impl crate::api::listen::limiter::Permit {
    #[deprecated(note = "renamed to `wait_for_batch_slot`")]
    pub async fn pass(&self) {
        self.wait_for_batch_slot().await;
    }
    #[deprecated(note = "renamed to `throttle_tls_close`")]
    pub async fn leave(&self) {
        self.throttle_tls_close().await;
    }
}

#[doc(hidden)]
impl crate::api::listen::limiter::RateLimiter {
    #[deprecated(note = "renamed to `throttle`")]
    pub async fn keep(&self) {
        self.throttle().await;
    }
}

#[doc(hidden)]
impl crate::runtime::net::Listener {
    #[deprecated(note = "renamed to `bind_with_reuse`")]
    pub async fn bind_sharing(
        address: &str,
        reuse_port: bool,
    ) -> std::io::Result<crate::runtime::net::Listener> {
        Self::bind_with_reuse(address, reuse_port).await
    }
}

#[doc(hidden)]
impl crate::api::listen::ListenerContext {
    #[deprecated(note = "renamed to `open_with_reuse`")]
    pub async fn open_sharing(
        url: &str,
        serves: crate::connections::traffic::ListenerKind,
        options: &crate::tls::Options,
        reuse_port: bool,
    ) -> Result<crate::api::listen::ListenerContext, String> {
        Self::open_with_reuse(url, serves, options, reuse_port).await
    }
}

#[doc(hidden)]
impl crate::tls::Options {
    #[deprecated(note = "renamed to `from_client_flags`")]
    pub fn of_clients(
        values: &crate::config::flags::FlagValues,
    ) -> Result<crate::tls::Options, String> {
        Self::from_client_flags(values)
    }
    #[deprecated(note = "renamed to `from_peer_flags`")]
    pub fn of_members(
        values: &crate::config::flags::FlagValues,
    ) -> Result<crate::tls::Options, String> {
        Self::from_peer_flags(values)
    }
}

#[doc(hidden)]
impl crate::connections::dialer::Dialer {
    #[deprecated(note = "renamed to `with_links`")]
    pub fn over(
        self,
        links: std::sync::Arc<crate::connections::links::LinkFaults>,
    ) -> crate::connections::dialer::Dialer {
        self.with_links(links)
    }
    #[deprecated(note = "renamed to `with_local_address`")]
    pub fn from_address(
        self,
        local: Option<std::net::IpAddr>,
    ) -> crate::connections::dialer::Dialer {
        self.with_local_address(local)
    }
}

#[doc(hidden)]
impl crate::members::core::pending_calls::PendingCalls {
    #[deprecated(note = "renamed to `is_live`")]
    pub fn is_wanted(&self, token: norn_node::CallId) -> bool {
        self.is_live(token)
    }
    #[deprecated(note = "renamed to `pop_overdue`")]
    pub fn overdue(&mut self, now: norn_node::Time) -> Option<norn_node::CallId> {
        self.pop_overdue(now)
    }
}

#[doc(hidden)]
impl<S: crate::machine::runtime::write_buffer::CorkableStream>
    crate::machine::runtime::write_buffer::Flusher<S>
{
    #[deprecated(note = "renamed to `run_with_flush`")]
    pub async fn behind<F: Future>(&self, connection: F) -> F::Output {
        self.run_with_flush(connection).await
    }
}

#[doc(hidden)]
impl crate::config::flags::FlagValues {
    #[deprecated(note = "renamed to `for_file`")]
    pub fn of_file() -> crate::config::flags::FlagValues {
        Self::for_file()
    }
    #[deprecated(note = "renamed to `set`")]
    pub fn say(&mut self, flag: &'static crate::config::flag_defaults::Flag, value: String) {
        self.set(flag, value);
    }
}

#[doc(hidden)]
impl crate::config::tracing_flags::TracingConfig {
    #[deprecated(note = "renamed to `apply_env`")]
    pub fn take_variables(&mut self, variables: Vec<(String, String)>) -> Vec<String> {
        self.apply_env(variables)
    }
}

#[doc(hidden)]
impl crate::formats::jwt::JwtProvider {
    #[deprecated(note = "renamed to `claims_and_expiry`")]
    pub fn claims_and_end(
        &self,
        token: &str,
        now: std::time::Duration,
    ) -> Option<(crate::formats::jwt::Claims, std::time::Duration)> {
        self.claims_and_expiry(token, now)
    }
}

#[doc(hidden)]
impl crate::connections::http2_link::ConnectionHandle {
    #[deprecated(note = "renamed to `detach`")]
    pub fn depart(
        &self,
        id: crate::connections::messages::ConnectionId,
        sender: std::rc::Rc<
            crate::connections::mailbox::BatchSender<(
                crate::connections::messages::ConnectionId,
                crate::connections::messages::ConnectionCommand,
            )>,
        >,
    ) -> Option<norn_grpc::connection::Connection> {
        self.detach(id, sender)
    }
    #[deprecated(note = "renamed to `recall`")]
    pub fn call_back(&self) {
        self.recall();
    }
    #[deprecated(note = "renamed to `reattach`")]
    pub fn arrive(&self, connection: norn_grpc::connection::Connection, now: norn_grpc::Time) {
        self.reattach(connection, now);
    }
    #[deprecated(note = "renamed to `handle_event`")]
    pub fn hear(&self, event: crate::connections::messages::ConnectionEvent) {
        self.handle_event(event);
    }
    #[deprecated(note = "renamed to `poll_capacity`")]
    pub fn poll_room(
        &self,
        stream: u32,
        task: &std::task::Waker,
    ) -> std::task::Poll<Result<(), ()>> {
        self.poll_capacity(stream, task)
    }
    #[deprecated(note = "renamed to `poll_closed`")]
    pub fn poll_over(&self, stream: u32, task: &std::task::Waker) -> std::task::Poll<()> {
        self.poll_closed(stream, task)
    }
    #[deprecated(note = "renamed to `send_unary`")]
    pub fn message(&self, stream: u32, message: bytes::Bytes) {
        self.send_unary(stream, message);
    }
    #[deprecated(note = "renamed to `cancel_if_unfinished`")]
    pub fn give_up(&self, stream: u32) {
        self.cancel_if_unfinished(stream);
    }
    #[deprecated(note = "renamed to `graceful_shutdown`")]
    pub fn leave(&self, now: norn_grpc::Time) {
        self.graceful_shutdown(now);
    }
}

#[doc(hidden)]
impl<T> crate::connections::mailbox::BatchSender<T> {
    #[deprecated(note = "renamed to `delivery_count`")]
    pub fn carried(&self) -> u64 {
        self.delivery_count()
    }
    #[deprecated(note = "renamed to `run`")]
    pub async fn carry(&self) {
        self.run().await;
    }
}

#[doc(hidden)]
impl crate::connections::messages::ConnectionCommand {
    #[deprecated(note = "renamed to `ended_stream`")]
    pub fn ends(&self) -> Option<u32> {
        self.ended_stream()
    }
}

#[doc(hidden)]
impl<T> crate::connections::mailbox::Mailbox<T> {
    #[deprecated(note = "renamed to `recv_batch`")]
    pub async fn take(&self, batch: &mut Vec<T>) -> bool {
        self.recv_batch(batch).await
    }
}

#[doc(hidden)]
impl crate::connections::threads::shared_node::SharedNode {
    #[deprecated(note = "renamed to `read`")]
    pub fn look<T>(
        &self,
        read: impl FnOnce(&norn_node::Node<crate::machine::runtime::disk::Reader>) -> T,
    ) -> T {
        self.read(read)
    }
    #[deprecated(note = "renamed to `read_between_turns`")]
    pub async fn look_between_turns<T>(
        &self,
        read: impl FnMut(&norn_node::Node<crate::machine::runtime::disk::Reader>) -> T,
    ) -> T {
        self.read_between_turns(read).await
    }
    #[deprecated(note = "renamed to `lock_for_turn`")]
    pub fn take(
        &self,
    ) -> std::sync::RwLockWriteGuard<'_, norn_node::Node<crate::machine::runtime::disk::Reader>>
    {
        self.lock_for_turn()
    }
    #[deprecated(note = "renamed to `notify_turn_end`")]
    pub fn turned(&self) {
        self.notify_turn_end();
    }
    #[deprecated(note = "renamed to `next_turn_end`")]
    pub fn next_end(&self) -> impl Future<Output = ()> + '_ {
        self.next_turn_end()
    }
}

#[doc(hidden)]
impl crate::log::Log {
    #[deprecated(note = "renamed to `is_enabled`")]
    pub fn is_on(&self, level: crate::log::Level) -> bool {
        self.is_enabled(level)
    }
}

#[doc(hidden)]
impl crate::tls::PeerTlsConnector {
    #[deprecated(note = "renamed to `connect`")]
    pub async fn shake(
        &self,
        host: &str,
        stream: crate::runtime::net::Stream,
    ) -> std::io::Result<crate::tls::MaybeTlsStream> {
        self.connect(host, stream).await
    }
}

#[doc(hidden)]
impl<'a> crate::formats::json::tokens::Tokenizer<'a> {
    #[deprecated(note = "renamed to `from_json`")]
    pub fn of(
        json: &'a crate::formats::json::values::Json,
    ) -> crate::formats::json::tokens::Tokenizer<'a> {
        Self::from_json(json)
    }
}

#[doc(hidden)]
impl crate::formats::json::values::JsonSplitter {
    #[deprecated(note = "renamed to `buffered_len`")]
    pub fn held(&self) -> usize {
        self.buffered_len()
    }
}

#[doc(hidden)]
impl crate::formats::json::MethodTypes {
    #[deprecated(note = "renamed to `lookup`")]
    pub fn of(service: &str, method: &str) -> Option<crate::formats::json::MethodTypes> {
        Self::lookup(service, method)
    }
}

#[doc(hidden)]
impl crate::disk::DiskMetrics {
    #[deprecated(note = "renamed to `record_write`")]
    pub fn wrote(&self, took: std::time::Duration, bytes: usize, file: &str) {
        self.record_write(took, bytes, file);
    }
    #[deprecated(note = "renamed to `take_slow_sync`")]
    pub fn slow_sync(&self, longest: std::time::Duration) -> Option<std::time::Duration> {
        self.take_slow_sync(longest)
    }
    #[deprecated(note = "renamed to `record_sync`")]
    pub fn synced(&self, took: std::time::Duration, file: &str) {
        self.record_sync(took, file);
    }
}

#[doc(hidden)]
impl crate::machine::open_files::FdBudget {
    #[deprecated(note = "renamed to `current`")]
    pub fn now() -> crate::machine::open_files::FdBudget {
        Self::current()
    }
    #[deprecated(note = "renamed to `for_clients`")]
    pub fn beside(clients: usize) -> crate::machine::open_files::FdBudget {
        Self::for_clients(clients)
    }
}

#[doc(hidden)]
impl crate::machine::runtime::profile_file::ProfileFile {
    #[deprecated(note = "renamed to `set_timing`")]
    pub fn timed(&mut self, began: std::time::SystemTime, period: i64) {
        self.set_timing(began, period);
    }
}

#[doc(hidden)]
impl crate::runtime::load::ThreadLoad {
    #[deprecated(note = "renamed to `current`")]
    pub fn here() -> std::sync::Arc<crate::runtime::load::ThreadLoad> {
        Self::current()
    }
}

#[doc(hidden)]
impl crate::metrics::GrpcMetrics {
    #[deprecated(note = "renamed to `record_started`")]
    pub fn started(&mut self, route: usize) -> crate::metrics::StartedCall {
        self.record_started(route)
    }
    #[deprecated(note = "renamed to `record_client_version`")]
    pub fn asked(&mut self, is_stream: bool, version: &str) {
        self.record_client_version(is_stream, version);
    }
    #[deprecated(note = "renamed to `record_handled`")]
    pub fn handled(&mut self, call: crate::metrics::StartedCall, code: u8) {
        self.record_handled(call, code);
    }
    #[deprecated(note = "renamed to `record_served_read`")]
    pub fn answered_elsewhere(
        &mut self,
        route: usize,
        call: &crate::connections::messages::ServedRead,
    ) {
        self.record_served_read(route, call);
    }
    #[deprecated(note = "renamed to `record_received`")]
    pub fn received(&mut self, route: usize, bytes: usize) {
        self.record_received(route, bytes);
    }
    #[deprecated(note = "renamed to `record_sent`")]
    pub fn sent(&mut self, route: usize, bytes: usize) {
        self.record_sent(route, bytes);
    }
    #[deprecated(note = "renamed to `call_counts`")]
    pub fn requests(&self) -> impl Iterator<Item = crate::telemetry::metrics::grpc::CallCounts> {
        self.call_counts()
    }
}

#[doc(hidden)]
impl crate::metrics::RequestInfo {
    #[deprecated(note = "renamed to `started_at`")]
    pub fn at(
        at: crate::machine::runtime::time::Instant,
        method: norn_node::Method,
        body: &bytes::Bytes,
    ) -> crate::metrics::RequestInfo {
        Self::started_at(at, method, body)
    }
    #[deprecated(note = "renamed to `with_body`")]
    pub fn keeping(self, body: &bytes::Bytes) -> crate::metrics::RequestInfo {
        self.with_body(body)
    }
    #[deprecated(note = "renamed to `elapsed`")]
    pub fn took(&self) -> std::time::Duration {
        self.elapsed()
    }
}

#[doc(hidden)]
impl crate::metrics::TurnMetrics {
    #[deprecated(note = "renamed to `record_completed`")]
    pub fn answered(
        &self,
        info: crate::metrics::RequestInfo,
        error: Option<&norn_node::Error>,
        disk: &crate::disk::DiskMetrics,
    ) {
        self.record_completed(info, error, disk);
    }
    #[deprecated(note = "renamed to `record_io_thread_reads`")]
    pub fn read_elsewhere(&self, calls: &[crate::connections::messages::ServedRead]) {
        self.record_io_thread_reads(calls);
    }
    #[deprecated(note = "renamed to `io_thread_ranges`")]
    pub fn ranges_elsewhere(&self) -> u64 {
        self.io_thread_ranges()
    }
    #[deprecated(note = "renamed to `record_request`")]
    pub fn requested(&self, kind: &'static str, is_ok: bool, took: std::time::Duration) {
        self.record_request(kind, is_ok, took);
    }
    #[deprecated(note = "renamed to `record_turn`")]
    pub fn turned<R: norn_node::Reader>(
        &self,
        began: crate::machine::runtime::time::Instant,
        node: &norn_node::Node<R>,
    ) -> Option<std::time::Duration> {
        self.record_turn(began, node)
    }
}

#[doc(hidden)]
impl crate::metrics::HealthMetrics {
    #[deprecated(note = "renamed to `record_health`")]
    pub fn answered(&self, is_healthy: bool) {
        self.record_health(is_healthy);
    }
    #[deprecated(note = "renamed to `record_check`")]
    pub fn checked(&self, kind: &'static str, check: &'static str, passed: bool) {
        self.record_check(kind, check, passed);
    }
}

#[doc(hidden)]
impl crate::members::peer::transport::Transport {
    #[deprecated(note = "renamed to `get_with_body`")]
    pub async fn get_with(
        &self,
        url: &str,
        path: &str,
        body: bytes::Bytes,
    ) -> Result<(u16, bytes::Bytes), crate::connections::dialer::DialError> {
        self.get_with_body(url, path, body).await
    }
    #[deprecated(note = "renamed to `post_pooled`")]
    pub async fn post_body(
        &self,
        url: &str,
        path: &str,
        content_type: &str,
        body: bytes::Bytes,
    ) -> Result<(u16, bytes::Bytes), crate::connections::dialer::DialError> {
        self.post_pooled(url, path, content_type, body).await
    }
    #[deprecated(note = "renamed to `post_with_token`")]
    pub async fn post_for(
        &self,
        url: &str,
        path: &str,
        token: Option<&str>,
    ) -> Result<(u16, bytes::Bytes), crate::connections::dialer::DialError> {
        self.post_with_token(url, path, token).await
    }
    #[deprecated(note = "renamed to `has_peer`")]
    pub fn knows(&self, id: u64) -> bool {
        self.has_peer(id)
    }
    #[deprecated(note = "renamed to `add_unknown_peer`")]
    pub fn meet(&self, from: u64, urls: &str) {
        self.add_unknown_peer(from, urls);
    }
    #[deprecated(note = "renamed to `poll_versions`")]
    pub async fn watch_versions(
        self: std::rc::Rc<Self>,
        local: std::rc::Rc<impl crate::members::peer::transport::LocalMember>,
    ) {
        self.poll_versions(local).await;
    }
}

#[doc(hidden)]
impl crate::members::peer::codec::SnapshotHeaderDecoder {
    #[deprecated(note = "renamed to `try_decode`")]
    pub fn take(
        &mut self,
    ) -> Result<
        Option<(norn_raft::Message, bytes::Bytes)>,
        crate::members::peer::codec::SnapshotHeaderError,
    > {
        self.try_decode()
    }
}

#[doc(hidden)]
impl crate::members::peer::codec::ChunkedBuffer {
    #[deprecated(note = "renamed to `into_chunks`")]
    pub fn into_whole(self) -> Vec<bytes::Bytes> {
        self.into_chunks()
    }
}

#[doc(hidden)]
impl crate::metrics::NetworkMetrics {
    #[deprecated(note = "renamed to `record_round_trip`")]
    pub fn answered(&self, peer: u64, took: std::time::Duration) {
        self.record_round_trip(peer, took);
    }
    #[deprecated(note = "renamed to `set_active`")]
    pub fn active(&self, peer: u64, is_active: bool) {
        self.set_active(peer, is_active);
    }
    #[deprecated(note = "renamed to `snapshot_send_started`")]
    pub fn snapshot_begins(&self, to: u64) {
        self.snapshot_send_started(to);
    }
    #[deprecated(note = "renamed to `snapshot_receive_started`")]
    pub fn snapshot_comes(&self, from: u64) {
        self.snapshot_receive_started(from);
    }
}

#[doc(hidden)]
impl crate::members::core::pending_calls::PendingCalls {
    #[deprecated(note = "renamed to `into_waiters`")]
    pub fn into_callers(self) -> impl Iterator<Item = crate::members::core::pending_calls::Waiter> {
        self.into_waiters()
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
