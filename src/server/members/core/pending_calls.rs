//! The table of calls that the node has not completed yet, with their waiters and deadlines.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use norn_node::{Error, Time, Token};

use super::answer::Answer;
pub use crate::connections::grpc_timeout::GRACE;
use crate::machine::runtime::sync::oneshot;
use crate::telemetry::metrics::Asked;

/// Maximum number of pending calls. Further calls are rejected: each costs memory, and none would
/// complete in time.
const CALLS_MAX: usize = 200_000;

/// The time, measured from server start, by which a client with this timeout has certainly given
/// up. Rounded up because it is compared with the node's clock, which is rounded down.
pub fn given_up_at(now: Duration, timeout: Duration) -> Time {
    let at = now.saturating_add(timeout).saturating_add(GRACE);
    Time::from_ms(millis(at).saturating_add(1))
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The recipient of a call's result.
pub enum Waiter {
    Task(oneshot::Sender<Result<Bytes, Error>>),
    Client(Answer),
}

struct Call {
    token: Token,
    waiter: Waiter,
    asked: Asked,
    deadline: Option<Time>,
    is_overdue: bool,
}

/// Number of low bits of a call ID that hold its index in `slots`. The high bits are a sequence
/// number that is never reused.
const PLACE_BITS: u32 = 20;
const _: () = assert!(CALLS_MAX <= 1 << PLACE_BITS);

/// Pending calls, indexed by call ID.
#[derive(Default)]
pub struct PendingCalls {
    places: Vec<Option<Call>>,
    free: Vec<u32>,
    deadlines: BTreeSet<(Time, Token)>,
    tokens: u64,
}

impl PendingCalls {
    /// Adds a call. At the limit of `CALLS_MAX` it returns the waiter instead.
    pub fn add(
        &mut self,
        waiter: Waiter,
        asked: Asked,
        deadline: Option<Time>,
    ) -> Result<Token, Waiter> {
        let place = match self.free.pop() {
            Some(place) => place,
            None if self.places.len() >= CALLS_MAX => return Err(waiter),
            None => {
                self.places.push(None);
                self.places.len() as u32 - 1
            }
        };
        self.tokens += 1;
        let token = Token(self.tokens << PLACE_BITS | u64::from(place));
        self.places[place as usize] =
            Some(Call { token, waiter, asked, deadline, is_overdue: false });
        if let Some(deadline) = deadline {
            self.deadlines.insert((deadline, token));
        }
        Ok(token)
    }

    pub fn is_empty(&self) -> bool {
        self.free.len() == self.places.len()
    }

    fn place(token: Token) -> usize {
        (token.0 & ((1 << PLACE_BITS) - 1)) as usize
    }

    /// Whether the call is still pending and its deadline has not passed.
    pub fn is_wanted(&self, token: Token) -> bool {
        let call = self.places.get(PendingCalls::place(token)).and_then(Option::as_ref);
        call.is_some_and(|call| call.token == token && !call.is_overdue)
    }

    pub fn take(&mut self, token: Token) -> Option<(Waiter, Asked)> {
        let place = PendingCalls::place(token);
        let call = self.places.get_mut(place)?.take_if(|call| call.token == token)?;
        self.free.push(place as u32);
        if let Some(deadline) = call.deadline {
            self.deadlines.remove(&(deadline, token));
        }
        Some((call.waiter, call.asked))
    }

    /// Returns the next call whose deadline has passed, once. The call stays in the table until the
    /// node completes it.
    pub fn overdue(&mut self, now: Time) -> Option<Token> {
        let (_, token) = *self.deadlines.first().filter(|(deadline, _)| *deadline <= now)?;
        self.deadlines.pop_first();
        if let Some(call) = self.places[PendingCalls::place(token)].as_mut() {
            call.is_overdue = true;
        }
        Some(token)
    }

    /// The earliest deadline of all calls.
    pub fn deadline(&self) -> Option<Time> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// Removes all calls. The sequence counter is kept so that no call ID is reused.
    pub fn take_all(&mut self) -> PendingCalls {
        let tokens = self.tokens;
        std::mem::replace(self, PendingCalls { tokens, ..PendingCalls::default() })
    }

    /// The old name of [`into_waiters`](Self::into_waiters), for programs that were written for
    /// earlier versions.
    #[doc(hidden)]
    pub fn into_callers(self) -> impl Iterator<Item = Waiter> {
        self.into_waiters()
    }

    pub fn into_waiters(self) -> impl Iterator<Item = Waiter> {
        self.places.into_iter().flatten().map(|call| call.waiter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked() -> Asked {
        Asked::new(norn_node::Method::Put, &[])
    }

    fn waiter() -> Waiter {
        Waiter::Task(oneshot::channel().0)
    }

    #[test]
    fn a_token_is_answered_once_and_never_comes_again() {
        let mut calls = PendingCalls::default();
        let first = calls.add(waiter(), asked(), None).ok().unwrap();
        assert!(calls.take(first).is_some());
        assert!(calls.take(first).is_none());
        let second = calls.add(waiter(), asked(), None).ok().unwrap();
        assert_ne!(first, second);
        assert!(calls.take(first).is_none(), "the slot holds another call now");
        assert!(calls.take(second).is_some());
    }

    #[test]
    fn the_first_deadline_is_the_first_to_expire() {
        let mut calls = PendingCalls::default();
        let at = |ms| Some(Time::from_ms(ms));
        let late = calls.add(waiter(), asked(), at(30)).ok().unwrap();
        let early = calls.add(waiter(), asked(), at(10)).ok().unwrap();
        let answered = calls.add(waiter(), asked(), at(5)).ok().unwrap();
        calls.add(waiter(), asked(), None).ok().unwrap();
        assert!(calls.take(answered).is_some());
        assert_eq!(calls.deadline(), at(10));
        assert!(calls.is_wanted(early) && !calls.is_wanted(answered));
        assert!(calls.overdue(Time::from_ms(9)).is_none());
        let overdue: Vec<Token> = std::iter::from_fn(|| calls.overdue(Time::from_ms(30))).collect();
        assert_eq!(overdue, [early, late]);
        assert_eq!(calls.deadline(), None);
        assert!(!calls.is_wanted(early));
        assert!(calls.take(early).is_some(), "an overdue call stays pending until it completes");
        assert_eq!(calls.into_waiters().count(), 2);
    }
}
