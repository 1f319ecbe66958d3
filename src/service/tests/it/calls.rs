//! Commands and queries.

use std::time::Duration;

use norn_service::{CallError, Client, Refusal, Server, ServerError, Service};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use crate::group::{
    Command, Hosts, Notes, Query, TIMEOUT, error_text, leader_of, wait_for_status, within_timeout,
};

#[tokio::test]
async fn every_member_sees_a_write_at_any_other() {
    let hosts = Hosts::new();
    let servers = hosts.start(3).await;

    for (count, writer) in (1..).zip(&servers) {
        let writer = writer.client().with_timeout(TIMEOUT);
        assert_eq!(writer.write(Command::Increment).await.unwrap(), count);

        for reader in &servers {
            let reader = reader.client().with_timeout(TIMEOUT);
            assert_eq!(reader.query(Query::Count).await.unwrap(), count.to_string());
        }
    }
}

#[tokio::test]
async fn each_command_is_applied_once_while_leaders_come_and_go() {
    let hosts = Hosts::new();
    let mut servers = hosts.start(3).await;
    let (stop, stopped) = tokio::sync::watch::channel(false);

    let mut writers = JoinSet::new();
    for _ in 0..8 {
        let (client, stopped) = (hosts.client(), stopped.clone());

        writers.spawn(async move {
            let mut counts = Vec::new();
            while !*stopped.borrow() {
                counts.push(client.write(Command::Increment).await.unwrap());
            }
            counts
        });
    }

    for _ in 0..4 {
        let leader = leader_of(&servers).await;
        let applied = servers[leader].status().applied;
        wait_for_status(&servers[leader], |status| status.applied > applied + 30).await;

        servers.remove(leader).shutdown().await.unwrap();
        servers.insert(leader, Server::open(hosts.config(leader)).await.unwrap());
    }
    stop.send_replace(true);

    let mut counts = writers.join_all().await.concat();
    counts.sort_unstable();

    assert!(counts.iter().copied().eq(1..=counts.len() as u64), "{counts:?}");
    assert_eq!(hosts.client().query(Query::Count).await.unwrap(), counts.len().to_string());
}

#[tokio::test]
async fn only_the_status_is_served_without_a_majority() {
    let hosts = Hosts::new();
    let mut servers = hosts.start(2).await;
    servers.pop().unwrap().shutdown().await.unwrap();

    let client = servers[0].client().with_timeout(Duration::from_millis(300));
    let error = error_text(client.query(Query::Count).await);
    assert!(error.contains("majority") && !error.contains("take effect"), "{error}");

    assert_eq!(hosts.client().status().await.unwrap().address, hosts.address(0));
}

#[tokio::test]
async fn requests_and_results_beyond_the_limits_are_refused() {
    let hosts = Hosts::new();
    let _servers = hosts.start(1).await;
    let client = hosts.client();
    let store = |key, bytes| Command::Store { key, text: "x".repeat(bytes) };

    let result = client.write(store(0, 4 << 20)).await;
    assert!(matches!(result, Err(CallError::Refused(Refusal::RequestTooLarge))), "{result:?}");

    for key in 0..4 {
        client.write(store(key, 4_000_000)).await.unwrap();
    }
    assert_eq!(client.query(Query::AllTexts).await.unwrap().len(), 16_000_000);

    client.write(store(4, 1_000_000)).await.unwrap();
    let result = client.query(Query::AllTexts).await.map(drop);
    assert!(matches!(result, Err(CallError::Refused(Refusal::ResponseTooLarge))), "{result:?}");
}

#[derive(Default, Serialize, Deserialize)]
struct OtherProgram;

impl Service for OtherProgram {
    type Command = (String, u8);
    type Output = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _command: (String, u8), _now: Duration) {}

    fn query(&self, (): ()) {}
}

#[tokio::test]
async fn command_of_another_program_does_not_reach_the_log() {
    let hosts = Hosts::new();
    let _servers = hosts.start(1).await;

    let stranger = Client::<OtherProgram>::new(hosts.addresses()).with_timeout(TIMEOUT);
    let result = stranger.write(("text".to_owned(), 1)).await;
    assert!(matches!(result, Err(CallError::Refused(Refusal::Undecodable(_)))), "{result:?}");

    assert_eq!(hosts.client().write(Command::Increment).await.unwrap(), 1);
}

#[tokio::test]
async fn panic_stops_a_member_in_a_command_but_not_in_a_query() {
    let hosts = Hosts::new();
    let server: Server<Notes> = hosts.start(1).await.remove(0);

    let result = hosts.client().query(Query::Panic).await;
    assert!(matches!(result, Err(CallError::Refused(Refusal::QueryPanicked))), "{result:?}");
    assert_eq!(hosts.client().write(Command::Increment).await.unwrap(), 1);

    let result = server.client().with_timeout(TIMEOUT).write(Command::Panic).await;
    assert!(matches!(result, Err(CallError::Stopped)), "{result:?}");

    let result = within_timeout(server.run_until(std::future::pending::<()>())).await;
    assert!(matches!(result, Err(ServerError::Panic(_))), "{result:?}");
}
