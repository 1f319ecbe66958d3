//! The application, which knows nothing about replication. Add a command here.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Accounts {
    balances: BTreeMap<String, u64>,
    /// All money that has come in. No balance exceeds it, so no balance overflows.
    total: u64,
}

impl Accounts {
    /// Responds to a request that changes nothing. `None`: it is not such a request.
    pub fn query(&self, request: &str) -> Option<String> {
        match request.split(' ').collect::<Vec<_>>()[..] {
            ["balance", name] => Some(self.balances.get(name).unwrap_or(&0).to_string()),
            _ => None,
        }
    }

    /// Executes any other request. It must be deterministic, and must not panic.
    pub fn execute(&mut self, request: &str) -> Result<(), &'static str> {
        let parse = |amount: &str| amount.parse::<u64>().or(Err("the amount is not a number"));
        match request.split(' ').collect::<Vec<_>>()[..] {
            ["deposit", name, amount] => {
                let amount = parse(amount)?;
                self.total = self.total.checked_add(amount).ok_or("the amount is too large")?;
                *self.balances.entry(name.to_owned()).or_default() += amount;
            }
            ["transfer", from, to, amount] => {
                let amount = parse(amount)?;
                let source = self.balances.get_mut(from);
                *source.filter(|balance| **balance >= amount).ok_or("insufficient funds")? -=
                    amount;
                *self.balances.entry(to.to_owned()).or_default() += amount;
            }
            _ => return Err("unknown request"),
        }
        Ok(())
    }

    /// For the simulation: what must hold after every request.
    pub fn check(&self) -> Result<(), String> {
        let sum: u64 = self.balances.values().sum();
        if sum == self.total {
            Ok(())
        } else {
            Err(format!("the balances add up to {sum}: {self:?}"))
        }
    }

    /// For the simulation: a random request. `below(n)` draws a number under `n`.
    pub fn draw_request(mut below: impl FnMut(u64) -> u64) -> String {
        let [one, other] = [(); 2].map(|()| ["ann", "bob", "cy"][below(3) as usize]);
        match below(3) {
            0 => format!("deposit {one} {}", below(100)),
            1 => format!("transfer {one} {other} {}", below(200)),
            _ => format!("balance {one}"),
        }
    }
}
