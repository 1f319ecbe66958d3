//! The replicated state of a group: the user's service, the sessions, the addresses and the time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use bytes::Bytes;
use norn_raft::{ConfChange, ConfChangeKind, Entry, NodeId};
use serde::{Deserialize, Serialize};

use super::batch::{Batch, FORMAT_BYTES, split_format, write_format};
use super::digests::{ResultDigest, Results, StateDigest};
use super::protocol::{RESPONSE_BYTES_MAX, Refusal, WriteId};
use super::sessions::{Sessions, Value, WriteResult};
use crate::encoding::{EncodeError, Out, Pieces, variant_name};
use crate::error::{Difference, Error, RestoreError};
use crate::service::program::{Format, Program, State};

/// The version before the first batch, which decides it.
pub(super) const NO_VERSION: u32 = 0;

/// The digests of writes without an output.
const NOT_EXECUTED: ResultDigest = [0; 4];
pub(super) const NOT_DECODED: ResultDigest = [1; 4];
const NOT_ENCODED: ResultDigest = [2; 4];

pub(super) struct Replicated {
    pub(super) program: Program,
    pub(super) service: Box<dyn State>,
    pub(super) records: Records,
    pub(super) history: History,
    /// The snapshot from which this state has been restored.
    pub(super) origin: Option<StateDigest>,
    /// The entries with unverified results, each after the number of its first write.
    recent: VecDeque<(u64, Entry)>,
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

/// The records that format 1 lacks.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct History {
    pub(super) version: u32,
    /// The last position with a write, a wake or an upgrade.
    pub(super) changed_at: u64,
    /// The results on which the log has no verdict yet.
    pub(super) unverified: Results,
    pub(super) state_verdict: Option<StateDigest>,
}

/// What a member must know about its state while a job has that.
#[derive(Clone, Copy)]
pub(super) struct Summary {
    pub(super) position: u64,
    pub(super) time: Duration,
    pub(super) version: u32,
    pub(super) changed_at: u64,
    pub(super) wake_at: Option<Duration>,
    pub(super) state_verdict: Option<StateDigest>,
}

pub(super) struct AppliedBatch {
    pub(super) summary: Summary,
    pub(super) results: Vec<(WriteId, WriteResult)>,
    pub(super) digests: Vec<ResultDigest>,
    /// The first write whose result is still unverified.
    pub(super) verified_until: u64,
    pub(super) is_checkpoint: bool,
    /// Where this state's results contradict the batch's verdict.
    pub(super) difference: Option<Difference>,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "it comes back as another state than was saved. A change of the state's type needs a new \
     Service::VERSION"
)]
struct InexactRestore;

impl Replicated {
    pub(super) fn new(program: &Program) -> Replicated {
        let service = (program.newest().first_state)();

        Replicated::with(program, service, Records::default(), History::default())
    }

    pub(super) fn with(
        program: &Program,
        service: Box<dyn State>,
        records: Records,
        history: History,
    ) -> Replicated {
        let program = program.clone();

        Replicated { program, service, records, history, origin: None, recent: VecDeque::new() }
    }

    pub(super) fn summary(&self) -> Summary {
        let Records { position, time, .. } = self.records;
        let History { version, changed_at, state_verdict, .. } = self.history;
        let wake_at = self.service.wake_time();

        Summary { position, time, version, changed_at, wake_at, state_verdict }
    }

    /// A panic must not stop the member, or the client's retries would stop all the others too.
    pub(super) fn answer(&self, query: &[u8]) -> Result<Bytes, Refusal> {
        let answer = AssertUnwindSafe(|| self.service.answer(query));

        match catch_unwind(answer) {
            Ok(Ok(encoded)) => to_result(encoded).map(|bytes| bytes.into_boxed_slice().into()),
            Ok(Err(error)) => Err(undecodable(&error, self.history.version)),
            Err(_) => Err(Refusal::QueryPanicked),
        }
    }

    /// After an error the state is wrong, and must be dropped.
    pub(super) fn apply(&mut self, entry: &Entry) -> Result<AppliedBatch, Error> {
        let batch = Batch::decode(&entry.data).map_err(Error::UnknownCommand)?;

        let difference = self.find_difference(&batch.decisions.results);
        self.take_verdicts(&batch);

        self.records.position += 1;
        self.records.time = batch.time;

        let has_upgraded = self.change_version(batch.version, batch.time)?;
        let has_woken = batch.format == Format::Second && self.service.wake_if_due(batch.time);
        if has_upgraded || has_woken || !batch.writes.is_empty() {
            self.history.changed_at = self.records.position;
        }

        let (results, mut digests) = self.execute(&batch)?;
        self.records.sessions.enforce_limits(batch.clients_max);

        // The members have snapshots of format 1 at different indexes, so none can count from them.
        if batch.format == Format::First {
            digests.clear();
        }
        if !digests.is_empty() {
            self.recent.push_back((self.history.unverified.end(), entry.clone()));
            self.history.unverified.digests.extend(&digests);
        }

        Ok(AppliedBatch {
            summary: self.summary(),
            results,
            digests,
            verified_until: self.history.unverified.first,
            is_checkpoint: batch.decisions.is_checkpoint,
            difference,
        })
    }

    fn take_verdicts(&mut self, batch: &Batch<&[u8]>) {
        let History { unverified, state_verdict, .. } = &mut self.history;

        *state_verdict = batch.decisions.state.or(*state_verdict);
        unverified.drop_before(batch.decisions.results.end());

        let end_of_oldest =
            |recent: &VecDeque<(u64, Entry)>| recent.get(1).map_or(unverified.end(), |next| next.0);
        while !self.recent.is_empty() && end_of_oldest(&self.recent) <= unverified.first {
            self.recent.pop_front();
        }
    }

    /// Returns whether a state was converted.
    pub(super) fn change_version(&mut self, to: u32, now: Duration) -> Result<bool, Error> {
        let from = self.history.version;
        if to == from {
            return Ok(false);
        }
        assert!(from < to, "a leader never lowers the version");

        let first_state = (self.program.version(to)?.first_state)();
        let earlier = std::mem::replace(&mut self.service, first_state);
        self.history.version = to;

        if from != NO_VERSION {
            self.service = self.program.convert(earlier, from, to, now);
        }
        Ok(from != NO_VERSION)
    }

    #[expect(clippy::type_complexity, reason = "these are two fields of the caller's result")]
    fn execute(
        &mut self,
        batch: &Batch<&[u8]>,
    ) -> Result<(Vec<(WriteId, WriteResult)>, Vec<ResultDigest>), Error> {
        let Replicated { service, records, .. } = self;
        let mut results = Vec::with_capacity(batch.writes.len());
        let mut digests = Vec::with_capacity(batch.writes.len());

        for write in &batch.writes {
            let mut digest = NOT_EXECUTED;
            let mut decode_error = None;

            let execute = || match service.execute(write.command, batch.format, batch.time) {
                Ok(encoded) => {
                    let of_output = |(_, digest): &(_, u64)| (*digest as u32).to_le_bytes();

                    digest = encoded.as_ref().map_or(NOT_ENCODED, of_output);
                    to_result(encoded.map(|(bytes, _)| bytes)).map(Value::new)
                }
                Err(error) => {
                    digest = if write.command.is_empty() { NOT_EXECUTED } else { NOT_DECODED };
                    Err(undecodable(decode_error.insert(error), batch.version))
                }
            };
            results
                .push((write.id, records.sessions.execute_once(write, records.position, execute)));
            digests.push(digest);

            // No verdict would show that the other members have executed this command.
            if let Some(error) = decode_error.filter(|_| batch.format == Format::First) {
                return Err(Error::UnknownCommand(error));
            }
        }
        Ok((results, digests))
    }

    /// The first of this state's unverified results that differs from `others`.
    pub(super) fn find_difference(&self, others: &Results) -> Option<Difference> {
        let number = self.history.unverified.first_difference(others)?;

        let Some((first, entry)) = self.recent.iter().rfind(|(first, _)| *first <= number) else {
            return Some(Difference::Result("a command just before its snapshot".to_owned()));
        };
        let batch = Batch::decode(&entry.data).expect("it has been applied");
        let offset = (number - first) as usize;

        let name = variant_name(batch.writes[offset].command).map(|name| format!(" `{name}`"));
        Some(Difference::Result(format!(
            "the command{}, number {} in entry {} of the log, at the group's time {:.3?}",
            name.unwrap_or_default(),
            offset + 1,
            entry.index,
            batch.time,
        )))
    }

    pub(super) fn on_change(&mut self, change: &ConfChange) {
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

    /// Writes the content of a snapshot: the format, the records, the service, and its digest.
    pub(super) fn save(&self, out: &mut Out) -> Result<StateDigest, RestoreError> {
        write_format(out.buffer);
        postcard::to_extend(&(&self.records, &self.history), out.buffer)?;

        let digest = self.service.write_to(Some(out))?;
        out.buffer.extend(digest.to_le_bytes());

        Ok(StateDigest { position: self.records.position, digest })
    }

    /// Refuses a snapshot that does not give the state which was saved.
    pub(super) fn restore(program: &Program, snapshot: &mut Pieces) -> Result<Replicated, Error> {
        let state = Replicated::restore_unchecked(program, snapshot)?;

        if state.is_as_saved() { Ok(state) } else { Err(Error::Restore(InexactRestore.into())) }
    }

    pub(super) fn is_as_saved(&self) -> bool {
        self.origin.is_none_or(|origin| self.service.write_to(None).ok() == Some(origin.digest))
    }

    pub(super) fn restore_unchecked(
        program: &Program,
        snapshot: &mut Pieces,
    ) -> Result<Replicated, Error> {
        let (format, records, history) = read_records(snapshot).map_err(Error::Restore)?;

        let service = match history.version {
            NO_VERSION => (program.newest().first_state)(),
            number => {
                (program.version(number)?.restore)(snapshot, format).map_err(Error::Restore)?
            }
        };

        // The rest is the digest, or without a version also a state that no command has touched.
        let rest = snapshot.take_rest().map_err(|error| Error::Restore(error.into()))?;
        let digest = match format {
            Format::First => None,
            Format::Second => {
                Some(*rest.last_chunk().ok_or_else(|| Error::Restore(InexactRestore.into()))?)
            }
        };

        let position = records.position;
        let origin = digest.map(u64::from_le_bytes).map(|digest| StateDigest { position, digest });
        Ok(Replicated { origin, ..Replicated::with(program, service, records, history) })
    }
}

/// Reads what precedes the service. Its length is not stored, so this looks ever further ahead.
fn read_records(snapshot: &mut Pieces) -> Result<(Format, Records, History), RestoreError> {
    let remaining = snapshot.remaining();
    let mut wanted = FORMAT_BYTES;

    loop {
        let ahead = snapshot.peek(wanted);
        let (format, content) = split_format(ahead)?;

        match parse_records(format, content) {
            Ok((records, history, rest)) => {
                let len = ahead.len() - rest.len();
                snapshot.consume(len);

                return Ok((format, records, history));
            }
            Err(error) if ahead.len() == remaining || ahead.len() < wanted => return Err(error),
            Err(_) => wanted = 2 * ahead.len(),
        }
    }
}

fn parse_records(
    format: Format,
    content: &[u8],
) -> Result<(Records, History, &[u8]), RestoreError> {
    let (records, rest) = postcard::take_from_bytes::<Records>(content)?;

    if format == Format::First {
        let version = if records.position == 0 { NO_VERSION } else { 1 };
        let history = History { version, changed_at: records.position, ..History::default() };

        return Ok((records, history, rest));
    }

    let (history, rest) = postcard::take_from_bytes(rest)?;
    Ok((records, history, rest))
}

pub(super) fn undecodable(error: &impl std::fmt::Display, version: u32) -> Refusal {
    let cause = error.to_string();

    Refusal::Undecodable(format!("{cause:.500}; the group runs version {version} of the service"))
}

fn to_result(encoded: Result<Vec<u8>, EncodeError>) -> Result<Vec<u8>, Refusal> {
    let bytes = encoded.map_err(|error| Refusal::Unencodable(error.to_string()))?;

    if bytes.len() > RESPONSE_BYTES_MAX {
        return Err(Refusal::ResponseTooLarge);
    }
    Ok(bytes)
}
