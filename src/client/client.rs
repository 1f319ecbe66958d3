//! The client handle, which is cheap to clone.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use http::header::{CONTENT_TYPE, TE, USER_AGENT};
use http::{HeaderMap, HeaderName, HeaderValue};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::address::Endpoints;
use crate::endpoint_filter::EndpointFilter;
use crate::error::Error;
use crate::kept_leases::KeptLeases;
use crate::options::Options;
use crate::pool::EndpointPool;
use crate::runtime::{Runtime, Tokio};
use crate::tokens::TokenCache;

impl Options {
    /// # Errors
    /// There is no endpoint, a TLS file is unusable, or there is no tokio runtime.
    pub fn client(self) -> Result<Client, Error> {
        let runtime = match &self.runtime {
            Some(runtime) => Arc::clone(runtime),
            None => {
                let outside =
                    || Error::Setup("the client must be created inside a tokio runtime".to_owned());
                Arc::new(Tokio::current().ok_or_else(outside)?)
            }
        };
        Client::with_runtime(self, runtime)
    }
}

/// A client of one cluster. Clones share its connections.
#[derive(Clone)]
pub struct Client {
    pub(crate) inner: Arc<ClientInner>,
    /// Timeout of a call, covering all attempts. `None`: no timeout.
    pub(crate) timeout: Option<Duration>,
    /// How long a call is retried after its first failed attempt. `None`: only `timeout` ends the
    /// retries.
    pub(crate) retry_timeout: Option<Duration>,
    /// Restricts the endpoints of relayed calls.
    pub(crate) relay_filter: Option<EndpointFilter>,
}

pub(crate) struct ClientInner {
    pub pool: EndpointPool,
    pub tokens: TokenCache,
    pub kept_leases: KeptLeases,
    /// Headers sent with every call.
    pub headers: HeaderMap,
    pub send_bytes_max: usize,
    pub response_bytes_max: usize,
    pub options: Options,
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("endpoints", &self.endpoints()).finish_non_exhaustive()
    }
}

impl Client {
    /// Creates a client with default [`Options`]. It connects lazily, on the first call.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), norn_client::Error> {
    /// let client = norn_client::Client::new("10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379")?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// There is no endpoint, or the caller runs outside of a tokio runtime.
    pub fn new(endpoints: impl Into<Endpoints>) -> Result<Client, Error> {
        Options::new(endpoints).client()
    }

    pub(crate) fn with_runtime(
        options: Options,
        runtime: Arc<dyn Runtime>,
    ) -> Result<Client, Error> {
        let dialer = options.dialer(runtime)?;
        let first = if options.start_with_first { 0 } else { dialer.runtime.random() as usize };
        let pool = EndpointPool::new(dialer, &options.endpoints.0, first)?;
        let token = options.token.as_ref().map(|token| token.parse()).transpose();
        let token =
            token.map_err(|_| Error::Setup("the token contains invalid characters".to_owned()))?;

        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        headers.insert(TE, HeaderValue::from_static("trailers"));
        let agent = concat!("norn-client/", env!("CARGO_PKG_VERSION"));
        headers.insert(USER_AGENT, HeaderValue::from_static(agent));
        let version = HeaderName::from_static("client-api-version");
        headers.insert(version, HeaderValue::from_static("3.7"));

        let core = ClientInner {
            pool,
            tokens: TokenCache::new(options.credentials.clone(), token),
            kept_leases: KeptLeases::default(),
            headers,
            send_bytes_max: options.send_bytes_max,
            response_bytes_max: options.response_bytes_max,
            options,
        };
        Ok(Client {
            timeout: core.options.timeout,
            retry_timeout: None,
            relay_filter: None,
            inner: Arc::new(core),
        })
    }

    /// The endpoints of this client.
    pub fn endpoints(&self) -> &[String] {
        &self.inner.options.endpoints.0
    }

    /// Returns a clone with a different timeout, which covers all attempts of a call.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// use std::time::Duration;
    ///
    /// client.with_timeout(Duration::from_secs(2)).put("a", "1").await?;
    /// # Ok(()) });
    /// ```
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Client {
        Client { timeout: Some(timeout), retry_timeout: None, ..self.clone() }
    }

    /// Returns a clone whose calls have no timeout.
    #[must_use]
    pub fn without_timeout(&self) -> Client {
        Client { timeout: None, retry_timeout: None, ..self.clone() }
    }

    /// Returns a clone for long-running requests, such as a snapshot. It waits for the response as
    /// long as the member is alive. Unlike [`Client::without_timeout`], it stops retrying once its
    /// timeout has passed since the first failed attempt.
    #[must_use]
    pub fn without_response_timeout(&self) -> Client {
        Client { timeout: None, retry_timeout: self.timeout.or(self.retry_timeout), ..self.clone() }
    }

    /// Creates a client with the same options for other endpoints, such as a single member.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// let member = client.with_endpoints(client.endpoints()[0].as_str())?;
    /// println!("{}", member.status().await?.version);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// There is no endpoint, or a TLS file is unusable.
    pub fn with_endpoints(&self, endpoints: impl Into<Endpoints>) -> Result<Client, Error> {
        let options = Options { endpoints: endpoints.into(), ..self.inner.options.clone() };
        let client = Client::with_runtime(options, Arc::clone(self.runtime()))?;
        Ok(Client { timeout: self.timeout, retry_timeout: self.retry_timeout, ..client })
    }

    /// Sends later calls to the next endpoint, if there is one.
    pub fn switch_endpoint(&self) {
        self.inner.pool.switch_endpoint();
    }

    pub(crate) fn runtime(&self) -> &Arc<dyn Runtime> {
        &self.inner.pool.dialer.runtime
    }

    /// Sends an HTTP GET, for example for `/metrics` or `/health`, to the first endpoint and
    /// returns the body.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// assert!(client.http_get("/health").await?.contains("true"));
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The endpoint is unreachable, or the status is not 200.
    pub async fn http_get(&self, path: &str) -> std::io::Result<String> {
        let address = &self.inner.pool.addresses[0];
        let mut stream = self.inner.pool.dialer.connect_transport(address, &["http/1.1"]).await?;
        // With HTTP/1.0, the server closes the connection after the response.
        let request = format!("GET {path} HTTP/1.0\r\nHost: {}\r\n\r\n", address.authority());
        stream.write_all(request.as_bytes()).await?;

        let mut response = Vec::new();
        stream.read_to_end(&mut response).await?;
        let response = String::from_utf8_lossy(&response);
        let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
        let status = head.lines().next().unwrap_or_default();
        if status.split(' ').nth(1) != Some("200") {
            return Err(std::io::Error::other(format!("{path}: {status:?}")));
        }
        Ok(body.to_owned())
    }
}
