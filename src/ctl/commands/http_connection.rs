//! One HTTP request to an endpoint. The client library returns neither the body of an error nor the
//! server's certificate.

use std::io;

use norn_client::runtime::AsyncStream as Socket;
use norn_go::urls;
use norn_net::trust::Certificate;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

use crate::connect::Config;

/// The pages have a few lines. The limit is for an endpoint that is some other server.
const RESPONSE_BYTES_MAX: u64 = 64 << 10;

pub(super) struct Connection {
    socket: Box<dyn Socket>,
    authority: String,
    /// When the first certificate of the server's chain expires, in Unix time. `None`: no TLS.
    pub certificate_expiry: Option<i64>,
}

impl Connection {
    pub(crate) async fn open(config: &Config, endpoint: &str) -> io::Result<Connection> {
        let (socket, address): (Box<dyn Socket>, _) = match urls::socket_path(endpoint) {
            Some(path) => (Box::new(UnixStream::connect(path).await?), "localhost".to_owned()),
            None => {
                let address = urls::socket_address(endpoint);
                (Box::new(norn_net::dial::connect(&address).await?), address)
            }
        };
        let authority = urls::without_zone(&address);

        let scheme = endpoint.split_once(':').map(|(scheme, _)| scheme.to_ascii_lowercase());
        let uses_tls = match scheme.as_deref() {
            Some("https" | "unixs") => true,
            Some("http" | "unix") => false,
            _ => config.prefers_tls(),
        };
        if !uses_tls {
            return Ok(Connection { socket, authority, certificate_expiry: None });
        }

        let tls = config.tls.connector().map_err(io::Error::other)?;
        let stream = tls.connect(&urls::server_name(&address), socket, &["http/1.1"]).await?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let chain = chain.iter().filter_map(|der| Certificate::parse(der).ok());
        let certificate_expiry = chain.map(|certificate| certificate.not_after()).min();
        Ok(Connection { socket: Box::new(stream), authority, certificate_expiry })
    }

    /// Sends a request, and returns the status and the body of its response.
    pub(crate) async fn exchange(
        mut self,
        method: &str,
        path: &str,
        body: &str,
    ) -> io::Result<(u16, String)> {
        // With HTTP/1.0, the server closes the connection after the response.
        let request = format!(
            "{method} {path} HTTP/1.0\r\nHost: {}\r\nContent-Length: {}\r\n\r\n{body}",
            self.authority,
            body.len()
        );
        self.socket.write_all(request.as_bytes()).await?;

        let mut response = Vec::new();
        self.socket.take(RESPONSE_BYTES_MAX).read_to_end(&mut response).await?;

        let response = String::from_utf8_lossy(&response);
        parse(&response).ok_or_else(|| io::Error::other("the response is not HTTP/1"))
    }
}

fn parse(response: &str) -> Option<(u16, String)> {
    let (head, body) = response.split_once("\r\n\r\n")?;
    let status = head.split(' ').nth(1)?.parse().ok()?;

    Some((status, body.to_owned()))
}
