//! Bytes that are not of the protocol.

use std::time::Duration;

use norn_service::Client;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::group::{Command, Hosts, Notes, TIMEOUT, error_text, within_timeout};

pub(crate) fn frame(body: &[u8]) -> Vec<u8> {
    let len = body.len() as u32 + 4;

    [&len.to_be_bytes(), body, &crc32c::crc32c(body).to_le_bytes()].concat()
}

#[tokio::test]
async fn bad_bytes_close_only_their_connection() {
    let hosts = Hosts::new();
    let _servers = hosts.start(1).await;
    let client = hosts.client();

    let hello = frame(&[0]);
    let mut flipped = frame(&[0, 3]);
    flipped[5] ^= 1;

    let inputs = [
        b"GET / HTTP/1.1\r\n\r\n".to_vec(),
        vec![0; 64],
        frame(&[0xff; 20]),
        [&hello[..], &u32::MAX.to_be_bytes()].concat(),
        [hello.clone(), frame(&[0, 99])].concat(),
        [hello, flipped].concat(),
        Vec::new(),
    ];

    for (count, input) in (1..).zip(inputs) {
        let mut socket = TcpStream::connect(hosts.address(0)).await.unwrap();
        socket.write_all(&input).await.unwrap();

        // A connection with unread bytes ends with a reset.
        let _ = within_timeout(socket.read_to_end(&mut Vec::new())).await;
        assert_eq!(client.write(Command::Increment).await.unwrap(), count);
    }
}

#[tokio::test]
async fn client_names_the_address_that_speaks_another_protocol() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();

    tokio::spawn(async move {
        let mut sockets = Vec::new();
        while let Ok((mut socket, _)) = listener.accept().await {
            socket.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
            sockets.push(socket);
        }
    });

    let error = error_text(Client::<Notes>::new([&address]).with_timeout(TIMEOUT).members().await);
    assert!(error.starts_with(&address) && error.contains("Check the port"), "{error}");
}

#[tokio::test]
async fn client_without_a_usable_address_fails_at_once() {
    let error_of = async |list: &str| {
        let client = Client::<Notes>::new(list.split(',')).with_timeout(Duration::MAX);
        error_text(within_timeout(client.members()).await)
    };

    assert_eq!(error_of(" , ").await, "no member's address was given");
    assert!(error_of("localhost").await.contains("HOST:PORT"));
}
