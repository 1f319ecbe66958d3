//! Starts, stops and changes of the members, with an operator's mistakes.

use std::fs;

use norn_service::{CallError, Config, Refusal, Server, ServerError};

use crate::group::{
    Command, Hosts, Notes, Query, TIMEOUT, error_text, leader_of, wait_for_status, within_timeout,
};

#[tokio::test]
async fn wiped_member_can_only_join_under_a_new_id() {
    let hosts = Hosts::new();
    let mut servers = hosts.start(3).await;
    let client = hosts.client();

    client.write(Command::Increment).await.unwrap();
    let before = client.members().await.unwrap();

    servers.remove(0).shutdown().await.unwrap();
    fs::remove_dir_all(hosts.dir(0)).unwrap();

    let opened = Server::<Notes>::open(hosts.config(0)).await;
    assert!(matches!(opened, Err(ServerError::NoMember(_))));
    assert!(!hosts.dir(0).exists());

    let created = Server::<Notes>::create(hosts.config(0)).await;
    assert!(matches!(created, Err(ServerError::GroupExists(_))));

    let joined = Server::<Notes>::join(hosts.config(0)).await.unwrap();
    assert_eq!(joined.client().with_timeout(TIMEOUT).query(Query::Count).await.unwrap(), "1");

    let after = client.members().await.unwrap();
    let new: Vec<_> = after.iter().filter(|member| !before.contains(member)).collect();
    assert!(after.len() == 3 && new.len() == 1, "{after:?}");
    assert!(new[0].address == hosts.address(0) && new[0].is_voter, "{after:?}");
}

#[tokio::test]
async fn second_group_at_a_members_address_stops_when_the_first_reaches_it() {
    let hosts = Hosts::new();
    let mut servers = hosts.start(3).await;

    servers.remove(0).shutdown().await.unwrap();
    fs::remove_dir_all(hosts.dir(0)).unwrap();

    let without_peers = Config::new(hosts.dir(0), hosts.address(0));
    let second = Server::<Notes>::create(without_peers).await.unwrap();

    let result = within_timeout(second.run_until(std::future::pending::<()>())).await;
    assert!(matches!(result, Err(ServerError::GroupExists(_))), "{result:?}");

    let restarted = Server::<Notes>::open(hosts.config(0)).await;
    assert!(matches!(restarted, Err(ServerError::Conflict(_))));
}

#[tokio::test]
async fn directory_is_used_by_one_member_at_one_address() {
    let hosts = Hosts::new();
    let server = hosts.start(1).await.remove(0);
    let elsewhere = || Config::new(hosts.dir(0), hosts.address(1)).peers(hosts.addresses());

    assert!(matches!(Server::<Notes>::open(elsewhere()).await, Err(ServerError::Locked(_))));
    server.shutdown().await.unwrap();

    let opened = Server::<Notes>::open(elsewhere()).await;
    assert!(matches!(opened, Err(ServerError::OtherAddress { .. })));

    let created = error_text(Server::<Notes>::create(hosts.config(0)).await);
    let joined = error_text(Server::<Notes>::join(hosts.config(0)).await);
    assert!(created.contains("Open that member") && joined == created, "{created}\n{joined}");
}

#[tokio::test]
async fn addresses_that_cannot_work_are_refused() {
    let hosts = Hosts::new();

    for address in ["7001", "localhost", "http://localhost:7001", "host:70000", "0.0.0.0:7001"] {
        let error = error_text(Server::<Notes>::create(Config::new(hosts.dir(0), address)).await);

        assert!(error.contains(address), "{error}");
        assert!(!hosts.dir(0).exists());
    }
}

#[tokio::test]
async fn removal_that_would_lose_the_quorum_is_refused() {
    let hosts = Hosts::new();
    let mut servers = hosts.start(3).await;
    let client = hosts.client();
    servers.pop().unwrap().shutdown().await.unwrap();

    let result = client.remove_member(&hosts.address(1)).await;
    let Err(CallError::Refused(Refusal::WouldLoseQuorum { remaining: 2, .. })) = result else {
        panic!("{result:?}");
    };

    assert_eq!(client.write(Command::Increment).await.unwrap(), 1);
    assert_eq!(client.members().await.unwrap().len(), 3);
}

#[tokio::test]
async fn removed_leader_stops_and_stays_out() {
    let hosts = Hosts::new();
    let mut servers = hosts.start(3).await;
    let client = hosts.client();

    let host = leader_of(&servers).await;
    let leader = servers.remove(host);

    // A busy machine can delay the others' responses, so that the leader takes them for down.
    while let Err(error) = client.remove_member(leader.address()).await {
        assert!(matches!(error, CallError::Refused(Refusal::WouldLoseQuorum { .. })), "{error}");
    }

    let run = async |server: Server<Notes>| {
        error_text(within_timeout(server.run_until(std::future::pending::<()>())).await)
    };
    assert!(run(leader).await.contains("was removed"));
    assert!(run(Server::open(hosts.config(host)).await.unwrap()).await.contains("was removed"));

    assert_eq!(client.write(Command::Increment).await.unwrap(), 1);
    assert_eq!(client.members().await.unwrap().len(), 2);
}

/// With this heartbeat, an election after a timeout would take at least 20 seconds.
#[tokio::test]
async fn leader_hands_over_before_it_stops() {
    let hosts = Hosts::new();
    let config = |host| hosts.config(host).heartbeat(std::time::Duration::from_secs(2));

    let leader = Server::<Notes>::create(config(0)).await.unwrap();
    let follower = Server::<Notes>::join(config(1)).await.unwrap();

    // The follower may have applied its promotion before the leader has.
    leader.client().with_timeout(TIMEOUT).members().await.unwrap();

    let mut changes = follower.leader_changes();
    assert_eq!(changes.next().await, Some(Some(hosts.address(0))));

    // Without the first member, the second has no majority, so it was elected before that stopped.
    leader.shutdown().await.unwrap();
    within_timeout(async { while changes.next().await != Some(Some(hosts.address(1))) {} }).await;

    follower.shutdown().await.unwrap();
    within_timeout(async { while changes.next().await.is_some() {} }).await;
}

#[tokio::test]
async fn client_learns_of_members_that_it_was_not_given() {
    let hosts = Hosts::new();
    let mut servers = hosts.start(3).await;

    let client = norn_service::Client::<Notes>::new([hosts.address(0)]).with_timeout(TIMEOUT);
    client.write(Command::Increment).await.unwrap();

    servers.remove(0).shutdown().await.unwrap();
    assert_eq!(client.write(Command::Increment).await.unwrap(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn state_larger_than_a_frame_reaches_a_new_member_under_writes() {
    let hosts = Hosts::new();
    let _servers = hosts.start(1).await;
    let client = hosts.client();
    let text = |key: u64| key.to_string().repeat(1 << 19);

    // The log is compacted once it has 64 MiB.
    for key in (10..34).cycle().take(80) {
        client.write(Command::Store { key, text: text(key) }).await.unwrap();
    }

    let write = async {
        loop {
            client.write(Command::Increment).await.unwrap();
        }
    };
    let joined = tokio::select! {
        joined = within_timeout(Server::<Notes>::join(hosts.config(1))) => joined.unwrap(),
        () = write => unreachable!(),
    };
    wait_for_status(&joined, |status| status.is_voter).await;

    let reader = joined.client().with_timeout(TIMEOUT);
    for key in [10, 33] {
        assert!(reader.query(Query::Text(key)).await.unwrap() == text(key));
    }
}
