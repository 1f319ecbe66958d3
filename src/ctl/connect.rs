//! The client library, configured from the global flags. Its errors are worded like those of etcd's
//! client.

use std::fmt;
use std::ops::Deref;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use norn_client::method::{AUTHENTICATE, Method};
use norn_client::{Code, Endpoints, Error, Options, Status};
use norn_command::exit::{self, CommandError, CommandResult};
use norn_command::flags::CommandLine;
use norn_command::stdin::read_password;
use norn_go as go;
use norn_go::hide_user_info;
use prost::Message;

use crate::tls::TlsFiles;
pub use norn_command::log::json_string as log_string;
pub use norn_command::log::line as log;

/// The shortest timeout for connecting, which is grpc-go's. In etcdctl, `--dial-timeout` never ends
/// a connection attempt, so a short one must not make connecting impossible.
const DIAL_TIMEOUT_MIN: Duration = Duration::from_secs(20);

/// Connection options from the global flags.
#[derive(Debug, Clone)]
pub struct Config {
    pub endpoints: Vec<String>,
    pub(crate) dial_timeout: Duration,
    pub(crate) command_timeout: Duration,
    /// Whether `--command-timeout` was given. If so, it also applies to streams, which otherwise
    /// have no timeout.
    pub(crate) command_timeout_set: bool,
    pub(crate) keepalive_time: Duration,
    pub(crate) keepalive_timeout: Duration,
    pub(crate) send_bytes_max: usize,
    pub receive_bytes_max: usize,
    pub tls: TlsFiles,
    pub(crate) insecure_transport: bool,
    pub user: Option<(String, String)>,
    pub token: String,
}

impl Config {
    pub fn from_line(line: &CommandLine) -> CommandResult<Self> {
        for name in ["cert", "key", "cacert"] {
            if line.is_set(name) && line.text(name).is_empty() {
                return exit::bad_args(format!("empty string is passed to --{name} option"));
            }
        }

        let text = |name: &str| line.text(name).to_owned();
        let send = line.int("max-request-bytes");
        let receive = line.int("max-recv-bytes");
        if receive > 0 && send > receive {
            let text = format!(
                "gRPC message recv limit ({receive} bytes) must be greater than send limit ({send} bytes)"
            );
            return Err(CommandError::new(exit::BAD_CONNECTION, text));
        }

        let limit = |name: &str, default: usize| match line.int(name) {
            0 => default,
            bytes => usize::try_from(bytes).unwrap_or(default),
        };
        Ok(Self {
            endpoints: endpoints(line)?,
            dial_timeout: line.duration("dial-timeout"),
            command_timeout: line.duration("command-timeout"),
            command_timeout_set: line.is_set("command-timeout"),
            keepalive_time: line.duration("keepalive-time"),
            keepalive_timeout: line.duration("keepalive-timeout"),
            send_bytes_max: limit("max-request-bytes", 2 << 20),
            receive_bytes_max: limit("max-recv-bytes", i32::MAX as usize),
            tls: TlsFiles {
                cert: text("cert"),
                key: text("key"),
                cacert: text("cacert"),
                skip_verify: line.bool("insecure-skip-tls-verify"),
            },
            insecure_transport: line.bool("insecure-transport"),
            user: user(line)?,
            token: text("auth-jwt-token"),
        })
    }

    /// Whether endpoints without a scheme use TLS.
    pub(crate) fn prefers_tls(&self) -> bool {
        !self.tls.is_empty() || !self.insecure_transport
    }

    /// Logs a failure as etcd's client does. Only this line has the reason for a timeout.
    fn log_failed_call(&self, path: &str, status: &Status) {
        let first = &self.endpoints[0];
        let bare = first.split_once("://").map_or(first.as_str(), |(_, rest)| rest);
        let host = bare.rsplit_once('@').map_or(bare, |(_user_info, host)| host);
        let target = format!("etcd-endpoints://{self:p}/{host}");
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        eprintln!(
            "{{\"level\":\"warn\",\"ts\":\"{}\",\"logger\":\"etcd-client\",\"caller\":\"ctl/connect.rs:{}\",\"msg\":\"retrying of unary invoker failed\",\"target\":{},\"method\":\"{path}\",\"attempt\":0,\"error\":{}}}",
            go::timestamp(now),
            line!(),
            log_string(&target),
            log_string(&status.to_string()),
        );
    }

    /// The options of a client with these settings.
    pub fn options(&self) -> Options {
        // Zero disables the pings of an idle connection.
        let idle = if self.keepalive_time.is_zero() { Duration::MAX } else { self.keepalive_time };
        let mut options = Options::new(Endpoints::from(self.endpoints.as_slice()))
            .start_with_first_endpoint()
            .timeout(Some(self.command_timeout))
            .dial_timeout(self.dial_timeout.max(DIAL_TIMEOUT_MIN))
            .keep_alive(idle, self.keepalive_timeout)
            .message_limits(self.send_bytes_max, self.receive_bytes_max);
        if self.prefers_tls() {
            options = options.tls(self.tls.options());
        }

        match &self.user {
            _ if !self.token.is_empty() => options.token(&self.token),
            Some((name, password)) => options.user(name, password),
            None => options,
        }
    }
}

/// The endpoints from the SRV records of a domain, or else from `--endpoints`.
fn endpoints(line: &CommandLine) -> CommandResult<Vec<String>> {
    let domain = line.text("discovery-srv");
    if domain.is_empty() {
        let listed = line.list("endpoints").into_iter().filter(|endpoint| !endpoint.is_empty());
        return Ok(listed.map(without_password).collect());
    }

    let found =
        norn_client::Endpoints::discover_srv_blocking(line.text("discovery-srv-name"), domain);
    let mut found: Vec<String> = found.or_else(exit::bad_args)?.iter().map(str::to_owned).collect();
    found.retain(|url| line.bool("insecure-discovery") || url.starts_with("https://"));
    Ok(found)
}

/// Many commands print their endpoints, and no connection uses the user information of a URL. In
/// the name of a Unix socket, `@` has another meaning.
fn without_password(endpoint: String) -> String {
    match endpoint.split_once(':') {
        Some(("unix" | "unixs", _)) => endpoint,
        _ if endpoint.contains("://") => hide_user_info(&endpoint),
        _ => match endpoint.rsplit_once('@') {
            Some((_, address)) => format!("***@{address}"),
            None => endpoint,
        },
    }
}

fn user(line: &CommandLine) -> CommandResult<Option<(String, String)>> {
    let user = line.text("user");
    let password = line.text("password");
    if user.is_empty() || !line.text("auth-jwt-token").is_empty() {
        return Ok(None);
    }
    if !password.is_empty() {
        return Ok(Some((user.into(), password.into())));
    }

    match user.split_once(':') {
        Some((name, password)) => Ok(Some((name.into(), password.into()))),
        None => {
            let password = read_password("Password: ")
                .map_err(|error| CommandError::new(exit::ERROR, error))?;
            Ok(Some((user.into(), password)))
        }
    }
}

/// The status of a failed call, displayed as etcd's client does.
#[derive(Debug, Clone)]
pub struct CallFailure(pub Status);

impl CallFailure {
    pub(crate) fn exit(&self, code: i32) -> CommandError {
        CommandError::new(code, self)
    }

    /// Like `to_string`, but a timeout keeps the error of the last attempt, such as a failed TLS
    /// handshake. For calls that bypass [`Client::call`], which logs that error.
    pub(crate) fn with_cause(&self) -> String {
        match self.0.code {
            Code::DeadlineExceeded => self.0.message.clone(),
            _ => self.to_string(),
        }
    }
}

impl From<Error> for CallFailure {
    fn from(error: Error) -> CallFailure {
        let status = error.status().cloned();
        CallFailure(status.unwrap_or_else(|| Status::new(Code::Unknown, error.to_string())))
    }
}

impl fmt::Display for CallFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = self.0.message.as_str();
        let known = ["etcdserver: ", "auth: ", "raft: ", "lease: ", "membership: "];
        if known.iter().any(|prefix| text.starts_with(prefix)) {
            return f.write_str(text);
        }

        match self.0.code {
            Code::DeadlineExceeded => f.write_str("context deadline exceeded"),
            Code::Canceled => f.write_str("context canceled"),
            _ => self.0.fmt(f),
        }
    }
}

impl From<CallFailure> for CommandError {
    fn from(failure: CallFailure) -> Self {
        CommandError::new(exit::ERROR, failure)
    }
}

/// A client with the timeouts and limits of the command line.
#[derive(Clone)]
pub struct Client {
    config: Config,
    client: norn_client::Client,
}

/// All other calls come from the library's client.
impl Deref for Client {
    type Target = norn_client::Client;

    fn deref(&self) -> &norn_client::Client {
        &self.client
    }
}

impl Client {
    pub async fn new(config: &Config) -> CommandResult<Self> {
        Self::with_endpoints(config, config.endpoints.clone()).await
    }

    pub async fn with_endpoints(config: &Config, endpoints: Vec<String>) -> CommandResult<Self> {
        let config = Config { endpoints, ..config.clone() };
        let options = config.options();

        Self::connect(config.clone(), options).await.map_err(|error| match error {
            Error::Setup(_) => CommandError::new(exit::BAD_CONNECTION, error),
            _ => {
                let failure = CallFailure::from(error);
                config.log_failed_call(AUTHENTICATE.path(), &failure.0);
                failure.exit(exit::BAD_CONNECTION)
            }
        })
    }

    /// A client of one endpoint, whose calls fail at once if it cannot connect.
    pub(crate) async fn fail_fast(config: &Config, endpoint: &str) -> Result<Self, Error> {
        let config = Config { endpoints: vec![endpoint.to_owned()], ..config.clone() };
        let options = config.options().wait_for_ready_timeout(Duration::ZERO);
        Self::connect(config, options).await
    }

    async fn connect(config: Config, options: Options) -> Result<Self, Error> {
        let client = options.client()?;
        // etcdctl limits authentication by the dial timeout, where zero means none.
        let authenticating = match config.command_timeout.max(config.dial_timeout) {
            Duration::ZERO => client.without_timeout(),
            timeout => client.with_timeout(timeout),
        };
        authenticating.authenticate().await?;
        Ok(Self { config, client })
    }

    pub(crate) fn with_unlimited_calls(self) -> Self {
        Self { client: self.client.without_timeout(), ..self }
    }

    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Makes a call to any endpoint, within the command timeout.
    pub async fn call<Q, R>(&self, method: &Method<Q, R>, request: &Q) -> Result<R, CallFailure>
    where
        Q: Message,
        R: Message + Default,
    {
        self.client.call(method, request).await.map_err(|error| {
            let failure = CallFailure::from(error);
            self.config.log_failed_call(method.path(), &failure.0);
            failure
        })
    }

    /// Sends a GET to the first endpoint, within the command timeout.
    ///
    /// # Errors
    /// The endpoint cannot be reached, or the response status is not 200.
    pub async fn http_get(&self, path: &str) -> std::io::Result<String> {
        tokio::time::timeout(self.config.command_timeout, self.client.http_get(path)).await?
    }
}
