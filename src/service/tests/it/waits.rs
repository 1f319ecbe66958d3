//! Clients that wait for a change, and work that only the leader does.

use std::convert::Infallible;

use norn_service::Client;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::group::{Command, Hosts, Notes, Query, TIMEOUT, leader_of, within_timeout};

/// They are more than the other requests that one connection may have.
#[tokio::test]
async fn waits_keep_no_write_out_and_survive_the_loss_of_their_member() {
    const WAITS: usize = 1_500;

    let hosts = Hosts::new();
    let mut servers = hosts.start(3).await;
    let client = Client::<Notes>::new([hosts.address(0)]).with_timeout(TIMEOUT);

    let (sender, mut answers) = mpsc::unbounded_channel();
    let mut waits = JoinSet::new();

    for _ in 0..WAITS {
        let (client, sender) = (client.clone(), sender.clone());
        let accept = move |count: String| sender.send(count.clone()).ok().filter(|()| count == "2");

        waits.spawn(async move { client.wait(Query::Count, accept).await.unwrap() });
    }

    for count in ["0", "1"] {
        for _ in 0..WAITS {
            assert_eq!(within_timeout(answers.recv()).await.unwrap(), count);
        }

        if count == "1" {
            drop(servers.remove(0));
        }
        client.write(Command::Increment).await.unwrap();
    }
    within_timeout(waits.join_all()).await;
}

#[tokio::test]
async fn work_moves_with_the_leadership_and_its_token_grows() {
    let hosts = Hosts::new();
    let mut servers = hosts.start(3).await;
    let (sender, mut begun) = mpsc::unbounded_channel();

    for server in &servers {
        let sender = sender.clone();

        tokio::spawn(server.while_leading(move |token| {
            let (running, stopped) = mpsc::channel::<()>(1);
            sender.send((token, stopped)).unwrap();

            async move {
                let _running = running;
                std::future::pending::<Result<(), Infallible>>().await
            }
        }));
    }

    let (first_token, mut stopped) = within_timeout(begun.recv()).await.unwrap();
    servers.remove(leader_of(&servers).await).shutdown().await.unwrap();

    assert!(within_timeout(stopped.recv()).await.is_none());
    assert!(within_timeout(begun.recv()).await.unwrap().0 > first_token);
}
