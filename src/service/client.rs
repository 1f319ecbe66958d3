//! Requests to a group, with retries.

mod endpoints;
mod multiplexer;

use std::marker::PhantomData;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use norn_replica::member::{
    Change, ClientSession, Group, MemberStatus, REQUEST_BYTES_MAX, Refusal, Reply, Request,
    Response, Status, WriteId, decode_value, encode_value,
};
use norn_replica::{NodeId, Service};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use self::endpoints::Endpoints;
use crate::config::address_list;
use crate::error::{CallError, ConnectionError};
use crate::input::{Input, Responder};
use crate::tls::Tls;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(15);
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

impl<S> Clone for Client<S> {
    fn clone(&self) -> Client<S> {
        Client { shared: self.shared.clone(), ..*self }
    }
}

impl<S: Service> Client<S> {
    /// A client of the group that has members at these addresses, each `HOST:PORT`. It connects at
    /// its first request, and learns the addresses of the other members.
    pub fn new(addresses: impl IntoIterator<Item = impl AsRef<str>>) -> Client<S> {
        Client::remote(address_list(addresses), None)
    }

    /// Like [`Client::new`], for a group that uses TLS.
    pub fn with_tls(addresses: impl IntoIterator<Item = impl AsRef<str>>, tls: Tls) -> Client<S> {
        Client::remote(address_list(addresses), Some(tls))
    }

    pub(crate) fn remote(addresses: Vec<String>, tls: Option<Tls>) -> Client<S> {
        Client::on(Route::Remote(Box::new(Endpoints::new(addresses, tls))))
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

        let write = self.shared.session().writes.begin(command);
        let _pending = PendingWrite { shared: &self.shared, id: write.id };

        decode_reply(self.call(Request::Write(write), began_at).await?)
    }

    /// Answers a query from a state that has every command which had completed before the call.
    ///
    /// # Errors
    /// No majority was reached in time, or the query was refused.
    pub async fn query(&self, query: S::Query) -> Result<S::Answer, CallError> {
        let request = Request::Query(encode_request(&query)?);

        decode_reply(self.call(request, Instant::now()).await?)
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
        match self.call(Request::Change(change), Instant::now()).await? {
            Reply::Changed(group) => Ok(group),
            _ => Err(unexpected_reply()),
        }
    }

    async fn request_status(&self, request: Request) -> Result<Status, CallError> {
        match self.call(request, Instant::now()).await? {
            Reply::Status(status) => Ok(status),
            _ => Err(unexpected_reply()),
        }
    }

    async fn call(&self, request: Request, began_at: Instant) -> Result<Reply, CallError> {
        let mut last = CallError::Refused(Refusal::Unavailable);
        let has_effect = matches!(request, Request::Write(_) | Request::Change(_));

        let remaining = self.timeout.saturating_sub(began_at.elapsed());
        let result = tokio::time::timeout(remaining, self.shared.retry(request, &mut last)).await;

        result.unwrap_or_else(|_| {
            let (timeout, last) = (self.timeout, last.into());

            if has_effect {
                Err(CallError::Timeout { timeout, last })
            } else {
                Err(CallError::Unavailable { timeout, last })
            }
        })
    }
}

impl Shared {
    fn session(&self) -> MutexGuard<'_, Session> {
        self.session.lock().expect("no holder of this lock panics")
    }

    /// Sends the request until it has a result. `last` is the error of the latest attempt.
    async fn retry(&self, request: Request, last: &mut CallError) -> Result<Reply, CallError> {
        let mut backoff = BACKOFF_MIN;
        let mut permanent_failures = 0;

        loop {
            let error = match self.attempt(&request).await {
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };

            match (&error, &self.route) {
                (CallError::Refused(refusal), _) if refusal.is_temporary() => {
                    permanent_failures = 0;
                }
                (CallError::Connection { source, .. }, Route::Remote(endpoints)) => {
                    permanent_failures =
                        if source.is_permanent() { permanent_failures + 1 } else { 0 };

                    if permanent_failures > endpoints.count() {
                        return Err(error);
                    }
                }
                _ => return Err(error),
            }

            if is_more_telling(&error, last) {
                *last = error;
            }

            tokio::time::sleep(backoff).await;
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    async fn attempt(&self, request: &Request) -> Result<Reply, CallError> {
        let Response { position, result } = match &self.route {
            Route::Remote(endpoints) => endpoints.call(request).await?,
            Route::Local(inputs) => {
                let (responder, response) = oneshot::channel();
                let input = Input::Request(request.clone(), Responder::Local(responder));

                inputs.send(input).await.map_err(|_| CallError::Stopped)?;
                response.await.map_err(|_| CallError::Stopped)?
            }
        };

        // Without the position of this refusal, the client's next write would be refused too.
        let is_confirmed = matches!(result, Ok(_) | Err(Refusal::Forgotten));
        let is_ordered =
            matches!(request, Request::Write(_) | Request::Query(_) | Request::Members);

        if is_confirmed && is_ordered {
            let mut session = self.session();
            session.writes.observe(position);
            session.confirmed_at = Some(Instant::now());
        }
        Ok(result?)
    }
}

/// A member that is down explains less than what another one has said.
fn is_more_telling(error: &CallError, earlier: &CallError) -> bool {
    let is_final = |error: &CallError| match error {
        CallError::Connection { source, .. } => source.is_permanent(),
        _ => false,
    };

    is_final(error) || !is_final(earlier)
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

fn decode_reply<T: serde::de::DeserializeOwned>(reply: Reply) -> Result<T, CallError> {
    match reply {
        Reply::Value(value) => Ok(decode_value(&value)?),
        _ => Err(unexpected_reply()),
    }
}

fn unexpected_reply() -> CallError {
    CallError::Connection { address: "a member".to_owned(), source: ConnectionError::BadFrame }
}
