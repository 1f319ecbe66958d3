//! Reads `/readyz` and the certificate of an endpoint. The client library returns neither the body
//! of a failed check nor the certificate.

use std::io;

use norn_go::urls;
use norn_trust::Certificate;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

use super::observed::{Observed, Unavailable};
use crate::connect::Config;
use crate::tls::{Socket, server_name};

/// The page has a few lines. The limit is for an endpoint that is some other server.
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
                (Box::new(norn_dial::connect(&address).await?), address)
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
        let stream = tls.connect(&server_name(&address), socket, &["http/1.1"]).await?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let chain = chain.iter().filter_map(|der| Certificate::parse(der).ok());
        let certificate_expiry = chain.map(|certificate| certificate.not_after()).min();
        Ok(Connection { socket: Box::new(stream), authority, certificate_expiry })
    }

    /// The readiness checks that fail.
    pub(crate) async fn failed_checks(mut self) -> Observed<Vec<String>> {
        // With HTTP/1.0, the server closes the connection after the response.
        let request = format!("GET /readyz?verbose HTTP/1.0\r\nHost: {}\r\n\r\n", self.authority);
        let failed = |error| Unavailable(format!("cannot read /readyz: {error}"));
        self.socket.write_all(request.as_bytes()).await.map_err(failed)?;

        let mut response = Vec::new();
        let read = self.socket.take(RESPONSE_BYTES_MAX).read_to_end(&mut response).await;
        read.map_err(failed)?;
        parse(&String::from_utf8_lossy(&response))
    }
}

fn parse(response: &str) -> Observed<Vec<String>> {
    let failed = response.lines().filter_map(|line| line.strip_prefix("[-]"));
    let failed: Vec<_> = failed.map(str::to_owned).collect();
    match response.split(' ').nth(1) {
        Some("200") => Ok(failed),
        Some("503") if !failed.is_empty() => Ok(failed),
        _ => Err(Unavailable::new("it does not serve /readyz at this endpoint")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_readiness_page_counts() {
        assert_eq!(parse("HTTP/1.0 200 OK\r\n\r\n[+]a ok\nok\n"), Ok(vec![]));
        let waiting = "HTTP/1.0 503 x\r\n\r\n[+]a ok\n[-]b failed: c\n";
        assert_eq!(parse(waiting), Ok(vec!["b failed: c".to_owned()]));
        for other in ["", "HTTP/1.0 404 Not Found\r\n\r\n", "HTTP/1.0 503 x\r\n\r\nno backend"] {
            assert!(parse(other).is_err(), "{other}");
        }
    }
}
