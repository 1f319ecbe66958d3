//! The results of recent writes, by which a retry is recognized. They are part of the replicated
//! state.
//!
//! The table is bounded, so it forgets the clients that have been idle for longest. A write that
//! was first sent before such a client's last one may be a retry, and is refused.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize, Serializer};

use super::protocol::{Refusal, Write, WriteId};

/// The bytes of results that are kept.
const RESULT_BYTES_MAX: usize = 128 << 20;
/// About what a result takes in memory beside its value.
const RESULT_OVERHEAD_BYTES: usize = 64;
/// An output of up to this size is kept without an allocation.
const INLINE_BYTES_MAX: usize = 22;

pub type WriteResult = Result<Value, Refusal>;

/// The encoded output of a command. Every member keeps it, and at most one sends it.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(from = "Bytes")]
pub enum Value {
    Inline(u8, [u8; INLINE_BYTES_MAX]),
    Shared(Bytes),
}

impl Value {
    pub(super) fn new(bytes: Vec<u8>) -> Value {
        Value::inline(&bytes).unwrap_or_else(|| Value::Shared(bytes.into_boxed_slice().into()))
    }

    fn inline(bytes: &[u8]) -> Option<Value> {
        let mut inline = [0; INLINE_BYTES_MAX];
        inline.get_mut(..bytes.len())?.copy_from_slice(bytes);

        Some(Value::Inline(bytes.len() as u8, inline))
    }

    fn as_slice(&self) -> &[u8] {
        match self {
            Value::Inline(len, bytes) => &bytes[..usize::from(*len)],
            Value::Shared(bytes) => bytes,
        }
    }

    pub(super) fn to_bytes(&self) -> Bytes {
        match self {
            Value::Inline(..) => Bytes::copy_from_slice(self.as_slice()),
            Value::Shared(bytes) => bytes.clone(),
        }
    }
}

impl From<Bytes> for Value {
    fn from(bytes: Bytes) -> Value {
        Value::inline(&bytes).unwrap_or(Value::Shared(bytes))
    }
}

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(self.as_slice())
    }
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Sessions {
    by_client: BTreeMap<u64, Session>,
    result_bytes: usize,
    /// The last position at which a client that is forgotten has written.
    forgotten_until: u64,
}

#[derive(Serialize, Deserialize)]
struct Session {
    /// The table's `forgotten_until` when this session began. The client may have had another.
    forgotten_until: u64,
    last_position: u64,
    first_pending: u64,
    results: BTreeMap<u64, WriteResult>,
}

impl Sessions {
    /// Calls `execute` unless the write may have been executed before. Returns its result.
    pub(super) fn execute_once<C>(
        &mut self,
        write: &Write<C>,
        position: u64,
        execute: impl FnOnce() -> WriteResult,
    ) -> WriteResult {
        let session = self.by_client.entry(write.id.client).or_insert_with(|| Session {
            forgotten_until: self.forgotten_until,
            last_position: 0,
            first_pending: 0,
            results: BTreeMap::new(),
        });
        session.last_position = position;

        session.first_pending = session.first_pending.max(write.first_pending);
        while let Some(oldest) = session.results.first_entry()
            && *oldest.key() < session.first_pending
        {
            self.result_bytes -= size_of_result(&oldest.remove());
        }

        if let Some(result) = session.results.get(&write.id.sequence) {
            return result.clone();
        }
        if write.id.sequence < session.first_pending || write.sent_after < session.forgotten_until {
            return Err(Refusal::Forgotten);
        }

        let result = execute();
        self.result_bytes += size_of_result(&result);
        session.results.insert(write.id.sequence, result.clone());
        result
    }

    /// The last write of each client that has results, and has not written after `position`.
    pub(super) fn last_writes_until(&self, position: u64) -> impl Iterator<Item = WriteId> {
        let idle = self.by_client.iter().filter(move |(_, own)| own.last_position <= position);

        idle.filter_map(|(&client, session)| {
            Some(WriteId { client, sequence: *session.results.last_key_value()?.0 })
        })
    }

    /// Beyond a limit, forgets clients down to three quarters of it, so that this is rare.
    pub(super) fn enforce_limits(&mut self, clients_max: usize) {
        if self.by_client.len() <= clients_max && self.result_bytes <= RESULT_BYTES_MAX {
            return;
        }

        let ages = self.by_client.iter().map(|(client, session)| (session.last_position, *client));
        let mut oldest_first: Vec<(u64, u64)> = ages.collect();
        oldest_first.sort_unstable();

        for (last_position, client) in oldest_first {
            let has_room = self.by_client.len() <= clients_max * 3 / 4
                && self.result_bytes <= RESULT_BYTES_MAX / 4 * 3;
            if has_room {
                break;
            }

            let session = self.by_client.remove(&client).expect("it was just listed");
            self.result_bytes -= session.results.values().map(size_of_result).sum::<usize>();
            self.forgotten_until = self.forgotten_until.max(last_position);
        }
    }
}

fn size_of_result(result: &WriteResult) -> usize {
    RESULT_OVERHEAD_BYTES + result.as_ref().map_or(0, |value| value.as_slice().len())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..Default::default() })]

        /// The twin remembers every write for ever. A step sends a new write or repeats an old one.
        #[test]
        fn no_write_is_executed_twice(
            clients_max in 1..8_usize,
            steps in prop::collection::vec(
                (0..6_u64, 0..3_u64, prop::option::of(any::<prop::sample::Index>())),
                1..80,
            ),
        ) {
            let mut sessions = Sessions::default();
            let mut sent: Vec<Write> = Vec::new();
            let mut executed = BTreeSet::new();

            for (position, (client, pending, repeated)) in (1..).zip(steps) {
                let write = match repeated {
                    Some(index) if !sent.is_empty() => index.get(&sent).clone(),
                    _ => Write {
                        id: WriteId { client, sequence: position },
                        first_pending: position.saturating_sub(pending * 5),
                        sent_after: position - 1,
                        command: Bytes::new(),
                    },
                };
                let is_new = write.id.sequence == position;
                let value = Value::new(write.id.sequence.to_string().into_bytes());

                let result = sessions.execute_once(&write, position, || {
                    assert!(executed.insert(write.id), "{write:?} is executed again");
                    Ok(value.clone())
                });
                prop_assert!(result == Ok(value) || (!is_new && result == Err(Refusal::Forgotten)));

                sessions.enforce_limits(clients_max);
                prop_assert!(sessions.by_client.len() <= clients_max);
                sent.push(write);
            }

            let results = sessions.by_client.values().flat_map(|session| session.results.values());
            prop_assert_eq!(results.map(size_of_result).sum::<usize>(), sessions.result_bytes);
        }
    }
}
