//! Requests to a group, with retries.

mod backup;
mod endpoints;
mod multiplexer;

use std::marker::PhantomData;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use norn_replica::member::{
    Change, ClientSession, Group, MemberStatus, REQUEST_BYTES_MAX, Refusal, Reply, Request,
    Response, Seen, Status, WriteId, decode_value, encode_value,
};
use norn_replica::{NodeId, Service};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use self::endpoints::Endpoints;
use crate::config::{Target, address_list};
use crate::error::{CallError, ConnectionError};
use crate::input::{Input, Responder};
use crate::tls::Tls;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(15);
/// A longer timeout could overflow the clock, and means the same.
const TIMEOUT_MAX: Duration = Duration::from_hours(24 * 365 * 30);
const BACKOFF_MIN: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_millis(200);
/// A client that has been idle for longer asks for the group's position before it writes.
const POSITION_AGE_MAX: Duration = Duration::from_secs(10);

/// Sends commands and queries to a group. It tries again, and at other members, until it has a
/// result or its timeout ends. A command is applied once, however often it is sent.
///
/// Clones share one connection and one session, so share a client between tasks.
pub struct Client<S> {
    shared: Arc<Shared>,
    timeout: Duration,
    service: PhantomData<fn() -> S>,
}

struct Shared {
    route: Route,
    session: Mutex<Session>,
}

enum Route {
    Local(mpsc::Sender<Input>),
    Remote(Box<Endpoints>),
}

struct Session {
    writes: ClientSession,
    /// When a quorum has last confirmed the session's position.
    confirmed_at: Option<Instant>,
}

/// The position of the member that has replied, and its reply.
type Replied = (u64, Reply);

/// An attempt without a result.
struct Failure {
    error: CallError,
    /// Whether every further attempt would fail in the same way.
    is_final: bool,
    /// Whether a member may have taken the request.
    may_have_arrived: bool,
}

impl Failure {
    fn unsent(error: CallError, is_final: bool) -> Failure {
        Failure { error, is_final, may_have_arrived: false }
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Failure {
        let is_final = !refusal.is_temporary();
        let may_have_arrived = !matches!(refusal, Refusal::Overloaded(_));

        Failure { error: refusal.into(), is_final, may_have_arrived }
    }
}

impl<S> Clone for Client<S> {
    fn clone(&self) -> Client<S> {
        Client { shared: self.shared.clone(), ..*self }
    }
}

impl<S: Service> Client<S> {
    /// A client of the group that has members at these addresses, each `HOST:PORT`. It connects at
    /// its first request, and learns the addresses of the other members.
    pub fn new(addresses: impl IntoIterator<Item = impl AsRef<str>>) -> Client<S> {
        Client::remote(Target { addresses: address_list(addresses), tls: None, name: None })
    }

    /// Like [`Client::new`], for a group that uses TLS.
    pub fn with_tls(addresses: impl IntoIterator<Item = impl AsRef<str>>, tls: Tls) -> Client<S> {
        Client::remote(Target { addresses: address_list(addresses), tls: Some(tls), name: None })
    }

    /// A client that talks only to the group with this [name](crate::Config::group).
    #[must_use]
    pub fn group(self, name: impl Into<String>) -> Client<S> {
        let Route::Remote(endpoints) = &self.shared.route else { return self };
        let target = Target { name: Some(name.into()), ..endpoints.target.clone() };

        Client::remote(target).with_timeout(self.timeout)
    }

    pub(crate) fn remote(target: Target) -> Client<S> {
        Client::on(Route::Remote(Box::new(Endpoints::new(target))))
    }

    pub(crate) fn local(inputs: mpsc::Sender<Input>) -> Client<S> {
        Client::on(Route::Local(inputs))
    }

    fn on(route: Route) -> Client<S> {
        let session = Session { writes: ClientSession::new(rand::random()), confirmed_at: None };
        let shared = Arc::new(Shared { route, session: Mutex::new(session) });

        Client { shared, timeout: DEFAULT_TIMEOUT, service: PhantomData }
    }

    /// The same client with another limit for each call than 15 seconds.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Client<S> {
        Client { timeout, ..self.clone() }
    }

    /// Executes a command, and returns its output once a majority has it on disk.
    ///
    /// # Errors
    /// After [`CallError::Timeout`], and if this future is dropped, the command may still take
    /// effect. Calling this method again sends a new command.
    pub async fn write(&self, command: S::Command) -> Result<S::Output, CallError> {
        let command = encode_request(&command)?;
        let began_at = Instant::now();

        let confirmed_at = self.shared.session().confirmed_at;
        if confirmed_at.is_none_or(|at| began_at.duration_since(at) > POSITION_AGE_MAX) {
            self.call(Request::Members, began_at).await?;
        }

        loop {
            let write = self.shared.session().writes.begin(command.clone());
            let _pending = PendingWrite { shared: &self.shared, id: write.id };

            match self.count_attempts(Request::Write(write), began_at).await {
                (Err(CallError::Refused(refusal)), attempts)
                    if ClientSession::may_begin_again(&refusal, attempts) => {}
                (reply, _) => return decode_reply(reply?.1),
            }
        }
    }

    /// Answers a query from a state that has every command which had completed before the call.
    ///
    /// # Errors
    /// No majority was reached in time, or the query was refused.
    pub async fn query(&self, query: S::Query) -> Result<S::Answer, CallError> {
        let request = Request::Query(encode_request(&query)?);

        decode_reply(self.call(request, Instant::now()).await?.1)
    }

    /// Waits until `accept` returns something for the answer to a query. It gets the present
    /// answer, and then each other one, as soon as the member has it. Changes that follow each
    /// other quickly may arrive as one. A failover loses none.
    ///
    /// The wait has no timeout. Drop it to end it.
    ///
    /// # Errors
    /// No majority was reached for as long as the client's timeout, or the query was refused.
    pub async fn wait<T>(
        &self,
        query: S::Query,
        mut accept: impl FnMut(S::Answer) -> Option<T>,
    ) -> Result<T, CallError> {
        let query = encode_request(&query)?;
        let mut request = Request::Query(query.clone());

        loop {
            let (position, answer) = match self.call_without_deadline(&request).await? {
                (position, Reply::Value(answer)) => (position, answer),
                (_, Reply::Unchanged) => continue,
                _ => return Err(unexpected_reply()),
            };

            if let Some(accepted) = accept(decode_value(&answer)?) {
                return Ok(accepted);
            }
            request = Request::Wait(query.clone(), Seen::new(position, &answer));
        }
    }

    /// The group's current members.
    ///
    /// # Errors
    /// No majority was reached in time.
    pub async fn members(&self) -> Result<Vec<MemberStatus>, CallError> {
        Ok(self.request_status(Request::Members).await?.members)
    }

    /// What one member knows. It responds without a majority too.
    ///
    /// # Errors
    /// No member was reached in time.
    pub async fn status(&self) -> Result<Status, CallError> {
        self.request_status(Request::Status).await
    }

    /// Removes the member at `address` from the group. If it runs, it then stops.
    ///
    /// # Errors
    /// There is no such member, or the voters that would remain and respond are no majority.
    pub async fn remove_member(&self, address: &str) -> Result<(), CallError> {
        let members = self.members().await?;
        let member = members.iter().find(|member| member.address == address.trim());

        // A retry names the ID, and so cannot remove a member that has joined in its place.
        let id = member.ok_or(Refusal::NoSuchMember)?.id;
        self.change(Change::Remove(NodeId(id))).await.map(drop)
    }

    pub(crate) async fn change(&self, change: Change) -> Result<Group, CallError> {
        match self.call(Request::Change(change), Instant::now()).await?.1 {
            Reply::Changed(group) => Ok(group),
            _ => Err(unexpected_reply()),
        }
    }

    async fn request_status(&self, request: Request) -> Result<Status, CallError> {
        match self.call(request, Instant::now()).await?.1 {
            Reply::Status(status) => Ok(*status),
            _ => Err(unexpected_reply()),
        }
    }

    async fn call(&self, request: Request, began_at: Instant) -> Result<Replied, CallError> {
        self.count_attempts(request, began_at).await.0
    }

    /// For a request that a sound member may hold for long. The timeout begins at a failure, and
    /// ends once a majority has been reached again.
    async fn call_without_deadline(&self, request: &Request) -> Result<Replied, CallError> {
        loop {
            let failure = match self.shared.attempt(request, Instant::now()).await {
                Ok(replied) => return Ok(replied),
                Err(failure) => failure,
            };
            if failure.is_final {
                return Err(failure.error);
            }

            tokio::time::sleep(BACKOFF_MAX).await;
            self.call(Request::Members, Instant::now()).await?;
        }
    }

    /// Sends a request until it has a result. Also returns how often a member may have taken it.
    async fn count_attempts(
        &self,
        request: Request,
        began_at: Instant,
    ) -> (Result<Replied, CallError>, u64) {
        let mut last = None;
        let mut attempts = 0;

        let retry = async {
            let mut backoff = BACKOFF_MIN;

            loop {
                let result = self.shared.attempt(&request, began_at).await;
                attempts +=
                    u64::from(!result.as_ref().is_err_and(|failure| !failure.may_have_arrived));

                match result {
                    Ok(reply) => return Ok(reply),
                    Err(failure) if failure.is_final => return Err(failure.error),
                    Err(failure) => last = Some(Box::new(failure.error)),
                }

                tokio::time::sleep(backoff).await;
                backoff = (backoff * 2).min(BACKOFF_MAX);
            }
        };

        let deadline = began_at + self.timeout.min(TIMEOUT_MAX);
        let result = tokio::time::timeout_at(deadline, retry).await.unwrap_or_else(|_| {
            let timeout = self.timeout;
            let last = last.unwrap_or_else(|| CallError::Refused(Refusal::Unavailable).into());

            match request {
                Request::Write(_) | Request::Change(_) => Err(CallError::Timeout { timeout, last }),
                _ => Err(CallError::Unavailable { timeout, last }),
            }
        });
        (result, attempts)
    }
}

impl Shared {
    fn session(&self) -> MutexGuard<'_, Session> {
        self.session.lock().expect("no holder of this lock panics")
    }

    async fn attempt(&self, request: &Request, began_at: Instant) -> Result<Replied, Failure> {
        let Response { position, result } = match &self.route {
            // A smaller future makes many concurrent local calls cheaper.
            Route::Remote(endpoints) => Box::pin(endpoints.call(request)).await?,
            Route::Local(inputs) => {
                let room = inputs.reserve().await;
                let room = room.map_err(|_| Failure::unsent(CallError::Stopped, true))?;

                let (responder, response) = oneshot::channel();
                room.send(Input::Request(request.clone(), Responder::Local(responder)));

                let stopped =
                    Failure { error: CallError::Stopped, is_final: true, may_have_arrived: true };
                response.await.map_err(|_| stopped)?
            }
        };

        // Without the position of this refusal, the client's next write would be refused too.
        let is_confirmed = matches!(result, Ok(_) | Err(Refusal::Forgotten));
        let is_ordered =
            matches!(request, Request::Write(_) | Request::Query(_) | Request::Members);

        if is_confirmed && is_ordered {
            let mut session = self.session();
            session.writes.observe(position);
            session.confirmed_at = session.confirmed_at.max(Some(began_at));
        }
        Ok((position, result?))
    }
}

/// Ends a write in its session, also if its future is dropped.
struct PendingWrite<'a> {
    shared: &'a Shared,
    id: WriteId,
}

impl Drop for PendingWrite<'_> {
    fn drop(&mut self) {
        self.shared.session().writes.finish(self.id);
    }
}

fn encode_request(value: &impl serde::Serialize) -> Result<Bytes, CallError> {
    let encoded = encode_value(value)?;

    if encoded.len() > REQUEST_BYTES_MAX {
        return Err(Refusal::RequestTooLarge.into());
    }
    Ok(encoded.into())
}

fn decode_reply<T: serde::Serialize + serde::de::DeserializeOwned>(
    reply: Reply,
) -> Result<T, CallError> {
    match reply {
        Reply::Value(value) => Ok(decode_value(&value)?),
        _ => Err(unexpected_reply()),
    }
}

fn unexpected_reply() -> CallError {
    CallError::Connection { address: "a member".to_owned(), source: ConnectionError::BadFrame }
}
