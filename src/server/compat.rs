//! Names that moved items had in earlier versions, for programs that were written for them.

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
    pub use crate::api::grpc::*;
    pub use crate::connections::compression;
    pub use crate::connections::grpc_methods::{Labels, route_labels};
    pub use crate::connections::reply::Status;
    pub use crate::members::core::UnaryResponder;
}
pub mod http2 {
    pub use crate::api::http2::*;
    pub use crate::connections::http2_stream::{RequestBody, cancelled, send};
}
pub mod listen {
    pub use crate::api::listen::*;
    pub use crate::connections::traffic::ListenerKind;
}
pub mod peer {
    pub use crate::connections::dialer::{self, Dialer};
    pub use crate::connections::links::{self, LinkFaults};
    pub use crate::members::peer::*;
}
pub mod reply {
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
    pub use crate::machine::runtime::write_buffer::{
        CorkableStream, Flusher, WriteBuffer as Collected,
    };
}
pub mod descriptors {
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
