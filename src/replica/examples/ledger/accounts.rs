//! The application, which knows nothing about replication. Add a command here.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

/// A change to the accounts.
///
/// Commands are stored in the log, and a restart applies them again. A new version of the program
/// must therefore decode the commands of older versions, and give them the same effect.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    Deposit { account: String, amount: u64 },
    Transfer { from: String, to: String, amount: u64 },
}

/// A request that changes nothing, and so needs no entry in the log.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Query {
    Balance { account: String },
}

/// Why a command was refused. A refused command has changed nothing.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum LedgerError {
    InsufficientFunds {
        balance: u64,
    },
    /// The sum of all balances would overflow.
    AmountTooLarge,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Accounts {
    /// A `HashMap` would be iterated in a different order on each member. A command that depended
    /// on that order would make the members diverge.
    balances: BTreeMap<String, u64>,
    /// The sum of all deposits. No balance exceeds it, so no balance can overflow.
    total: u64,
}

impl Accounts {
    pub(crate) fn query(&self, query: &Query) -> u64 {
        match query {
            Query::Balance { account } => self.balance(account),
        }
    }

    /// Executes a command. Every member does this on its own, which leads to three rules:
    ///
    /// - The result may depend only on the state and the command. If a command needs the time or a
    ///   random number, put that value into the command before you propose it.
    /// - Validate here, and not before you propose: other commands may be committed in between.
    /// - Never panic. The command is in the log, so every member would panic at every start.
    pub(crate) fn execute(&mut self, command: Command) -> Result<(), LedgerError> {
        match command {
            Command::Deposit { account, amount } => self.deposit(account, amount),
            Command::Transfer { from, to, amount } => self.transfer(from, to, amount),
        }
    }

    fn deposit(&mut self, account: String, amount: u64) -> Result<(), LedgerError> {
        let Some(total) = self.total.checked_add(amount) else {
            return Err(LedgerError::AmountTooLarge);
        };

        self.total = total;
        self.credit(account, amount);
        Ok(())
    }

    fn transfer(&mut self, from: String, to: String, amount: u64) -> Result<(), LedgerError> {
        let balance = self.balance(&from);
        if balance < amount {
            return Err(LedgerError::InsufficientFunds { balance });
        }

        self.balances.insert(from, balance - amount);
        self.credit(to, amount);
        Ok(())
    }

    fn credit(&mut self, account: String, amount: u64) {
        let balance = self.balance(&account);
        self.balances.insert(account, balance + amount);
    }

    fn balance(&self, account: &str) -> u64 {
        self.balances.get(account).copied().unwrap_or(0)
    }

    /// Checks that no money was created or lost. The simulation calls this after every command.
    pub(crate) fn check_invariant(&self) -> Result<(), String> {
        let sum: u64 = self.balances.values().sum();
        if sum != self.total {
            return Err(format!("the balances add up to {sum}: {self:?}"));
        }
        Ok(())
    }
}

impl fmt::Display for LedgerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LedgerError::InsufficientFunds { balance } => {
                write!(f, "insufficient funds: the balance is {balance}")
            }
            LedgerError::AmountTooLarge => f.write_str("the amount is too large"),
        }
    }
}

impl std::error::Error for LedgerError {}
