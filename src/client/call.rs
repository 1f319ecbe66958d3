//! The retry loop of an RPC. It ends in a response, or in an error that tells whether the request
//! may have taken effect.

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue};
use prost::Message;
use tokio::select;

use crate::client::{Client, ClientInner};
use crate::connection::{CallKind, Connection, OpenCallGuard, RpcStream};
use crate::endpoint_filter::EndpointFilter;
use crate::error::{AttemptError, AttemptOutcome, Error};
use crate::etcd_error::EtcdError;
use crate::frames::encode_frame;
use crate::keepalive::upload_time;
use crate::method::{AUTHENTICATE, Idempotency, LEASE_KEEP_ALIVE, Method, RANGE, WATCH};
use crate::status::{Code, Status};

/// Exponential backoff between rounds over all endpoints. The cap is below the second that an
/// election takes.
const INITIAL_BACKOFF: Duration = Duration::from_millis(25);
const MAX_BACKOFF: Duration = Duration::from_millis(400);
/// Maximum number of retries of one call after its identity was rejected. Every change to users or
/// roles invalidates all tokens, so a series of changes causes a series of rejections.
const AUTH_RETRIES_MAX: u32 = 100;
/// Rounds over all endpoints after which a read fails if none of them can apply entries: about a
/// second. Such a member has been stalled for seconds, or has a full disk.
const NOT_APPLIED_ROUNDS_MAX: u32 = 6;

/// How long a stream that is closed in the background waits for its status.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
const UNRESPONSIVE: &str = "the member is not responding";
const EXCLUDED: &str = "the member has no leader or does not respond";

/// The delay before a retry that follows `earlier` delayed retries.
pub(crate) fn backoff(earlier: u32) -> Duration {
    INITIAL_BACKOFF.saturating_mul(1 << earlier.min(10)).min(MAX_BACKOFF)
}

/// A stream that has received its first response.
pub(crate) struct OpenedStream {
    pub exchange: RpcStream,
    pub first: Bytes,
    pub connection: Arc<Connection>,
    /// The auth token that the stream was opened with.
    pub token: Option<HeaderValue>,
}

/// A request, encoded and ready to send.
pub(crate) struct EncodedRequest {
    pub path: PathAndQuery,
    /// Headers in addition to the client's default headers.
    pub headers: HeaderMap,
    pub idempotency: Idempotency,
    pub needs_leader: bool,
    pub kind: CallKind,
    /// Whether this message ends the request stream.
    pub end_stream: bool,
    pub framed: Bytes,
}

impl EncodedRequest {
    /// # Errors
    /// The message is too long.
    pub(crate) fn new<Q: Message, R>(
        method: &Method<Q, R>,
        kind: CallKind,
        message: &Q,
        bytes_max: usize,
    ) -> Result<EncodedRequest, Error> {
        let Method { path, idempotency, needs_leader, .. } = *method;
        let framed = encode_frame(message, bytes_max).map_err(Error::Refused)?;
        // Keep a keep-alive stream open until its response arrives: some servers do not respond on
        // a half-closed stream.
        let end_stream = path != WATCH.path && path != LEASE_KEEP_ALIVE.path;

        Ok(EncodedRequest {
            path: PathAndQuery::from_static(path),
            headers: HeaderMap::new(),
            idempotency,
            needs_leader,
            kind,
            end_stream,
            framed,
        })
    }
}

impl Client {
    /// Makes a unary RPC with raw protobuf messages. The typed methods are built on this.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// use norn_client::{method, proto::etcdserverpb::RangeRequest};
    ///
    /// let request = RangeRequest { key: "a".into(), ..Default::default() };
    /// let response = client.call(&method::RANGE, &request).await?;
    /// assert_eq!(response.count, 0);
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The server rejects the request, or the timeout expires.
    pub async fn call<Q: Message, R: Message + Default>(
        &self,
        method: &Method<Q, R>,
        request: &Q,
    ) -> Result<R, Error> {
        let request =
            EncodedRequest::new(method, CallKind::Unary, request, self.inner.send_bytes_max)?;
        let response = self.unary(&request, self.timeout).await?;
        decode_response(response)
    }

    /// Starts a server-streaming RPC and waits for its first response.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// use norn_client::{method, proto::etcdserverpb::SnapshotRequest};
    ///
    /// let mut responses = client.stream(&method::SNAPSHOT, &SnapshotRequest {}).await?;
    /// while let Some(response) = responses.next().await? {
    ///     println!("{} bytes", response.blob.len());
    /// }
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The server rejects the request, or the timeout expires.
    pub async fn stream<Q: Message, R: Message + Default>(
        &self,
        method: &Method<Q, R>,
        request: &Q,
    ) -> Result<ResponseStream<R>, Error> {
        let request =
            EncodedRequest::new(method, CallKind::Stream, request, self.inner.send_bytes_max)?;
        let OpenedStream { exchange, first, .. } =
            self.open(&request, self.timeout, &mut RetryState::new(request.idempotency)).await?;
        Ok(ResponseStream { exchange, first: Some(first), response_type: PhantomData })
    }

    /// Fetches an auth token now, if the client has credentials. Otherwise the first call does so.
    ///
    /// # Errors
    /// The credentials are wrong, or the timeout expires.
    pub async fn authenticate(&self) -> Result<(), Error> {
        if self.inner.tokens.credentials.is_none() {
            return Ok(());
        }

        let mut retry = RetryState::new(Idempotency::ReadOnly);
        let Some(timeout) = self.timeout else { return retry.authenticate(&self.inner).await };
        let in_time = select! {
            biased;
            result = retry.authenticate(&self.inner) => Some(result),
            () = self.runtime().sleep(timeout) => None,
        };
        in_time.unwrap_or_else(|| Err(retry.on_timeout(&self.inner)))
    }

    /// Makes a unary call and returns the encoded response. The timeout covers all attempts.
    pub(crate) async fn unary(
        &self,
        request: &EncodedRequest,
        timeout: Option<Duration>,
    ) -> Result<Bytes, Error> {
        let mut retry = RetryState::new(request.idempotency);
        let opened = run_with_timeout(self, timeout, &mut retry, request).await?;
        if !request.end_stream {
            self.close_in_background(opened.exchange);
        }
        Ok(opened.first)
    }

    /// Ends a bidirectional stream whose one response has arrived. Waiting for its status would
    /// cost the caller another round trip, and dropping it would count as a cancellation.
    fn close_in_background(&self, mut exchange: RpcStream) {
        if exchange.send(Bytes::new(), true).is_err() {
            return;
        }

        let runtime = Arc::clone(self.runtime());
        self.runtime().spawn(Box::pin(async move {
            select! {
                biased;
                _ = exchange.next() => {}
                () = runtime.sleep(CLOSE_TIMEOUT) => {}
            }
        }));
    }

    /// Opens a stream: sends the first request and waits for the first response.
    pub(crate) async fn open(
        &self,
        request: &EncodedRequest,
        timeout: Option<Duration>,
        retry: &mut RetryState,
    ) -> Result<OpenedStream, Error> {
        run_with_timeout(self, timeout, retry, request).await
    }
}

/// The responses of a server-streaming RPC. Dropping it cancels the RPC.
pub struct ResponseStream<R> {
    exchange: RpcStream,
    first: Option<Bytes>,
    response_type: PhantomData<fn() -> R>,
}

impl<R: Message + Default> ResponseStream<R> {
    /// Returns the next response, or `None` at the end of the stream.
    ///
    /// # Errors
    /// The stream broke, or the server ended it with an error.
    pub async fn next(&mut self) -> Result<Option<R>, Error> {
        let response = match self.first.take() {
            Some(first) => Some(first),
            None => self.exchange.next().await?,
        };
        response.map(decode_response).transpose()
    }
}

fn decode_response<R: Message + Default>(response: Bytes) -> Result<R, Error> {
    R::decode(response).map_err(|error| {
        let text = format!("cannot decode the response: {error}");
        Error::Unanswered(Status::new(Code::Internal, text))
    })
}

async fn run_with_timeout(
    client: &Client,
    timeout: Option<Duration>,
    retry: &mut RetryState,
    request: &EncodedRequest,
) -> Result<OpenedStream, Error> {
    let core = &*client.inner;
    let runtime = &core.pool.dialer.runtime;
    retry.retry_timeout = client.retry_timeout;
    let Some(timeout) = timeout else { return retry.run(core, request, None).await };

    let deadline = runtime.now().saturating_add(timeout);
    let in_time = select! {
        biased;
        opened = retry.run(core, request, Some(deadline)) => Some(opened),
        () = runtime.sleep(timeout) => None,
    };

    in_time.unwrap_or_else(|| Err(retry.on_timeout(core)))
}

struct AttemptInFlight {
    connection: Arc<Connection>,
    /// Whether the request may have been sent. Until then, the attempt waits for a token.
    is_sent: bool,
}

/// The retry state of one call.
pub(crate) struct RetryState {
    idempotency: Idempotency,
    /// Time of the first attempt that could not be sent.
    first_unsent: Option<Duration>,
    /// Time of the first failed attempt, and for how long after it the call is retried.
    first_failure: Option<Duration>,
    retry_timeout: Option<Duration>,
    attempts: u32,
    auth_retries: u32,
    /// Consecutive attempts on members that cannot apply entries.
    not_applied: u32,
    /// Whether an earlier attempt may have taken effect.
    is_indeterminate: bool,
    last_status: Option<Status>,
    /// Token of the last attempt.
    pub token: Option<HeaderValue>,
    /// Whether the request forwards another client's token.
    forwards_token: bool,
    /// Finds a rejection in the first response. A watch is rejected by a message, not by a status.
    pub find_rejection: fn(&Bytes) -> Option<AttemptError>,
    in_flight: Option<AttemptInFlight>,
    /// Whether the call fails when no member has a leader, instead of waiting for one.
    pub fail_without_leader: bool,
    /// Restricts the endpoints of the attempts.
    pub filter: Option<EndpointFilter>,
}

impl RetryState {
    pub(crate) fn new(idempotency: Idempotency) -> RetryState {
        RetryState {
            idempotency,
            first_unsent: None,
            first_failure: None,
            retry_timeout: None,
            attempts: 0,
            auth_retries: 0,
            not_applied: 0,
            is_indeterminate: false,
            last_status: None,
            token: None,
            forwards_token: false,
            find_rejection: |_| None,
            in_flight: None,
            fail_without_leader: false,
            filter: None,
        }
    }

    pub(crate) async fn run(
        &mut self,
        core: &ClientInner,
        request: &EncodedRequest,
        deadline: Option<Duration>,
    ) -> Result<OpenedStream, Error> {
        self.forwards_token =
            ["token", "authorization"].iter().any(|name| request.headers.contains_key(*name));
        loop {
            let failure = match self.attempt(core, request, deadline).await {
                Ok(opened) => match (self.find_rejection)(&opened.first) {
                    Some(rejection)
                        if self.needs_auth_retry(core, request.path.as_str(), &rejection) =>
                    {
                        rejection
                    }
                    _ => return Ok(opened),
                },
                Err(failure) => failure,
            };
            self.on_failure(core, request.path.as_str(), failure).await?;
        }
    }

    async fn authenticate(&mut self, core: &ClientInner) -> Result<(), Error> {
        loop {
            let failure = match core.pool.connection(CallKind::Unary).await {
                Err(failure) => failure,
                Ok(connection) => match self.fetch_token(core, &connection).await {
                    Ok(_) => return Ok(()),
                    Err(failure) => {
                        if failure.status.code == Code::Unavailable {
                            core.pool.abandon(&connection);
                        }
                        failure
                    }
                },
            };
            self.on_failure(core, AUTHENTICATE.path, failure).await?;
        }
    }

    async fn fetch_token(
        &mut self,
        core: &ClientInner,
        connection: &Arc<Connection>,
    ) -> Result<Option<HeaderValue>, AttemptError> {
        self.in_flight =
            Some(AttemptInFlight { connection: Arc::clone(connection), is_sent: false });
        let token = core.token(connection).await;
        self.in_flight = None;

        token
    }

    async fn attempt(
        &mut self,
        core: &ClientInner,
        request: &EncodedRequest,
        deadline: Option<Duration>,
    ) -> Result<OpenedStream, AttemptError> {
        let (connection, result) = loop {
            let connection = core.pool.connection(request.kind).await?;
            let Some(guard) = connection.reserve(request.kind) else { continue };
            let endpoint = &core.options.endpoints.0[connection.endpoint];
            let filter = self.filter.clone();
            let attempt = self.attempt_on(core, &connection, guard, request, deadline);
            let result = unless_excluded(filter, endpoint, attempt).await;
            self.in_flight = None;
            break (connection, result);
        };

        let is_healthy = match &result {
            Ok(_) => true,
            Err(failure) => {
                failure.outcome == AttemptOutcome::Responded
                    && failure.status.code != Code::Unavailable
                    && !failure.is_learner()
            }
        };
        if !is_healthy {
            core.pool.abandon(&connection);
        }
        result
    }

    async fn attempt_on(
        &mut self,
        core: &ClientInner,
        connection: &Arc<Connection>,
        guard: OpenCallGuard,
        request: &EncodedRequest,
        deadline: Option<Duration>,
    ) -> Result<OpenedStream, AttemptError> {
        self.token = self.fetch_token(core, connection).await?;

        let left = deadline.map(|deadline| deadline.saturating_sub(core.pool.dialer.runtime.now()));
        let mut headers = core.headers(self.token.as_ref(), request.needs_leader, left);
        for name in request.headers.keys() {
            headers.remove(name);
        }
        // A forwarded call carries another client's headers, which may overflow the header map.
        for (name, value) in &request.headers {
            headers.try_append(name, value.clone()).map_err(|_| {
                AttemptError::responded(Status::new(
                    Code::ResourceExhausted,
                    "too many header names",
                ))
            })?;
        }

        let may_fail_over =
            request.idempotency != Idempotency::NonIdempotent && core.pool.addresses.len() > 1;
        self.in_flight =
            Some(AttemptInFlight { connection: Arc::clone(connection), is_sent: true });
        let exchange = send_request(core, connection, guard, request, headers);
        let result = if may_fail_over {
            // A slow upload looks like an unresponsive member, so a retry gets time for it.
            let grace =
                if self.attempts > 0 { upload_time(request.framed.len()) } else { Duration::ZERO };
            let unresponsive = async {
                if !grace.is_zero() {
                    core.pool.dialer.runtime.sleep(grace).await;
                }
                connection.keepalive.wait_unresponsive().await;
            };
            select! {
                biased;
                result = exchange => result,
                () = unresponsive => Err(AttemptError::lost(UNRESPONSIVE)),
            }
        } else {
            exchange.await
        };

        let (exchange, first) = result?;
        let connection = Arc::clone(connection);
        let token = self.token.clone();
        Ok(OpenedStream { exchange, first, connection, token })
    }

    /// Whether the member rejected the caller's identity, and may accept it in another attempt.
    fn needs_auth_retry(&self, core: &ClientInner, path: &str, failure: &AttemptError) -> bool {
        let has_password = core.tokens.credentials.is_some();
        match failure.status.etcd_error() {
            _ if self.forwards_token => false,
            // A request that is authenticated by certificate has raced with a change to users or
            // roles.
            Some(EtcdError::AuthOldRevision) => has_password || self.token.is_none(),
            // etcd 3.4 rejects a watch with this error whatever the cause.
            Some(EtcdError::PermissionDenied) => {
                has_password && path == WATCH.path && self.auth_retries == 0
            }
            _ => has_password && failure.is_token_rejection(),
        }
    }

    /// Decides whether to retry a failed attempt, and backs off after each round over the
    /// endpoints.
    ///
    /// # Errors
    /// The call must not be retried.
    pub(crate) async fn on_failure(
        &mut self,
        core: &ClientInner,
        path: &str,
        failure: AttemptError,
    ) -> Result<(), Error> {
        tracing::warn!(
            target: "norn_client",
            method = path,
            attempt = self.attempts,
            error = %failure.status,
            "attempt failed"
        );

        self.attempts += 1;
        let had_no_effect = failure.had_no_effect();
        self.is_indeterminate |= !had_no_effect && self.idempotency != Idempotency::ReadOnly;
        let members = core.pool.addresses.len() as u32;

        if self.needs_auth_retry(core, path, &failure) {
            core.tokens.invalidate(self.token.as_ref());
            self.auth_retries += 1;
            if self.auth_retries >= AUTH_RETRIES_MAX || self.has_retried_too_long(core) {
                return Err(self.error(failure));
            }

            self.last_status = Some(failure.status);
            // The first rejection is the normal end of a token, and is retried at once.
            if let Some(earlier) = self.auth_retries.checked_sub(2) {
                core.pool.dialer.runtime.sleep(backoff(earlier)).await;
            }
            return Ok(());
        }

        let is_not_applied = failure.status.etcd_error() == Some(EtcdError::NotApplied);
        self.not_applied =
            if is_not_applied && path == RANGE.path { self.not_applied + 1 } else { 0 };
        let is_retryable = match failure.outcome {
            _ if self.not_applied >= NOT_APPLIED_ROUNDS_MAX * members => false,
            _ if failure.is_leaderless() && self.fail_without_leader => self.attempts < members,
            AttemptOutcome::NotSent => {
                let now = core.pool.dialer.runtime.now();
                let began = *self.first_unsent.get_or_insert(now);
                core.options
                    .wait_for_ready_timeout
                    .is_none_or(|timeout| now.saturating_sub(began) < timeout)
            }
            // The other members may be down now and accept the call later.
            _ if failure.is_learner() => members > 1,
            _ => {
                let is_idempotent = self.idempotency != Idempotency::NonIdempotent;
                failure.is_transient() && (had_no_effect || is_idempotent)
            }
        };
        if !is_retryable || self.has_retried_too_long(core) {
            return Err(self.error(failure));
        }

        self.last_status = Some(failure.status);
        if self.attempts.is_multiple_of(members) {
            core.pool.dialer.runtime.sleep(backoff(self.attempts / members - 1)).await;
        }
        Ok(())
    }

    fn has_retried_too_long(&mut self, core: &ClientInner) -> bool {
        let Some(timeout) = self.retry_timeout else { return false };
        let now = core.pool.dialer.runtime.now();
        now.saturating_sub(*self.first_failure.get_or_insert(now)) >= timeout
    }

    fn error(&self, failure: AttemptError) -> Error {
        if self.is_indeterminate { Error::Unanswered(failure.status) } else { failure.into() }
    }

    /// Abandons the member that the call has waited for, which may be partitioned or overloaded,
    /// and returns the call's error.
    fn on_timeout(&self, core: &ClientInner) -> Error {
        if let Some(attempt) = &self.in_flight {
            core.pool.abandon(&attempt.connection);
        }

        let cause = self.last_status.as_ref().map_or("", |status| &status.message);
        let separator = if cause.is_empty() { "" } else { ", last: " };
        let text = format!("context deadline exceeded{separator}{cause}");
        let status = Status::new(Code::DeadlineExceeded, text);

        let is_sent = self.in_flight.as_ref().is_some_and(|attempt| attempt.is_sent);
        if is_sent || self.is_indeterminate {
            Error::Unanswered(status)
        } else {
            Error::NotSent(status)
        }
    }
}

/// Runs an attempt on `endpoint` for as long as `filter` allows that endpoint.
async fn unless_excluded(
    filter: Option<EndpointFilter>,
    endpoint: &str,
    attempt: impl Future<Output = Result<OpenedStream, AttemptError>>,
) -> Result<OpenedStream, AttemptError> {
    if filter.as_ref().is_some_and(|filter| filter.excludes(endpoint)) {
        return Err(AttemptError::not_sent(EXCLUDED));
    }

    let excluded = async {
        match &filter {
            Some(filter) => filter.excluded(endpoint).await,
            None => std::future::pending().await,
        }
    };
    select! {
        biased;
        result = attempt => result,
        () = excluded => Err(AttemptError::lost(EXCLUDED)),
    }
}

async fn send_request(
    core: &ClientInner,
    connection: &Connection,
    guard: OpenCallGuard,
    request: &EncodedRequest,
    headers: HeaderMap,
) -> Result<(RpcStream, Bytes), AttemptError> {
    let EncodedRequest { kind, end_stream, .. } = *request;
    let path = request.path.clone();
    let mut exchange = connection.call(path, headers, guard, core.response_bytes_max).await?;
    let _in_flight = connection.keepalive.track_request(request.framed.len());
    exchange.send(request.framed.clone(), end_stream)?;

    let no_response = || {
        AttemptError::responded(Status::new(
            Code::Internal,
            "the server ended the call without a response",
        ))
    };
    let first = exchange.next().await?.ok_or_else(no_response)?;
    if kind == CallKind::Unary && end_stream {
        // The status follows the response.
        exchange.next().await?;
    }
    Ok((exchange, first))
}

impl ClientInner {
    async fn token(&self, connection: &Connection) -> Result<Option<HeaderValue>, AttemptError> {
        let fetch =
            async |name: &str, password: &str| self.authenticate(connection, name, password).await;
        select! {
            biased;
            token = self.tokens.get(&connection.token_fetch_lock, fetch) => token,
            () = connection.keepalive.wait_unresponsive(), if self.pool.addresses.len() > 1 => {
                Err(AttemptError::not_sent(UNRESPONSIVE))
            }
        }
    }

    /// Fetches a token.
    async fn authenticate(
        &self,
        connection: &Connection,
        name: &str,
        password: &str,
    ) -> Result<String, AttemptError> {
        let message = norn_proto::etcdserverpb::AuthenticateRequest {
            name: name.to_owned(),
            password: password.to_owned(),
        };
        let request =
            EncodedRequest::new(&AUTHENTICATE, CallKind::Unary, &message, self.send_bytes_max)
                .map_err(|_| AttemptError::not_sent("the password is too long"))?;
        let headers = self.headers(None, true, None);
        let response =
            send_request(self, connection, connection.reserve_unary(), &request, headers).await;

        // The call that needs the token has not been sent, so it cannot have taken effect.
        let (_, response) = response.map_err(|failure| {
            let is_overloaded = failure.status.etcd_error() == Some(EtcdError::TooManyRequests);
            if failure.outcome == AttemptOutcome::Lost || failure.is_transient() || is_overloaded {
                AttemptError { outcome: AttemptOutcome::NotSent, ..failure }
            } else {
                failure
            }
        })?;

        let response = norn_proto::etcdserverpb::AuthenticateResponse::decode(response);
        response
            .map(|response| response.token)
            .map_err(|error| AttemptError::not_sent(error.to_string()))
    }

    fn headers(
        &self,
        token: Option<&HeaderValue>,
        needs_leader: bool,
        left: Option<Duration>,
    ) -> HeaderMap {
        let mut headers = self.headers.clone();
        if let Some(token) = token {
            headers.insert(HeaderName::from_static("token"), token.clone());
        }
        if needs_leader {
            headers.insert(HeaderName::from_static("hasleader"), HeaderValue::from_static("true"));
        }
        if let Some(left) = left {
            // gRPC allows eight digits.
            let text = match left.as_micros() {
                micros @ 0..100_000_000 => format!("{micros}u"),
                _ => format!("{}S", left.as_secs().min(99_999_999)),
            };
            let value = HeaderValue::from_str(&text).expect("digits and a letter");
            headers.insert(HeaderName::from_static("grpc-timeout"), value);
        }
        headers
    }
}
