//! `norn-client` on simulated machines: the same code that programs use.
//!
//! In the profile `client` it runs the workload's calls and watches, which are checked as usual: a
//! call reported as having no effect must have none, and a watch neither misses nor repeats events,
//! however often members die. Other machines use it for locks and elections.

mod typed;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use norn_client::method::{self, Method};
use norn_client::{Client, Error, Options, Session};
use norn_harness::failure::Failure;
use norn_harness::rng::Rng;
use norn_node::Method as Asked;
use norn_server::connections::client_runtime::LocalClientRuntime;
use norn_server::platform::runtime::net::address;
use norn_server::platform::runtime::simulated as world;
use prost::Message;

use super::channel::CLIENT_PORT;
use super::credentials::{PASSWORD, ROOT};
use super::state::{State, state};
use crate::checkers::invariants::queues;
use crate::checkers::responses::CallFailure;
use crate::event_log::history::{OpRequest, Outcome};
use crate::workload;
use crate::workload::lock::CLIENT_LOCK_PREFIX;
use crate::workload::rpc::Request;

/// Machines that take locks: enough for a queue on each lock.
pub(super) const HOLDERS: usize = 4;
const LOCKS: u64 = 2;
/// The session TTL. Members round short TTLs up, according to their election timeout.
const SESSION_TTL: Duration = Duration::from_secs(4);
const SESSION_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A client that knows every machine on which a member may run.
pub(super) fn new_client(state: &State, rng: &mut Rng) -> Client {
    let machines = 0..state.options.machines();
    let endpoints = machines.map(|host| format!("http://{}:{CLIENT_PORT}", address(host)));
    let runtime = Arc::new(LocalClientRuntime::new(rng.next()));

    let mut options = Options::new(endpoints.collect::<Vec<_>>()).runtime(runtime).timeout(None);
    if state.options.setting.has_users {
        options = options.user(ROOT, PASSWORD);
    }
    options.client().expect("there are endpoints")
}

/// Runs one operation of the workload.
pub(super) async fn run_op(client: &Client, ask: &OpRequest, within: Duration) -> Outcome {
    let client = client.with_timeout(within);
    let (method, body) = workload::encode(ask);
    let state = state();
    let request = Request::decode(method, &body).expect("a request of the API");
    let exchange = state.begin_exchange(None, request, None, Some(within));

    // The typed API is used where it can express the operation.
    let response = match (typed::run(&client, ask).await, method) {
        (Some(response), _) => response,
        (_, Asked::Range) if ask.is_serializable() => {
            call(&client, &method::RANGE.without_leader(), body).await
        }
        (_, Asked::Range) => call(&client, &method::RANGE, body).await,
        (_, Asked::Txn) => call(&client, &method::TXN, body).await,
        (_, Asked::Compact) => call(&client, &method::COMPACT, body).await,
        (_, Asked::LeaseGrant) => call(&client, &method::LEASE_GRANT, body).await,
        (_, Asked::LeaseRevoke) => call(&client, &method::LEASE_REVOKE, body).await,
        (_, Asked::LeaseKeepAlive) => call(&client, &method::LEASE_KEEP_ALIVE, body).await,
        (_, other) => panic!("no client sends {other:?}"),
    };
    state.end_exchange(&exchange, &response.as_ref().cloned().map_err(failure_of));

    match response {
        Ok(response) => workload::decode_outcome(ask, Ok(response)),
        Err(error) if error.may_have_happened() => Outcome::Unknown,
        Err(error) => Outcome::Refused(error.to_string()),
    }
}

/// What the library's error tells the model.
fn failure_of(error: &Error) -> CallFailure {
    match error {
        Error::NotSent(_) => CallFailure::Unprocessed,
        Error::Refused(status) => CallFailure::from_message(status.message.clone()),
        // The library describes a broken connection, and its own timeout, in its own words.
        Error::Unanswered(status) => match CallFailure::from_message(status.message.clone()) {
            CallFailure::Unknown(_) => CallFailure::Broken,
            known => known,
        },
        other => CallFailure::Unknown(other.to_string()),
    }
}

async fn call<Q, R>(client: &Client, method: &Method<Q, R>, body: Bytes) -> Result<Bytes, Error>
where
    Q: Message + Default,
    R: Message + Default,
{
    let request = Q::decode(body).expect("a valid request");
    Ok(client.call(method, &request).await?.encode_to_vec().into())
}

/// Keeps a session for as long as it is the one with this number, and records its loss.
pub(super) async fn keep_session(state: &State, ttl: Duration, number: u64) {
    let client = new_client(state, &mut Rng::new(state.options.seed ^ number));
    let Ok(session) = client.with_timeout(ttl / 3).session(ttl).await else { return };
    while state.session.get().0 == number {
        if !session.is_alive() {
            return state.session.set((number, true));
        }
        madsim::time::sleep(SESSION_POLL_INTERVAL).await;
    }
}

/// Checks that the lease exists whenever its client is certain of that.
async fn check_session(state: &State, session: &Session) {
    while session.is_alive() {
        state.check_with_model(|model| {
            if model.leases.contains_key(&session.lease()) {
                return Ok(());
            }
            let invariant = "A session that is reported alive has its lease.";
            Err(Failure::new(invariant, format!("{session:?}")))
        });
        madsim::time::sleep(SESSION_POLL_INTERVAL).await;
    }
}

/// Starts a machine that takes locks, one after the other.
pub(super) fn start_lock_holder(host: usize, rng: Rng) {
    world::start(host, &format!("holder {host}"), move || run(host, rng));
}

async fn run(host: usize, mut rng: Rng) {
    let state = state();
    let client = new_client(&state, &mut rng);
    while !state.is_healed.get() && !state.has_failed() {
        madsim::time::sleep(Duration::from_micros(rng.heavy_tailed(500_000))).await;
        let Ok(session) = client.with_timeout(SESSION_TTL).session(SESSION_TTL).await else {
            continue;
        };

        let work = async {
            while session.is_alive() && !state.is_healed.get() {
                if acquire_and_release(&state, host, &session, &mut rng).await.is_err() {
                    break;
                }
            }
        };

        let checked = async {
            check_session(&state, &session).await;
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = work => {}
            () = checked => {}
        }
        let _ = session.close().await;
    }
}

/// One attempt of a machine to take a lock or win an election, and to hold it for a while.
struct Attempt<'a> {
    state: &'a State,
    session: &'a Session,
    host: usize,
    lock: u64,
    name: String,
    /// How long it waits in the queue.
    timeout: Duration,
    hold_time: Duration,
}

async fn acquire_and_release(
    state: &State,
    host: usize,
    session: &Session,
    rng: &mut Rng,
) -> Result<(), Error> {
    let lock = rng.below(2 * LOCKS);
    let name = format!("{CLIENT_LOCK_PREFIX}{lock}");
    let timeout = Duration::from_micros(rng.between(200_000, 8_000_000));
    let hold_time = Duration::from_micros(rng.between(1_000, 3_000_000));
    let attempt = Attempt { state, session, host, lock, name, timeout, hold_time };

    // Half of them are elections, which use the same queue.
    if lock < LOCKS { attempt.hold_lock(rng).await } else { attempt.lead_election().await }
}

impl Attempt<'_> {
    async fn hold_lock(&self, rng: &mut Rng) -> Result<(), Error> {
        let locked = madsim::time::timeout(self.timeout, self.session.lock(&self.name));
        let Ok(held) = locked.await else { return Ok(()) };
        let held = held?;
        self.record_acquisition(held.fencing_token());
        self.state.check_with_model(|model| {
            queues::check_first(model, self.name.as_bytes(), held.revision(), held.key())
        });

        tokio::select! {
            biased;
            () = held.lost() => {}
            () = madsim::time::sleep(self.hold_time) => {}
        }
        self.record_release();

        // Dropping a lock releases it too.
        if rng.chance_permille(500) { held.unlock().await } else { Ok(()) }
    }

    async fn lead_election(&self) -> Result<(), Error> {
        let name = self.name.as_bytes();
        let campaign = self.session.campaign(&self.name, self.host.to_string());
        let Ok(won) = madsim::time::timeout(self.timeout, campaign).await else { return Ok(()) };
        let won = won?;
        self.record_acquisition(won.fencing_token());

        tokio::select! {
            biased;
            () = won.lost() => {}
            () = madsim::time::sleep(self.hold_time) => {}
        }
        self.record_release();

        let value = Bytes::from(format!("{} at {}", self.host, won.fencing_token()));
        won.proclaim(&value).await?;
        self.state.check_with_model(|model| {
            queues::check_elected(model, name, won.key(), won.fencing_token(), &value)
        });

        // An observer runs during the resignation, so that it sees the leader change.
        let mut leaders = self.session.client().observe(&self.name);
        let mut last = None;
        let resigned = won.resign();
        let observed = async {
            while let Ok(kv) = leaders.next().await.map(typed::key_value) {
                self.state.check_with_model(|model| {
                    queues::check_observed(model, name, last.as_ref(), &kv)
                });
                last = Some(kv);
            }
        };
        let observed = madsim::time::timeout(self.hold_time / 4, observed);
        let (_, result) = tokio::join!(biased; observed, resigned);
        result
    }

    /// Records that this machine believes that it holds the lock, and checks that against the
    /// others.
    fn record_acquisition(&self, fencing_token: i64) {
        let result = self.state.holders.borrow_mut().acquire(self.lock, self.host, fencing_token);
        if let Err(failure) = result {
            self.state.fail(failure);
        }
    }

    fn record_release(&self) {
        self.state.holders.borrow_mut().release(self.lock, self.host);
    }
}
