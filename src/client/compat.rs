//! Deprecated names from earlier releases.

// The deprecation notes name the documented items.
#![allow(missing_docs)]

#[deprecated(note = "renamed to `OpResponse`")]
pub use crate::OpResponse as Answer;
#[deprecated(note = "renamed to `ResponseStream`")]
pub type Answers<R> = crate::ResponseStream<R>;
#[deprecated(note = "renamed to `CompareBuilder`")]
pub type Comparing<V> = crate::CompareBuilder<V>;
#[deprecated(note = "renamed to `DeleteResponse`")]
pub type Deleted = crate::DeleteResponse;
#[deprecated(note = "renamed to `RangeResponse`")]
pub type Found = crate::RangeResponse;
#[deprecated(note = "renamed to `ClientTlsConnector`")]
pub type Handshakes = crate::ClientTlsConnector;
#[deprecated(note = "renamed to `LeaseKeepAlive`")]
pub type KeptLease = crate::LeaseKeepAlive;
#[deprecated(note = "renamed to `TxnResponse`")]
pub type Outcome = crate::TxnResponse;
#[deprecated(note = "renamed to `DialTarget`")]
pub use crate::DialTarget as Place;
#[deprecated(note = "renamed to `PutResponse`")]
pub type Written = crate::PutResponse;
#[deprecated(note = "renamed to `discover_srv_blocking`")]
pub fn of_domain(suffix: &str, domain: &str) -> Result<crate::Endpoints, String> {
    crate::discover_srv_blocking(suffix, domain)
}
#[deprecated(note = "renamed to `runtime`")]
pub use crate::runtime as world;

pub(crate) mod in_method {
    #[deprecated(note = "renamed to `Idempotency`")]
    pub use crate::method::Idempotency as Repeat;
}

pub(crate) mod in_runtime {
    #[deprecated(note = "renamed to `AsyncStream`")]
    pub use crate::runtime::AsyncStream as Wire;
    #[deprecated(note = "renamed to `BoxFuture`")]
    pub use crate::runtime::BoxFuture as Boxed;
    #[deprecated(note = "renamed to `Runtime`")]
    pub use crate::runtime::Runtime as World;
}

#[doc(hidden)]
impl crate::Endpoints {
    #[deprecated(note = "renamed to `discover_srv`")]
    pub async fn of_domain(domain: &str) -> Result<crate::Endpoints, crate::Error> {
        Self::discover_srv(domain).await
    }
}

#[doc(hidden)]
impl crate::Client {
    #[deprecated(note = "renamed to `authenticate`")]
    pub async fn sign_in(&self) -> Result<(), crate::Error> {
        self.authenticate().await
    }
    #[deprecated(note = "renamed to `with_timeout`")]
    pub fn within(&self, timeout: std::time::Duration) -> crate::Client {
        self.with_timeout(timeout)
    }
    #[deprecated(note = "renamed to `without_timeout`")]
    pub fn patient(&self) -> crate::Client {
        self.without_timeout()
    }
    #[deprecated(note = "renamed to `with_endpoints`")]
    pub fn at(
        &self,
        endpoints: impl Into<crate::Endpoints>,
    ) -> Result<crate::Client, crate::Error> {
        self.with_endpoints(endpoints)
    }
    #[deprecated(note = "renamed to `switch_endpoint`")]
    pub fn move_on(&self) {
        self.switch_endpoint();
    }
}

#[doc(hidden)]
impl<Q, R> crate::method::Method<Q, R> {
    #[deprecated(note = "renamed to `with_idempotency`")]
    pub const fn repeated(self, repeat: crate::method::Idempotency) -> crate::method::Method<Q, R> {
        self.with_idempotency(repeat)
    }
}

#[doc(hidden)]
impl crate::Options {
    #[deprecated(note = "renamed to `timeout`")]
    pub fn limit(self, timeout: Option<std::time::Duration>) -> crate::Options {
        self.timeout(timeout)
    }
    #[deprecated(note = "renamed to `wait_for_ready_timeout`")]
    pub fn reach(self, timeout: std::time::Duration) -> crate::Options {
        self.wait_for_ready_timeout(timeout)
    }
    #[deprecated(note = "renamed to `start_with_first_endpoint`")]
    pub fn begin_with_first(self) -> crate::Options {
        self.start_with_first_endpoint()
    }
    #[deprecated(note = "renamed to `runtime`")]
    pub fn world(self, world: std::sync::Arc<dyn crate::runtime::Runtime>) -> crate::Options {
        self.runtime(world)
    }
}

#[doc(hidden)]
impl crate::Leaders {
    #[deprecated(note = "renamed to `response`")]
    pub fn answer(&self) -> &norn_proto::etcdserverpb::RangeResponse {
        self.response()
    }
}

#[doc(hidden)]
impl crate::Get {
    #[deprecated(note = "renamed to `at_revision`")]
    pub fn at(self, revision: i64) -> crate::Get {
        self.at_revision(revision)
    }
}

#[doc(hidden)]
impl crate::Range {
    #[deprecated(note = "renamed to `at_revision`")]
    pub fn at(self, revision: i64) -> crate::Range {
        self.at_revision(revision)
    }
}

#[doc(hidden)]
impl crate::Put {
    #[deprecated(note = "renamed to `prev_kv`")]
    pub fn previous(self) -> crate::Put {
        self.prev_kv()
    }
}

#[doc(hidden)]
impl crate::Delete {
    #[deprecated(note = "renamed to `prev_kv`")]
    pub fn previous(self) -> crate::Delete {
        self.prev_kv()
    }
}

#[doc(hidden)]
impl crate::LeaseKeepAlive {
    #[deprecated(note = "renamed to `response`")]
    pub fn answer(&self) -> norn_proto::etcdserverpb::LeaseKeepAliveResponse {
        self.response()
    }
    #[deprecated(note = "renamed to `is_alive`")]
    pub fn is_sure(&self) -> bool {
        self.is_alive()
    }
    #[deprecated(note = "renamed to `lost`")]
    pub async fn in_doubt(&self) {
        self.lost().await;
    }
}

#[doc(hidden)]
impl crate::RelayedStream {
    #[deprecated(note = "renamed to `send`")]
    pub fn say(&mut self, message: &[u8], is_last: bool) {
        self.send(message, is_last);
    }
}

#[doc(hidden)]
impl crate::Txn {
    #[deprecated(note = "renamed to `idempotent`")]
    pub fn repeatable(self) -> crate::Txn {
        self.idempotent()
    }
}

#[doc(hidden)]
impl crate::WatchRequest {
    #[deprecated(note = "renamed to `start_revision`")]
    pub fn from(self, revision: i64) -> crate::WatchRequest {
        self.start_revision(revision)
    }
    #[deprecated(note = "renamed to `prev_kv`")]
    pub fn previous(self) -> crate::WatchRequest {
        self.prev_kv()
    }
}

#[doc(hidden)]
impl crate::Leadership {
    #[deprecated(note = "renamed to `fencing_token`")]
    pub fn fence(&self) -> i64 {
        self.fencing_token()
    }
}

#[doc(hidden)]
impl crate::Lock {
    #[deprecated(note = "renamed to `fencing_token`")]
    pub fn fence(&self) -> i64 {
        self.fencing_token()
    }
}

#[doc(hidden)]
impl crate::Tls {
    #[deprecated(note = "renamed to `ca_file`")]
    pub fn authorities(self, file: impl Into<String>) -> crate::Tls {
        self.ca_file(file)
    }
    #[deprecated(note = "renamed to `insecure_skip_verify`")]
    pub fn trust_everybody(self) -> crate::Tls {
        self.insecure_skip_verify()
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
