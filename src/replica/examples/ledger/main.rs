//! A replicated ledger, over TCP and in a simulation. docs/developing/replicated-service.md walks
//! through it.
//!
//! Read the modules in this order: `accounts`, `protocol`, `ledger`, `service`, and then `tcp` or
//! `simulation` with its `model`.

#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "only the library is sans-IO"
)]

mod accounts;
mod ledger;
mod model;
mod protocol;
mod service;
mod simulation;
mod tcp;
#[cfg(test)]
mod tests;

use std::net::TcpListener;
use std::num::NonZeroU8;
use std::path::Path;
use std::process::ExitCode;

use norn_replica::NodeId;

use crate::accounts::{Command, Query};
use crate::protocol::{Operation, Response};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const USAGE: &str = "\
usage: ledger serve ADDRESSES ID DIR    run the member that has the ID-th address, from 1
       ledger call ADDRESSES REQUEST... deposit NAME N | transfer FROM TO N | balance NAME | add ID | remove ID
       ledger simulate FIRST..END       run these seeds
ADDRESSES lists every member's host:port, with commas. The first three begin as voters.";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();

    let result = match arguments[..] {
        ["serve", addresses, id, dir] => serve(addresses, id, Path::new(dir)),
        ["call", addresses, ref words @ ..] if addresses.contains(':') => call(addresses, words),
        ["simulate", seeds] => simulate(seeds),
        _ => Err(USAGE.into()),
    };

    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn serve(addresses: &str, id: &str, dir: &Path) -> Result<()> {
    let addresses: Vec<&str> = addresses.split(',').collect();
    let id = parse_member(id)?.get();
    let Some(address) = addresses.get(usize::from(id) - 1) else {
        return Err(format!("there is no address for member {id}").into());
    };

    let listener = TcpListener::bind(address).map_err(|error| format!("{address}: {error}"))?;
    tcp::serve(listener, &addresses, NodeId(u64::from(id)), dir)
}

fn call(addresses: &str, words: &[&str]) -> Result<()> {
    let addresses: Vec<&str> = addresses.split(',').collect();
    let operation = parse_operation(words)?;

    match tcp::call(&addresses, operation)? {
        Response::Done => println!("ok"),
        Response::Amount(amount) => println!("{amount}"),
        Response::Refused(error) => return Err(error.into()),
    }
    Ok(())
}

fn simulate(seeds: &str) -> Result<()> {
    let (first, end) = seeds.split_once("..").ok_or(USAGE)?;
    let first: u64 = first.parse()?;
    let end: u64 = end.parse()?;
    if end <= first {
        return Err("END must be above FIRST".into());
    }

    let mut responses = 0;
    for seed in first..end {
        responses += simulation::run(seed).map_err(|error| format!("seed {seed}: {error}"))?;
    }

    println!("passed, with {responses} responses");
    Ok(())
}

fn parse_operation(words: &[&str]) -> Result<Operation> {
    let operation = match *words {
        ["deposit", account, amount] => {
            let amount = parse_amount(amount)?;
            Operation::Command(Command::Deposit { account: account.into(), amount })
        }
        ["transfer", from, to, amount] => {
            let amount = parse_amount(amount)?;
            Operation::Command(Command::Transfer { from: from.into(), to: to.into(), amount })
        }
        ["balance", account] => Operation::Query(Query::Balance { account: account.into() }),
        ["add", id] => Operation::SetVoter { member: parse_member(id)?, is_voter: true },
        ["remove", id] => Operation::SetVoter { member: parse_member(id)?, is_voter: false },
        _ => return Err(USAGE.into()),
    };
    Ok(operation)
}

fn parse_amount(text: &str) -> Result<u64> {
    text.parse().map_err(|_| format!("{text} is not an amount").into())
}

fn parse_member(text: &str) -> Result<NonZeroU8> {
    text.parse().map_err(|_| format!("{text} is not a member ID from 1 to 255").into())
}
