//! TLS options from the command line.

use std::io;

pub use norn_client::ClientTlsConnector as Tls;
pub use norn_client::runtime::AsyncStream as Socket;

#[derive(Debug, Clone, Default)]
pub struct TlsFiles {
    pub cert: String,
    pub key: String,
    pub cacert: String,
    pub skip_verify: bool,
}

impl TlsFiles {
    pub fn is_empty(&self) -> bool {
        self.cert.is_empty() && self.key.is_empty() && self.cacert.is_empty() && !self.skip_verify
    }

    /// Converts these files into options of the client library.
    pub fn options(&self) -> norn_client::Tls {
        let tls = norn_client::Tls::new().ca_file(&self.cacert);
        let tls = tls.certificate(&self.cert, &self.key);
        if self.skip_verify { tls.insecure_skip_verify() } else { tls }
    }

    /// # Errors
    /// A file cannot be used. The message names it.
    pub fn connector(&self) -> Result<Tls, norn_client::Error> {
        self.options().connector()
    }
}

/// Connects to a host and port for HTTP/2. With `tls`, it also performs the TLS handshake.
///
/// # Errors
/// The server cannot be reached, or one side does not trust the other.
pub async fn connect(address: &str, tls: Option<&Tls>) -> io::Result<Box<dyn Socket>> {
    let socket = norn_net::dial::connect(address).await?;
    socket.set_nodelay(true)?;
    secure(socket, address, tls).await
}

/// Runs the TLS handshake on `socket`, if there is a connector.
pub(crate) async fn secure(
    socket: impl Socket + 'static,
    address: &str,
    tls: Option<&Tls>,
) -> io::Result<Box<dyn Socket>> {
    let Some(tls) = tls else { return Ok(Box::new(socket)) };
    Ok(Box::new(tls.connect(&server_name(address), socket, &["h2"]).await?))
}

/// The name that the certificate at a host and port must have.
pub(crate) fn server_name(address: &str) -> String {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    norn_go::urls::without_zone(host.trim_matches(['[', ']']))
}
