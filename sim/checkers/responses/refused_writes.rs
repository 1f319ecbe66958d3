//! Clients repeat a write that was refused, so it must never be applied.

use std::collections::BTreeMap;

use bytes::Bytes;
use norn_node::Error;

use super::{Exchange, Outcome, Path};
use crate::checkers::model::Model;
use crate::event_log::history::{CheckResult, Failure};
use crate::workload::key_requests::CALL_TAG;

const REFUSALS: [Error; 4] = [
    Error::TooManyRequests,
    Error::TimeoutWaitAppliedIndex,
    Error::RequestTooLarge,
    Error::NoLeader,
];

#[derive(Default)]
pub(super) struct RefusedWrites {
    /// By encoded request.
    refused: BTreeMap<Bytes, Error>,
    /// None of them is in the log up to this index.
    searched: u64,
}

impl RefusedWrites {
    pub(super) fn check(
        &mut self,
        model: &Model,
        exchange: &Exchange,
        actual: &Outcome,
    ) -> CheckResult {
        if let Err(error) = actual
            && REFUSALS.contains(error)
            && matches!(exchange.path, Path::Node | Path::Server)
            && let request = exchange.request.encode()
            // Only a generated write is unique, and sent once.
            && request.windows(CALL_TAG.len()).any(|it| it == CALL_TAG.as_bytes())
        {
            self.refused.insert(request, error.clone());
            self.searched = self.searched.min(exchange.newest);
        }
        let from = std::mem::replace(&mut self.searched, model.applied) + 1;
        for (index, logged) in model.requests.range(from..).filter(|_| !self.refused.is_empty()) {
            if let (Some(error), Ok(_)) =
                (self.refused.get(&logged.request.encode()), &logged.result)
            {
                let detail = format!("{:?}\ngot {error:?}, and is entry {index}", logged.request);
                return Err(Failure::new("A refused write is never applied.", detail));
            }
        }
        Ok(())
    }
}
