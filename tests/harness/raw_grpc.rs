//! gRPC calls without a client library. A test sees exactly what the server sends, also after the
//! client's own deadline.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::{HeaderMap, Request, Response};
use prost::Message;
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::client::CALL_TIMEOUT;

/// The status with which a call or a stream ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GrpcStatus {
    pub code: i32,
    pub message: String,
}

impl GrpcStatus {
    pub fn new(code: tonic::Code, message: &str) -> Self {
        Self { code: code as i32, message: message.to_owned() }
    }
}

/// Calls `path` at `address` and waits for the status.
///
/// # Errors
/// The server ended the stream or the connection without a status.
pub async fn call(
    address: &str,
    path: &str,
    headers: &[(&str, &[u8])],
    message: &impl Message,
) -> Result<GrpcStatus, String> {
    call_with(address, path, headers, 0, &message.encode_to_vec()).await
}

/// Calls with an already encoded message. `flag` is the compression flag byte that precedes it.
///
/// # Errors
/// The server ended the stream or the connection without a status.
pub async fn call_with(
    address: &str,
    path: &str,
    headers: &[(&str, &[u8])],
    flag: u8,
    message: &[u8],
) -> Result<GrpcStatus, String> {
    let call = try_call(address, path, headers, frame_message(flag, message));
    timeout(Duration::from_secs(20), call).await.map_err(|_| "timed out".to_owned())?
}

async fn try_call(
    address: &str,
    path: &str,
    headers: &[(&str, &[u8])],
    frame: Bytes,
) -> Result<GrpcStatus, String> {
    let connection = Connection::open(address).await?;
    connection.call_framed(path, headers, frame).await.map_err(|error| error.to_string())
}

/// A connection for several calls, one after the other.
pub struct Connection {
    address: String,
    client: SendRequest<Bytes>,
    driver: JoinHandle<Result<(), h2::Error>>,
}

impl Connection {
    pub async fn open(address: &str) -> Result<Connection, String> {
        Connection::open_with_window(address, 65_535).await
    }

    /// Like [`open`](Self::open). With a larger connection window than 65,535 bytes, an unread
    /// stream does not block the others.
    pub async fn open_with_window(address: &str, window: u32) -> Result<Connection, String> {
        let stream = TcpStream::connect(address).await.map_err(|error| error.to_string())?;
        // Otherwise, each small frame waits until the server has acknowledged the last one.
        stream.set_nodelay(true).map_err(|error| error.to_string())?;

        // A test may leave thousands of small responses unread.
        let opened = h2::client::Builder::new()
            .data_frame_budget(usize::MAX)
            .initial_connection_window_size(window)
            .handshake(stream)
            .await;
        let (client, connection) = opened.map_err(|error| error.to_string())?;
        let driver = tokio::spawn(connection);
        Ok(Connection { address: address.to_owned(), client, driver })
    }

    /// Calls a method on this connection and waits for the status.
    ///
    /// # Errors
    /// The server ended the stream or the connection without a status.
    pub async fn call(&self, path: &str, message: &impl Message) -> Result<GrpcStatus, h2::Error> {
        self.call_framed(path, &[], frame_message(0, &message.encode_to_vec())).await
    }

    /// Calls a method and waits only for the response headers. The caller may read the rest.
    ///
    /// # Errors
    /// The server ended the stream or the connection without headers.
    pub async fn start_call(
        &self,
        path: &str,
        message: &impl Message,
    ) -> Result<RecvStream, h2::Error> {
        let url = format!("http://{}{path}", self.address);
        let frame = frame_message(0, &message.encode_to_vec());
        Ok(send(self.client.clone(), &url, &[], frame).await?.into_body())
    }

    /// Sends only the headers of a call. `headers` may replace `:method` and `content-type`.
    pub async fn open_call(&self, path: &str, headers: &[(&str, &str)]) -> OpenCall {
        let mut request = Request::post(format!("http://{}{path}", self.address));
        if !headers.iter().any(|(name, _)| *name == "content-type") {
            request = request.header("content-type", "application/grpc");
        }
        for (name, value) in headers {
            request = match *name {
                ":method" => request.method(*value),
                name => request.header(name, *value),
            };
        }
        let request = request.header("te", "trailers").body(()).expect("headers that HTTP has");

        let mut client = self.client.clone().ready().await.expect("an open connection");
        let (head, requests) = client.send_request(request, false).expect("an open connection");
        OpenCall {
            requests,
            head,
            body: None,
            buffer: BytesMut::new(),
            http_status: 0,
            headers: http::HeaderMap::new(),
        }
    }

    async fn call_framed(
        &self,
        path: &str,
        headers: &[(&str, &[u8])],
        frame: Bytes,
    ) -> Result<GrpcStatus, h2::Error> {
        let url = format!("http://{}{path}", self.address);
        call_for_status(self.client.clone(), &url, headers, frame).await
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

/// A call whose messages are sent and read one by one.
pub struct OpenCall {
    requests: SendStream<Bytes>,
    head: ResponseFuture,
    body: Option<RecvStream>,
    buffer: BytesMut,
    /// 0 until the response has begun.
    pub http_status: u16,
    /// Empty until the response has begun.
    pub headers: http::HeaderMap,
}

impl OpenCall {
    pub fn send(&mut self, message: &impl Message, is_last: bool) {
        self.send_data(frame_message(0, &message.encode_to_vec()), is_last);
    }

    /// Sends bytes of the request's body, which may be any part of a message.
    pub fn send_data(&mut self, data: Bytes, is_last: bool) {
        // An error means that the server has ended the call, which `next` reports.
        let _ = self.requests.send_data(data, is_last);
    }

    /// Waits until the server resets the stream, without reading from it.
    pub async fn wait_reset(&mut self) {
        let reset = std::future::poll_fn(|cx| self.requests.poll_reset(cx));
        timeout(CALL_TIMEOUT, reset).await.expect("a reset in time").expect("an open connection");
    }

    /// The next encoded response. Panics if there is none in time.
    ///
    /// # Errors
    /// The call has ended with this status, which may be OK. A reset counts as `Cancelled`.
    pub async fn next(&mut self) -> Result<Bytes, GrpcStatus> {
        timeout(CALL_TIMEOUT, self.read()).await.expect("a response or a status in time")
    }

    async fn read(&mut self) -> Result<Bytes, GrpcStatus> {
        let reset = |error: h2::Error| GrpcStatus::new(tonic::Code::Cancelled, &error.to_string());
        let body = match &mut self.body {
            Some(body) => body,
            None => {
                let (head, body) = (&mut self.head).await.map_err(reset)?.into_parts();
                self.http_status = head.status.as_u16();
                if head.headers.contains_key("grpc-status") {
                    return Err(status_in(&head.headers));
                }
                self.headers = head.headers;
                self.body.insert(body)
            }
        };

        loop {
            if let Some(message) = take_message(&mut self.buffer) {
                return Ok(message);
            }

            let Some(data) = body.data().await.transpose().map_err(reset)? else {
                let trailers = body.trailers().await.map_err(reset)?;
                return Err(status_in(&trailers.unwrap_or_default()));
            };
            let _ = body.flow_control().release_capacity(data.len());
            self.buffer.put(data);
        }
    }
}

/// Removes the first message from `buffer` if it is complete, and returns it without its prefix.
fn take_message(buffer: &mut BytesMut) -> Option<Bytes> {
    let ([_flag, len @ ..], rest) = buffer.split_first_chunk::<5>()?;
    let len = u32::from_be_bytes(*len) as usize;
    if rest.len() < len {
        return None;
    }

    buffer.advance(5);
    Some(buffer.split_to(len).freeze())
}

/// A message with its prefix. `flag` is 1 if it is compressed.
pub fn frame_message(flag: u8, message: &[u8]) -> Bytes {
    let mut frame = BytesMut::new();
    frame.put_u8(flag);
    frame.put_u32(message.len() as u32);
    frame.put_slice(message);
    frame.freeze()
}

async fn send(
    client: SendRequest<Bytes>,
    url: &str,
    headers: &[(&str, &[u8])],
    frame: Bytes,
) -> Result<Response<RecvStream>, h2::Error> {
    let mut client = client.ready().await?;
    let mut request =
        Request::post(url).header("content-type", "application/grpc").header("te", "trailers");
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let request = request.body(()).expect("headers that HTTP has");

    let (response, mut body) = client.send_request(request, false)?;
    body.send_data(frame, true)?;
    response.await
}

async fn call_for_status(
    client: SendRequest<Bytes>,
    url: &str,
    headers: &[(&str, &[u8])],
    frame: Bytes,
) -> Result<GrpcStatus, h2::Error> {
    let (head, mut body) = send(client, url, headers, frame).await?.into_parts();
    let mut trailers = head.headers;
    if !trailers.contains_key("grpc-status") {
        while let Some(data) = body.data().await {
            let data: Bytes = data?;
            // The flow-control windows are large enough for these responses, but real clients
            // release capacity too.
            let _ = body.flow_control().release_capacity(data.len());
        }
        trailers = body.trailers().await?.unwrap_or_default();
    }
    Ok(status_in(&trailers))
}

fn status_in(trailers: &HeaderMap) -> GrpcStatus {
    let text = |name: &str| {
        trailers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
    };

    let code = text("grpc-status")
        .and_then(|code| code.parse().ok())
        .expect("every response has a grpc-status");
    GrpcStatus { code, message: text("grpc-message").unwrap_or_default() }
}
