//! Clients repeat a write that was refused, so it must never be applied.
//!
//! A repeated write has the same bytes. So the rule is a count: the log may have a write only as
//! often as it was sent and not refused.

use std::collections::BTreeMap;

use bytes::Bytes;
use norn_harness::failure::{CheckResult, Failure};
use norn_node::Error;

use super::{CallFailure, Exchange};
use crate::checkers::model::Model;
use crate::checkers::model::validation::needs_space;
use crate::workload::rpc::Request;

/// The errors which promise that a request has had no effect, and will have none.
const REFUSALS: [Error; 6] = [
    Error::NoSpace,
    Error::TooManyRequests,
    Error::TimeoutWaitAppliedIndex,
    Error::RequestTooLarge,
    Error::NoLeader,
    Error::ProposalDropped,
];

#[derive(Default)]
pub(super) struct RefusedWrites {
    /// By the length and the checksum of the encoded request.
    writes: BTreeMap<(usize, u32), Write>,
    /// The entries up to this index are counted.
    counted: u64,
}

#[derive(Default)]
struct Write {
    sent: usize,
    applied: usize,
    refusals: Vec<CallFailure>,
}

impl RefusedWrites {
    pub(super) fn on_sent(&mut self, exchange: &Exchange) {
        if let Some(key) = key_of(&exchange.request) {
            self.writes.entry(key).or_default().sent += 1;
        }
    }

    /// Counts a refusal, and the entries that were applied since the last call. Fails if a write
    /// was applied more often than it was sent and not refused.
    pub(super) fn check(
        &mut self,
        model: &Model,
        exchange: &Exchange,
        failure: Option<&CallFailure>,
    ) -> CheckResult {
        if let Some(refusal) = failure.filter(|failure| is_refusal(failure))
            && let Some(write) = self.write_of(&exchange.request)
        {
            write.refusals.push(refusal.clone());
            write.check(&exchange.request)?;
        }

        let first = std::mem::replace(&mut self.counted, model.applied) + 1;
        for logged in model.requests.range(first..).map(|(_, logged)| logged) {
            if logged.result.is_ok()
                && let Some(write) = self.write_of(&logged.request)
            {
                write.applied += 1;
                write.check(&logged.request)?;
            }
        }
        Ok(())
    }

    fn write_of(&mut self, request: &Request) -> Option<&mut Write> {
        self.writes.get_mut(&key_of(request)?)
    }
}

impl Write {
    fn check(&self, request: &Request) -> CheckResult {
        let Write { sent, applied, refusals } = self;
        if refusals.is_empty() || applied + refusals.len() <= *sent {
            return Ok(());
        }

        let detail = format!("{request:?}\nsent {sent} times, applied {applied}, got {refusals:?}");
        Err(Failure::new("A refused write is never applied.", detail))
    }
}

fn is_refusal(failure: &CallFailure) -> bool {
    match failure {
        CallFailure::Status(error) => REFUSALS.contains(error) || error.is_key_limit(),
        CallFailure::Unprocessed => true,
        CallFailure::Broken | CallFailure::Unknown(_) => false,
    }
}

/// Identifies a write by its encoded length and checksum. `None` for a request without a put.
/// Members and `norn-client` make such requests by themselves, whereas the value of a put is its
/// client's own.
fn key_of(request: &Request) -> Option<(usize, u32)> {
    if !needs_space(request) || matches!(request, Request::LeaseGrant(_)) {
        return None;
    }

    let bytes: Bytes = request.encode();
    Some((bytes.len(), crc32c::crc32c(&bytes)))
}
