//! Chooses the member that a client talks to. It stays with one until that fails.

use std::pin::pin;
use std::sync::Arc;

use futures_util::StreamExt as _;
use norn_replica::member::greetings::{self, Greeting};
use norn_replica::member::{Reply, Request, Response};
use tokio::sync::Mutex;

use super::Failure;
use super::multiplexer::Multiplexer;
use crate::config::Target;
use crate::error::{CallError, ConnectionError};
use crate::wire::{self, Connection, Hello, Welcome};

pub(super) struct Endpoints {
    pub(super) target: Target,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The members that were not given, as the group has last named them.
    learned: Vec<String>,
    /// Once the client knows its group, it never talks to another.
    group: Option<u64>,
    /// The member of the last connection. It stays here after it has failed.
    last: Option<Arc<Multiplexer>>,
}

struct Greeted {
    address: String,
    connection: Connection,
    welcome: Welcome,
}

impl Endpoints {
    pub(super) fn new(target: Target) -> Endpoints {
        Endpoints { target, state: Mutex::default() }
    }

    /// One attempt. If it fails, the next one goes to another member.
    pub(super) async fn call(&self, request: &Request) -> Result<Response, Failure> {
        let member = self.connect().await?;

        let response = member.call(request).await.map_err(|source| Failure {
            error: CallError::Connection { address: member.address.clone(), source },
            is_final: false,
            may_have_arrived: true,
        })?;

        if let Ok(Reply::Status(status)) = &response.result {
            let addresses = status.members.iter().map(|member| member.address.clone());
            self.learn(&mut *self.state.lock().await, addresses.collect());
        }
        Ok(response)
    }

    /// All calls wait for one attempt to connect.
    async fn connect(&self) -> Result<Arc<Multiplexer>, Failure> {
        let mut state = self.state.lock().await;
        if let Some(current) = state.last.as_ref().filter(|last| last.is_usable()) {
            return Ok(current.clone());
        }

        // The member that has failed is tried last.
        let mut addresses = [&self.target.addresses[..], &state.learned].concat();
        let failed = state.last.as_ref().map(|last| &last.address);
        let first = addresses.iter().position(|own| Some(own) == failed).map_or(0, |at| at + 1);
        addresses.rotate_left(first);

        // The future of every call would otherwise have room for a handshake.
        let greeted = Box::pin(self.greet(addresses, state.group)).await?;
        let Greeted { address, connection, welcome } = greeted;
        let member = Multiplexer::start(address, connection, welcome.silence_max());

        state.group = Some(welcome.group);
        self.learn(&mut state, welcome.addresses);
        Ok(state.last.insert(Arc::new(member)).clone())
    }

    /// Greets members until one is known to be in the client's group.
    async fn greet(&self, addresses: Vec<String>, known: Option<u64>) -> Result<Greeted, Failure> {
        let given = &self.target.addresses;
        let attempts = addresses.into_iter().map(|address| self.greet_one(address, known));
        let mut results = pin!(wire::staggered(attempts.collect()));

        let mut greeted: Vec<Greeted> = Vec::new();
        let mut failures = Vec::new();
        let mut group = None;

        while group.is_none()
            && let Some(result) = results.next().await
        {
            match result {
                Ok(member) if known.is_some() => return Ok(member),
                Ok(member) => greeted.push(member),
                Err(failure) => failures.push(failure),
            }
            group = greetings::find_serving_group(given, &greetings_of(&greeted));
        }

        if greeted.is_empty() {
            return Err(most_telling(failures));
        }

        let greetings = greetings_of(&greeted);
        let is_named = self.target.name.is_some();
        let group = group.or_else(|| greetings::find_last_group(given, &greetings, is_named));

        let chosen = greeted.into_iter().find(|member| Some(member.welcome.group) == group);
        chosen.ok_or_else(|| Failure::unsent(describe_doubt(&greetings), false))
    }

    async fn greet_one(
        &self,
        address: String,
        known: Option<u64>,
    ) -> Result<Greeted, (String, ConnectionError)> {
        let Target { tls, name, .. } = &self.target;
        let is_own = |group: u64| {
            known.is_none_or(|known| known == group)
                && name.as_ref().is_none_or(|name| greetings::has_name(group, name))
        };

        match wire::connect(&address, tls.as_ref(), &Hello::Client).await {
            Ok((connection, welcome)) if is_own(welcome.group) => {
                Ok(Greeted { address, connection, welcome })
            }
            Ok(_) => Err((address, ConnectionError::OtherGroup)),
            Err(error) => Err((address, error)),
        }
    }

    fn learn(&self, state: &mut State, mut addresses: Vec<String>) {
        addresses.retain(|address| !self.target.addresses.contains(address));

        state.learned = addresses;
    }
}

fn greetings_of(greeted: &[Greeted]) -> Vec<Greeting> {
    let greeting = |Greeted { address, welcome, .. }: &Greeted| Greeting {
        address: address.clone(),
        group: welcome.group,
        members: welcome.addresses.clone(),
        peers: welcome.surroundings.peers.clone(),
        has_leader: welcome.surroundings.has_leader,
    };

    greeted.iter().map(greeting).collect()
}

fn describe_doubt(greetings: &[Greeting]) -> CallError {
    let describe = |Greeting { address, members, peers, .. }: &Greeting| {
        let (members, peers) = (members.join(","), peers.join(","));

        format!("{address} is in a group of {members}, and was started with the list {peers:?}")
    };

    CallError::UnknownGroup(greetings.iter().map(describe).collect::<Vec<_>>().join("; "))
}

/// A member that is down explains less than what another one has said.
fn most_telling(failures: Vec<(String, ConnectionError)>) -> Failure {
    let is_final = failures.iter().all(|(_, error)| error.is_permanent());
    let failure = failures.into_iter().max_by_key(|(_, error)| error.is_permanent());

    let connection = |(address, source)| CallError::Connection { address, source };
    Failure::unsent(failure.map_or(CallError::NoAddress, connection), is_final)
}
