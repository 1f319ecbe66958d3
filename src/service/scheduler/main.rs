//! A job scheduler: its server, its workers and its client. docs/developing/service-lifecycle.md
//! explains it.

#[cfg(test)]
mod simulation;
mod v1;
mod v2;

use std::error::Error;
use std::process::ExitCode;
use std::time::Duration;

use norn_service::{Client, Config, Server};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::signal::unix::{SignalKind, signal};

use crate::v1::{Answer, Query};
use crate::v2::{Command, Scheduler};

type Failure = Box<dyn Error + Send + Sync>;

const WEBHOOK_TIMEOUT: Duration = Duration::from_secs(10);

const USAGE: &str = "\
usage: scheduler MEMBERS create|start DIRECTORY ADDRESS WEBHOOK
       scheduler MEMBERS work NAME PROGRAM
       scheduler MEMBERS submit TASK
       scheduler MEMBERS cancel JOB
MEMBERS is a list of addresses, such as 127.0.0.1:7001,127.0.0.1:7002
WEBHOOK is the address of an HTTP server, to which each result is posted
PROGRAM is run with each task as its argument, and its output is the result";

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

async fn run(arguments: &[&str]) -> Result<(), Failure> {
    let (members, words) = arguments.split_first().ok_or(USAGE)?;
    let client = Client::<Scheduler>::new(members.split(','));

    let command = match *words {
        [mode @ ("create" | "start"), dir, address, webhook] => {
            let config = Config::new(dir, address).peers(members.split(','));
            return serve(mode, config, webhook.to_owned()).await;
        }
        ["work", worker, program] => return work(&client, worker, program).await,
        ["submit", task] => Command::Submit { task: task.to_owned() },
        ["cancel", job] => Command::Cancel { job: job.parse().map_err(|_| USAGE)? },
        _ => return Err(USAGE.into()),
    };

    println!("job {}", client.write(command).await?.ok_or("that job is not in the queue")?);
    Ok(())
}

async fn serve(mode: &str, config: Config, webhook: String) -> Result<(), Failure> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();

    let server = match mode {
        "create" => Server::<Scheduler>::create(config).await?,
        _ => Server::open_or_join(config).await?,
    };

    let client = server.client().clone();
    tokio::spawn(
        server.while_leading(move |token| deliver(client.clone(), webhook.clone(), token)),
    );

    let mut terminate = signal(SignalKind::terminate())?;
    println!("serving at {}", server.address());
    Ok(server.run_until(terminate.recv()).await?)
}

async fn work(client: &Client<Scheduler>, name: &str, program: &str) -> Result<(), Failure> {
    let worker = || name.to_owned();

    loop {
        client.write(Command::Offer { worker: worker() }).await?;

        let is_decided = |answer| (answer != Answer::NotYet).then_some(answer);
        let answer = client.wait(Query::JobOf { worker: worker() }, is_decided).await?;

        if let Answer::Job(job) = answer {
            let output = tokio::process::Command::new(program).arg(job.task).output().await?;
            let result = String::from_utf8_lossy(&output.stdout).into_owned();

            client.write(Command::Finish { worker: worker(), job: job.id, result }).await?;
        }
    }
}

/// Posts each result at least once. It stays in the outbox until the webhook has taken it.
async fn deliver(client: Client<Scheduler>, webhook: String, token: u64) -> Result<(), Failure> {
    loop {
        let next_result = |answer| match answer {
            Answer::Result(job, result) => Some((job, result)),
            _ => None,
        };
        let (job, result) = client.wait(Query::NextResult, next_result).await?;

        tokio::time::timeout(WEBHOOK_TIMEOUT, post(&webhook, token, job, &result)).await??;
        client.write(Command::Delivered { job }).await?;
    }
}

async fn post(webhook: &str, token: u64, job: u64, result: &str) -> Result<(), Failure> {
    let length = result.len();
    let head = format!("POST /jobs/{job} HTTP/1.0\r\nToken: {token}\r\nContent-Length: {length}");

    let mut socket = BufReader::new(TcpStream::connect(webhook).await?);
    socket.write_all(format!("{head}\r\n\r\n{result}").as_bytes()).await?;

    let mut status = String::new();
    socket.read_line(&mut status).await?;

    match status.split(' ').nth(1) {
        Some(code) if code.starts_with('2') => Ok(()),
        _ => Err(format!("{webhook} has responded with {status:?}").into()),
    }
}
