//! Reads at a learner whose connections have migrated to I/O threads.

use std::time::Duration;

use norn_tests::command::server_is_etcd;
use norn_tests::pb::RangeRequest;
use norn_tests::poll::until_async;
use norn_tests::req::{get, op_put, prefix, put, txn};
use norn_tests::{Client, Server, ServerSetup};
use tonic::Code;

use crate::assert_refused;
use crate::connections::threads::has_connection_thread;

const TIMEOUT: Duration = Duration::from_secs(60);
const KEYS: usize = 900;

#[tokio::test]
async fn busy_learner_without_a_leader_refuses_linearizable_reads() {
    if server_is_etcd() {
        return; // etcd has no connection threads.
    }
    let mut leader = Server::start();
    for batch in 0..KEYS / 100 {
        let puts = (0..100).map(|at| op_put(put(&format!("k{batch}/{at}"), "v"))).collect();
        leader.client().txn(txn(vec![], puts, vec![])).await.unwrap();
    }
    let setup = ServerSetup { name: "n2".into(), existing: true, ..ServerSetup::single_member() };
    let mut learner = Server::prepare(setup.flag("--connection-threads=2"));
    let peers = (leader.peer_port.url(), learner.peer_port.url());
    leader.client().member_add(&peers.1, true).await.unwrap();
    learner.setup.initial_cluster = Some(format!("n1={},n2={}", peers.0, peers.1));
    learner.launch();
    learner.wait_ready();
    leader.kill();

    // Sorting by value costs the server much more than the client.
    let sort_order = 2;
    let sort_target = 4;
    let costly =
        RangeRequest { serializable: true, limit: 1, sort_order, sort_target, ..prefix("k") };
    let clients: Vec<Client> = (0..4).map(|_| learner.client()).collect();
    for client in clients.iter().cycle().take(16) {
        let client = client.clone();
        let costly = costly.clone();
        tokio::spawn(async move { while client.range(costly.clone()).await.is_ok() {} });
    }
    let has_thread = async || has_connection_thread(&learner).then_some(());
    until_async("a thread for connections", TIMEOUT, has_thread).await;
    for client in clients.iter().cycle().take(20) {
        let text = "etcdserver: rpc not supported for learner";
        assert_refused(client.range(get("k")).await, Code::FailedPrecondition, text);
    }
}
