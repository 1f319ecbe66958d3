//! The requests that wait at a member. `T` is what the host needs to respond to one.

use std::collections::{BTreeMap, VecDeque};

use super::protocol::{Change, LARGE_BYTES, Read, Refusal, Write, WriteId};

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
/// Waits take at most this part of the limits, so that they cannot keep writes out.
const WAITS_MAX: usize = REQUESTS_MAX / 2;
/// Ticks after which a wait ends unchanged, because its client may have gone.
const WAIT_TICKS: u64 = 100;
/// Once the waits have been answered this often within a tick, further changes wait for the next.
const WAIT_ANSWERS_PER_TICK: usize = 4096;

/// A request that needs a recent state.
pub(super) enum Ordered {
    Members,
    Snapshot,
    Read(Read),
}

pub(super) struct Pending<T> {
    writes: BTreeMap<WriteId, Waiting<T, Write>>,
    /// Reads by the round that confirms them.
    reads: BTreeMap<u64, Vec<Waiting<T, Ordered>>>,
    /// Queries that the state is recent enough for.
    confirmed: VecDeque<Waiting<T, Read>>,
    /// Those that a job has. They never expire, or a slow query would run on every member in turn.
    running: VecDeque<Waiting<T, Read>>,
    /// Waits whose clients have the answer at `parked_position`.
    parked: Vec<Waiting<T, Read>>,
    parked_position: u64,
    wait_answers: usize,
    /// Requests for a snapshot, each with the position that it must reach.
    snapshots: Vec<Waiting<T, u64>>,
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
    arrived_at: u64,
    /// The tick of its last progress.
    since: u64,
}

impl<T> Pending<T> {
    pub(super) fn new() -> Pending<T> {
        Pending {
            writes: BTreeMap::new(),
            reads: BTreeMap::new(),
            confirmed: VecDeque::new(),
            running: VecDeque::new(),
            parked: Vec::new(),
            parked_position: 0,
            wait_answers: 0,
            snapshots: Vec::new(),
            changes: Vec::new(),
            next_round: 0,
            count: 0,
            bytes: 0,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(super) fn check_room(&self) -> Result<(), Refusal> {
        if self.count < REQUESTS_MAX && self.bytes < BYTES_MAX {
            return Ok(());
        }

        let mebibytes = BYTES_MAX >> 20;
        Err(Refusal::Overloaded(format!("{REQUESTS_MAX} waiting requests or {mebibytes} MiB")))
    }

    pub(super) fn check_room_for_wait(&self) -> Result<(), Refusal> {
        if self.count < WAITS_MAX && self.bytes < BYTES_MAX / 2 {
            return Ok(());
        }

        Err(Refusal::Overloaded(format!("{WAITS_MAX} waits")))
    }

    fn admit<R>(&mut self, token: T, request: R, bytes: usize, since: u64) -> Waiting<T, R> {
        self.count += 1;
        self.bytes += bytes;
        Waiting { token, request, bytes, arrived_at: since, since }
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

    pub(super) fn take_write(&mut self, id: WriteId) -> Option<(T, Write)> {
        let waiting = self.writes.remove(&id)?;
        Some(self.release(waiting))
    }

    pub(super) fn writes(&self) -> impl Iterator<Item = &Write> {
        self.writes.values().map(|waiting| &waiting.request)
    }

    pub(super) fn add_read(&mut self, token: T, request: Ordered, tick: u64) {
        let bytes = if let Ordered::Read(read) = &request { read.query.len() } else { 0 };
        let waiting = self.admit(token, request, bytes, tick);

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
    /// need no job. `changed_at` is the position of the state's last change.
    pub(super) fn confirm(&mut self, round: u64, changed_at: u64) -> Vec<T> {
        let later = self.reads.split_off(&(round + 1));
        let mut tokens = Vec::new();

        for waiting in std::mem::replace(&mut self.reads, later).into_values().flatten() {
            let Waiting { token, request, bytes, arrived_at, since } = waiting;

            match request {
                Ordered::Members => {
                    self.count -= 1;
                    tokens.push(token);
                }
                Ordered::Snapshot => {
                    let request = changed_at.max(1);
                    self.snapshots.push(Waiting { token, request, bytes, arrived_at, since });
                }
                Ordered::Read(request) => {
                    let is_current = request.seen.is_some_and(|seen| seen.position >= changed_at);
                    let read = Waiting { token, request, bytes, arrived_at, since };

                    if is_current {
                        self.park(read, changed_at);
                    } else {
                        self.confirmed.push_back(read);
                    }
                }
            }
        }
        tokens
    }

    fn park(&mut self, wait: Waiting<T, Read>, changed_at: u64) {
        if self.parked.is_empty() {
            self.parked_position = changed_at;
        }
        self.parked.push(wait);
    }

    /// Has the waits answered again if the state has changed.
    pub(super) fn resume_waits(&mut self, changed_at: u64, tick: u64) {
        if changed_at <= self.parked_position || self.wait_answers >= WAIT_ANSWERS_PER_TICK {
            return;
        }

        self.wait_answers += self.parked.len();
        self.confirmed.extend(self.parked.drain(..).map(|wait| Waiting { since: tick, ..wait }));
    }

    /// Begins a tick. Returns the waits that end unchanged: all of them at a member that is cut
    /// off.
    pub(super) fn take_ended_waits(&mut self, tick: u64, is_cut_off: bool) -> Vec<T> {
        self.wait_answers = 0;

        let has_ended = |wait: &mut Waiting<T, Read>| wait.arrived_at + WAIT_TICKS <= tick;
        let ended = self.parked.extract_if(.., |wait| is_cut_off || has_ended(wait));
        let ended: Vec<_> = ended.collect();

        ended.into_iter().map(|wait| self.release(wait).0).collect()
    }

    /// The highest position that a request for a snapshot needs.
    pub(super) fn wanted_snapshot(&self) -> Option<u64> {
        self.snapshots.iter().map(|waiting| waiting.request).max()
    }

    /// The requests for which a snapshot at `position` is recent enough.
    pub(super) fn take_snapshots(&mut self, position: u64) -> Vec<T> {
        let done: Vec<_> = self.snapshots.extract_if(.., |own| own.request <= position).collect();

        done.into_iter().map(|waiting| self.release(waiting).0).collect()
    }

    /// The confirmed queries for whose answers the host has room.
    pub(super) fn begin_queries(&mut self, has_room: impl Fn(&T) -> bool) -> Vec<Read> {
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

    /// Ends the first queries of a job. A wait without an answer goes on, and so do the others.
    pub(super) fn finish_queries<A>(
        &mut self,
        answers: Vec<Option<A>>,
        changed_at: u64,
        tick: u64,
    ) -> Vec<(T, Option<A>)> {
        let mut running = std::mem::take(&mut self.running);
        running.drain(answers.len()..).rev().for_each(|query| self.confirmed.push_front(query));

        let mut finished = Vec::with_capacity(answers.len());
        for (query, answer) in running.into_iter().zip(answers) {
            if answer.is_none() && tick < query.arrived_at + WAIT_TICKS {
                self.park(query, changed_at);
            } else {
                finished.push((self.release(query).0, answer));
            }
        }
        finished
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
        tokens.extend(self.take_snapshots(u64::MAX));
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
            let read = Read { query: Default::default(), seen: None };
            pending.add_read(token, Ordered::Read(read), 0);
        }

        let round = pending.begin_round(false).unwrap();
        pending.confirm(round, 0);
        assert_eq!(pending.begin_queries(|token| *token == "runs").len(), 1);

        assert_eq!(pending.take_expired(100, 0), [("has no room", Refusal::Busy)]);
        assert_eq!(pending.finish_queries(vec![Some(7)], 0, 100), [("runs", Some(7))]);
        assert_eq!((pending.count, pending.bytes), (0, 0));
    }
}
