//! The simulation's model: one `Accounts` that executes each command once, and never crashes.

use std::collections::BTreeMap;

use norn_replica::Index;

use crate::Result;
use crate::accounts::Accounts;
use crate::ledger::Proposal;
use crate::protocol::{Operation, Request, RequestId, Response};

pub(crate) struct Model {
    /// The accounts at the start and after each command, by the index of its log entry.
    history: BTreeMap<Index, Accounts>,
    /// The response to each command that was executed.
    responses: BTreeMap<RequestId, Response>,
}

impl Model {
    pub(crate) fn new() -> Model {
        let history = BTreeMap::from([(Index::ZERO, Accounts::default())]);
        Model { history, responses: BTreeMap::new() }
    }

    /// The index of the last command that was executed.
    pub(crate) fn last_index(&self) -> Index {
        let (index, _) = self.history.last_key_value().expect("the history has index 0");
        *index
    }

    /// The accounts that a member must have once it has applied the log up to `index`.
    pub(crate) fn accounts_at(&self, index: Index) -> &Accounts {
        let (_, accounts) =
            self.history.range(..=index).next_back().expect("the history has index 0");
        accounts
    }

    /// Executes a proposal that a member has applied at `index`, unless the model has seen it.
    pub(crate) fn apply(&mut self, index: Index, proposal: &Proposal) -> Result<()> {
        let is_new_entry = index > self.last_index();
        let is_retry = self.responses.contains_key(&proposal.id);
        if !is_new_entry || is_retry {
            return Ok(());
        }

        let mut accounts = self.accounts_at(index).clone();
        let result = accounts.execute(proposal.command.clone());
        if let Err(violation) = accounts.check_invariant() {
            return Err(format!("after {:?}, {violation}", proposal.command).into());
        }

        self.responses.insert(proposal.id, Response::from(result));
        self.history.insert(index, accounts);
        Ok(())
    }

    /// The correct responses to a request that was first sent when [`Model::last_index`] was
    /// `sent_at`.
    pub(crate) fn allowed_responses(&self, request: &Request, sent_at: Index) -> Vec<Response> {
        match &request.operation {
            // A command must have been executed before it gets a response.
            Operation::Command(_) => match self.responses.get(&request.id) {
                Some(response) => vec![response.clone()],
                None => Vec::new(),
            },
            // A query may see any state that was the newest at some time during the call.
            Operation::Query(query) => {
                let states = self.history.range(sent_at..);
                states.map(|(_, accounts)| Response::Amount(accounts.query(query))).collect()
            }
            Operation::SetVoter { .. } => vec![Response::Done],
        }
    }
}
