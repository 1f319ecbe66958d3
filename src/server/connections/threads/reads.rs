//! Short reads served on their connection's I/O thread. The node thread only runs the read barrier
//! for them and records their metrics.
//!
//! ```text
//!   I/O thread                             node thread
//!     client requests ───── barrier? ───────> ReadIndex
//!     reads, responses <─── passed ─────────
//!                      ──── served ─────────> metrics, log
//! ```
//!
//! Everything else goes to the node thread, including reads that are long, need a permission check,
//! or are malformed.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use norn_grpc::Head;
use norn_node::{Error, ShortRange};

use super::shared_node::SharedNode;
use crate::connections::grpc_timeout::{self, GRACE};
use crate::connections::letters::{ALL, Answered, Id, MayRead, News};
use crate::connections::mailbox::Post;
use crate::connections::reply::FRAME_HEAD_BYTES;
use crate::machine::runtime::sync::Notify;
use crate::machine::runtime::task;
use crate::machine::runtime::time::{self, Instant};

const PATH: &[u8] = b"/etcdserverpb.KV/Range";
/// Maximum size of a request that is served here. Keys are much shorter.
const QUESTION_BYTES_MAX: usize = 64 << 10;
/// Maximum number of pending reads per thread. Further ones go to the node thread, which applies
/// admission control.
const WAITING_MAX: usize = 50_000;
/// Longest time that a batch may delay the node's next turn, and the number of single-key reads
/// that fit into it. A short range can take longer. Clients served together tend to return
/// together, and then share a barrier again.
const LOOK_MAX: Duration = Duration::from_micros(30);
const READS_MAX: usize = 32;
/// Interval between scans for expired reads. It is also the longest delay before the node thread
/// learns of served reads.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// A fully received call.
pub struct Call {
    pub from: Rc<dyn Caller>,
    pub stream: u32,
    pub head: Arc<Head>,
    pub data: Bytes,
}

/// The connection of a call. Exactly one method is called for each call that was accepted.
pub trait Caller {
    fn answer(&self, stream: u32, message: Result<Bytes, Error>);

    /// Forwards the call to the node thread.
    fn pass_on(&self, stream: u32, head: Arc<Head>, data: Bytes);
}

/// Serves the reads of one I/O thread.
pub struct Reads {
    node: Arc<SharedNode>,
    post: Rc<Post<(Id, News)>>,
    /// Reads that wait for their barrier, by round, oldest first.
    rounds: RefCell<VecDeque<Round>>,
    last_round: Cell<u64>,
    /// Reads that may be served.
    ready: RefCell<VecDeque<Read>>,
    came: Notify,
    /// Number of reads in `rounds` and `ready`.
    waiting: Cell<usize>,
    /// Wakes the [`sweep`](Self::sweep) task.
    has_loose_ends: Notify,
}

struct Round {
    number: u64,
    /// The value of [`Post::carried`] when the barrier request was queued.
    carried: u64,
    reads: Vec<Read>,
}

struct Read {
    call: Call,
    range: ShortRange,
    question: Bytes,
    asked_at: Instant,
    /// When the client has certainly timed out.
    given_up_at: Option<Instant>,
}

impl Reads {
    pub fn new(node: Arc<SharedNode>, post: Rc<Post<(Id, News)>>) -> Rc<Reads> {
        let reads = Rc::new(Reads {
            node,
            post,
            rounds: RefCell::default(),
            last_round: Cell::new(0),
            ready: RefCell::default(),
            came: Notify::new(),
            waiting: Cell::new(0),
            has_loose_ends: Notify::new(),
        });
        task::spawn_local(Rc::clone(&reads).answer());
        task::spawn_local(Rc::clone(&reads).look_after());
        reads
    }

    /// Accepts a call that this thread can serve, or returns it.
    pub fn take(&self, call: Call) -> Option<Call> {
        if self.waiting.get() >= WAITING_MAX {
            return Some(call);
        }
        let Some((range, timeout)) = read(&call.head, &call.data) else { return Some(call) };
        let asked_at = Instant::now();
        let given_up_at =
            timeout.and_then(|timeout| asked_at.checked_add(timeout.saturating_add(GRACE)));
        let question = call.data.slice(FRAME_HEAD_BYTES..);
        let is_linearizable = range.is_linearizable();
        let read = Read { call, range, question, asked_at, given_up_at };
        self.waiting.set(self.waiting.get() + 1);
        if is_linearizable {
            self.ask(read);
        } else {
            self.ready.borrow_mut().push_back(read);
            self.came.notify_one();
        }
        None
    }

    /// Requests a read barrier. Reads that arrive before the request is delivered share it.
    fn ask(&self, read: Read) {
        if read.given_up_at.is_some() {
            self.has_loose_ends.notify_one();
        }
        let (mut rounds, carried) = (self.rounds.borrow_mut(), self.post.carried());
        if let Some(last) = rounds.back_mut().filter(|last| last.carried == carried) {
            return last.reads.push(read);
        }
        let number = self.last_round.get() + 1;
        self.last_round.set(number);
        rounds.push_back(Round { number, carried, reads: vec![read] });
        self.post.send((ALL, News::MayRead { round: number }));
    }

    /// Handles the result of a read barrier: serves the round's reads, fails them, or forwards them
    /// to the node thread.
    pub fn hear(&self, round: u64, allowed: MayRead) {
        let mut rounds = self.rounds.borrow_mut();
        let Some(at) = rounds.iter().position(|waiting| waiting.number == round) else { return };
        let reads = rounds.remove(at).map(|round| round.reads).unwrap_or_default();
        drop(rounds);
        match allowed {
            Some(Ok(())) => {
                self.ready.borrow_mut().extend(reads);
                self.came.notify_one();
            }
            Some(Err(error)) => {
                self.end(None, reads.into_iter().map(|read| (read, Err(error.clone()))));
            }
            None => self.pass_on(reads),
        }
    }

    /// Serves ready reads in batches, letting the node's turns and other connections run in
    /// between.
    async fn answer(self: Rc<Reads>) {
        loop {
            self.came.notified().await;
            while !self.ready.borrow().is_empty() {
                let answers = self.node.look_between_turns(|node| {
                    let began = Instant::now();
                    let (mut ready, mut answers) = (self.ready.borrow_mut(), Vec::new());
                    while answers.len() < READS_MAX
                        && let Some(read) = ready.pop_front()
                    {
                        let (answer, is_quick) = (read.range.answer(node), read.range.is_one_key());
                        answers.push((read, answer));
                        if !is_quick && began.elapsed() >= LOOK_MAX {
                            break;
                        }
                    }
                    let share = began.elapsed() / answers.len().max(1) as u32;
                    (answers, share)
                });
                let (answers, share) = answers.await;
                let (done, others): (Vec<_>, Vec<_>) =
                    answers.into_iter().partition(|(_, answer)| answer.is_some());
                let done = done.into_iter().filter_map(|(read, answer)| Some((read, answer?)));
                self.end(Some(share), done);
                self.pass_on(others.into_iter().map(|(read, _)| read));
                task::yield_now().await;
            }
        }
    }

    /// Forwards these reads to the node thread.
    fn pass_on(&self, reads: impl IntoIterator<Item = Read>) {
        for read in reads {
            self.waiting.set(self.waiting.get() - 1);
            let Call { from, stream, head, data } = read.call;
            from.pass_on(stream, head, data);
        }
    }

    /// Sends responses and reports them to the node thread. `read_in` is the time that each took to
    /// read.
    fn end(
        &self,
        read_in: Option<Duration>,
        answers: impl Iterator<Item = (Read, Result<Bytes, Error>)>,
    ) {
        let answered = answers.map(|(read, answer)| {
            let Read { call, question, asked_at, .. } = read;
            self.waiting.set(self.waiting.get() - 1);
            let length = answer.as_ref().map(Bytes::len).map_err(Error::clone);
            call.from.answer(call.stream, answer);
            Answered { head: call.head, question, asked_at, read_in, answer: length }
        });
        let answered: Vec<Answered> = answered.collect();
        if !answered.is_empty() {
            self.post.send_later((ALL, News::Answered(answered)));
            self.has_loose_ends.notify_one();
        }
    }

    /// Fails reads whose deadline passed while no leader was reachable, and flushes deferred
    /// messages.
    async fn look_after(self: Rc<Reads>) {
        loop {
            self.has_loose_ends.notified().await;
            time::sleep(LOOK_INTERVAL).await;
            let now = Instant::now();
            let mut overdue = Vec::new();
            let mut has_more = false;
            for round in &mut *self.rounds.borrow_mut() {
                let is_over = |read: &mut Read| read.given_up_at.is_some_and(|at| at <= now);
                overdue.extend(round.reads.extract_if(.., is_over));
                has_more |= round.reads.iter().any(|read| read.given_up_at.is_some());
            }
            if has_more {
                self.has_loose_ends.notify_one();
            }
            self.post.flush();
            self.end(None, overdue.into_iter().map(|read| (read, Err(Error::DeadlineExceeded))));
        }
    }
}

/// Parses a request that this thread can serve, with its timeout. `None` for any other request, or
/// one that needs the node thread.
fn read(head: &Head, data: &Bytes) -> Option<(ShortRange, Option<Duration>)> {
    let (mut is_grpc, mut has_timeout) = (false, false);
    for (name, value) in head.iter() {
        let is_plain = match name {
            b":path" => value == PATH,
            b"content-type" => {
                is_grpc = value.starts_with(b"application/grpc");
                is_grpc
            }
            b"grpc-encoding" => value == b"identity",
            b"client-api-version" => std::str::from_utf8(value).is_ok(),
            b"grpc-timeout" => {
                has_timeout = true;
                true
            }
            b"hasleader" => false,
            _ => true,
        };
        if !is_plain {
            return None;
        }
    }
    let timeout = if has_timeout { grpc_timeout::read(head).ok()? } else { None };
    let mut body = data.clone();
    let (flag, len) = (body.try_get_u8().ok()?, body.try_get_u32().ok()?);
    let is_whole = flag == 0 && len as usize == body.len() && body.len() <= QUESTION_BYTES_MAX;
    if !is_grpc || !is_whole || timeout.is_some_and(|timeout| timeout.is_zero()) {
        return None;
    }
    Some((ShortRange::read(body)?, timeout))
}
