//! A replicated ledger: its server, and its client. docs/developing/replicated-service.md runs it.

mod ledger;

use std::error::Error;
use std::process::ExitCode;

use norn_service::{Client, Config, Saved, Server, ServerError};
use tokio::signal::unix::{SignalKind, signal};

use crate::ledger::{Command, Ledger};

const USAGE: &str = "\
usage: ledger MEMBERS create|join|open|start DIRECTORY ADDRESS
       ledger MEMBERS recover DIRECTORY ADDRESS SOURCE
       ledger MEMBERS deposit ACCOUNT AMOUNT
       ledger MEMBERS transfer FROM TO AMOUNT
       ledger MEMBERS balance ACCOUNT
       ledger MEMBERS members
       ledger MEMBERS remove ADDRESS
       ledger MEMBERS snapshot
       ledger MEMBERS backup FILE
       ledger show SOURCE
MEMBERS is a list of addresses, such as 127.0.0.1:7001,127.0.0.1:7002
SOURCE is a backup, or the directory of a member that has stopped";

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
    if let ["show", source] = *arguments {
        println!("{:#?}", Saved::<Ledger>::read(source).await?);
        return Ok(());
    }

    let (members, words) = arguments.split_first().ok_or(USAGE)?;
    let client = Client::<Ledger>::new(members.split(','));
    let config = |dir, address| Config::new(dir, address).peers(members.split(','));

    match *words {
        ["create", dir, address] => serve(Server::create(config(dir, address))).await?,
        ["join", dir, address] => serve(Server::join(config(dir, address))).await?,
        ["open", dir, address] => serve(Server::open(config(dir, address))).await?,
        ["start", dir, address] => serve(Server::open_or_join(config(dir, address))).await?,
        ["recover", dir, address, source] => {
            serve(Server::recover(config(dir, address), source)).await?;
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
        ["snapshot"] => {
            client.snapshot().await?;
            println!("ok");
        }
        ["backup", file] => {
            client.backup(file).await?;
            println!("ok");
        }
        _ => return Err(USAGE.into()),
    }
    Ok(())
}

async fn serve(
    start: impl Future<Output = Result<Server<Ledger>, ServerError>>,
) -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let server = start.await?;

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
