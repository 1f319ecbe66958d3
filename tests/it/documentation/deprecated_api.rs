//! Deprecated wrappers that do more than forward to a renamed item.

#![allow(deprecated)]

use std::rc::Rc;
use std::time::Duration;

use norn_ctl::connect::{Client, Config, Repeat};
use norn_ctl::session::Session;
use norn_tests::{Server, pb};

async fn connect(server: &Server) -> Client {
    let timeout = Duration::from_secs(30);
    let config = Config {
        endpoints: vec![server.client_url()],
        dial_timeout: timeout,
        command_timeout: timeout,
        command_timeout_set: false,
        keepalive_time: timeout,
        keepalive_timeout: timeout,
        send_bytes_max: 1 << 20,
        receive_bytes_max: 1 << 20,
        tls: Default::default(),
        insecure_transport: true,
        user: None,
        token: String::new(),
    };
    Client::new(&config).await.unwrap_or_else(|exit| panic!("{}", exit.message))
}

#[tokio::test]
async fn the_old_ctl_client_calls_streams_and_holds_a_session() {
    let server = Server::start();
    let client = Rc::new(connect(&server).await);
    let session = Session::new(Rc::clone(&client), 60).await.unwrap();
    let lease = session.lease;
    assert_eq!(norn_ctl::lease::renew(&client, lease).await.unwrap().ttl, 60);

    let put = pb::PutRequest { key: "k".into(), lease, ..Default::default() };
    let put = client.call_until("/etcdserverpb.KV/Put", &put, Repeat::No, None);
    let put: pb::PutResponse = put.await.unwrap();
    assert_eq!(put.header.unwrap().revision, 2);

    let snapshot =
        client.server_stream("/etcdserverpb.Maintenance/Snapshot", pb::SnapshotRequest {});
    let mut snapshot = snapshot.await.unwrap();
    let chunk: pb::SnapshotResponse = snapshot.message().await.unwrap().unwrap();
    assert!(!chunk.blob.is_empty());

    session.close().await;
    assert_eq!(norn_ctl::lease::renew(&client, lease).await.unwrap().ttl, 0);
}
