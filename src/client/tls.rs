//! Client-side TLS: trusted CAs and the client certificate.

use std::io;
use std::sync::Arc;

use norn_trust::{Authorities, Judge, Pair, Renewed};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// TLS options. By default, the system's CAs are trusted and no client certificate is presented.
///
/// ```
/// let tls = norn_client::Tls::new().ca_file("ca.crt").certificate("client.crt", "client.key");
/// ```
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tls {
    pair: (String, String),
    authorities: String,
    trusts_everybody: bool,
}

impl Tls {
    /// Creates the default options.
    pub fn new() -> Tls {
        Tls::default()
    }

    /// Trusts only the CAs in this PEM file.
    #[must_use]
    pub fn authorities(mut self, file: impl Into<String>) -> Tls {
        self.authorities = file.into();
        self
    }

    /// Sets the client certificate for mutual TLS. Both files are PEM, and are reloaded when they
    /// change.
    #[must_use]
    pub fn certificate(mut self, certificate: impl Into<String>, key: impl Into<String>) -> Tls {
        self.pair = (certificate.into(), key.into());
        self
    }

    /// Disables verification of the server's certificate. This is insecure: use it only in tests.
    #[must_use]
    pub fn trust_everybody(mut self) -> Tls {
        self.trusts_everybody = true;
        self
    }

    /// Loads the files.
    ///
    /// # Errors
    /// A file is unusable. The message names the file and the problem.
    pub fn load(&self) -> Result<Handshakes, String> {
        let authorities = match (self.trusts_everybody, self.authorities.as_str()) {
            (true, _) => None,
            (false, "") => Some(Arc::new(Authorities::of_system())),
            (false, path) => Some(Arc::new(Authorities::in_file(path)?)),
        };
        let (cert, key) = self.pair.clone();
        if cert.is_empty() != key.is_empty() {
            return Err(format!(
                "KeyFile and CertFile must both be present[key: {key}, cert: {cert}]"
            ));
        }
        let own = (!cert.is_empty()).then(|| Renewed::new(&Pair { cert, key }));
        own.as_ref().map(Renewed::read).transpose()?;
        Ok(Handshakes { own, authorities })
    }
}

/// Performs TLS handshakes with the options of a [`Tls`].
#[derive(Debug)]
pub struct Handshakes {
    /// The client certificate, reloaded when its file changes.
    own: Option<Renewed>,
    /// `None`: the server's certificate is not verified.
    authorities: Option<Arc<Authorities>>,
}

impl Handshakes {
    /// Performs the handshake with `host`. `protocols` are offered through ALPN.
    ///
    /// # Errors
    /// One side rejects the other's certificate. The message matches Go's.
    pub async fn shake<S>(
        &self,
        host: &str,
        wire: S,
        protocols: &[&str],
    ) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let judge = Arc::new(Judge::new(self.authorities.clone(), None));
        let mut config = self.config(Arc::clone(&judge)).map_err(io::Error::other)?;
        config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
        let shaken = TlsConnector::from(Arc::new(config)).connect(name, wire).await;
        shaken.map_err(|error| io::Error::new(error.kind(), judge.why(&error)))
    }

    fn config(&self, judge: Arc<Judge>) -> Result<ClientConfig, String> {
        let builder = ClientConfig::builder_with_provider(Arc::new(norn_trust::provider()))
            .with_safe_default_protocol_versions()
            .map_err(|error| format!("tls: {error}"))?
            .dangerous()
            .with_custom_certificate_verifier(judge);
        Ok(match &self.own {
            None => builder.with_no_client_auth(),
            Some(own) => builder.with_client_cert_resolver(own.read()?),
        })
    }
}
