//! Deprecated names from earlier releases.

// The deprecation notes name the documented items.
#![allow(missing_docs)]

norn_alias::reexport! { Answer = crate::OpResponse }
use crate::*;

norn_alias::ty! { Answers<R> = ResponseStream }
norn_alias::ty! { Comparing<V> = CompareBuilder }
norn_alias::ty! { Deleted = DeleteResponse }
norn_alias::ty! { Found = RangeResponse }
norn_alias::ty! { Handshakes = ClientTlsConnector }
norn_alias::ty! { KeptLease = LeaseKeepAlive }
norn_alias::ty! { Outcome = TxnResponse }
norn_alias::reexport! { Place = crate::DialTarget }
norn_alias::ty! { Written = PutResponse }
norn_alias::function! { discover_srv_blocking = Endpoints::discover_srv_blocking(suffix: &str, domain: &str) -> Result<Endpoints, String> }
norn_alias::function! { of_domain = Endpoints::discover_srv_blocking(suffix: &str, domain: &str) -> Result<Endpoints, String> }
norn_alias::reexport! { world = crate::runtime }

pub(crate) mod in_method {
    norn_alias::reexport! { Repeat = crate::method::Idempotency }
}

pub(crate) mod in_runtime {
    norn_alias::reexport! { Wire = crate::runtime::AsyncStream }
    norn_alias::reexport! { Boxed = crate::runtime::BoxFuture }
    norn_alias::reexport! { World = crate::runtime::Runtime }
}

#[doc(hidden)]
impl<Q, R> crate::method::Method<Q, R> {
    #[deprecated(note = "renamed to `with_idempotency`")]
    pub const fn repeated(self, repeat: crate::method::Idempotency) -> crate::method::Method<Q, R> {
        self.with_idempotency(repeat)
    }
}

#[doc(hidden)]
impl crate::ClientTlsConnector {
    #[deprecated(note = "renamed to `connect`")]
    pub async fn shake<S>(
        &self,
        host: &str,
        stream: S,
        protocols: &[&str],
    ) -> std::io::Result<tokio_rustls::client::TlsStream<S>>
    where
        S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin,
    {
        self.connect(host, stream, protocols).await
    }
}

mod methods {
    use crate::{Client, LeaseKeepAlive, Options};
    use std::time::Duration;
    norn_alias::method! { crate::Endpoints: async of_domain = discover_srv(domain: &str) -> Result<Self, crate::Error> }
    norn_alias::method! { Client: async sign_in = authenticate(self: &Self) -> Result<(), crate::Error> }
    norn_alias::method! { Client: within = with_timeout(self: &Self, timeout: Duration) -> Self }
    norn_alias::method! { Client: patient = without_timeout(self: &Self) -> Self }
    norn_alias::method! { Client: at = with_endpoints(self: &Self, endpoints: impl Into<crate::Endpoints>) -> Result<Self, crate::Error> }
    norn_alias::method! { Client: move_on = switch_endpoint(self: &Self) }
    norn_alias::method! { Options: limit = timeout(self: Self, timeout: Option<Duration>) -> Self }
    norn_alias::method! { Options: reach = wait_for_ready_timeout(self: Self, timeout: Duration) -> Self }
    norn_alias::method! { Options: begin_with_first = start_with_first_endpoint(self: Self) -> Self }
    norn_alias::method! { Options: world = runtime(self: Self, world: std::sync::Arc<dyn crate::runtime::Runtime>) -> Self }
    norn_alias::method! { crate::Leaders: answer = response(self: &Self) -> &norn_proto::etcdserverpb::RangeResponse }
    norn_alias::method! { crate::Get: at = at_revision(self: Self, revision: i64) -> Self }
    norn_alias::method! { crate::Range: at = at_revision(self: Self, revision: i64) -> Self }
    norn_alias::method! { crate::Put: previous = prev_kv(self: Self) -> Self }
    norn_alias::method! { crate::Delete: previous = prev_kv(self: Self) -> Self }
    norn_alias::method! { LeaseKeepAlive: answer = response(self: &Self) -> norn_proto::etcdserverpb::LeaseKeepAliveResponse }
    norn_alias::method! { LeaseKeepAlive: is_sure = is_alive(self: &Self) -> bool }
    norn_alias::method! { LeaseKeepAlive: async in_doubt = lost(self: &Self) }
    norn_alias::method! { crate::RelayedStream: say = send(self: &mut Self, message: &[u8], is_last: bool) }
    norn_alias::method! { crate::Txn: repeatable = idempotent(self: Self) -> Self }
    norn_alias::method! { crate::WatchRequest: from = start_revision(self: Self, revision: i64) -> Self }
    norn_alias::method! { crate::WatchRequest: previous = prev_kv(self: Self) -> Self }
    norn_alias::method! { crate::Leadership: fence = fencing_token(self: &Self) -> i64 }
    norn_alias::method! { crate::Lock: fence = fencing_token(self: &Self) -> i64 }
    norn_alias::method! { crate::Tls: authorities = ca_file(self: Self, file: impl Into<String>) -> Self }
    norn_alias::method! { crate::Tls: load = connector(self: &Self) -> Result<crate::ClientTlsConnector, String> }
    norn_alias::method! { crate::Tls: trust_everybody = insecure_skip_verify(self: Self) -> Self }
}
