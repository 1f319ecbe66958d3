//! The replicated state machine: the accounts, and what is needed to recognize a retry.

use std::collections::VecDeque;

use norn_replica::{Bytes, RestoreError, StateMachine};
use serde::{Deserialize, Serialize};

use crate::accounts::{Accounts, Command};
use crate::protocol::{RequestId, Response};

/// The number of responses that are kept for retries. A retry must reach the log before this many
/// other commands do. The limit is a count and not a time, because the members' clocks differ.
const RESPONSES_MAX: usize = 10_000;

/// The content of a log entry.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Proposal {
    pub id: RequestId,
    pub command: Command,
}

/// A proposal that was applied, with the response for its client.
pub(crate) struct Outcome {
    pub proposal: Proposal,
    pub response: Response,
}

/// Every field that affects a later command must be part of a snapshot. Otherwise a member that
/// starts from a snapshot diverges from a member that has applied the whole log.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Ledger {
    pub accounts: Accounts,
    /// The latest commands' IDs and responses, oldest first.
    responses: VecDeque<(RequestId, Response)>,
}

impl Proposal {
    pub(crate) fn encode(&self) -> Bytes {
        serde_json::to_vec(self).expect("a proposal is plain data").into()
    }
}

impl Ledger {
    /// Executes a command, unless it was executed before. A command can be in the log twice:
    ///
    /// 1. The leader commits the command, and crashes before it responds.
    /// 2. The client times out, and sends the request to another member.
    /// 3. That member proposes the command again.
    ///
    /// Checking before step 3 would not be enough, because the member may not have applied the
    /// first entry yet. Only the state machine sees all commands in order.
    fn execute_once(&mut self, proposal: &Proposal) -> Response {
        let earlier = self.responses.iter().find(|(id, _)| *id == proposal.id);
        if let Some((_, response)) = earlier {
            return response.clone();
        }

        let result = self.accounts.execute(proposal.command.clone());
        let response = Response::from(result);

        // Remember refusals too. A delayed copy of a refused transfer must not succeed later.
        self.responses.push_back((proposal.id, response.clone()));
        if self.responses.len() > RESPONSES_MAX {
            self.responses.pop_front();
        }

        response
    }
}

impl StateMachine for Ledger {
    type Output = Result<Outcome, serde_json::Error>;

    fn apply(&mut self, entry: &[u8]) -> Self::Output {
        let proposal: Proposal = serde_json::from_slice(entry)?;
        let response = self.execute_once(&proposal);
        Ok(Outcome { proposal, response })
    }

    fn save(&self) -> Bytes {
        serde_json::to_vec(self).expect("all map keys are strings").into()
    }

    fn restore(snapshot: &[u8]) -> Result<Ledger, RestoreError> {
        let ledger = serde_json::from_slice(snapshot)?;
        Ok(ledger)
    }
}
