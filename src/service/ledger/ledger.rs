//! The service: accounts with deposits and transfers. It knows nothing of replication.

use std::collections::BTreeMap;
use std::time::Duration;

use norn_service::Service;
use serde::{Deserialize, Serialize};

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Ledger {
    balances: BTreeMap<String, u64>,
    /// The sum of all deposits, which limits every balance.
    total: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    Deposit { account: String, amount: u64 },
    Transfer { from: String, to: String, amount: u64 },
}

#[derive(Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum LedgerError {
    #[error("insufficient funds: the balance is {balance}")]
    InsufficientFunds { balance: u64 },
    #[error("the ledger cannot hold that much")]
    Overflow,
}

impl Service for Ledger {
    type Command = Command;
    type Output = Result<(), LedgerError>;
    /// The name of an account, and its balance.
    type Query = String;
    type Answer = u64;

    fn apply(&mut self, command: Command, _now: Duration) -> Result<(), LedgerError> {
        match command {
            Command::Deposit { account, amount } => {
                self.total = self.total.checked_add(amount).ok_or(LedgerError::Overflow)?;
                *self.balances.entry(account).or_default() += amount;
            }
            Command::Transfer { from, to, amount } => {
                let balance = self.query(from.clone());
                if balance < amount {
                    return Err(LedgerError::InsufficientFunds { balance });
                }

                self.balances.insert(from, balance - amount);
                *self.balances.entry(to).or_default() += amount;
            }
        }
        Ok(())
    }

    fn query(&self, account: String) -> u64 {
        self.balances.get(&account).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use norn_service_sim::{Random, Simulation};

    use super::*;

    fn account(random: &mut Random) -> String {
        format!("account {}", random.below(4))
    }

    fn command(random: &mut Random, _ledger: &Ledger) -> Command {
        let amount = random.below(100);

        if random.chance(40) {
            Command::Deposit { account: account(random), amount }
        } else {
            Command::Transfer { from: account(random), to: account(random), amount }
        }
    }

    #[test]
    fn ledger_survives_faults() {
        Simulation::new(command)
            .queries(|random, _ledger| account(random))
            .invariant("The balances add up to the deposits.", |ledger| {
                ledger.balances.values().sum::<u64>() == ledger.total
            })
            .run();
    }
}
