//! Many requests at once on one connection.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::StreamExt as _;
use norn_replica::member::{Request, Response};
use tokio::sync::{mpsc, oneshot};
use tokio_util::task::AbortOnDropHandle;

use crate::error::ConnectionError;
use crate::wire::{self, Connection};

/// Requests that wait to be written. Further callers wait for their turn.
const QUEUED_REQUESTS_MAX: usize = 256;
/// The time for the network, beyond the member's own timeout.
const RESPONSE_GRACE: Duration = Duration::from_secs(1);

type Call = (Request, oneshot::Sender<Response>);

pub(super) struct Multiplexer {
    pub(super) address: String,
    calls: mpsc::Sender<Call>,
    timeout: Duration,
    _task: AbortOnDropHandle<()>,
}

impl Multiplexer {
    pub(super) fn start(
        address: String,
        connection: Connection,
        request_timeout: Duration,
    ) -> Multiplexer {
        let (calls, queue) = mpsc::channel(QUEUED_REQUESTS_MAX);
        let task = AbortOnDropHandle::new(tokio::spawn(run(connection, queue)));

        let timeout = request_timeout.saturating_add(RESPONSE_GRACE);
        Multiplexer { address, calls, timeout, _task: task }
    }

    pub(super) async fn call(&self, request: &Request) -> Result<Response, ConnectionError> {
        let exchange = async {
            let (responder, response) = oneshot::channel();

            self.calls.send((request.clone(), responder)).await.ok()?;
            response.await.ok()
        };

        let response = tokio::time::timeout(self.timeout, exchange).await;
        response.map_err(|_| ConnectionError::Silent)?.ok_or(ConnectionError::Closed)
    }
}

/// Runs until the connection fails, which ends all calls on it.
async fn run(connection: Connection, mut queue: mpsc::Receiver<Call>) {
    let (mut sink, mut frames) = connection.split();

    let responders = Mutex::new(HashMap::new());
    let responders = || responders.lock().expect("no holder of this lock panics");

    let write_requests = async {
        let mut calls = Vec::new();
        let mut numbers = 0_u64..;

        while queue.recv_many(&mut calls, QUEUED_REQUESTS_MAX).await > 0 {
            let encoded =
                calls.drain(..).zip(&mut numbers).map(|((request, responder), number)| {
                    responders().insert(number, responder);
                    wire::encode(&(number, request))
                });

            if wire::send_all(&mut sink, encoded).await.is_err() {
                return;
            }
        }
    };

    let read_responses = async {
        while let Ok(((number, response), _)) = wire::receive::<(u64, Response)>(&mut frames).await
        {
            if let Some(responder) = responders().remove(&number) {
                let _ = responder.send(response);
            }
        }
    };

    tokio::select! {
        () = write_requests => {}
        () = read_responses => {}
    }
}
