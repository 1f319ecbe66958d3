//! A slow query, large outputs and unfinished requests hold up nobody else.

use std::sync::{Barrier, atomic};
use std::time::Duration;

use futures_util::future::join_all;
use norn_service::{Client, Config, Server, Service};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::connections::frame;
use crate::group::{Command, Hosts, TIMEOUT, within_timeout};

/// The test and the slow query meet here twice: when it has begun, and when it may end.
static MEETING: Barrier = Barrier::new(2);
static SLOW_QUERIES: atomic::AtomicU64 = atomic::AtomicU64::new(0);

#[derive(Default, Serialize, Deserialize)]
struct Blocking;

impl Service for Blocking {
    /// The length of the output.
    type Command = usize;
    type Output = String;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, len: usize, _now: Duration) -> String {
        "x".repeat(len)
    }

    fn query(&self, (): ()) {
        SLOW_QUERIES.fetch_add(1, atomic::Ordering::Relaxed);

        MEETING.wait();
        MEETING.wait();
    }
}

async fn meet() {
    within_timeout(tokio::task::spawn_blocking(|| MEETING.wait())).await.unwrap();
}

#[tokio::test]
async fn others_write_while_the_leader_is_in_a_query() {
    let hosts = Hosts::new();
    let leader = Server::<Blocking>::create(hosts.config(0)).await.unwrap();
    let follower = Server::<Blocking>::join(hosts.config(1)).await.unwrap();

    let client = Client::<Blocking>::new([leader.address()]).with_timeout(TIMEOUT);
    let query = tokio::spawn(async move { client.query(()).await });
    meet().await;

    // The leader is a part of every majority of two.
    for _ in 0..20 {
        follower.client().with_timeout(TIMEOUT).write(0).await.unwrap();
    }

    meet().await;
    query.await.unwrap().unwrap();
    assert_eq!(SLOW_QUERIES.load(atomic::Ordering::Relaxed), 1);
}

/// Together, the outputs exceed the 128 MiB that the group remembers.
#[tokio::test]
async fn first_attempt_is_not_refused_as_forgotten() {
    let hosts = Hosts::new();
    let config = Config::new(hosts.dir(0), hosts.address(0));
    let server = Server::<Blocking>::create(config).await.unwrap();
    let client = server.client().with_timeout(TIMEOUT);

    let writer = async || {
        for _ in 0..2 {
            client.write(4 << 20).await.unwrap();
        }
    };
    join_all((0..40).map(|_| writer())).await;
}

#[tokio::test]
async fn unfinished_requests_are_charged_and_leave_room_for_small_ones() {
    let hosts = Hosts::new();
    let _servers = hosts.start(1).await;
    let client = hosts.client();

    let start = [frame(&[0]), (4_u32 << 20).to_be_bytes().to_vec()].concat();
    let send = async |body: &[u8]| {
        let mut socket = TcpStream::connect(hosts.address(0)).await.unwrap();
        socket.write_all(&[&start, body].concat()).await.unwrap();
        socket
    };

    // The member closes an unfinished request after some time, so a slow machine needs more.
    let mut unfinished = Vec::new();
    within_timeout(async {
        loop {
            unfinished.extend(join_all((0..25).map(|_| send(&[]))).await);

            if receives(send(&vec![0; 4 << 20]).await, "128 MiB for requests").await {
                break;
            }
        }
    })
    .await;

    client.write(Command::Increment).await.unwrap();
}

/// Whether a text arrives before the connection ends.
async fn receives(mut socket: TcpStream, text: &str) -> bool {
    let mut received = Vec::new();

    while socket.read_buf(&mut received).await.is_ok_and(|len| len > 0) {
        if String::from_utf8_lossy(&received).contains(text) {
            return true;
        }
    }
    false
}
