//! The Rust blocks of the manual, each with the variables that it assumes. They are only compiled.
//! The examples and the tests of each crate run the same calls.

#![allow(dead_code, unused_variables)]

use std::time::Duration;

use norn_client::{Client, Compare, EtcdError, Lock};
use norn_knobs::{Knob, sometimes};
use norn_server::embed::Server;

type Result = std::result::Result<(), Box<dyn std::error::Error + Send + Sync>>;

mod first_client {
    use norn_client::{Client, Error};

    #[tokio::main]
    async fn main() -> Result<(), Error> {
        let client = Client::new("n1:2379,n2:2379,n3:2379")?;
        client.put("greeting", "hello").await?;
        if let Some(found) = client.get("greeting").await? {
            println!("{}", found.value_text());
        }
        Ok(())
    }
}

async fn idempotent_transaction(client: Client, id: String) -> Result {
    let add = client.txn().when(Compare::missing(&id)).then(client.put(&id, "mail to ann"));
    add.idempotent().await?;
    Ok(())
}

async fn unknown_outcome(client: Client) {
    match client.put("balance", "100").await {
        Ok(response) => println!("written at revision {}", response.revision),
        Err(error) if error.may_have_happened() => println!("outcome unknown, read before retrying: {error}"),
        Err(error) => println!("not written: {error}"),
    }
}

async fn specific_error(client: Client, revision: i64) -> Result {
    let found = match client.get("balance").at_revision(revision).await {
        Err(error) if error.etcd_error() == Some(EtcdError::Compacted) => client.get("balance").await?,
        result => result?,
    };
    Ok(())
}

async fn fencing(client: Client, lock: Lock) -> Result {
    let is_held = Compare::create_revision(lock.key()).is(lock.fencing_token());
    let response = client.txn().when(is_held).then(client.put("report", "done")).await?;
    if !response.succeeded {
        println!("the lock is lost");
    }
    Ok(())
}

async fn test_cluster() -> Result {
    let mut cluster = norn_testing::Cluster::start(3)?;
    let endpoints = cluster.endpoints(); // for any etcd client
    let leader = cluster.wait_for("a leader", async |cluster| cluster.leader().await).await;
    cluster.isolate(leader);
    // Check your application's behaviour here.
    cluster.heal();
    Ok(())
}

fn embedding() -> Result {
    let mut server = Server::start_with_flags(["--name=n1".to_owned()])?;
    let addresses = server.wait_until_ready(Duration::from_secs(30))?;
    // Any client can connect to these addresses.
    server.shut_down()?;
    Ok(())
}

const BATCH_RECORDS: Knob<usize> = Knob::new(256, 1..=16);

fn rare_condition(trailer: u32, expected: u32) {
    sometimes!("a snapshot's checksum differs at its receiver", trailer != expected);
}

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(u64);

impl norn_service::Service for Counter {
    type Command = u64;
    type Output = ();
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, amount: u64, _now: std::time::Duration) {
        self.0 = self.0.saturating_add(amount);
    }

    fn query(&self, _query: ()) -> u64 {
        self.0
    }
}

async fn service_with_tls<Ledger: norn_service::Service>() -> Result {
    use norn_service::{Client, Config, Server};

    let tls = norn_service::Tls::from_pem_files("ca.pem", "n1.pem", "n1.key")?;
    let server = Server::<Ledger>::open(Config::new("data", "n1:7001").tls(tls.clone())).await?;
    let client = Client::<Ledger>::with_tls(["n1:7001", "n2:7001", "n3:7001"], tls);
    Ok(())
}
