//! A member's directory: those of earlier versions, and a damaged one.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process;
use std::time::Duration;

use norn_service::{Config, Server, Service};
use serde::{Deserialize, Serialize};

use crate::group::{Command, Hosts, Notes, Query, TIMEOUT, error_text};

/// Unpacks a sample on the first host. Its member keeps `address`, and listens on the host's port.
fn unpack(hosts: &Hosts, sample: &str, address: &str) -> Config {
    let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests").join(sample);

    fs::create_dir(hosts.dir(0)).unwrap();
    let mut tar = process::Command::new("tar");
    assert!(tar.arg("-xzf").arg(sample).current_dir(hosts.dir(0)).status().unwrap().success());

    Config::new(hosts.dir(0), address).listen(hosts.address(0).parse().unwrap())
}

/// The sample has a snapshot and later entries: 30 increments, and then the text 7.
#[tokio::test]
async fn directory_of_format_1_opens() {
    let hosts = Hosts::new();
    let config = unpack(&hosts, "format-1.tar.gz", "sample:7001");

    let server = Server::<Notes>::open(config).await.unwrap();
    let client = server.client().with_timeout(TIMEOUT);

    assert_eq!(client.query(Query::Text(7)).await.unwrap(), "seven");
    assert_eq!(client.write(Command::Increment).await.unwrap(), 31);
}

/// The manual's ledger as 0.6.0 has stored it, with a query for the whole state. It is a copy,
/// because the example may change.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Ledger {
    balances: BTreeMap<String, u64>,
    total: u64,
}

#[derive(Serialize, Deserialize)]
enum LedgerCommand {
    Deposit { account: String, amount: u64 },
    Transfer { from: String, to: String, amount: u64 },
}

#[derive(Debug, Serialize, Deserialize)]
enum LedgerError {
    InsufficientFunds { balance: u64 },
}

impl Service for Ledger {
    type Command = LedgerCommand;
    type Output = Result<(), LedgerError>;
    type Query = ();
    type Answer = Ledger;

    fn apply(&mut self, command: LedgerCommand, _now: Duration) -> Result<(), LedgerError> {
        match command {
            LedgerCommand::Deposit { account, amount } => {
                self.total += amount;
                *self.balances.entry(account).or_default() += amount;
            }
            LedgerCommand::Transfer { from, to, amount } => {
                let balance = self.balances.get(&from).copied().unwrap_or(0);
                if balance < amount {
                    return Err(LedgerError::InsufficientFunds { balance });
                }

                self.balances.insert(from, balance - amount);
                *self.balances.entry(to).or_default() += amount;
            }
        }
        Ok(())
    }

    fn query(&self, (): ()) -> Ledger {
        self.clone()
    }
}

fn ledger_with(balances: [(&str, u64); 4]) -> Ledger {
    let total = balances.iter().map(|(_, balance)| balance).sum();
    let balances = balances.map(|(account, balance)| (account.to_owned(), balance));

    Ledger { balances: balances.into(), total }
}

/// The snapshot has two deposits, a transfer, and the sessions of many refused transfers. The log
/// after it has the deposit of `dee`, a transfer, and a refused one. The member was killed.
#[tokio::test]
async fn ledger_of_0_6_0_opens_and_goes_on() {
    // Nothing dials this address, because the member is alone.
    const ADDRESS: &str = "127.0.0.1:40369";

    let hosts = Hosts::new();
    let config = unpack(&hosts, "ledger-0.6.0.tar.gz", ADDRESS);

    let server = Server::<Ledger>::open(config.clone()).await.unwrap();
    let client = server.client().with_timeout(TIMEOUT);

    let stored = ledger_with([("ann", 90), ("bob", 30), ("cy", 30), ("dee", 7)]);
    assert_eq!(client.query(()).await.unwrap(), stored);

    let members = client.members().await.unwrap();
    assert!(members.len() == 1 && members[0].address == ADDRESS, "{members:?}");

    let deposit = LedgerCommand::Deposit { account: "dee".to_owned(), amount: 1 };
    client.write(deposit).await.unwrap().unwrap();
    server.shutdown().await.unwrap();

    let server = Server::<Ledger>::open(config).await.unwrap();
    let client = server.client().with_timeout(TIMEOUT);

    let continued = ledger_with([("ann", 90), ("bob", 30), ("cy", 30), ("dee", 8)]);
    assert_eq!(client.query(()).await.unwrap(), continued);
}

#[tokio::test]
async fn member_with_a_damaged_or_missing_file_does_not_start() {
    let hosts = Hosts::new();
    let server = hosts.start(1).await.remove(0);
    let client = hosts.client();

    let has_snapshot =
        |file: fs::DirEntry| file.path().extension().is_some_and(|end| end == "snap");
    while !fs::read_dir(hosts.dir(0).join("snap")).unwrap().flatten().any(has_snapshot) {
        client.write(Command::Increment).await.unwrap();
    }
    for _ in 0..3 {
        client.write(Command::Increment).await.unwrap();
    }
    server.shutdown().await.unwrap();

    let overwrite = "printf damage | dd bs=1 conv=notrunc status=none";
    let damages = [
        "rm member".to_owned(),
        "rm -r wal".to_owned(),
        "rm snap/*".to_owned(),
        format!("{overwrite} of=member seek=3"),
        format!("for file in snap/*.snap; do {overwrite} of=$file seek=20; done"),
        format!("{overwrite} of=$(ls wal/*.wal) seek=600"),
    ];

    for damage in damages {
        let script = format!("rm -rf \"$2\" && cp -a \"$1\" \"$2\" && cd \"$2\" && {damage}");
        let mut shell = process::Command::new("sh");
        shell.args(["-c", &script, "sh"]).arg(hosts.dir(0)).arg(hosts.dir(1));
        assert!(shell.status().unwrap().success(), "{damage}");

        let opened = Server::<Notes>::open(Config::new(hosts.dir(1), hosts.address(0))).await;
        assert!(opened.is_err(), "{damage}");

        let error = error_text(opened);
        assert!(error.starts_with(hosts.dir(1).to_str().unwrap()), "{damage}: {error}");
        assert!(!error.contains("no member here"), "{damage}: {error}");
    }
}
