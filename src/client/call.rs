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

use crate::client::{Client, Core};
use crate::connection::{Connection, Exchange, Length};
use crate::error::{Error, Failure, Fate};
use crate::frames::framed;
use crate::method::{AUTHENTICATE, LEASE_KEEP_ALIVE, Method, Repeat, WATCH};
use crate::status::{Code, Status};

/// Exponential backoff between rounds over all endpoints. The cap is below the second that an
/// election takes.
const FIRST_PAUSE: Duration = Duration::from_millis(25);
const LONGEST_PAUSE: Duration = Duration::from_millis(400);
/// Maximum number of auth tokens fetched for one call. Every change to users or roles invalidates
/// all tokens.
const TOKENS_MAX: usize = 100;

/// A stream that has received its first response.
pub(crate) struct Opened {
    pub exchange: Exchange,
    pub first: Bytes,
    pub connection: Arc<Connection>,
}

/// A request, encoded and ready to send.
pub(crate) struct Question {
    pub path: PathAndQuery,
    /// Headers in addition to the client's default headers.
    pub headers: HeaderMap,
    pub repeat: Repeat,
    pub needs_leader: bool,
    pub length: Length,
    /// Whether this message ends the request stream.
    pub is_whole: bool,
    pub framed: Bytes,
}

impl Question {
    /// # Errors
    /// The message is too long.
    pub fn new<Q: Message, R>(
        method: &Method<Q, R>,
        length: Length,
        message: &Q,
        bytes_max: usize,
    ) -> Result<Question, Error> {
        let Method { path, repeat, needs_leader, .. } = *method;
        let framed = framed(message, bytes_max).map_err(Error::Refused)?;
        // Keep a keep-alive stream open until its response arrives: some servers do not respond on
        // a half-closed stream.
        let is_whole = path != WATCH.path && path != LEASE_KEEP_ALIVE.path;
        let (path, headers) = (PathAndQuery::from_static(path), HeaderMap::new());
        Ok(Question { path, headers, repeat, needs_leader, length, is_whole, framed })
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
        question: &Q,
    ) -> Result<R, Error> {
        let question = Question::new(method, Length::Call, question, self.core.send_bytes_max)?;
        let answer = self.answer(&question, self.limit).await?;
        decoded(answer)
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
        question: &Q,
    ) -> Result<Answers<R>, Error> {
        let question = Question::new(method, Length::Stream, question, self.core.send_bytes_max)?;
        let Opened { exchange, first, .. } =
            self.open(&question, self.limit, &mut Tries::new(question.repeat)).await?;
        Ok(Answers { exchange, first: Some(first), answers: PhantomData })
    }

    /// Fetches an auth token now, if the client has credentials. Otherwise the first call does so.
    ///
    /// # Errors
    /// The credentials are wrong, or the timeout expires.
    pub async fn sign_in(&self) -> Result<(), Error> {
        if self.core.tokens.credentials.is_none() {
            return Ok(());
        }
        let mut tries = Tries::new(Repeat::Read);
        let Some(limit) = self.limit else { return tries.sign_in(&self.core).await };
        let in_time = select! {
            biased;
            signed_in = tries.sign_in(&self.core) => Some(signed_in),
            () = self.world().sleep(limit) => None,
        };
        in_time.unwrap_or_else(|| Err(tries.timed_out()))
    }

    /// Makes a unary call and returns the encoded response. The timeout covers all attempts.
    pub(crate) async fn answer(
        &self,
        question: &Question,
        limit: Option<Duration>,
    ) -> Result<Bytes, Error> {
        let mut tries = Tries::new(question.repeat);
        let opened = within(self, limit, &mut tries, question).await?;
        Ok(opened.first)
    }

    /// Opens a stream: sends the first request and waits for the first response.
    pub(crate) async fn open(
        &self,
        question: &Question,
        limit: Option<Duration>,
        tries: &mut Tries,
    ) -> Result<Opened, Error> {
        within(self, limit, tries, question).await
    }
}

/// The responses of a server-streaming RPC. Dropping it cancels the RPC.
pub struct Answers<R> {
    exchange: Exchange,
    first: Option<Bytes>,
    answers: PhantomData<fn() -> R>,
}

impl<R: Message + Default> Answers<R> {
    /// Returns the next response, or `None` at the end of the stream.
    ///
    /// # Errors
    /// The stream broke, or the server ended it with an error.
    pub async fn next(&mut self) -> Result<Option<R>, Error> {
        let answer = match self.first.take() {
            Some(first) => Some(first),
            None => self.exchange.next().await?,
        };
        answer.map(decoded).transpose()
    }
}

fn decoded<R: Message + Default>(answer: Bytes) -> Result<R, Error> {
    R::decode(answer).map_err(|error| {
        let text = format!("cannot decode the response: {error}");
        Error::Unanswered(Status::new(Code::Internal, text))
    })
}

async fn within(
    client: &Client,
    limit: Option<Duration>,
    tries: &mut Tries,
    question: &Question,
) -> Result<Opened, Error> {
    let core = &*client.core;
    let world = &core.pool.dialler.world;
    tries.retry_timeout = client.retry_timeout;
    let Some(limit) = limit else { return tries.run(core, question, None).await };
    let until = world.now().saturating_add(limit);
    let in_time = select! {
        biased;
        opened = tries.run(core, question, Some(until)) => Some(opened),
        () = world.sleep(limit) => None,
    };
    in_time.unwrap_or_else(|| {
        // The member may be partitioned or overloaded.
        if let Some(connection) = &tries.connection {
            core.pool.leave(connection);
        }
        Err(tries.timed_out())
    })
}

/// The retry state of one call.
pub(crate) struct Tries {
    repeat: Repeat,
    /// Time of the first attempt that could not be sent.
    began: Option<Duration>,
    /// Time of the first failed attempt, and for how long after it the call is retried.
    first_failure: Option<Duration>,
    retry_timeout: Option<Duration>,
    count: u32,
    tokens: usize,
    /// Whether an earlier attempt may have taken effect.
    is_doubtful: bool,
    last: Option<Status>,
    /// Token of the last attempt.
    token: Option<HeaderValue>,
    /// Connection of the attempt in flight.
    connection: Option<Arc<Connection>>,
    /// Whether the call fails when no member has a leader, instead of waiting for one.
    pub ends_without_leader: bool,
}

impl Tries {
    pub fn new(repeat: Repeat) -> Tries {
        Tries {
            repeat,
            began: None,
            first_failure: None,
            retry_timeout: None,
            count: 0,
            tokens: 0,
            is_doubtful: false,
            last: None,
            token: None,
            connection: None,
            ends_without_leader: false,
        }
    }

    pub async fn run(
        &mut self,
        core: &Core,
        question: &Question,
        until: Option<Duration>,
    ) -> Result<Opened, Error> {
        loop {
            let failure = match self.attempt(core, question, until).await {
                Ok(opened) => return Ok(opened),
                Err(failure) => failure,
            };
            self.failed(core, question.path.as_str(), failure).await?;
        }
    }

    async fn sign_in(&mut self, core: &Core) -> Result<(), Error> {
        loop {
            let failure = match core.pool.connection().await {
                Err(failure) => failure,
                Ok(connection) => match core.token(&connection).await {
                    Ok(_) => return Ok(()),
                    Err(failure) => {
                        if failure.status.code == Code::Unavailable {
                            core.pool.leave(&connection);
                        }
                        failure
                    }
                },
            };
            self.failed(core, AUTHENTICATE.path, failure).await?;
        }
    }

    async fn attempt(
        &mut self,
        core: &Core,
        question: &Question,
        until: Option<Duration>,
    ) -> Result<Opened, Failure> {
        let connection = core.pool.connection().await?;
        let result = self.on(core, &connection, question, until).await;
        let is_well = match &result {
            Ok(_) => true,
            Err(failure) => {
                failure.fate == Fate::Answered
                    && failure.status.code != Code::Unavailable
                    && !failure.is_learner()
            }
        };
        if !is_well {
            core.pool.leave(&connection);
        }
        result
    }

    async fn on(
        &mut self,
        core: &Core,
        connection: &Arc<Connection>,
        question: &Question,
        until: Option<Duration>,
    ) -> Result<Opened, Failure> {
        self.token = core.token(connection).await?;
        let left = until.map(|until| until.saturating_sub(core.pool.dialler.world.now()));
        let mut headers = core.headers(self.token.as_ref(), question.needs_leader, left);
        for name in question.headers.keys() {
            headers.remove(name);
        }
        // A forwarded call carries another client's headers, which may overflow the header map.
        for (name, value) in &question.headers {
            headers.try_append(name, value.clone()).map_err(|_| {
                Failure::answered(Status::new(Code::ResourceExhausted, "too many header names"))
            })?;
        }
        let may_leave = question.repeat != Repeat::Never && core.pool.addresses.len() > 1;
        self.connection = Some(Arc::clone(connection));
        let exchange = exchange(core, connection, question, headers);
        let result = if may_leave {
            select! {
                biased;
                result = exchange => result,
                () = connection.pulse.silence() => Err(Failure::lost("the member is not responding")),
            }
        } else {
            exchange.await
        };
        self.connection = None;
        let (exchange, first) = result?;
        Ok(Opened { exchange, first, connection: Arc::clone(connection) })
    }

    /// Decides whether to retry a failed attempt, and backs off after each round over the
    /// endpoints.
    ///
    /// # Errors
    /// The call must not be retried.
    pub async fn failed(&mut self, core: &Core, path: &str, failure: Failure) -> Result<(), Error> {
        tracing::warn!(
            target: "norn_client",
            method = path,
            attempt = self.count,
            error = %failure.status,
            "attempt failed"
        );
        self.count += 1;
        let is_certain = failure.is_certain();
        self.is_doubtful |= !is_certain && self.repeat != Repeat::Read;
        let members = core.pool.addresses.len() as u32;
        if failure.wants_token(core.tokens.credentials.is_some()) {
            core.tokens.forget(self.token.as_ref());
            self.tokens += 1;
            return if self.tokens < TOKENS_MAX { Ok(()) } else { Err(self.error(failure)) };
        }
        let is_passing = match failure.fate {
            _ if failure.is_leaderless() && self.ends_without_leader => self.count < members,
            Fate::Untouched => {
                let now = core.pool.dialler.world.now();
                let began = *self.began.get_or_insert(now);
                core.options.reach.is_none_or(|reach| now.saturating_sub(began) < reach)
            }
            // The other members may be down now and accept the call later.
            _ if failure.is_learner() => members > 1,
            _ => {
                use Code::{Canceled, DeadlineExceeded, Unavailable};
                let code = failure.status.code;
                let may_pass = matches!(code, Unavailable | Canceled | DeadlineExceeded);
                let is_harmless = self.repeat != Repeat::Never;
                may_pass && (is_certain || is_harmless)
            }
        };
        if !is_passing || self.has_retried_too_long(core) {
            return Err(self.error(failure));
        }
        self.last = Some(failure.status);
        if self.count.is_multiple_of(members) {
            let rounds = (self.count / members - 1).min(10);
            let pause = FIRST_PAUSE.saturating_mul(1 << rounds).min(LONGEST_PAUSE);
            core.pool.dialler.world.sleep(pause).await;
        }
        Ok(())
    }

    fn has_retried_too_long(&mut self, core: &Core) -> bool {
        let Some(timeout) = self.retry_timeout else { return false };
        let now = core.pool.dialler.world.now();
        now.saturating_sub(*self.first_failure.get_or_insert(now)) >= timeout
    }

    fn error(&self, failure: Failure) -> Error {
        if self.is_doubtful { Error::Unanswered(failure.status) } else { failure.into() }
    }

    fn timed_out(&self) -> Error {
        let cause = self.last.as_ref().map_or("", |status| &status.message);
        let separator = if cause.is_empty() { "" } else { ", last: " };
        let text = format!("context deadline exceeded{separator}{cause}");
        let status = Status::new(Code::DeadlineExceeded, text);
        if self.connection.is_some() || self.is_doubtful {
            Error::Unanswered(status)
        } else {
            Error::NotSent(status)
        }
    }
}

async fn exchange(
    core: &Core,
    connection: &Connection,
    question: &Question,
    headers: HeaderMap,
) -> Result<(Exchange, Bytes), Failure> {
    let Question { length, is_whole, .. } = *question;
    let path = question.path.clone();
    let mut exchange = connection.call(path, headers, length, core.answer_bytes_max).await?;
    exchange.say(question.framed.clone(), is_whole)?;
    let no_answer = || {
        Failure::answered(Status::new(
            Code::Internal,
            "the server ended the call without a response",
        ))
    };
    let first = exchange.next().await?.ok_or_else(no_answer)?;
    if length == Length::Call {
        if !is_whole {
            exchange.say(Bytes::new(), true)?;
        }
        // The status follows the response.
        exchange.next().await?;
    }
    Ok((exchange, first))
}

impl Core {
    async fn token(&self, connection: &Connection) -> Result<Option<HeaderValue>, Failure> {
        let fetch =
            async |name: &str, password: &str| self.authenticate(connection, name, password).await;
        self.tokens.get(fetch).await
    }

    /// Fetches a token.
    async fn authenticate(
        &self,
        connection: &Connection,
        name: &str,
        password: &str,
    ) -> Result<String, Failure> {
        let message = norn_proto::etcdserverpb::AuthenticateRequest {
            name: name.to_owned(),
            password: password.to_owned(),
        };
        let question = Question::new(&AUTHENTICATE, Length::Call, &message, self.send_bytes_max)
            .map_err(|_| Failure::untouched("the password is too long"))?;
        let headers = self.headers(None, true, None);
        let answer = exchange(self, connection, &question, headers).await;
        // The call that needs the token has not been sent, so it cannot have taken effect.
        let (_, answer) = answer.map_err(|failure| match failure.fate {
            Fate::Lost => Failure { fate: Fate::Untouched, ..failure },
            _ => failure,
        })?;
        let answer = norn_proto::etcdserverpb::AuthenticateResponse::decode(answer);
        answer.map(|answer| answer.token).map_err(|error| Failure::untouched(error.to_string()))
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
