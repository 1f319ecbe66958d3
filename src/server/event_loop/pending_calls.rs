//! The table of calls that the node has not completed yet, with their waiters and deadlines.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use norn_node::{CallId, Error, Method, Time};

use super::responder::UnaryResponder;
use crate::admission::fair_queue::ClientCall;
pub(crate) use crate::connections::grpc_timeout::DEADLINE_GRACE;
use crate::connections::http2_stream;
use crate::platform::runtime::sync::oneshot;
use crate::telemetry::metrics::RequestInfo;

/// Maximum number of pending calls. Further calls are rejected: each costs memory, and none would
/// complete in time.
const CALLS_MAX: usize = 200_000;

/// Interval at which calls without a deadline are checked for a client that has gone. The node
/// never times some calls out, such as a membership change that raft has ignored.
const ABANDONED_CHECK_MS: u64 = 5_000;

/// The time, measured from server start, by which a client with this timeout has certainly given
/// up. Rounded up because it is compared with the node's clock, which is rounded down.
pub(crate) fn client_deadline(now: Duration, timeout: Duration) -> Time {
    let at = now.saturating_add(timeout).saturating_add(DEADLINE_GRACE);
    Time::from_ms(millis(at).saturating_add(1))
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The recipient of a call's result.
pub(crate) enum Waiter {
    Task(oneshot::Sender<Result<Bytes, Error>>),
    Client(UnaryResponder),
}

impl Waiter {
    /// Resolves when nobody waits for the result any more.
    pub(super) async fn cancelled(&mut self) {
        match self {
            Waiter::Task(sender) => sender.closed().await,
            Waiter::Client(responder) => http2_stream::cancelled(&responder.respond).await,
        }
    }
}

struct PendingCall {
    call_id: CallId,
    waiter: Waiter,
    info: RequestInfo,
    deadline: Option<Time>,
    is_overdue: bool,
    client: Option<ClientCall>,
}

/// Number of low bits of a call ID that hold its index in `slots`. The high bits are a sequence
/// number that is never reused.
const SLOT_BITS: u32 = 20;
const _: () = assert!(CALLS_MAX <= 1 << SLOT_BITS);

/// Pending calls, indexed by call ID.
#[derive(Default)]
pub(crate) struct PendingCalls {
    slots: Vec<Option<PendingCall>>,
    free: Vec<u32>,
    deadlines: BTreeSet<(Time, CallId)>,
    last_sequence: u64,
    /// The time of the last check for abandoned calls.
    checked_at: Time,
    /// The value of `last_sequence` at that check.
    checked_sequence: u64,
}

impl PendingCalls {
    /// Adds a call, which counts for its client until it is taken. At the limit of `CALLS_MAX` it
    /// returns the waiter instead.
    pub(super) fn add(
        &mut self,
        client: Option<ClientCall>,
        waiter: Waiter,
        info: RequestInfo,
        deadline: Option<Time>,
    ) -> Result<CallId, Waiter> {
        let slot = match self.free.pop() {
            Some(slot) => slot,
            None if self.slots.len() >= CALLS_MAX => return Err(waiter),
            None => {
                self.slots.push(None);
                self.slots.len() as u32 - 1
            }
        };

        self.last_sequence += 1;
        let call_id = CallId(self.last_sequence << SLOT_BITS | u64::from(slot));
        self.slots[slot as usize] =
            Some(PendingCall { call_id, waiter, info, deadline, is_overdue: false, client });
        if let Some(deadline) = deadline {
            self.deadlines.insert((deadline, call_id));
        }
        Ok(call_id)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.free.len() == self.slots.len()
    }

    pub(super) fn has_call_of(&self, method: Method) -> bool {
        self.slots.iter().flatten().any(|call| call.info.method() == method)
    }

    fn slot_index(call_id: CallId) -> usize {
        (call_id.0 & ((1 << SLOT_BITS) - 1)) as usize
    }

    /// Whether the call is still pending and its deadline has not passed.
    pub(crate) fn is_live(&self, call_id: CallId) -> bool {
        let call = self.slots.get(PendingCalls::slot_index(call_id)).and_then(Option::as_ref);
        call.is_some_and(|call| call.call_id == call_id && !call.is_overdue)
    }

    pub(super) fn info(&self, call_id: CallId) -> Option<&RequestInfo> {
        let call = self.slots.get(PendingCalls::slot_index(call_id))?.as_ref()?;
        (call.call_id == call_id).then_some(&call.info)
    }

    pub(crate) fn take(&mut self, call_id: CallId) -> Option<(Waiter, RequestInfo)> {
        self.take_with_client(call_id).map(|(waiter, info, _)| (waiter, info))
    }

    /// Removes a call with its deadline. `None` if it is gone, even if its slot has a newer call.
    pub(super) fn take_with_client(
        &mut self,
        call_id: CallId,
    ) -> Option<(Waiter, RequestInfo, Option<ClientCall>)> {
        let slot = PendingCalls::slot_index(call_id);
        let call = self.slots.get_mut(slot)?.take_if(|call| call.call_id == call_id)?;

        self.free.push(slot as u32);
        if let Some(deadline) = call.deadline {
            self.deadlines.remove(&(deadline, call_id));
        }
        Some((call.waiter, call.info, call.client))
    }

    /// Makes calls overdue if their client has gone. Calls that began after the last check are
    /// skipped, because nearly all of them complete by themselves.
    pub(super) fn expire_abandoned(&mut self, now: Time) {
        if now.since(self.checked_at) < ABANDONED_CHECK_MS {
            return;
        }
        self.checked_at = now;
        let checked_sequence = std::mem::replace(&mut self.checked_sequence, self.last_sequence);

        for call in self.slots.iter_mut().flatten() {
            let Waiter::Client(responder) = &call.waiter else { continue };
            let is_old = call.call_id.0 >> SLOT_BITS <= checked_sequence;
            if is_old && call.deadline.is_none() && responder.respond.is_cancelled() {
                call.deadline = Some(now);
                self.deadlines.insert((now, call.call_id));
            }
        }
    }

    /// Marks the next call whose deadline has passed as overdue, and returns it, once. The call
    /// stays in the table until the node completes it.
    pub(crate) fn pop_overdue(&mut self, now: Time) -> Option<CallId> {
        let (deadline, call_id) = *self.deadlines.first()?;
        if deadline > now {
            return None;
        }

        self.deadlines.pop_first();
        if let Some(call) = self.slots[PendingCalls::slot_index(call_id)].as_mut() {
            call.is_overdue = true;
        }
        Some(call_id)
    }

    /// The earliest deadline of all calls.
    pub(crate) fn deadline(&self) -> Option<Time> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// Removes all calls. The sequence counter is kept so that no call ID is reused.
    pub(crate) fn take_all(&mut self) -> PendingCalls {
        let last_sequence = self.last_sequence;
        std::mem::replace(self, PendingCalls { last_sequence, ..PendingCalls::default() })
    }

    pub(crate) fn into_waiters(self) -> impl Iterator<Item = Waiter> {
        self.slots.into_iter().flatten().map(|call| call.waiter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request_info() -> RequestInfo {
        RequestInfo::new(norn_node::Method::Put, &[])
    }

    fn waiter() -> Waiter {
        Waiter::Task(oneshot::channel().0)
    }

    #[test]
    fn call_id_completes_once_and_is_not_reused() {
        let mut calls = PendingCalls::default();
        let first = calls.add(None, waiter(), request_info(), None).ok().unwrap();
        assert!(calls.take(first).is_some());
        assert!(calls.take(first).is_none());

        let second = calls.add(None, waiter(), request_info(), None).ok().unwrap();
        assert_ne!(first, second);
        assert!(calls.take(first).is_none(), "the slot holds another call now");
        assert!(calls.take(second).is_some());
    }

    #[test]
    fn calls_expire_in_deadline_order() {
        let mut calls = PendingCalls::default();
        let at = |ms| Some(Time::from_ms(ms));
        let late = calls.add(None, waiter(), request_info(), at(30)).ok().unwrap();
        let early = calls.add(None, waiter(), request_info(), at(10)).ok().unwrap();
        let completed = calls.add(None, waiter(), request_info(), at(5)).ok().unwrap();
        calls.add(None, waiter(), request_info(), None).ok().unwrap();

        assert!(calls.take(completed).is_some());
        assert_eq!(calls.deadline(), at(10));
        assert!(calls.is_live(early) && !calls.is_live(completed));

        assert!(calls.pop_overdue(Time::from_ms(9)).is_none());
        let overdue: Vec<CallId> =
            std::iter::from_fn(|| calls.pop_overdue(Time::from_ms(30))).collect();
        assert_eq!(overdue, [early, late]);
        assert_eq!(calls.deadline(), None);
        assert!(!calls.is_live(early));

        assert!(calls.take(early).is_some(), "an overdue call stays pending until it completes");
        assert_eq!(calls.into_waiters().count(), 2);
    }
}
