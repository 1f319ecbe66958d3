//! A client for a server's HTTP/1 interfaces: the JSON gateway, its WebSockets, and plain pages.

use bytes::Bytes;
use futures_util::{SinkExt as _, StreamExt as _};
use http::{Request, Response, header, request};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};

use super::outcome::{Outcome, expect_count};
use crate::error::BenchError;

/// Any 16 bytes in base64 are a valid key.
const WEBSOCKET_KEY: &str = "bm9ybmJlbmNoLXNvY2tldA==";

pub(crate) struct HttpConnection {
    sender: http1::SendRequest<Full<Bytes>>,
    address: String,
}

impl HttpConnection {
    pub(crate) async fn open(address: &str) -> Outcome<HttpConnection> {
        let socket = norn_load::wire::open_socket(address, None).await?;
        let (sender, connection) = http1::handshake(TokioIo::new(socket)).await?;
        tokio::task::spawn_local(connection.with_upgrades());

        Ok(HttpConnection { sender, address: address.to_owned() })
    }

    /// Returns the body of a page, in the encoding that the server has chosen.
    pub(crate) async fn get(&mut self, path: &str, encoding: &str) -> Outcome<Bytes> {
        let head = Request::get(path).header(header::ACCEPT_ENCODING, encoding);
        let response = self.send(head, String::new()).await?;

        Ok(response.into_body().collect().await?.to_bytes())
    }

    /// Makes a call of the JSON gateway, and returns the text of its response.
    pub(crate) async fn post(&mut self, path: &str, request: &Value) -> Outcome<Bytes> {
        let response = self.send(Request::post(path), request.to_string()).await?;
        Ok(response.into_body().collect().await?.to_bytes())
    }

    async fn send(&mut self, head: request::Builder, body: String) -> Outcome<Response<Incoming>> {
        let request = head.header(header::HOST, &self.address).body(body.into());
        let request = request.expect("the path and the headers are valid");

        self.sender.ready().await?;
        let response = self.sender.send_request(request).await?;
        if response.status().is_client_error() || response.status().is_server_error() {
            return Err(BenchError::HttpStatus(response.status()));
        }
        Ok(response)
    }
}

/// How the responses of a JSON stream arrive.
#[derive(Clone, Copy)]
pub(crate) enum Transport {
    Chunks,
    WebSocket,
}

/// One watch of the JSON gateway, on its own connection.
pub(crate) enum JsonWatch {
    Chunks { body: Incoming, unread: Vec<u8>, _connection: HttpConnection },
    WebSocket(Box<WebSocketStream<TokioIo<Upgraded>>>),
}

impl JsonWatch {
    /// Returns once the server has confirmed the watch.
    pub(crate) async fn open(
        address: &str,
        transport: Transport,
        request: &Value,
    ) -> Outcome<Self> {
        const PATH: &str = "/v3/watch";
        let mut connection = HttpConnection::open(address).await?;

        let mut watch = match transport {
            Transport::Chunks => {
                let response = connection.send(Request::post(PATH), request.to_string()).await?;
                let body = response.into_body();
                JsonWatch::Chunks { body, unread: Vec::new(), _connection: connection }
            }
            Transport::WebSocket => {
                let head = Request::get(PATH)
                    .header(header::CONNECTION, "Upgrade")
                    .header(header::UPGRADE, "websocket")
                    .header(header::SEC_WEBSOCKET_VERSION, "13")
                    .header(header::SEC_WEBSOCKET_KEY, WEBSOCKET_KEY);
                let response = connection.send(head, String::new()).await?;
                let socket = TokioIo::new(hyper::upgrade::on(response).await?);

                let config = WebSocketConfig::default().max_frame_size(None).max_message_size(None);
                let mut socket =
                    WebSocketStream::from_raw_socket(socket, Role::Client, Some(config)).await;
                socket.send(Message::text(request.to_string())).await.map_err(Box::new)?;
                JsonWatch::WebSocket(Box::new(socket))
            }
        };

        let confirmation = watch.next_response().await?;
        expect_count("confirmations", count_fields(&confirmation, "created"), 1)?;
        Ok(watch)
    }

    pub(crate) async fn receive(&mut self, expected: usize) -> Outcome {
        let mut events = 0;
        while events < expected {
            events += count_fields(&self.next_response().await?, "kv");
        }
        expect_count("events", events, expected)
    }

    async fn next_response(&mut self) -> Outcome<Bytes> {
        match self {
            JsonWatch::Chunks { body, unread, .. } => next_line(body, unread).await,
            JsonWatch::WebSocket(socket) => {
                let message = socket.next().await.ok_or(BenchError::StreamEnded)?;
                Ok(message.map_err(Box::new)?.into_data())
            }
        }
    }
}

async fn next_line(body: &mut Incoming, unread: &mut Vec<u8>) -> Outcome<Bytes> {
    let mut searched = 0;

    loop {
        if let Some(position) = unread[searched..].iter().position(|byte| *byte == b'\n') {
            let rest = unread.split_off(searched + position + 1);
            return Ok(std::mem::replace(unread, rest).into());
        }
        searched = unread.len();

        let frame = body.frame().await.ok_or(BenchError::StreamEnded)??;
        unread.extend_from_slice(&frame.into_data().unwrap_or_default());
    }
}

/// Counts the fields with this name in JSON text. Parsing it would slow the load down.
pub(crate) fn count_fields(text: &[u8], name: &str) -> usize {
    String::from_utf8_lossy(text).matches(&format!("\"{name}\":")).count()
}
