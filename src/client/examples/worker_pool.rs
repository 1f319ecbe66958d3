//! A worker pool. The elected leader assigns jobs, and reassigns those of a dead worker.
//!
//! ```sh
//! cargo run -p norn-client --example worker_pool ann    # a worker in each terminal, by its name
//! nornctl put pool/jobs/1 "count the stars"
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use norn_client::{Client, Compare, Error, EventKind, Leadership, Session, prefix};

const WORKERS: &str = "pool/workers/";
const JOBS: &str = "pool/jobs/";
/// `pool/given/WORKER/JOB`
const ASSIGNED: &str = "pool/given/";
/// How long a dead worker's jobs wait for reassignment.
const SESSION_TTL: Duration = Duration::from_secs(10);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let endpoints = std::env::var("ENDPOINTS").unwrap_or("127.0.0.1:2379".to_owned());
    let name = std::env::args().nth(1).unwrap_or_else(|| format!("w{}", std::process::id()));
    let client = Client::new(endpoints)?;
    loop {
        let session = client.session(SESSION_TTL).await?;
        let here = client.put(format!("{WORKERS}{name}"), "").lease(session.lease());
        here.await?;
        let ended = tokio::select! {
            ended = lead(&session, &name) => ended,
            ended = work(&client, &name) => ended,
            () = session.lost() => Err(Error::SessionLost),
        };
        match ended {
            Err(Error::SessionLost) => println!("lost the session, beginning anew"),
            ended => return ended,
        }
    }
}

/// Assigns jobs once this worker is elected.
async fn lead(session: &Session, name: &str) -> Result<(), Error> {
    let leadership = session.campaign("pool/leader", name).await?;
    println!("{name} leads");
    let client = session.client();
    loop {
        let pool = client.range(prefix("pool/")).await?;
        let keys: Vec<String> = pool.kvs.iter().map(|kv| kv.key_text()).collect();
        let below = |prefix| keys.iter().filter_map(move |key: &String| key.strip_prefix(prefix));
        let mut load: BTreeMap<&str, usize> = below(WORKERS).map(|worker| (worker, 0)).collect();
        let mut waiting: Vec<&str> = below(JOBS).collect();
        for (worker, job) in below(ASSIGNED).filter_map(|assigned| assigned.split_once('/')) {
            match load.get_mut(worker) {
                Some(jobs) => {
                    *jobs += 1;
                    waiting.retain(|other| *other != job);
                }
                None => unassign(client, &leadership, &format!("{ASSIGNED}{worker}/{job}")).await?,
            }
        }
        for job in waiting {
            // This worker is one of them, so there is always one.
            let Some((worker, jobs)) = load.iter_mut().min_by_key(|(_, jobs)| **jobs) else {
                break;
            };
            *jobs += 1;
            let give = client.put(format!("{ASSIGNED}{worker}/{job}"), "");
            // Fencing: a deposed leader that has not noticed yet must not change anything.
            let still = Compare::create_revision(leadership.key()).is(leadership.fencing_token());
            let job = Compare::exists(format!("{JOBS}{job}"));
            client.txn().when(still).when(job).then(give).idempotent().await?;
        }
        let mut watch = client.watch(prefix("pool/")).start_revision(pool.revision + 1).await?;
        tokio::select! {
            next = watch.next() => match next {
                Some(Err(error)) if !matches!(error, Error::Compacted { .. }) => return Err(error),
                _ => {}
            },
            () = leadership.lost() => return Err(Error::SessionLost),
        }
    }
}

async fn unassign(client: &Client, leadership: &Leadership, assigned: &str) -> Result<(), Error> {
    let still = Compare::create_revision(leadership.key()).is(leadership.fencing_token());
    client.txn().when(still).then(client.delete(assigned)).idempotent().await.map(drop)
}

/// Runs the jobs that are assigned to this worker.
async fn work(client: &Client, name: &str) -> Result<(), Error> {
    let own = format!("{ASSIGNED}{name}/");
    loop {
        let assigned = client.range(prefix(&own)).await?;
        for kv in assigned.kvs {
            do_job(client, name, &kv.key_text()).await?;
        }
        let mut watch = client.watch(prefix(&own)).start_revision(assigned.revision + 1).await?;
        while let Some(next) = watch.next().await {
            let changes = match next {
                Ok(changes) => changes,
                Err(Error::Compacted { .. }) => break,
                Err(error) => return Err(error),
            };
            for event in changes.events.iter().filter(|event| event.kind == EventKind::Put) {
                do_job(client, name, &event.kv.key_text()).await?;
            }
        }
    }
}

async fn do_job(client: &Client, name: &str, assigned: &str) -> Result<(), Error> {
    let job = format!("{JOBS}{}", assigned.rsplit('/').next().unwrap_or_default());
    if let Some(text) = client.get(&job).await? {
        println!("{name}: {}", text.value_text());
    }
    client
        .txn()
        .then(client.delete(&job))
        .then(client.delete(assigned))
        .idempotent()
        .await
        .map(drop)
}
