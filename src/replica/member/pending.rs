//! The requests that wait at a member. `T` is what the host needs to respond to one.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::protocol::{Change, Write, WriteId};

/// Limits for all waiting requests together.
const REQUESTS_MAX: usize = 65_536;
const BYTES_MAX: usize = 256 << 20;
/// Ticks after which a request is refused, so that its client can try another member. They outlast
/// an election, and the leader's wait for members in a change.
pub(super) const TIMEOUT_TICKS: u64 = 25;

pub(super) struct Pending<T> {
    writes: BTreeMap<WriteId, Waiting<T, Write>>,
    /// Reads by the round that confirms them. `None` asks for the members.
    reads: BTreeMap<u64, Vec<Waiting<T, Option<Bytes>>>>,
    changes: Vec<Waiting<T, Change>>,
    /// The round of the reads that arrive now. It begins at the end of the turn.
    next_round: u64,
    count: usize,
    bytes: usize,
}

struct Waiting<T, R> {
    token: T,
    request: R,
    bytes: usize,
    since: u64,
}

impl<T> Pending<T> {
    pub(super) fn new() -> Pending<T> {
        Pending {
            writes: BTreeMap::new(),
            reads: BTreeMap::new(),
            changes: Vec::new(),
            next_round: 0,
            count: 0,
            bytes: 0,
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.count >= REQUESTS_MAX || self.bytes >= BYTES_MAX
    }

    fn admit<R>(&mut self, token: T, request: R, bytes: usize, since: u64) -> Waiting<T, R> {
        self.count += 1;
        self.bytes += bytes;
        Waiting { token, request, bytes, since }
    }

    fn release<R>(&mut self, waiting: Waiting<T, R>) -> (T, R) {
        self.count -= 1;
        self.bytes -= waiting.bytes;
        (waiting.token, waiting.request)
    }

    /// Returns the token of an earlier attempt of the same write, which this one replaces.
    pub(super) fn add_write(&mut self, token: T, write: Write, tick: u64) -> Option<T> {
        let (id, bytes) = (write.id, write.command.len());
        let waiting = self.admit(token, write, bytes, tick);

        let earlier = self.writes.insert(id, waiting)?;
        Some(self.release(earlier).0)
    }

    pub(super) fn take_write(&mut self, id: WriteId) -> Option<T> {
        let waiting = self.writes.remove(&id)?;
        Some(self.release(waiting).0)
    }

    pub(super) fn writes(&self) -> impl Iterator<Item = &Write> {
        self.writes.values().map(|waiting| &waiting.request)
    }

    pub(super) fn add_read(&mut self, token: T, query: Option<Bytes>, tick: u64) {
        let bytes = query.as_ref().map_or(0, Bytes::len);
        let waiting = self.admit(token, query, bytes, tick);

        self.reads.entry(self.next_round).or_default().push(waiting);
    }

    /// Begins a round for the new reads, or with `repeats` also for those that are waiting.
    pub(super) fn begin_round(&mut self, repeats: bool) -> Option<u64> {
        let round = self.next_round;
        let is_needed =
            if repeats { !self.reads.is_empty() } else { self.reads.contains_key(&round) };

        self.next_round += u64::from(is_needed);
        is_needed.then_some(round)
    }

    /// The reads that a round confirms: all that had arrived when it began.
    pub(super) fn take_reads(&mut self, round: u64) -> Vec<(T, Option<Bytes>)> {
        let later = self.reads.split_off(&(round + 1));
        let confirmed = std::mem::replace(&mut self.reads, later);

        confirmed.into_values().flatten().map(|waiting| self.release(waiting)).collect()
    }

    pub(super) fn add_change(&mut self, token: T, change: Change, tick: u64) {
        let waiting = self.admit(token, change, 0, tick);
        self.changes.push(waiting);
    }

    pub(super) fn take_change(&mut self, change: &Change) -> Vec<T> {
        let done: Vec<_> = self.changes.extract_if(.., |own| own.request == *change).collect();

        done.into_iter().map(|waiting| self.release(waiting).0).collect()
    }

    pub(super) fn changes(&self) -> impl Iterator<Item = &Change> {
        self.changes.iter().map(|waiting| &waiting.request)
    }

    pub(super) fn take_expired(&mut self, tick: u64) -> Vec<T> {
        let Some(limit) = tick.checked_sub(TIMEOUT_TICKS) else { return Vec::new() };

        let writes = self.writes.iter().filter(|(_, waiting)| waiting.since <= limit);
        let writes: Vec<WriteId> = writes.map(|(id, _)| *id).collect();
        let mut tokens: Vec<T> = writes.into_iter().filter_map(|id| self.take_write(id)).collect();

        // The reads of a round have arrived in one turn, and later rounds later.
        let rounds = self.reads.iter().take_while(|(_, reads)| reads[0].since <= limit);
        if let Some((round, _)) = rounds.last() {
            tokens.extend(self.take_reads(*round).into_iter().map(|(token, _)| token));
        }

        let changes: Vec<_> = self.changes.extract_if(.., |own| own.since <= limit).collect();
        tokens.extend(changes.into_iter().map(|waiting| self.release(waiting).0));
        tokens
    }
}
