//! Client options.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::address::{Address, Endpoints};
use crate::error::Error;
use crate::keepalive::KeepaliveConfig;
use crate::pool::Dialer;
use crate::proxy::Proxy;
use crate::runtime::Runtime;
use crate::tls::Tls;

/// Default timeout of a call. An election or a slow disk can take several seconds.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for connecting to any endpoint, including the handshakes.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum request size: slightly above etcd's default limit of 1.5 MiB.
const SEND_BYTES_MAX: usize = 2 << 20;
/// Maximum response size, which is also the protocol's limit.
const RESPONSE_BYTES_MAX: usize = i32::MAX as usize;
/// Minimum ping interval on an idle connection. etcd closes connections that ping more than once in
/// 5 seconds.
const KEEP_ALIVE_MIN: Duration = Duration::from_secs(10);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(6);
/// Replaces a dial or keepalive timeout of zero, which no connection could meet.
const TIMEOUT_IF_ZERO: Duration = Duration::from_secs(20);

/// Client options: endpoints, TLS, credentials and timeouts.
///
/// ```no_run
/// # fn main() -> Result<(), norn_client::Error> {
/// use norn_client::{Options, Tls};
///
/// let tls = Tls::new().ca_file("ca.crt");
/// let client = Options::new("https://etcd.example.com:2379").tls(tls).user("ann", "secret").client()?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Options {
    pub(crate) endpoints: Endpoints,
    pub(crate) tls: Option<Tls>,
    pub(crate) credentials: Option<(String, String)>,
    pub(crate) token: Option<String>,
    pub(crate) timeout: Option<Duration>,
    pub(crate) wait_for_ready_timeout: Option<Duration>,
    pub(crate) dial_timeout: Duration,
    pub(crate) keep_alive: KeepaliveConfig,
    pub(crate) send_bytes_max: usize,
    pub(crate) response_bytes_max: usize,
    pub(crate) start_with_first: bool,
    pub(crate) runtime: Option<Arc<dyn Runtime>>,
}

impl fmt::Debug for Options {
    /// Omits the password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Options").field("endpoints", &self.endpoints.0).finish_non_exhaustive()
    }
}

impl Options {
    /// Creates default options for these endpoints.
    pub fn new(endpoints: impl Into<Endpoints>) -> Options {
        Options {
            endpoints: endpoints.into(),
            tls: None,
            credentials: None,
            token: None,
            timeout: Some(DEFAULT_TIMEOUT),
            wait_for_ready_timeout: None,
            dial_timeout: DIAL_TIMEOUT,
            keep_alive: KeepaliveConfig {
                time: KEEP_ALIVE_MIN,
                timeout: KEEP_ALIVE_TIMEOUT,
                without_calls: false,
            },
            send_bytes_max: SEND_BYTES_MAX,
            response_bytes_max: RESPONSE_BYTES_MAX,
            start_with_first: false,
            runtime: None,
        }
    }

    /// TLS for endpoints that begin with `https://` or `unixs://`, or have no scheme.
    #[must_use]
    pub fn tls(mut self, tls: Tls) -> Options {
        self.tls = Some(tls);
        self
    }

    /// Sets a user name and password. The client fetches an auth token, and refreshes it when it
    /// expires. If the password is refused, and has a byte order mark or a line ending as the
    /// content of a file may, it is tried again without them.
    #[must_use]
    pub fn user(mut self, name: impl Into<String>, password: impl Into<String>) -> Options {
        self.credentials = Some((name.into(), password.into()));
        self
    }

    /// Sets an auth token, such as a JWT, that was issued elsewhere.
    #[must_use]
    pub fn token(mut self, token: impl Into<String>) -> Options {
        self.token = Some(token.into());
        self
    }

    /// Sets the timeout of a call, covering all attempts. The default is 30 seconds. `None`
    /// disables it.
    #[must_use]
    pub fn timeout(mut self, timeout: Option<Duration>) -> Options {
        self.timeout = timeout;
        self
    }

    /// Sets how long a call waits for a member that accepts it. The default is the call's timeout.
    #[must_use]
    pub fn wait_for_ready_timeout(mut self, timeout: Duration) -> Options {
        self.wait_for_ready_timeout = Some(timeout);
        self
    }

    /// Sets the timeout for one round of dialing all endpoints. The default is 5 seconds. Zero
    /// means 20 seconds, as in grpc-go.
    #[must_use]
    pub fn dial_timeout(mut self, timeout: Duration) -> Options {
        self.dial_timeout = if timeout.is_zero() { TIMEOUT_IF_ZERO } else { timeout };
        self
    }

    /// Configures keepalive pings on a connection with watches. A ping is sent after `time` without
    /// data; the default and minimum is 10 seconds. If no ack arrives within `timeout`, the watches
    /// resume on another member. A `timeout` of zero means 20 seconds, as in grpc-go.
    #[must_use]
    pub fn keep_alive(mut self, time: Duration, timeout: Duration) -> Options {
        let time = time.max(KEEP_ALIVE_MIN);
        let timeout = if timeout.is_zero() { TIMEOUT_IF_ZERO } else { timeout };
        self.keep_alive = KeepaliveConfig { time, timeout, ..self.keep_alive };
        self
    }

    /// Sends keepalive pings even when there are no calls or watches.
    #[must_use]
    pub fn keep_alive_always(mut self) -> Options {
        self.keep_alive.without_calls = true;
        self
    }

    /// Sets the maximum request and response sizes, in bytes. The defaults are 2 MiB and 2 GiB.
    #[must_use]
    pub fn message_limits(mut self, request: usize, response: usize) -> Options {
        self.send_bytes_max = request;
        self.response_bytes_max = response;
        self
    }

    /// Starts with the first endpoint. By default each client starts with a random one, to spread
    /// the load.
    #[must_use]
    pub fn start_with_first_endpoint(mut self) -> Options {
        self.start_with_first = true;
        self
    }

    /// Replaces the tokio runtime, for example with a simulated one.
    #[must_use]
    pub fn runtime(mut self, runtime: Arc<dyn Runtime>) -> Options {
        self.runtime = Some(runtime);
        self
    }

    pub(crate) fn dialer(&self, runtime: Arc<dyn Runtime>) -> Result<Dialer, Error> {
        let wants_tls = |endpoint: &str| Address::parse(endpoint).wants_tls == Some(true);
        let is_wanted = self.tls.is_some() || self.endpoints.iter().any(wants_tls);
        let tls = is_wanted.then(|| self.tls.clone().unwrap_or_default().connector().map(Arc::new));

        Ok(Dialer {
            proxy: if self.runtime.is_none() { Proxy::from_env() } else { None },
            runtime,
            tls: tls.transpose()?,
            prefers_tls: self.tls.is_some(),
            keep_alive: self.keep_alive,
            timeout: self.dial_timeout,
        })
    }
}
