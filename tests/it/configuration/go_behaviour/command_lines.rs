//! Go's `flag`, `os` and text scanning: arguments, variables, and lines that are typed into a
//! command.

use std::ffi::OsStr;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::process::{Child, Command, Stdio};

use norn_tests::Server;
use norn_tests::command::{finish, run};
use norn_tests::req::{all, del_prefix, put};

use super::{Programs, TIMEOUT};

#[test]
fn arguments_and_variables_of_a_member_are_parsed_as_in_go() {
    const WORDS: &[(&[&str], &str)] = &[
        (&["-name", "n1", "-pre-vote=F", "--max-txn-ops=0x1_0", "--"], "serves"),
        (&["--", "x"], "exit status: 1"),
        (&["-"], "exit status: 1"),
        (&["--pre-vote", "false"], "exit status: 1"),
        (&["---name=x"], "exit status: 2"),
        (&["--pre-vote=yes"], "exit status: 2"),
        (&["--max-txn-ops= 1"], "exit status: 2"),
        (&["--max-txn-ops=\u{ff11}"], "exit status: 2"),
        (&["--auto-compaction-retention=9223372036854775808"], "exit status: 1"),
        (&["--version", "ETCD_MAX_TXN_OPS=x"], "exit status: 0"),
        (&["ETCD_MAX_TXN_OPS=x"], "exit status: 1"),
        (&["ETCD_MAX_TXN_OPS="], "serves"),
        (&["--initial-cluster=n1= HTTP://127.0.0.1:PEER,"], "serves"),
    ];
    for programs in Programs::both() {
        programs.check(WORDS, |words| {
            let mut server = Server::prepare(programs.setup());
            for word in *words {
                match word.split_once('=').filter(|_| word.starts_with("ETCD_")) {
                    Some((name, value)) => server.setup.variables.push((name.into(), value.into())),
                    None => {
                        let port = server.peer_port.number.to_string();
                        server.setup.flags.push(word.replace("PEER", &port));
                    }
                }
            }
            match server.try_start() {
                Ok(()) => "serves".to_owned(),
                Err(refused) => refused.status.map_or(refused.reason, |status| status.to_string()),
            }
        });
    }
}

#[test]
fn unknown_variables_need_not_be_utf8() {
    let latin1 = OsStr::from_bytes(b"caf\xe9");
    for programs in Programs::both() {
        let server = Server::start_with(programs.setup());
        run(programs.ctl(&server).env("ETCDCTL_OTHER", latin1).args(["get", "k"]), TIMEOUT).ok();
        let mut version = Command::new(&programs.server);
        run(version.env("ETCD_OTHER", latin1).arg("--version"), TIMEOUT).ok();
    }
}

fn spawn_with_input(command: &mut Command, input: &str) -> Child {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    child.stdin.as_mut().unwrap().write_all(input.as_bytes()).unwrap();
    child
}

/// The store has the keys `a`, `a\u{a0}z` and `b`, each with the value `1`.
#[test]
fn txn_splits_its_lines_as_etcdctl_does() {
    const SCRIPTS: &[((&str, &str), &str)] = &[
        (("", "del a\u{a0}z"), "a=1 b=1"),
        (("", "put b x\u{3000}y"), "a=1 a\u{a0}z=1 b=x\u{3000}y"),
        (("", "put b \u{2003}x\u{b}y\u{85}z"), "a=1 a\u{a0}z=1 b=\u{2003}x\u{b}y\u{85}z"),
        (("", "\u{a0}del\ta\u{c}b\u{3000}"), "b=1"),
        (("val(\"a\")\t=\t\"1\"\n", "del a b"), "b=1"),
        (("val( \"a\")\u{a0}=\u{3000}\"1\"\n", "del a b"), "b=1"),
        (("val(`a`) = `1`\n", "del a b"), "b=1"),
        (("val(\"a\") != `1`\n", "del a b"), "a=1 a\u{a0}z=1 b=1"),
        (("val(\"a\") = \"1\" # unchanged\n", "del a b"), "b=1"),
    ];
    let runtime = norn_tests::program::runtime();
    let _entered = runtime.enter();
    for programs in Programs::both() {
        let server = Server::start_with(programs.setup());
        let client = server.client();
        programs.check(SCRIPTS, |(compares, request)| {
            runtime.block_on(async {
                client.delete(del_prefix("a")).await.unwrap();
                for key in ["a", "a\u{a0}z", "b"] {
                    client.put(put(key, "1")).await.unwrap();
                }
                let script = format!("{compares}\n{request}\n\n\n");
                let txn = spawn_with_input(programs.ctl(&server).arg("txn"), &script);
                let output = finish(txn, TIMEOUT, &script);
                if !output.status.success() {
                    return output.stderr;
                }
                let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
                let kvs = client.range(all()).await.unwrap().kvs;
                let pairs = kvs.iter().map(|kv| format!("{}={}", text(&kv.key), text(&kv.value)));
                pairs.collect::<Vec<_>>().join(" ")
            })
        });
    }
}

#[tokio::test]
async fn an_interactive_watch_keeps_unicode_spaces_in_its_key() {
    const KEYS: &[(&str, &str)] = &[("a\u{a0}z", "a\u{a0}z"), ("a\u{3000}", "a\u{3000}")];
    for programs in Programs::both() {
        let server = Server::start_with(programs.setup());
        for key in ["a", "a\u{a0}z", "a\u{3000}"] {
            server.client().put(put(key, "1")).await.unwrap();
        }
        programs.check(KEYS, |key| {
            let line = format!("watch --rev=1 {key}\n");
            let mut watch = spawn_with_input(programs.ctl(&server).args(["watch", "-i"]), &line);
            let first_key = BufReader::new(watch.stdout.as_mut().unwrap()).lines().nth(1);
            drop(watch.kill());
            watch.wait().unwrap();
            first_key.and_then(Result::ok).unwrap_or_default()
        });
    }
}
