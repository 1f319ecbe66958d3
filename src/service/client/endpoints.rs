//! Chooses the member that a client talks to. It stays with one until that fails.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use norn_replica::member::{Reply, Request, Response};
use tokio::sync::Mutex;

use super::multiplexer::Multiplexer;
use crate::error::{CallError, ConnectionError};
use crate::tls::Tls;
use crate::wire::{self, Hello};

pub(super) struct Endpoints {
    given: Vec<String>,
    tls: Option<Tls>,
    state: Mutex<State>,
    count: AtomicUsize,
}

#[derive(Default)]
struct State {
    /// The members that were not given, as the group has last named them.
    learned: Vec<String>,
    /// The group of the first member that has responded. The client never talks to another.
    group: Option<u64>,
    attempts: usize,
    current: Option<Arc<Multiplexer>>,
}

impl Endpoints {
    pub(super) fn new(given: Vec<String>, tls: Option<Tls>) -> Endpoints {
        Endpoints { count: given.len().into(), given, tls, state: Mutex::default() }
    }

    /// The number of known addresses.
    pub(super) fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// One attempt. If it fails, the next one goes to another member.
    pub(super) async fn call(&self, request: &Request) -> Result<Response, CallError> {
        let member = self.connect().await?;
        let response = member.call(request).await;

        match response.as_ref().map(|response| &response.result) {
            Ok(Ok(Reply::Status(status))) => {
                let addresses = status.members.iter().map(|member| member.address.clone());
                self.learn(&mut *self.state.lock().await, addresses.collect());
            }
            Ok(Ok(_)) => {}
            Ok(Err(refusal)) if !refusal.is_temporary() => {}
            Ok(Err(_)) | Err(_) => {
                self.state.lock().await.current.take_if(|current| Arc::ptr_eq(current, &member));
            }
        }

        response.map_err(|source| CallError::Connection { address: member.address.clone(), source })
    }

    /// All calls wait for one attempt to connect.
    async fn connect(&self) -> Result<Arc<Multiplexer>, CallError> {
        let mut state = self.state.lock().await;
        if let Some(current) = &state.current {
            return Ok(current.clone());
        }

        let mut addresses = self.given.iter().chain(&state.learned);
        let position = state.attempts.checked_rem(self.count()).ok_or(CallError::NoAddress)?;
        let address = addresses.nth(position).expect("the position is below the count").clone();
        state.attempts += 1;

        let failed = |source| CallError::Connection { address: address.clone(), source };
        let (connection, welcome) =
            wire::connect(&address, self.tls.as_ref(), &Hello::Client).await.map_err(failed)?;

        if *state.group.get_or_insert(welcome.group) != welcome.group {
            return Err(failed(ConnectionError::OtherGroup));
        }
        self.learn(&mut state, welcome.addresses);

        let member = Multiplexer::start(address, connection, welcome.request_timeout);
        Ok(state.current.insert(Arc::new(member)).clone())
    }

    fn learn(&self, state: &mut State, mut addresses: Vec<String>) {
        addresses.retain(|address| !self.given.contains(address));

        self.count.store(self.given.len() + addresses.len(), Ordering::Relaxed);
        state.learned = addresses;
    }
}
