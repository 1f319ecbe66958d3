//! Hashes for HashKV (the keys at a revision) and Hash (everything stored). They are computed
//! incrementally, and other requests are served between the steps.

use std::collections::VecDeque;

use bytes::Bytes;
use norn_knobs::Knob;
use norn_mvcc::{HashScan, KvHash};
use norn_proto::etcdserverpb as pb;

use super::state_hash::StateHash;
use crate::encoding::convert::decode;
use crate::encoding::wire::{Header, Writer};
use crate::ids::CallId;
use crate::state::State;
use crate::turn::Turn;
use crate::turn::dispatch::Dispatch;
use crate::{Error, Time};

/// Maximum number of queued hash calls; further ones are rejected. Each may take seconds, and no
/// operator compares more members at once.
const WAITING_MAX: usize = 100;
/// Maximum number of records hashed per turn: about 0.2 ms of work. `Config::compact_records` can
/// lower it.
const RECORDS_MAX: Knob<usize> = Knob::new(200, 5..=30);

#[derive(Debug, Default)]
pub(crate) struct HashQueue {
    /// Queued calls and their targets, oldest first.
    waiting: VecDeque<(CallId, HashTarget)>,
    running: Option<RunningHash>,
}

#[derive(Clone, Copy, Debug)]
enum HashTarget {
    All,
    /// Hash of the keys at this revision.
    At(i64),
}

#[derive(Debug)]
struct RunningHash {
    call_id: CallId,
    target: HashTarget,
    /// The response header as of the start of the hash.
    header: Header,
    scan: Scan,
}

#[derive(Debug)]
enum Scan {
    All(StateHash),
    At(HashScan),
}

impl HashQueue {
    /// Whether the running hash still reads records that a compaction at this revision removes.
    pub(crate) fn reads_below(&self, compaction: i64) -> bool {
        self.running.as_ref().is_some_and(|running| match &running.scan {
            Scan::All(_) => true,
            Scan::At(scan) => scan.compacted() < compaction,
        })
    }

    /// Restarts the running hash, because the state was replaced.
    pub(crate) fn restart(&mut self) {
        if let Some(running) = self.running.take() {
            self.waiting.push_front((running.call_id, running.target));
        }
    }

    pub(crate) fn cancel(&mut self, call_id: CallId) {
        self.running.take_if(|running| running.call_id == call_id);
        self.waiting.retain(|(other, _)| *other != call_id);
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.running.is_none() && self.waiting.is_empty()
    }

    /// Handles a HashKV call: responds at once if the store knows the hash, and otherwise queues
    /// the call.
    pub(crate) fn hash_kv(
        &mut self,
        state: &State,
        call_id: CallId,
        body: Bytes,
    ) -> Result<Dispatch, Error> {
        let request: pb::HashKvRequest = decode(body)?;
        if let Ok(known) = state.store.hash(request.revision).map_err(Error::from_infallible)? {
            return Ok(Dispatch::Respond(hash_kv_reply(&state.header(), &known)));
        }

        self.enqueue(call_id, HashTarget::At(request.revision))
    }

    /// Handles a Hash call.
    pub(crate) fn hash_all(&mut self, call_id: CallId, body: Bytes) -> Result<Dispatch, Error> {
        decode::<pb::HashRequest>(body)?;
        self.enqueue(call_id, HashTarget::All)
    }

    fn enqueue(&mut self, call_id: CallId, target: HashTarget) -> Result<Dispatch, Error> {
        if self.waiting.len() >= WAITING_MAX {
            return Err(Error::TooManyRequests);
        }
        self.waiting.push_back((call_id, target));
        Ok(Dispatch::Deferred)
    }

    /// When the next step is due: immediately, since a client is waiting. `None` if there is
    /// nothing to hash.
    pub(crate) fn due(&self, turn: &Turn) -> Option<Time> {
        (!turn.is_failed && !self.is_idle()).then_some(turn.now)
    }

    /// Hashes the next records for the oldest call, and responds if its hash is complete.
    pub(crate) fn step(&mut self, turn: &mut Turn, state: &State) {
        let Some(mut running) = self.running.take().or_else(|| self.start_next(turn, state)) else {
            return;
        };

        let records = turn.config.compact_records.min(RECORDS_MAX.get());
        let header = &running.header;
        let reply = match &mut running.scan {
            Scan::All(scan) => {
                let hash = scan.step(&state.backend, records);
                hash.map(|hash| hash.map(|hash| hash_reply(header, hash)))
            }
            Scan::At(scan) => {
                let hash = scan.step(state.store.index(), &state.backend, records);
                hash.map(|hash| hash.map(|hash| hash_kv_reply(header, &hash))).map_err(Error::from)
            }
        };

        match reply {
            Ok(None) => self.running = Some(running),
            Ok(Some(reply)) => turn.reply(running.call_id, Ok(reply)),
            Err(error) => turn.fail_call(running.call_id, error),
        }
    }

    /// Starts the next hash that must be computed. Earlier calls whose hash is already known get
    /// their response.
    fn start_next(&mut self, turn: &mut Turn, state: &State) -> Option<RunningHash> {
        debug_assert!(self.running.is_none(), "two hashes run at once");

        while let Some((call_id, target)) = self.waiting.pop_front() {
            let header = state.header();
            let HashTarget::At(revision) = target else {
                let scan = Scan::All(StateHash::begin(&state.backend, state.store.current()));
                return Some(RunningHash { call_id, target, header, scan });
            };

            match state.store.hash(revision).map_err(Error::from_infallible) {
                // The inner `Err` is no failure: it holds the scan that computes the hash.
                Ok(Err(scan)) => {
                    return Some(RunningHash { call_id, target, header, scan: Scan::At(scan) });
                }
                Ok(Ok(known)) => turn.reply(call_id, Ok(hash_kv_reply(&header, &known))),
                Err(error) => turn.reply(call_id, Err(error)),
            }
        }
        None
    }
}

fn hash_reply(header: &Header, hash: u32) -> Bytes {
    let mut writer = Writer::default();
    writer.header(header);
    writer.uint(2, u64::from(hash));
    writer.finish()
}

fn hash_kv_reply(header: &Header, hash: &KvHash) -> Bytes {
    let mut writer = Writer::default();
    writer.header(header);
    writer.uint(2, u64::from(hash.hash));
    writer.int(3, hash.compact_revision);
    writer.int(4, hash.hash_revision);
    writer.finish()
}
