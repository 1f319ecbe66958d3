//! The replicated state of a group: the user's service, the sessions, the addresses and the time.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use bytes::Bytes;
use norn_raft::{ConfChange, ConfChangeKind, NodeId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::protocol::{RESPONSE_BYTES_MAX, Refusal, Write, WriteId};
use super::sessions::{Sessions, WriteResult};
use crate::error::RestoreError;
use crate::service::{Service, decode_value, encode_value};
use crate::state_machine::StateMachine;

/// One entry of the log: the writes that a leader has taken in one turn.
#[derive(Debug, Serialize, Deserialize)]
pub struct Batch {
    pub time: Duration,
    /// The leader's limit for the sessions. Members with other limits would diverge.
    pub(super) clients_max: usize,
    pub writes: Vec<Write>,
}

impl Batch {
    pub(super) fn encode(&self) -> Bytes {
        postcard::to_vec(self).expect("plain data is encodable").into()
    }

    /// # Errors
    /// The entry is not one of this crate.
    pub fn decode(entry: &[u8]) -> Result<Batch, RestoreError> {
        Ok(postcard::from_bytes(entry)?)
    }
}

#[derive(Default)]
pub struct Replicated<S> {
    pub(super) service: S,
    pub(super) records: Records,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Records {
    /// The number of batches that were applied, and the time of the last.
    pub(super) position: u64,
    pub(super) time: Duration,
    pub(super) sessions: Sessions,
    /// The addresses of the members that have joined.
    pub(super) addresses: BTreeMap<NodeId, String>,
    /// A delayed request must not bring one of these back.
    pub(super) removed: BTreeSet<NodeId>,
}

pub struct AppliedBatch {
    pub(super) position: u64,
    pub(super) results: Vec<(WriteId, WriteResult)>,
}

impl<S: Service> Replicated<S> {
    /// A panic must not stop the member, or the client's retries would stop all the others too.
    pub(super) fn answer(&self, query: &[u8]) -> Result<Bytes, Refusal> {
        let answer = || encode_result(&self.service.query(decode_request(query)?));
        let answer = AssertUnwindSafe(answer);

        catch_unwind(answer).unwrap_or(Err(Refusal::QueryPanicked))
    }
}

impl<S: Service> StateMachine for Replicated<S> {
    /// After an error the state is wrong, and the member must stop before it uses any output.
    type Output = Result<AppliedBatch, RestoreError>;

    fn apply(&mut self, entry: &[u8]) -> Self::Output {
        let Replicated { service, records } = self;
        let Batch { time, clients_max, writes } = Batch::decode(entry)?;

        records.position += 1;
        records.time = time;

        let mut results = Vec::with_capacity(writes.len());
        for write in writes {
            let command = decode_value(&write.command)?;
            let execute = || encode_result(&service.apply(command, time));

            let result = records.sessions.execute_once(&write, records.position, execute);
            results.push((write.id, result));
        }

        records.sessions.enforce_limits(clients_max);
        Ok(AppliedBatch { position: records.position, results })
    }

    fn on_change(&mut self, change: &ConfChange) {
        let Records { addresses, removed, .. } = &mut self.records;

        match change.kind {
            ConfChangeKind::AddLearnerNode => {
                let address = String::from_utf8_lossy(&change.context);
                addresses.insert(change.node_id, address.into_owned());
            }
            ConfChangeKind::RemoveNode => {
                addresses.remove(&change.node_id);
                removed.insert(change.node_id);
            }
            ConfChangeKind::AddNode | ConfChangeKind::UpdateNode => {}
        }
    }

    fn save(&self) -> Bytes {
        let mut snapshot = postcard::to_vec(&self.records).expect("plain data is encodable");

        if let Err(error) = rmp_serde::encode::write_named(&mut snapshot, &self.service) {
            panic!("the state cannot be serialized: {error}");
        }
        snapshot.into()
    }

    fn restore(snapshot: &[u8]) -> Result<Self, RestoreError> {
        let (records, service) = postcard::take_from_bytes(snapshot)?;

        // Unlike a request, a state that was saved is not refused for its nesting.
        Ok(Replicated { service: rmp_serde::from_slice(service)?, records })
    }
}

pub(super) fn decode_request<V: DeserializeOwned>(bytes: &[u8]) -> Result<V, Refusal> {
    decode_value(bytes).map_err(|error| Refusal::Undecodable(error.to_string()))
}

/// Encodes an output or an answer.
fn encode_result(value: &impl Serialize) -> WriteResult {
    let encoded = encode_value(value).map_err(|error| Refusal::Unencodable(error.to_string()))?;

    if encoded.len() > RESPONSE_BYTES_MAX {
        return Err(Refusal::ResponseTooLarge);
    }
    Ok(encoded.into_boxed_slice().into())
}
