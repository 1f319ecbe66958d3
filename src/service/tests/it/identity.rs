//! Members and clients know their group, and a member knows its directory.

use std::fs;

use norn_service::{CallError, Client, Config, Server};

use crate::group::{Command, Hosts, Notes, Query, TIMEOUT, error_text, wait_for_status};

/// A group of hosts 1 to 2, and another group of one at the address of host 0.
async fn start_two_groups(hosts: &Hosts) -> [Server<Notes>; 3] {
    let config = |host| Config::new(hosts.dir(host), hosts.address(host));

    let other = Server::create(config(0).group("other")).await.unwrap();
    let first = Server::create(config(1).group("own")).await.unwrap();
    let second = Server::join(config(2).peers([first.address()])).await.unwrap();
    [other, first, second]
}

#[tokio::test]
async fn client_and_new_member_pass_over_another_group_at_one_address() {
    let hosts = Hosts::new();
    let [other, first, _second] = start_two_groups(&hosts).await;
    let addresses = &hosts.addresses()[..3];

    let client = Client::<Notes>::new(addresses).with_timeout(TIMEOUT);
    client.write(Command::Increment).await.unwrap();
    let _third = Server::<Notes>::join(hosts.config(3)).await.unwrap();

    assert_eq!(first.query(Query::Count).await.unwrap(), "1");
    assert_eq!(other.query(Query::Count).await.unwrap(), "0");
    assert_eq!(other.status().members.len(), 1);
}

#[tokio::test]
async fn name_keeps_a_client_and_a_member_from_another_group() {
    let hosts = Hosts::new();
    let [other, _first, _second] = start_two_groups(&hosts).await;

    let client = Client::<Notes>::new([other.address()]).group("own").with_timeout(TIMEOUT);
    let refused = client.write(Command::Increment).await;
    assert!(matches!(refused, Err(CallError::Connection { .. })), "{refused:?}");
    assert!(error_text(refused).contains("another group"));

    other.shutdown().await.unwrap();
    let opened = Server::<Notes>::open(hosts.config(0).group("own")).await;
    assert!(error_text(opened).contains("not created with the name"));
}

#[tokio::test]
async fn one_call_joins_at_first_and_opens_later() {
    let hosts = Hosts::new();
    let first = hosts.start(1).await.remove(0);

    let second = Server::<Notes>::open_or_join(hosts.config(1)).await.unwrap();
    let members = second.status().members;
    second.shutdown().await.unwrap();

    let second = Server::<Notes>::open_or_join(hosts.config(1)).await.unwrap();
    wait_for_status(&second, |status| status.is_voter).await;
    assert_eq!(first.status().members, members);
}

#[tokio::test]
async fn directory_without_its_log_is_never_taken_for_an_empty_one() {
    let hosts = Hosts::new();
    hosts.start(1).await.remove(0).shutdown().await.unwrap();

    fs::remove_dir_all(hosts.dir(0).join("wal")).unwrap();
    _ = fs::remove_file(hosts.dir(0).join("wal-end"));

    let created = Server::<Notes>::create(hosts.config(0)).await;
    assert!(error_text(created).contains("member"));

    let started = Server::<Notes>::open_or_join(hosts.config(0)).await;
    assert!(error_text(started).contains("wal"));
}

#[tokio::test]
async fn member_that_has_stopped_names_no_leader() {
    let hosts = Hosts::new();
    let server = hosts.start(1).await.remove(0);
    let mut leaders = server.leader_changes();

    assert!(server.write(Command::Panic).await.is_err());
    while leaders.next().await.is_some() {}

    assert_eq!(server.status().leader, None);
}

#[tokio::test]
async fn member_listens_beyond_loopback_only_if_its_program_says_so() {
    let hosts = Hosts::new();
    let config = Config::new(hosts.dir(0), "127.0.0.1:0").listen(([0, 0, 0, 0], 0).into());

    let refused = Server::<Notes>::create(config.clone()).await;
    assert!(error_text(refused).contains("insecure_without_tls"));

    Server::<Notes>::create(config.insecure_without_tls()).await.unwrap();
}
