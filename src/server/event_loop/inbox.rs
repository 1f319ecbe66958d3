//! The inputs for the node's next turn. Peer messages and lease renewals have priority, and a turn
//! takes only a bounded, fair share of client requests. A burst of writes therefore costs neither
//! leadership nor leases.

use std::collections::VecDeque;
use std::rc::Rc;

use norn_knobs::Knob;
use norn_node::{CallId, Method, NodeInput, StreamId, Time};

use crate::admission::fair_queue::{Client, FairQueue};

/// Number of consumed watch responses that a turn reports while a light connection is active. Each
/// report lets the node send another response, so this bounds the turn's work for watchers to about
/// 0.1 ms.
const CONTENDED_DRAINS_MAX: Knob<usize> = Knob::new(128, 1..=3);

/// Inputs for which memory is kept between turns. A burst leaves no more than that behind.
const RECYCLED_INPUTS_MAX: usize = 256;

#[derive(Default)]
pub(crate) struct Inbox {
    /// Inputs that the next turn takes, however many they are.
    urgent: Vec<NodeInput>,
    /// Watch streams with the numbers of responses that their connections have consumed.
    drained: VecDeque<(StreamId, usize)>,
    pub(super) requests: FairQueue,
}

/// Whether an input waits in its connection's queue. The other inputs are urgent: a lease that is
/// renewed too late expires and deletes its keys, and a cluster without a leader serves no one. A
/// cancellation may overtake its call, which is then dropped as unwanted.
pub(super) fn is_request(input: &NodeInput) -> bool {
    match input {
        NodeInput::Call { method, .. } => *method != Method::LeaseKeepAlive,
        NodeInput::WatchOpen { .. }
        | NodeInput::WatchPreviews { .. }
        | NodeInput::WatchRequest { .. }
        | NodeInput::WatchClose { .. } => true,
        _ => false,
    }
}

impl Inbox {
    pub(super) fn push_urgent(&mut self, input: NodeInput) {
        self.urgent.push(input);
    }

    /// Whether a turn would take nothing.
    pub(super) fn is_idle(&self) -> bool {
        self.urgent.is_empty() && self.drained.is_empty() && !self.requests.has_runnable()
    }

    /// Records that a connection consumed responses of a watch stream. Consecutive records for one
    /// stream are merged.
    pub(super) fn push_watch_drained(&mut self, stream: StreamId, taken: usize) {
        match self.drained.back_mut() {
            Some((last, count)) if *last == stream => *count += taken,
            _ => self.drained.push_back((stream, taken)),
        }
    }

    /// Takes the inputs for one turn, dropping calls whose caller is gone. Also returns the
    /// connections that must wait for memory.
    pub(super) fn take(
        &mut self,
        now: Time,
        is_wanted: impl Fn(CallId) -> bool,
    ) -> (Vec<NodeInput>, Vec<Rc<Client>>) {
        let mut inputs = std::mem::take(&mut self.urgent);

        // Consumed watch responses are reported without a limit, unless a light connection is
        // active.
        let mut left =
            if self.requests.is_contended() { CONTENDED_DRAINS_MAX.get() } else { usize::MAX };
        while left > 0
            && let Some((stream, count)) = self.drained.pop_front()
        {
            left = left.saturating_sub(count);
            inputs.push(NodeInput::WatchDrained { stream, count });
        }

        let blocked = self.requests.take(now, &mut inputs, is_wanted);
        (inputs, blocked)
    }

    /// Takes back the emptied vector of [`take`](Self::take), to reuse its allocation.
    pub(super) fn recycle(&mut self, mut inputs: Vec<NodeInput>) {
        debug_assert!(inputs.is_empty(), "an input would be handled twice");

        inputs.shrink_to(RECYCLED_INPUTS_MAX);
        inputs.append(&mut self.urgent);
        self.urgent = inputs;
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use norn_node::Credentials;

    use super::*;
    use crate::admission::account::Account;
    use crate::admission::budget::MemoryBudget;

    #[test]
    fn urgent_inputs_come_first_and_cancelled_calls_are_dropped() {
        let call = |call_id, method| NodeInput::Call {
            id: CallId(call_id),
            method,
            body: Bytes::new(),
            credentials: Credentials::None,
        };
        let client =
            Rc::new(Client::new(Account::open(&MemoryBudget::new(1 << 30, 1, None), None)));
        let mut inbox = Inbox::default();
        inbox.requests.identify(&client, &Credentials::None, || None);

        for input in [
            call(1, Method::Put),
            call(2, Method::Put),
            NodeInput::Cancel { id: CallId(1) },
            call(3, Method::LeaseKeepAlive),
        ] {
            if is_request(&input) {
                inbox.requests.push(&client, input);
            } else {
                inbox.push_urgent(input);
            }
        }

        let (inputs, _) = inbox.take(Time::default(), |call_id| call_id != CallId(1));
        assert!(
            matches!(
                inputs[..],
                [
                    NodeInput::Cancel { .. },
                    NodeInput::Call { id: CallId(3), .. },
                    NodeInput::Call { id: CallId(2), .. }
                ]
            ),
            "{inputs:?}"
        );
        assert!(inbox.is_idle() && client.has_taken(client.pushed()));
    }
}
