//! A black-box linearizability checker: is there an order of each key's operations that respects
//! real time and explains every response? It uses Wing and Gong's search with Lowe's memoization.
//! An operation with an unknown outcome may take effect at any time, or never.

use std::collections::{BTreeMap, HashSet};

use bytes::Bytes;
use norn_harness::failure::{CheckResult, Failure};
use norn_harness::rng::mix;

use crate::event_log::history::{Op, OpRequest, OpResponse, Outcome, calls_of};

/// Steps after which the search for a key is given up.
const STEPS_MAX: usize = 300_000;

type Timestamp = (u64, u64);

enum RegisterOp<'a> {
    Write(&'a Bytes),
    Read(Option<&'a Bytes>),
    Delete(Option<bool>),
    Swap(Option<&'a Bytes>, &'a Bytes, Option<bool>),
}

struct Call<'a> {
    action: RegisterOp<'a>,
    op: &'a Op,
    called: Timestamp,
    /// Time of the response. `None`: the outcome is unknown.
    returned: Option<Timestamp>,
}

impl<'a> Call<'a> {
    /// The key and the register call of an operation. `None` if the operation was refused, is a
    /// read without a linearizable result, or does not act on a register.
    fn new(op: &'a Op) -> Option<(&'a Bytes, Call<'a>)> {
        let response = match &op.outcome {
            Outcome::Ok { answer: response, .. } => Some(response),
            Outcome::Unknown => None,
            Outcome::Refused(_) => return None,
        };

        let (key, action) = match (&op.ask, response) {
            (OpRequest::Put { key, value, .. }, _) => (key, RegisterOp::Write(value)),
            (OpRequest::Get { key, serializable: false }, Some(OpResponse::Found(kvs))) => {
                (key, RegisterOp::Read(kvs.first().map(|kv| &kv.value)))
            }
            (OpRequest::Delete { key }, Some(OpResponse::Deleted(count))) => {
                (key, RegisterOp::Delete(Some(*count > 0)))
            }
            (OpRequest::Delete { key }, None) => (key, RegisterOp::Delete(None)),
            (OpRequest::Swap { key, expect, value }, Some(OpResponse::Swapped(done))) => {
                (key, RegisterOp::Swap(expect.as_ref(), value, Some(*done)))
            }
            (OpRequest::Swap { key, expect, value }, None) => {
                (key, RegisterOp::Swap(expect.as_ref(), value, None))
            }
            _ => return None,
        };

        // Only keys with this prefix are used as registers.
        if key[0] != b'k' {
            return None;
        }

        let returned = response.and(op.returned);
        Some((key, Call { action, op, called: op.called, returned }))
    }

    /// The key's state after this call. `None`: the response is inconsistent with the state before.
    fn apply(&self, state: Option<&'a Bytes>) -> Option<Option<&'a Bytes>> {
        match &self.action {
            RegisterOp::Write(value) => Some(Some(value)),
            RegisterOp::Read(value) => (*value == state).then_some(state),
            RegisterOp::Delete(found) => {
                found.is_none_or(|found| found == state.is_some()).then_some(None)
            }
            RegisterOp::Swap(expect, value, done) => {
                let holds = *expect == state;
                let fits = done.is_none_or(|done| done == holds);
                fits.then_some(if holds { Some(*value) } else { state })
            }
        }
    }
}

/// Number of keys searched, and of those whose search was given up.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SearchStats {
    pub keys: usize,
    pub(crate) given_up: usize,
}

/// Searches for a valid order of each key's operations. A search that is given up is only counted.
pub(crate) fn check(ops: &[Op]) -> Result<SearchStats, Failure> {
    let mut keys: BTreeMap<&Bytes, Vec<Call>> = BTreeMap::new();
    for (key, call) in ops.iter().filter_map(Call::new) {
        keys.entry(key).or_default().push(call);
    }

    let mut stats = SearchStats::default();
    for (key, mut calls) in keys {
        calls.sort_by_key(|call| call.called);
        stats.keys += 1;
        match Search::new(&calls).run() {
            Some(Ok(())) => {}
            Some(Err(failure)) => {
                let detail = format!("key {key:?}: {}", failure.detail);
                return Err(Failure { detail, ..failure });
            }
            None => stats.given_up += 1,
        }
    }
    Ok(stats)
}

struct Search<'a, 'b> {
    calls: &'b [Call<'a>],
    is_done: Vec<bool>,
    /// Index of the first call that is not done. All before it are.
    first: usize,
    /// Number of calls that have a response and are not linearized yet.
    open: usize,
    state: Option<&'a Bytes>,
    /// Hash of the set of calls that are done.
    digest: u128,
    visited: HashSet<(u128, u64)>,
    /// The lowest value that `open` has had.
    best: usize,
    /// The call that had to come next at that point, for the failure's message.
    stuck_at: Option<usize>,
}

struct SearchFrame<'a> {
    candidates: Vec<usize>,
    next: usize,
    /// The call made from this frame, and the key's state before it.
    made: Option<(usize, Option<&'a Bytes>)>,
}

impl<'a, 'b> Search<'a, 'b> {
    fn new(calls: &'b [Call<'a>]) -> Search<'a, 'b> {
        let open = calls.iter().filter(|call| call.returned.is_some()).count();
        Search {
            calls,
            is_done: vec![false; calls.len()],
            first: 0,
            open,
            state: None,
            digest: 0,
            visited: HashSet::new(),
            // Any count is lower, so the first frame sets `stuck_at`.
            best: usize::MAX,
            stuck_at: None,
        }
    }

    /// Runs the search. `None`: it took too many steps and was given up.
    fn run(mut self) -> Option<CheckResult> {
        let mut frames = vec![self.next_frame()];
        let mut steps = 0;
        while self.open > 0 {
            steps += 1;
            if steps > STEPS_MAX {
                return None;
            }

            // Undo the last attempt, and backtrack if the frame has no other candidate.
            let Some(frame) = frames.last_mut() else { return Some(Err(self.failure())) };
            if let Some((made, before)) = frame.made.take() {
                self.undo(made, before);
            }
            let Some(candidate) = frame.candidates.get(frame.next).copied() else {
                frames.pop();
                continue;
            };
            frame.next += 1;

            let Some(after) = self.calls[candidate].apply(self.state) else { continue };
            // A call without a response may be left out, so placing it without an effect gains
            // nothing.
            if self.calls[candidate].returned.is_none() && after == self.state {
                continue;
            }

            frame.made = Some((candidate, self.state));
            self.linearize(candidate, after);
            // The same set of calls with the same value has the same continuations: search them
            // once.
            if self.visited.insert((self.digest, state_digest(self.state))) {
                frames.push(self.next_frame());
            }
        }
        Some(Ok(()))
    }

    /// Appends `call` to the order that is being tried. `after` is the key's resulting value.
    fn linearize(&mut self, call: usize, after: Option<&'a Bytes>) {
        self.is_done[call] = true;
        self.digest ^= call_digest(call);
        self.state = after;
        self.open -= usize::from(self.calls[call].returned.is_some());
        while self.is_done.get(self.first) == Some(&true) {
            self.first += 1;
        }
    }

    /// Reverts `linearize`, and restores the key's value to `before`.
    fn undo(&mut self, call: usize, before: Option<&'a Bytes>) {
        self.is_done[call] = false;
        self.digest ^= call_digest(call);
        self.state = before;
        self.open += usize::from(self.calls[call].returned.is_some());
        self.first = self.first.min(call);
    }

    /// Candidates for the next call: all open calls that began before the first of them returned.
    /// Also records the search's furthest point, for the failure's message.
    fn next_frame(&mut self) -> SearchFrame<'a> {
        let mut first_return: Option<(Timestamp, usize)> = None;
        let mut candidates = Vec::new();
        for at in self.first..self.calls.len() {
            let call = &self.calls[at];
            if first_return.is_some_and(|(moment, _)| call.called > moment) {
                break;
            }
            if self.is_done[at] {
                continue;
            }

            candidates.push(at);
            if let Some(returned) = call.returned
                && first_return.is_none_or(|(moment, _)| returned < moment)
            {
                first_return = Some((returned, at));
            }
        }

        if self.open < self.best {
            self.best = self.open;
            self.stuck_at = first_return.map(|(_, at)| at);
        }

        // Try the calls in the order of their responses, and those without a response last.
        candidates
            .retain(|at| first_return.is_none_or(|(moment, _)| self.calls[*at].called <= moment));
        candidates.sort_by_key(|at| {
            self.calls[*at].returned.map_or((1, (0, 0)), |returned| (0, returned))
        });
        SearchFrame { candidates, next: 0, made: None }
    }

    /// Describes the call that the search could not get past, with the calls around it.
    fn failure(&self) -> Failure {
        let Some(at) = self.stuck_at else {
            return Failure::new("Each key is a linearizable register.", "nowhere to begin");
        };

        let mut lines = vec![format!("no order explains {:?}; around it:", self.calls[at].op)];
        let from = at.saturating_sub(6);
        lines.extend(self.calls[from..(at + 4).min(self.calls.len())].iter().map(|call| {
            format!(
                "  {:?}..{:?} {:?} {:?}",
                call.called, call.returned, call.op.ask, call.op.outcome
            )
        }));
        Failure::new("Each key is a linearizable register.", lines.join("\n"))
            .with_calls(calls_of(&[self.calls[at].op]))
    }
}

/// A pseudo-random number for a call. The XOR of such numbers identifies a set of calls.
fn call_digest(call: usize) -> u128 {
    let call = call as u64 + 1;
    (u128::from(mix(call)) << 64) | u128::from(mix(call ^ 0xabcd_ef01_2345))
}

fn state_digest(state: Option<&Bytes>) -> u64 {
    // The digest depends on the value alone, because equal values are equal states.
    state.map_or(0, |value| value.iter().fold(7, |hash, byte| mix(hash ^ u64::from(*byte))))
}
