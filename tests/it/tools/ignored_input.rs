//! The tools refuse input that they would ignore, before they change anything.

use std::time::Duration;

use norn_tests::Server;
use norn_tests::command::{nornbackup_path, run};
use norn_tests::page::Page;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Commands, and a part of the error of each.
const REFUSED: &[(&str, &str)] = &[
    ("nornctl put k two words", "\"words\""),
    ("nornctl get a b c", "\"c\""),
    ("nornctl get a --rev=-1", "--rev"),
    ("nornctl endpoint hashkv --rev=-1", "--rev"),
    ("nornctl user add u:", "empty password"),
    ("env -u ETCDCTL_ENDPOINTS ETCDCTL_ENDPOINT=n2:1 nornctl get k", "set ETCDCTL_ENDPOINTS"),
    ("nornctl put k v --lease 1 --lease 0", "--lease is given with two values"),
    ("nornctl put k v -w table", "table not supported"),
    ("nornctl member add x --learner --peer-urls http://127.0.0.1:1 -w fields", "fields not"),
    ("nornctl auth enabel", "\"enabel\""),
    ("nornctl -- put k v", "\"put\""),
    ("nornctl defrag n2:2379", "\"n2:2379\""),
    ("nornctl endpoint health n2:2379", "\"n2:2379\""),
    ("nornctl downgrade cancel 3.6", "\"3.6\""),
    ("nornctl role grant-permission r read a b c", "\"c\""),
    ("nornctl watch a b echo", "\"echo\""),
    ("nornctl watch -i a", "\"a\""),
    ("nornctl watch -i --prefix", "--prefix"),
    ("nornctl lock l --ttl=-1 true", "--ttl"),
    ("nornctl make-mirror --dest-password p $ETCDCTL_ENDPOINTS", "--dest-user"),
    ("nornctl user add u --no-password --new-user-password p", "mutually exclusive"),
    ("echo | nornctl user passwd u --interactive=false", "empty password"),
    ("echo 'p ' | nornctl user add u --interactive=false", "white space"),
    (r"printf '\nput k two words\n\n\n' | nornctl txn", "\"words\""),
    (r"printf '\nput k v\n\n\nput l v\n' | nornctl txn", "\"put l v\""),
    (r#"printf 'ver("k") = "0" && ver("l") = "1"\n\nput k v\n\n\n' | nornctl txn"#, "&&"),
    ("nornutl snapshot retsore s.db", "\"retsore\""),
    ("nornutl snapshot restore s.db --data-dir new --data-dir other", "--data-dir is given"),
    ("nornutl defrag --data-dir my dir", "\"dir\""),
    ("nornutl recover s.db UTC --yes --use s.db --data-dir new", "\"UTC\" does not exist"),
    ("nornutl recover s.db --yes --data-dir ''", "--data-dir is empty"),
    ("nornutl recover s.db --yes --data-dir new --encryption-key-file k", "--encryption-key-file"),
    (
        "nornutl recover s.db --yes --data-dir new --name a --initial-cluster a=http://127.0.0.1:1 \
         --initial-advertise-peer-urls http://127.0.0.1:2",
        "--initial-advertise-peer-urls",
    ),
    (
        "nornutl recover s.db --yes --data-dir new --rehearsal --initial-cluster a=http://[::1]:1",
        "remove --initial-cluster",
    ),
    ("nornbackup restore backup --to 3 --to 4 --output new", "--to is given"),
];

fn shell_for(server: &Server) -> Page {
    let mut shell = Page::open("operating/backup.md");
    shell.install("nornbackup", nornbackup_path());
    shell.sh(&format!("export ETCDCTL_ENDPOINTS={}", server.client_url()));
    shell
}

#[test]
fn input_that_would_be_ignored_is_named_and_changes_nothing() {
    let server = Server::start();
    let mut shell = shell_for(&server);
    shell.sh("nornctl snapshot save s.db");
    let state = "nornctl get '' --prefix; nornctl member list; nornctl user list; ls";
    let before = shell.sh(state);

    for (command, error) in REFUSED {
        let output = run(&mut shell.command(command), TIMEOUT);
        assert!(!output.status.success() && output.stderr.contains(error), "{command}: {output:?}");
    }

    // A restore that fails leaves its marker, and nothing else.
    shell.sh("rm new/member.tmp.norn-restore && rmdir new");
    assert_eq!(shell.sh(state), before);
}

#[test]
fn piped_password_is_the_whole_line() {
    let server = Server::start();
    let mut shell = shell_for(&server);

    shell.sh("echo 'a long phrase' | nornctl user add root --interactive=false");
    shell.sh("nornctl auth enable");

    assert!(!run(&mut shell.command("nornctl --user root:a get k"), TIMEOUT).status.success());
    shell.sh("nornctl --user 'root:a long phrase' get k");
}

#[test]
fn streamed_range_of_many_chunks_is_sorted() {
    let server = Server::start();
    let mut shell = shell_for(&server);
    shell.sh(r"{ echo; seq 99 -1 60 | sed 's/.*/put & 1/'; echo; echo; } | nornctl txn");
    shell.sh("nornctl put 60 2");

    let keys = shell.sh("nornctl get '' --prefix --stream --sort-by=VERSION --keys-only");

    assert_eq!(keys.split_whitespace().last(), Some("60"));
}
