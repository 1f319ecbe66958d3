//! Requests without a timeout fail when their member exits, instead of retrying forever.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::Command;
use std::time::Duration;

use norn_tests::Server;
use norn_tests::command::{nornctl_path, run};
use norn_tests::port::Port;

const TIMEOUT: Duration = Duration::from_secs(30);
const PREFACE_BYTES: usize = 24;
const HEADERS: u8 = 1;

/// Relays one HTTP/2 connection, and kills the server when the client begins its `nth` request.
fn kill_at_request(listener: TcpListener, mut server: Server, nth: usize) {
    let (mut client, _) = listener.accept().unwrap();
    drop(listener);
    let mut member = TcpStream::connect(server.client_address()).unwrap();
    let mut from = member.try_clone().unwrap();
    let mut to = client.try_clone().unwrap();
    std::thread::spawn(move || std::io::copy(&mut from, &mut to));
    let mut read = |len: usize| {
        let mut bytes = vec![0; len];
        client.read_exact(&mut bytes).map(|()| bytes).expect("the client sends its requests")
    };
    member.write_all(&read(PREFACE_BYTES)).unwrap();
    let mut requests = 0;
    loop {
        let head = read(9);
        requests += usize::from(head[3] == HEADERS);
        if requests == nth {
            break;
        }
        let payload = read(u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize);
        member.write_all(&[head, payload].concat()).unwrap();
    }
    server.kill();
    client.shutdown(Shutdown::Both).unwrap();
}

#[test]
fn maintenance_commands_fail_when_their_member_is_killed() {
    // `snapshot save` requests the member's status first.
    for (args, nth) in [(&["snapshot", "save", "backup.db"][..], 2), (&["defrag"], 1)] {
        let server = Server::start();
        let port = Port::reserve().unwrap();
        let listener = TcpListener::bind(port.address()).unwrap();
        let relay = std::thread::spawn(move || kill_at_request(listener, server, nth));
        let dir = tempfile::tempdir().unwrap();
        let mut command = Command::new(nornctl_path());
        // Without --command-timeout, which would bound the whole of `snapshot save`.
        command.current_dir(&dir).arg(format!("--endpoints={}", port.address())).args(args);
        let output = run(&mut command, TIMEOUT);
        assert!(!output.status.success(), "{output:#?}");
        assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 0, "no file is left");
        relay.join().unwrap();
    }
}

#[tokio::test]
async fn the_library_stops_retrying_a_defragmentation_of_a_member_that_is_down() {
    let port = Port::reserve().unwrap();
    let client = norn_client::Client::new(port.url().as_str()).unwrap();
    let client = client.with_timeout(Duration::from_millis(200));
    let result = tokio::time::timeout(TIMEOUT, client.defragment()).await.expect("it gives up");
    assert!(matches!(result, Err(norn_client::Error::NotSent(_))), "{result:?}");
}
