//! Shows `norn_testing` in use: tests of an application against real servers with injected faults.
//! The application's bug only shows when a member is partitioned.

use std::time::{Duration, Instant};

use norn_testing::Cluster;
use norn_tests::client::Client;
use norn_tests::pb::compare::{CompareResult, TargetUnion};
use norn_tests::pb::{LeaseGrantRequest, PutRequest};
use norn_tests::req::{compare, get, op_put, put, txn};

/// TTL of the lease on the job, in seconds. After that, the job of a worker that has exited is
/// free.
const JOB_TTL: i64 = 2;

/// One of several workers. Only one of them at a time may do the job.
struct Worker {
    name: &'static str,
    client: Client,
}

impl Worker {
    /// A worker that calls only this member.
    fn connected_to(member: usize, cluster: &Cluster, name: &'static str) -> Worker {
        let client = Client::with_timeout(&cluster.endpoints()[member], Duration::from_secs(2));
        Worker { name, client }
    }

    /// Takes the job if it is free.
    async fn take_job(&self) -> bool {
        let wanted = LeaseGrantRequest { ttl: JOB_TTL, id: 0 };
        let Ok(lease) = self.client.lease_grant_with(wanted).await else { return false };
        let is_free = compare("job", CompareResult::Equal, TargetUnion::CreateRevision(0));
        let take = PutRequest { lease: lease.id, ..put("job", self.name) };
        let response = self.client.txn(txn(vec![is_free], vec![op_put(take)], vec![])).await;
        response.is_ok_and(|response| response.succeeded)
    }

    /// Checks whether this worker has the job. The bug: a serializable read may return stale state.
    async fn has_job_stale(&self) -> bool {
        let read = norn_tests::pb::RangeRequest { serializable: true, ..get("job") };
        self.owns_job_in(read).await
    }

    async fn has_job(&self) -> bool {
        self.owns_job_in(get("job")).await
    }

    async fn owns_job_in(&self, read: norn_tests::pb::RangeRequest) -> bool {
        let response = self.client.range(read).await;
        response.is_ok_and(|response| response.kvs.iter().any(|kv| kv.value == self.name))
    }
}

#[tokio::test]
async fn partition_exposes_stale_read_bug() {
    let mut cluster = Cluster::start(3).expect("a cluster");
    let leader = cluster.wait_for("a leader", async |cluster| cluster.leader().await).await;
    let far = (leader + 1) % 3;
    let near = (leader + 2) % 3;
    let anna = Worker::connected_to(far, &cluster, "anna");
    let bert = Worker::connected_to(near, &cluster, "bert");
    assert!(anna.take_job().await && !bert.take_job().await);
    assert!(anna.has_job_stale().await && anna.has_job().await);

    cluster.isolate(far);
    cluster.wait_for("bert gets the job", async |_| bert.take_job().await.then_some(())).await;
    assert!(anna.has_job_stale().await, "both work, and this is the bug");
    assert!(!anna.has_job().await);

    cluster.heal();
    let has_noticed = async |_: &mut Cluster| (!anna.has_job_stale().await).then_some(());
    cluster.wait_for("anna learns of it", has_noticed).await;
}

#[tokio::test]
async fn test_cluster_can_kill_pause_and_move_leader() {
    let mut cluster = Cluster::start(3).expect("a cluster");
    let first = cluster.wait_for("a leader", async |cluster| cluster.leader().await).await;
    let second = (first + 1) % 3;
    cluster.move_leader(second).await.expect("a leadership transfer");
    assert_eq!(cluster.leader().await, Some(second));

    let clients: Vec<Client> = cluster.endpoints().iter().map(|url| Client::new(url)).collect();
    clients[second].put(put("a", "1")).await.expect("a put");
    cluster.kill(second);
    let third = async |cluster: &mut Cluster| cluster.leader().await;
    let third = cluster.wait_for("another leader", third).await;
    assert_ne!(third, second);
    clients[third].put(put("b", "2")).await.expect("a put without the killed member");
    cluster.restart(second).expect("the same data and ports");
    for key in ["a", "b"] {
        assert_eq!(clients[second].range(get(key)).await.expect("a read").count, 1, "{key}");
    }

    // A paused leader has been deposed by the time it resumes.
    cluster.pause(third);
    let next = async |cluster: &mut Cluster| cluster.leader().await;
    let next = cluster.wait_for("a leader that moves", next).await;
    assert_ne!(next, third);
    cluster.resume(third);
    // Requests that it receives before it notices are lost and time out. etcd does the same.
    let is_put = async |_: &mut Cluster| clients[third].put(put("c", "3")).await.ok();
    cluster.wait_for("a put after the pause", is_put).await;
}

#[tokio::test]
async fn paused_cluster_is_dropped_quickly() {
    let mut cluster = Cluster::start(1).expect("a server");
    cluster.pause(0);
    let began = Instant::now();
    drop(cluster);
    assert!(began.elapsed() < Duration::from_secs(10), "{:?}", began.elapsed());
}
