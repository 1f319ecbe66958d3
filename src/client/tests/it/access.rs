//! Password authentication, and token renewal.

use std::time::Duration;

use norn_client::{Access, Keys, Options};
use norn_testing::Cluster;
use tokio::net::TcpListener;

use crate::{TEST_TIMEOUT, three_member_cluster, with_timeout};

#[tokio::test]
async fn invalidated_token_is_renewed() {
    let (mut cluster, client) = three_member_cluster();
    client.add_user("root", "pw").await.expect("a user");
    client.add_role("root").await.expect("a role");
    client.grant_role("root", "root").await.expect("a role for the user");
    let root = Options::new(cluster.endpoints()).user("root", "pw").timeout(Some(TEST_TIMEOUT));
    let root = root.start_with_first_endpoint().client().expect("a client");
    // Authentication is not enabled yet.
    root.put("a", "1").await.expect("all may write");
    root.enable_auth().await.expect("there is a root");
    client.put("a", "2").await.expect_err("it has no name");
    root.put("a", "2").await.expect("it has one");
    let mut watch = root.watch("a").await.expect("root may read");
    for round in 0..3 {
        // Every change to users invalidates all tokens.
        let name = format!("u{round}");
        root.add_user(&name, "pw").await.expect("root may do that");
        root.add_role(&name).await.expect("root may do that");
        root.grant_permission(&name, Access::Read, Keys::all()).await.expect("root may do that");
        root.put("a", "3").await.expect("a new token");
        // A restarted member has lost its tokens.
        cluster.kill(round);
        cluster.restart(round).expect("it starts again");
        // A write on the old connection would have an unknown outcome.
        root.get("a").await.expect("a new token");
        root.put("a", "4").await.expect("a new token");
        for value in ["3", "4"] {
            let response = with_timeout("an event", watch.next()).await.expect("no end");
            assert_eq!(response.expect("no error").events[0].kv.value_text(), value);
        }
    }
    let wrong = Options::new(cluster.endpoints()).user("root", "wrong").client().expect("a client");
    let error = wrong.get("a").await.expect_err("the password is wrong");
    assert!(error.to_string().contains("authentication failed"), "{error}");
}

/// Acknowledges pings, and responds to no request.
async fn serve_without_responding(listener: TcpListener) {
    while let Ok((stream, _)) = listener.accept().await {
        tokio::spawn(async move {
            let Ok(mut connection) = h2::server::handshake(stream).await else { return };

            // A request that is dropped would be reset.
            let mut requests = Vec::new();
            while let Some(Ok(request)) = connection.accept().await {
                requests.push(request);
            }
        });
    }
}

#[tokio::test]
async fn member_whose_login_times_out_is_abandoned() {
    let cluster = Cluster::start(1).expect("a member");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let overloaded = format!("http://{}", listener.local_addr().expect("an address"));
    tokio::spawn(serve_without_responding(listener));

    let endpoints = vec![overloaded, cluster.endpoints()[0].clone()];
    let options = Options::new(endpoints).start_with_first_endpoint().user("root", "pw");
    let options = options.timeout(Some(Duration::from_secs(1)));

    let client = options.clone().client().expect("a client");
    with_timeout("a read", async { while client.get("a").await.is_err() {} }).await;

    let client = options.client().expect("a client");
    with_timeout("a login", async { while client.authenticate().await.is_err() {} }).await;
}
