//! Backups, and the recovery of a group that has lost its majority.

use std::fs;

use norn_service::{Client, Config, Saved, Server};

use crate::group::{Command, Hosts, Notes, Query, TIMEOUT, error_text};

#[tokio::test]
async fn backup_has_every_completed_write_and_begins_a_group_elsewhere() {
    let hosts = Hosts::new();
    let servers = hosts.start(3).await;
    let (client, file) = (hosts.client(), hosts.dir(3).with_extension("backup"));

    // The second backup replaces the first, and has several pieces.
    client.backup(&file).await.unwrap();
    client.write(Command::Store { key: 1, text: "x".repeat(3 << 20) }).await.unwrap();
    client.write(Command::Increment).await.unwrap();
    client.backup(&file).await.unwrap();
    client.write(Command::Increment).await.unwrap();

    let error = error_text(Server::<Notes>::recover(hosts.config(3), &file).await);
    assert!(error.contains("has a majority"), "{error}");

    let elsewhere = Hosts::new();
    let _first = Server::<Notes>::recover(elsewhere.config(0), &file).await.unwrap();
    let second = Server::<Notes>::join(elsewhere.config(1)).await.unwrap();

    assert_eq!(second.client().with_timeout(TIMEOUT).write(Command::Increment).await.unwrap(), 2);
    assert_eq!(elsewhere.client().query(Query::Text(1)).await.unwrap().len(), 3 << 20);
    assert!(second.status().term > servers[0].status().term);
}

#[tokio::test]
async fn group_is_recovered_from_a_survivor_while_an_old_member_runs() {
    let hosts = Hosts::new();
    let mut servers = hosts.start(3).await;
    let survivor = servers.remove(0);

    let backup = hosts.dir(3).with_extension("backup");
    hosts.client().backup(&backup).await.unwrap();

    survivor.client().with_timeout(TIMEOUT).write(Command::Increment).await.unwrap();
    servers[1].client().with_timeout(TIMEOUT).query(Query::Count).await.unwrap();
    let error = error_text(Saved::<Notes>::read(hosts.dir(0)).await);
    assert!(error.contains("another server is using"), "{error}");

    survivor.shutdown().await.unwrap();
    servers.remove(0).shutdown().await.unwrap();

    let config = Config::new(hosts.dir(3), hosts.address(0)).peers(hosts.addresses());
    let error = error_text(Server::<Notes>::recover(config.clone(), backup).await);
    assert!(error.contains("has later entries"), "{error}");

    servers.remove(0).shutdown().await.unwrap();
    let _first = Server::<Notes>::recover(config, hosts.dir(0)).await.unwrap();
    let _old = Server::<Notes>::open(hosts.config(2)).await.unwrap();

    // The old member is greeted first.
    let addresses = [2, 0, 1, 3].map(|host| hosts.address(host));
    let client = Client::<Notes>::new(addresses).with_timeout(TIMEOUT);

    assert_eq!(client.write(Command::Increment).await.unwrap(), 2);
    assert_eq!(Saved::<Notes>::read(hosts.dir(0)).await.unwrap().state.count, 1);
}

#[tokio::test]
async fn wrong_file_is_neither_replaced_nor_recovered() {
    let hosts = Hosts::new();
    let _servers = hosts.start(1).await;
    let file = hosts.dir(3).with_extension("backup");

    hosts.client().backup(&file).await.unwrap();
    let backup = fs::read(&file).unwrap();

    let others = [(&backup[..backup.len() - 1], "damaged or incomplete"), (b"notes", "no backup")];
    for (content, words) in others {
        fs::write(&file, content).unwrap();

        let error = error_text(Server::<Notes>::recover(hosts.config(1), &file).await);
        assert!(error.contains(words) && !hosts.dir(1).exists(), "{error}");
    }

    assert!(error_text(hosts.client().backup(&file).await).contains("is no backup"));
    assert_eq!(fs::read(&file).unwrap(), b"notes");
}
