//! Client-side TLS: trusted CAs and the client certificate.

use std::io;
use std::sync::Arc;

use norn_net::trust::{CertVerifier, KeyPairPaths, ReloadingKeyPair, ReloadingTrustStore};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::error::Error;

/// TLS options. By default, the system's CAs are trusted and no client certificate is presented.
///
/// ```
/// let tls = norn_client::Tls::new().ca_file("ca.crt").certificate("client.crt", "client.key");
/// ```
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tls {
    cert_and_key: (String, String),
    ca_file: String,
    insecure_skip_verify: bool,
}

impl Tls {
    /// Creates the default options.
    pub fn new() -> Tls {
        Tls::default()
    }

    /// Trusts only the CAs in this PEM file, which is reloaded when it changes.
    #[must_use]
    pub fn ca_file(mut self, file: impl Into<String>) -> Tls {
        self.ca_file = file.into();
        self
    }

    /// Sets the client certificate for mutual TLS. Both files are PEM, and are reloaded when they
    /// change.
    #[must_use]
    pub fn certificate(mut self, certificate: impl Into<String>, key: impl Into<String>) -> Tls {
        self.cert_and_key = (certificate.into(), key.into());
        self
    }

    /// Disables verification of the server's certificate. This is insecure: use it only in tests.
    #[must_use]
    pub fn insecure_skip_verify(mut self) -> Tls {
        self.insecure_skip_verify = true;
        self
    }

    /// Loads the files, and returns a connector that uses them.
    ///
    /// # Errors
    /// [`Error::Setup`] if a file is unusable. The message names the file and the problem.
    pub fn connector(&self) -> Result<ClientTlsConnector, Error> {
        let trust_store = (!self.insecure_skip_verify)
            .then(|| ReloadingTrustStore::load(&self.ca_file))
            .transpose()
            .map_err(|error| Error::Setup(error.to_string()))?;

        let (cert, key) = self.cert_and_key.clone();
        if cert.is_empty() != key.is_empty() {
            return Err(Error::Setup(format!(
                "KeyFile and CertFile must both be present[key: {key}, cert: {cert}]"
            )));
        }
        let client_cert =
            (!cert.is_empty()).then(|| ReloadingKeyPair::new(&KeyPairPaths { cert, key }));
        if let Some(key_pair) = &client_cert {
            key_pair.load().map_err(|error| Error::Setup(error.to_string()))?;
        }

        Ok(ClientTlsConnector { client_cert, trust_store })
    }
}

/// Performs TLS handshakes with the options of a [`Tls`].
#[derive(Debug)]
pub struct ClientTlsConnector {
    /// The client certificate, reloaded when its file changes.
    client_cert: Option<ReloadingKeyPair>,
    /// `None`: the server's certificate is not verified.
    trust_store: Option<ReloadingTrustStore>,
}

impl ClientTlsConnector {
    /// Performs the handshake with `host`. `protocols` are offered through ALPN.
    ///
    /// # Errors
    /// One side rejects the other's certificate. The message matches Go's.
    pub async fn connect<S>(
        &self,
        host: &str,
        stream: S,
        protocols: &[&str],
    ) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let verifier = Arc::new(CertVerifier::new(
            self.trust_store.as_ref().map(ReloadingTrustStore::current),
            None,
        ));
        let mut config = self.config(Arc::clone(&verifier))?;
        config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();

        let result = TlsConnector::from(Arc::new(config)).connect(name, stream).await;
        result.map_err(|error| io::Error::new(error.kind(), verifier.describe_error(&error)))
    }

    fn config(&self, verifier: Arc<CertVerifier>) -> io::Result<ClientConfig> {
        let builder = ClientConfig::builder_with_provider(Arc::new(norn_net::trust::provider()))
            .with_safe_default_protocol_versions()
            .map_err(|error| io::Error::other(format!("tls: {error}")))?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        Ok(match &self.client_cert {
            None => builder.with_no_client_auth(),
            Some(own) => builder.with_client_cert_resolver(own.load().map_err(io::Error::other)?),
        })
    }
}
