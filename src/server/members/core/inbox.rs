//! The queue of inputs for the node's next turn. Peer messages and lease renewals have priority,
//! and a turn takes only a bounded number of client calls. A burst of writes therefore costs
//! neither leadership nor leases.

use std::collections::VecDeque;

use norn_node::{CallId, Input, Method, StreamId};

/// Limits on normal-priority inputs per turn: their number, and the bytes of their requests.
/// Together with the connections' work between turns, this takes about a tenth of a heartbeat
/// interval. With 250 calls per turn, the throughput of a thousand clients dropped by 10%.
const BATCH_INPUTS_MAX: usize = 1_000;
const BATCH_BYTES_MAX: usize = 4 << 20;

#[derive(Default)]
pub struct Inbox {
    urgent: Vec<Input>,
    /// Normal-priority inputs in arrival order. The order matters: a call's cancellation must
    /// follow the call.
    normal: VecDeque<Input>,
    /// Total number of normal-priority inputs taken so far.
    taken: u64,
}

/// Whether an input has priority. A lease renewed too late expires and deletes its keys, and a
/// cluster without a leader serves no one.
fn is_urgent(input: &Input) -> bool {
    match input {
        Input::Call { method, .. } => *method == Method::LeaseKeepAlive,
        Input::Wake
        | Input::Forget { .. }
        | Input::Overdue { .. }
        | Input::WatchOpen { .. }
        | Input::WatchRequest { .. }
        | Input::WatchDrained { .. }
        | Input::WatchClose { .. } => false,
        _ => true,
    }
}

impl Inbox {
    pub fn push(&mut self, input: Input) {
        if is_urgent(&input) {
            self.urgent.push(input);
        } else {
            self.normal.push_back(input);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.urgent.is_empty() && self.normal.is_empty()
    }

    /// Sequence number of the last normal-priority input, for [`Inbox::has_taken`].
    pub fn last_sequence(&self) -> u64 {
        self.taken + self.normal.len() as u64
    }

    pub fn has_taken(&self, last: u64) -> bool {
        self.taken >= last
    }

    /// Records that a connection consumed responses of a watch stream. Consecutive records for one
    /// stream are merged.
    pub fn push_watch_drained(&mut self, stream: StreamId, taken: usize) {
        match self.normal.back_mut() {
            Some(Input::WatchDrained { stream: last, count }) if *last == stream => *count += taken,
            _ => self.normal.push_back(Input::WatchDrained { stream, count: taken }),
        }
    }

    /// Takes the inputs for one turn, dropping calls whose caller is gone.
    pub fn take(&mut self, is_wanted: impl Fn(CallId) -> bool) -> Vec<Input> {
        let mut inputs = std::mem::take(&mut self.urgent);
        let mut bytes = 0;
        let more = self.normal.iter().take(BATCH_INPUTS_MAX).take_while(|input| {
            let fits = bytes < BATCH_BYTES_MAX;
            if let Input::Call { body, .. } = input {
                bytes += body.len();
            }
            fits
        });
        let count = more.count();
        self.taken += count as u64;
        let normal = self.normal.drain(..count);
        inputs.extend(normal.filter(|input| match input {
            Input::Call { token, .. } => is_wanted(*token),
            _ => true,
        }));
        inputs
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use norn_node::Credentials;

    use super::*;

    fn call(token: u64, method: Method) -> Input {
        Input::Call { token: CallId(token), method, body: Bytes::new(), by: Credentials::Server }
    }

    fn tokens(inputs: &[Input]) -> Vec<u64> {
        let token = |input: &Input| match input {
            Input::Call { token, .. } | Input::Forget { token } => Some(token.0),
            _ => None,
        };
        inputs.iter().filter_map(token).collect()
    }

    #[test]
    fn backlog_is_split_across_turns_and_keep_alives_skip_it() {
        let mut inbox = Inbox::default();
        let normal = BATCH_INPUTS_MAX as u64 + 2;
        (1..=normal).for_each(|token| inbox.push(call(token, Method::Put)));
        let last = inbox.last_sequence();
        inbox.push(Input::Unreachable { id: 7 });
        inbox.push(call(9_999, Method::LeaseKeepAlive));
        let first = inbox.take(|_| true);
        assert!(matches!(first[0], Input::Unreachable { id: 7 }));
        assert_eq!(tokens(&first)[..3], [9_999, 1, 2]);
        assert_eq!(first.len(), BATCH_INPUTS_MAX + 2);
        assert!(!inbox.has_taken(last));
        assert_eq!(tokens(&inbox.take(|_| true)), [normal - 1, normal]);
        assert!(inbox.has_taken(last) && inbox.is_empty());
    }

    #[test]
    fn batch_is_limited_by_request_bytes() {
        let mut inbox = Inbox::default();
        for token in 1..=5 {
            let body = Bytes::from(vec![0; BATCH_BYTES_MAX / 2]);
            let (method, by) = (Method::Put, Credentials::Server);
            inbox.push(Input::Call { token: CallId(token), method, body, by });
        }
        let turns: Vec<_> = (0..3).map(|_| tokens(&inbox.take(|_| true))).collect();
        assert_eq!(turns, [vec![1, 2], vec![3, 4], vec![5]]);
    }

    #[test]
    fn cancelled_calls_are_dropped() {
        let mut inbox = Inbox::default();
        inbox.push(call(1, Method::Put));
        inbox.push(call(2, Method::Put));
        inbox.push(Input::Forget { token: CallId(1) });
        assert_eq!(tokens(&inbox.take(|token| token == CallId(2))), [2, 1]);
    }
}
