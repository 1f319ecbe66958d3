//! One member, without I/O: it turns requests into commands, and events into responses.

use std::collections::BTreeMap;

use norn_replica::{Bytes, Error, Event, Index, Message, NodeId, Options, Replica};
use norn_replica::{RestoreError, StateMachine};
use norn_storage::Disk;
use serde::{Deserialize, Serialize};

use crate::accounts::Accounts;

pub const INITIAL_VOTERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
/// Begins the response to a command that has changed nothing.
pub const REFUSED: &str = "refused: ";
/// Requests that wait for a response. The oldest is dropped, and its client retries.
const PENDING_MAX: usize = 1_000;
/// Responses that are kept for retries. A retry must arrive before this many other commands do.
const REMEMBERED_MAX: usize = 10_000;

/// A client draws `id` at random, and keeps it when it retries.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Request {
    pub id: u64,
    pub text: String,
}

/// The replicated state.
#[derive(Default, Serialize, Deserialize)]
pub struct Ledger {
    pub accounts: Accounts,
    /// The latest commands' IDs and responses, oldest first.
    responses: std::collections::VecDeque<(u64, String)>,
}

impl StateMachine for Ledger {
    type Output = Option<(Request, String)>;

    fn apply(&mut self, command: &[u8]) -> Self::Output {
        let request: Request = serde_json::from_slice(command).ok()?;
        if let Some((_, response)) = self.responses.iter().find(|(id, _)| *id == request.id) {
            return Some((request, response.clone()));
        }
        let response = describe(self.accounts.execute(&request.text));
        self.responses.drain(..self.responses.len().saturating_sub(REMEMBERED_MAX - 1));
        self.responses.push_back((request.id, response.clone()));
        Some((request, response))
    }

    fn save(&self) -> Bytes {
        serde_json::to_vec(self).expect("all keys are strings").into()
    }

    fn restore(snapshot: &[u8]) -> Result<Ledger, RestoreError> {
        Ok(serde_json::from_slice(snapshot)?)
    }
}

/// `C` is the means to respond to a client.
pub struct Service<C> {
    pub replica: Replica<Ledger>,
    /// By order of arrival.
    pending: BTreeMap<u64, (Request, C)>,
    arrivals: u64,
}

pub struct Output<C> {
    pub messages: Vec<Message>,
    pub responses: Vec<(C, String)>,
    /// For the simulation: the commands that were applied.
    pub applied: Vec<(Index, Request)>,
}

impl<C> Service<C> {
    pub fn open(disk: &mut impl Disk, options: &Options) -> Result<Service<C>, Error> {
        Ok(Service {
            replica: Replica::open(disk, options)?,
            pending: BTreeMap::new(),
            arrivals: 0,
        })
    }

    /// Begins a request. If it is dropped or lost, the client times out and retries.
    pub fn request(&mut self, request: Request, client: C) {
        self.arrivals += 1;
        if let Some((id, is_voter)) = membership_change(&request.text) {
            let _ = self.replica.set_voter(id, is_voter);
            self.replica.read(self.arrivals);
        } else if self.replica.state().accounts.query(&request.text).is_some() {
            self.replica.read(self.arrivals);
        } else {
            let _ = self.replica.propose(serde_json::to_vec(&request).expect("plain data").into());
        }
        self.pending.insert(self.arrivals, (request, client));
        if self.pending.len() > PENDING_MAX {
            self.pending.pop_first();
        }
    }

    pub fn poll(&mut self, disk: &mut impl Disk) -> Result<Output<C>, Error> {
        let mut output = Output { messages: vec![], responses: vec![], applied: vec![] };
        for event in self.replica.poll(disk)? {
            let (arrival, response) = match event {
                Event::Send(message) => {
                    output.messages.push(message);
                    continue;
                }
                Event::Applied { index, output: Some((request, response)), .. } => {
                    let waiting = self.pending.iter().rfind(|(_, (it, _))| it.id == request.id);
                    output.applied.push((index, request));
                    (waiting.map(|(arrival, _)| *arrival), Some(response))
                }
                Event::Readable(arrival) => (Some(arrival), None),
                _ => continue,
            };
            if let Some((request, client)) = arrival.and_then(|it| self.pending.remove(&it)) {
                let response = response.or_else(|| self.read(&request.text));
                output.responses.extend(response.map(|response| (client, response)));
            }
        }
        Ok(output)
    }

    /// A membership change has no entry to wait for, so its client retries until a read shows it.
    fn read(&self, text: &str) -> Option<String> {
        let Some((id, is_voter)) = membership_change(text) else {
            return self.replica.state().accounts.query(text);
        };
        let voters = self.replica.raft().conf_state().voters;
        (voters.contains(&id) == is_voter).then(|| "ok".to_owned())
    }
}

pub fn describe(result: Result<(), &str>) -> String {
    result.map_or_else(|reason| format!("{REFUSED}{reason}"), |()| "ok".to_owned())
}

fn membership_change(text: &str) -> Option<(NodeId, bool)> {
    let (verb @ ("add" | "remove"), id) = text.split_once(' ')? else { return None };
    Some((NodeId(id.parse::<u8>().ok().filter(|id| *id > 0)?.into()), verb == "add"))
}
