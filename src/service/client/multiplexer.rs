//! Many requests at once on one connection. It watches the member by itself, because every caller
//! may have given up before a fault shows.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use norn_replica::member::{Refusal, Request, Response};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use crate::error::ConnectionError;
use crate::wire::frames::{self, Reader, Writer};
use crate::wire::{Connection, FRAME_BYTES_MAX, responses};

/// Requests that wait to be written. Further callers wait for their turn.
const QUEUED_REQUESTS_MAX: usize = 256;

type Call = (Request, oneshot::Sender<Response>);

pub(super) struct Multiplexer {
    pub(super) address: String,
    calls: mpsc::Sender<Call>,
    state: Arc<State>,
    _task: AbortOnDropHandle<()>,
}

struct State {
    waiting: Mutex<Waiting>,
    has_calls: Notify,
    /// Whether the member has refused a request that another member may serve.
    has_refused: AtomicBool,
    is_silent: AtomicBool,
}

struct Waiting {
    responders: HashMap<u64, oneshot::Sender<Response>>,
    /// When the last byte has arrived, or the first of the requests was sent.
    since: Instant,
}

impl Multiplexer {
    pub(super) fn start(
        address: String,
        connection: Connection,
        silence_max: Duration,
    ) -> Multiplexer {
        let state = Arc::new(State {
            waiting: Mutex::new(Waiting { responders: HashMap::new(), since: Instant::now() }),
            has_calls: Notify::new(),
            has_refused: AtomicBool::new(false),
            is_silent: AtomicBool::new(false),
        });

        let (calls, queue) = mpsc::channel(QUEUED_REQUESTS_MAX);
        let task = tokio::spawn(run(state.clone(), connection, queue, silence_max));
        Multiplexer { address, calls, state, _task: AbortOnDropHandle::new(task) }
    }

    /// Whether further calls should go to this member.
    pub(super) fn is_usable(&self) -> bool {
        !self.calls.is_closed() && !self.state.has_refused.load(Ordering::Relaxed)
    }

    pub(super) async fn call(&self, request: &Request) -> Result<Response, ConnectionError> {
        let (responder, response) = oneshot::channel();
        let _ = self.calls.send((request.clone(), responder)).await;

        response.await.map_err(|_| match self.state.is_silent.load(Ordering::Relaxed) {
            true => ConnectionError::Silent,
            false => ConnectionError::Closed,
        })
    }
}

/// Runs until the connection fails, which ends all calls on it.
async fn run(
    state: Arc<State>,
    connection: Connection,
    mut queue: mpsc::Receiver<Call>,
    silence_max: Duration,
) {
    // Bytes that have arrived during a pause of this process are read before the silence counts.
    tokio::select! {
        biased;
        _ = state.read_responses(connection.reader) => {}
        _ = state.write_requests(connection.writer, &mut queue) => {}
        () = state.wait_for_silence(silence_max) => state.is_silent.store(true, Ordering::Relaxed),
    }

    drop(queue);
    state.waiting().responders.clear();
}

impl State {
    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().expect("no holder of this lock panics")
    }

    async fn write_requests(
        &self,
        mut writer: Writer,
        queue: &mut mpsc::Receiver<Call>,
    ) -> Result<(), ConnectionError> {
        let mut calls = Vec::new();
        let mut numbers = 0_u64..;

        while queue.recv_many(&mut calls, QUEUED_REQUESTS_MAX).await > 0 {
            let encoded =
                calls.drain(..).zip(&mut numbers).map(|((request, responder), number)| {
                    let frame = frames::encode(&(number, request));
                    self.expect_response(number, responder);
                    frame
                });

            writer.send_all(encoded, |_| {}).await?;
        }
        Ok(())
    }

    fn expect_response(&self, number: u64, responder: oneshot::Sender<Response>) {
        let mut waiting = self.waiting();

        if waiting.responders.is_empty() {
            waiting.since = Instant::now();
            self.has_calls.notify_one();
        }
        waiting.responders.insert(number, responder);
    }

    async fn read_responses(&self, mut reader: Reader) -> Result<(), ConnectionError> {
        loop {
            let len = reader.length(FRAME_BYTES_MAX).await?;
            let body = reader.read(len, || self.waiting().since = Instant::now()).await?;

            let (number, response) = responses::decode(&body)?;
            let Some(responder) = self.waiting().responders.remove(&number) else { continue };

            if response.result.as_ref().is_err_and(Refusal::is_temporary) {
                self.has_refused.store(true, Ordering::Relaxed);
            }
            let _ = responder.send(response);
        }
    }

    /// Completes once requests have waited for this long without any byte from the member.
    async fn wait_for_silence(&self, silence_max: Duration) {
        loop {
            let deadline = {
                let waiting = self.waiting();
                (!waiting.responders.is_empty()).then_some(waiting.since + silence_max)
            };

            match deadline {
                None => self.has_calls.notified().await,
                Some(deadline) if deadline <= Instant::now() => return,
                Some(deadline) => tokio::time::sleep_until(deadline).await,
            }
        }
    }
}
