//! The client against failing servers.

mod access;
mod calls;
mod leases;
mod locks;
mod programs;
mod watches;

use std::time::Duration;

use norn_client::{Client, Options};
use norn_testing::Cluster;

/// Longer than anything that these tests wait for, even on a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);

/// Starts three members, and a client that tries the first one first.
fn three() -> (Cluster, Client) {
    let cluster = Cluster::start(3).expect("three members");
    let options = Options::new(cluster.endpoints()).begin_with_first().limit(Some(PATIENCE));
    (cluster, options.client().expect("a client"))
}

async fn in_time<T>(what: &str, work: impl Future<Output = T>) -> T {
    let done = tokio::time::timeout(PATIENCE, work).await;
    done.unwrap_or_else(|_| panic!("not within {PATIENCE:?}: {what}"))
}
