//! The requests that wait at a member. `T` is what the host needs to respond to one.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::protocol::{Change, LARGE_BYTES, Refusal, Write, WriteId};

/// Limits for all waiting requests together.
const REQUESTS_MAX: usize = 65_536;
const BYTES_MAX: usize = 256 << 20;
/// Ticks after which a request is refused, so that its client can try another member. They outlast
/// an election, and the leader's wait for members in a change.
pub(super) const TIMEOUT_TICKS: u64 = 25;
/// The same for a large write while large messages keep moving. Its own may have been lost.
const TRANSFER_TIMEOUT_TICKS: u64 = 24 * TIMEOUT_TICKS;
/// The most queries that one job gets.
const QUERIES_PER_JOB_MAX: usize = 1024;

pub(super) struct Pending<T> {
    writes: BTreeMap<WriteId, Waiting<T, Write>>,
    /// Reads by the round that confirms them. `None` asks for the members.
    reads: BTreeMap<u64, Vec<Waiting<T, Option<Bytes>>>>,
    /// Queries that the state is recent enough for.
    confirmed: VecDeque<Waiting<T, Bytes>>,
    /// Those that a job has. They never expire, or a slow query would run on every member in turn.
    running: VecDeque<Waiting<T, Bytes>>,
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
            confirmed: VecDeque::new(),
            running: VecDeque::new(),
            changes: Vec::new(),
            next_round: 0,
            count: 0,
            bytes: 0,
        }
    }

    pub(super) fn check_room(&self) -> Result<(), Refusal> {
        if self.count < REQUESTS_MAX && self.bytes < BYTES_MAX {
            return Ok(());
        }

        let mebibytes = BYTES_MAX >> 20;
        Err(Refusal::Overloaded(format!("{REQUESTS_MAX} waiting requests or {mebibytes} MiB")))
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

    /// Confirms all reads that had arrived when a round began. Returns those of the members, which
    /// need no job.
    pub(super) fn confirm(&mut self, round: u64) -> Vec<T> {
        let later = self.reads.split_off(&(round + 1));
        let mut tokens = Vec::new();

        for read in std::mem::replace(&mut self.reads, later).into_values().flatten() {
            match read {
                Waiting { token, request: Some(request), bytes, since } => {
                    self.confirmed.push_back(Waiting { token, request, bytes, since });
                }
                read => tokens.push(self.release(read).0),
            }
        }
        tokens
    }

    /// The confirmed queries for whose answers the host has room.
    pub(super) fn begin_queries(&mut self, has_room: impl Fn(&T) -> bool) -> Vec<Bytes> {
        assert!(self.running.is_empty(), "a member has one job at a time");

        let mut others = VecDeque::new();
        while self.running.len() < QUERIES_PER_JOB_MAX
            && let Some(query) = self.confirmed.pop_front()
        {
            let queue = if has_room(&query.token) { &mut self.running } else { &mut others };
            queue.push_back(query);
        }
        others.into_iter().rev().for_each(|query| self.confirmed.push_front(query));

        self.running.iter().map(|query| query.request.clone()).collect()
    }

    /// Ends the first `answered` queries of a job. The others wait for the next one.
    pub(super) fn finish_queries(&mut self, answered: usize) -> Vec<T> {
        let mut running = std::mem::take(&mut self.running);
        running.drain(answered..).rev().for_each(|query| self.confirmed.push_front(query));

        running.into_iter().map(|query| self.release(query).0).collect()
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

    /// The requests that have made no progress in time, with the reason. `moved_at` is the last
    /// tick in which bytes of a large message have moved.
    pub(super) fn take_expired(&mut self, tick: u64, moved_at: u64) -> Vec<(T, Refusal)> {
        let is_late = |since: u64| since + TIMEOUT_TICKS <= tick;
        let is_moving = |write: &Waiting<T, Write>| {
            write.bytes >= LARGE_BYTES
                && !is_late(moved_at)
                && write.since + TRANSFER_TIMEOUT_TICKS > tick
        };

        let mut tokens = self.take_writes(|write| is_late(write.since) && !is_moving(write));
        tokens.extend(self.take_unconfirmed(is_late));
        let unavailable = tokens.into_iter().map(|token| (token, Refusal::Unavailable));

        let busy = self.take_confirmed(is_late).into_iter().map(|token| (token, Refusal::Busy));
        unavailable.chain(busy).collect()
    }

    /// All requests that need the log.
    pub(super) fn take_waiting(&mut self) -> Vec<T> {
        let mut tokens = self.take_all_writes();
        tokens.extend(self.take_unconfirmed(|_| true));
        tokens
    }

    pub(super) fn take_all_writes(&mut self) -> Vec<T> {
        self.take_writes(|_| true)
    }

    fn take_writes(&mut self, is_taken: impl Fn(&Waiting<T, Write>) -> bool) -> Vec<T> {
        let writes: Vec<_> = self.writes.extract_if(.., |_, write| is_taken(write)).collect();

        writes.into_iter().map(|(_, write)| self.release(write).0).collect()
    }

    /// Takes reads and changes by the tick of their arrival, which the reads of a round share.
    fn take_unconfirmed(&mut self, is_taken: impl Fn(u64) -> bool) -> Vec<T> {
        let rounds = self.reads.extract_if(.., |_, reads| is_taken(reads[0].since));
        let reads: Vec<_> = rounds.flat_map(|(_, reads)| reads).collect();
        let mut tokens: Vec<T> = reads.into_iter().map(|read| self.release(read).0).collect();

        let changes: Vec<_> = self.changes.extract_if(.., |own| is_taken(own.since)).collect();
        tokens.extend(changes.into_iter().map(|change| self.release(change).0));
        tokens
    }

    fn take_confirmed(&mut self, is_taken: impl Fn(u64) -> bool) -> Vec<T> {
        let all = std::mem::take(&mut self.confirmed).into_iter();
        let taken: VecDeque<_>;
        (taken, self.confirmed) = all.partition(|query| is_taken(query.since));

        taken.into_iter().map(|query| self.release(query).0).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(sequence: u64, bytes: usize) -> Write {
        let id = WriteId { client: 1, sequence };

        Write { id, first_pending: 0, sent_after: 0, command: vec![0; bytes].into() }
    }

    #[test]
    fn large_write_waits_while_bytes_move() {
        let mut pending = Pending::new();
        pending.add_write("small", write(1, 10), 0);
        pending.add_write("large", write(2, LARGE_BYTES), 0);

        assert_eq!(pending.take_expired(100, 99), [("small", Refusal::Unavailable)]);
        assert_eq!(pending.take_expired(200, 99), [("large", Refusal::Unavailable)]);
    }

    #[test]
    fn query_expires_only_while_it_waits_for_a_job() {
        let mut pending = Pending::new();
        for token in ["runs", "has no room"] {
            pending.add_read(token, Some(Bytes::new()), 0);
        }

        let round = pending.begin_round(false).unwrap();
        pending.confirm(round);
        assert_eq!(pending.begin_queries(|token| *token == "runs").len(), 1);

        assert_eq!(pending.take_expired(100, 0), [("has no room", Refusal::Busy)]);
        assert_eq!(pending.finish_queries(1), ["runs"]);
        assert_eq!((pending.count, pending.bytes), (0, 0));
    }
}
