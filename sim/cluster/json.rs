//! The JSON gateway, as scripts with `curl` use it: one HTTP/1.1 request on a connection.

use std::io;

use norn_server::runtime::net::{Stream, address};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::grpc::CLIENT_PORT;

/// Sends a request to a member and returns the response. `token`: an auth token, if the members
/// require one.
pub async fn post(host: usize, path: &str, token: &str, body: &Value) -> io::Result<Value> {
    let address = address(host);
    let mut stream = Stream::connect(&format!("{address}:{CLIENT_PORT}")).await?;
    let body = body.to_string();
    let head = format!(
        "POST {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\nAuthorization: {token}\r\n\
         Content-Length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all((head + &body).as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    let (head, body) = response.split_once("\r\n\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
    if !head.starts_with("HTTP/1.1 200") {
        return Err(io::Error::other(response));
    }
    Ok(serde_json::from_str(body)?)
}
