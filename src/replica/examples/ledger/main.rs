//! A replicated ledger, over TCP and in a simulation. docs/developing/replicated-service.md walks
//! through it.

#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "only the library is sans-IO"
)]

mod accounts;
mod service;
mod simulation;
mod tcp;
#[cfg(test)]
mod tests;

use std::net::TcpListener;
use std::process::ExitCode;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const USAGE: &str = "\
usage: ledger serve ADDRESSES ID DIR    run the member that has the ID-th address, from 1
       ledger call ADDRESSES REQUEST... deposit NAME N | transfer FROM TO N | balance NAME | add ID | remove ID
       ledger simulate FIRST..END       run these seeds
ADDRESSES lists every member's host:port, with commas. The first three begin as voters.";

fn run(args: &[&str]) -> Result<()> {
    match *args {
        ["serve", addresses, id, dir] => {
            let addresses: Vec<_> = addresses.split(',').collect();
            let id =
                id.parse().ok().filter(|id| (1..=addresses.len()).contains(id)).ok_or(USAGE)?;
            let listener = TcpListener::bind(addresses[id - 1]);
            let listener = listener.map_err(|error| format!("{}: {error}", addresses[id - 1]))?;
            tcp::serve(listener, &addresses, id as u64, dir.as_ref())
        }
        ["call", addresses, ref words @ ..] if addresses.contains(':') && !words.is_empty() => {
            let response = tcp::call(&addresses.split(',').collect::<Vec<_>>(), &words.join(" "))?;
            if let Some(reason) = response.strip_prefix(service::REFUSED) {
                return Err(reason.into());
            }
            println!("{response}");
            Ok(())
        }
        ["simulate", seeds] => {
            let (first, end) = seeds.split_once("..").ok_or(USAGE)?;
            let seeds = Some(first.parse()?..end.parse()?).filter(|it| !it.is_empty());
            let mut responses = 0;
            for seed in seeds.ok_or("END must be above FIRST")? {
                responses +=
                    simulation::run(seed).map_err(|error| format!("seed {seed}: {error}"))?;
            }
            println!("passed, with {responses} responses");
            Ok(())
        }
        _ => Err(USAGE.into()),
    }
}

fn main() -> ExitCode {
    let args: Vec<_> = std::env::args().skip(1).collect();
    let result = run(&args.iter().map(String::as_str).collect::<Vec<_>>());
    result
        .inspect_err(|error| eprintln!("{error}"))
        .map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}
