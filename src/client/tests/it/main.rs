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
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts three members, and a client that tries the first one first.
fn three_member_cluster() -> (Cluster, Client) {
    let cluster = Cluster::start(3).expect("three members");
    let options =
        Options::new(cluster.endpoints()).start_with_first_endpoint().timeout(Some(TEST_TIMEOUT));
    (cluster, options.client().expect("a client"))
}

async fn with_timeout<T>(what: &str, work: impl Future<Output = T>) -> T {
    let done = tokio::time::timeout(TEST_TIMEOUT, work).await;
    done.unwrap_or_else(|_| panic!("not within {TEST_TIMEOUT:?}: {what}"))
}
