//! A replicated ledger: its server, and its client. docs/developing/replicated-service.md runs it.

mod ledger;

use std::error::Error;
use std::process::ExitCode;

use norn_service::{Client, Config, Server};
use tokio::signal::unix::{SignalKind, signal};

use crate::ledger::{Command, Ledger};

const USAGE: &str = "\
usage: ledger MEMBERS create|join|open|start DIRECTORY ADDRESS
       ledger MEMBERS deposit ACCOUNT AMOUNT
       ledger MEMBERS transfer FROM TO AMOUNT
       ledger MEMBERS balance ACCOUNT
       ledger MEMBERS members
       ledger MEMBERS remove ADDRESS
MEMBERS is a list of addresses, such as 127.0.0.1:7001,127.0.0.1:7002";

#[tokio::main]
async fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();

    if let Err(error) = run(&arguments).await {
        eprintln!("{error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

async fn run(arguments: &[&str]) -> Result<(), Box<dyn Error>> {
    let (members, words) = arguments.split_first().ok_or(USAGE)?;
    let client = Client::<Ledger>::new(members.split(','));

    match *words {
        [mode @ ("create" | "join" | "open" | "start"), dir, address] => {
            serve(mode, Config::new(dir, address).peers(members.split(','))).await?;
        }
        ["deposit", account, amount] => {
            let amount = parse_amount(amount)?;
            client.write(Command::Deposit { account: account.into(), amount }).await??;
            println!("ok");
        }
        ["transfer", from, to, amount] => {
            let amount = parse_amount(amount)?;
            client.write(Command::Transfer { from: from.into(), to: to.into(), amount }).await??;
            println!("ok");
        }
        ["balance", account] => println!("{}", client.query(account.into()).await?),
        ["members"] => {
            for member in client.members().await? {
                let role = if member.is_voter { "voter" } else { "learner" };
                println!("{} {role}", member.address);
            }
        }
        ["remove", address] => {
            client.remove_member(address).await?;
            println!("ok");
        }
        _ => return Err(USAGE.into()),
    }
    Ok(())
}

async fn serve(mode: &str, config: Config) -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();

    let server = match mode {
        "create" => Server::<Ledger>::create(config).await?,
        "join" => Server::join(config).await?,
        "open" => Server::open(config).await?,
        _ => Server::open_or_join(config).await?,
    };

    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let stop = async {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    };

    println!("serving at {}", server.address());
    Ok(server.run_until(stop).await?)
}

fn parse_amount(text: &str) -> Result<u64, Box<dyn Error>> {
    text.parse().map_err(|_| format!("{text:?} is not an amount, such as 100").into())
}
