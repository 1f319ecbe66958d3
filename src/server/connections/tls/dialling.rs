//! Client-side TLS handshakes with members that we dial.

use std::cell::OnceCell;
use std::io;
use std::sync::Arc;

use norn_trust::{Authorities, Judge, Renewed};
use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;

use super::allowed_names::Rules;
use super::{Options, Wire};
use crate::machine::runtime::net::Stream;

#[derive(Debug)]
pub struct Dialling {
    options: Options,
    /// Our client certificate, if any.
    own: Option<Renewed>,
    /// The CAs for the peer's certificate. The inner `None` skips verification, as for self-signed
    /// certificates. They are loaded lazily, because reading the system's takes a while.
    authorities: OnceCell<Option<Arc<Authorities>>>,
}

impl Dialling {
    /// # Errors
    /// A message for the operator: a file is missing or invalid.
    pub fn new(options: &Options) -> Result<Dialling, String> {
        let Options { own, dialling, .. } = options;
        let own = if dialling.is_empty() { own } else { dialling };
        let own = (!own.is_empty()).then(|| Renewed::new(own));
        if options.has_certificate() {
            options.check_pairs()?;
            own.as_ref().map(Renewed::read).transpose()?;
        }
        let dialling = Dialling { options: options.clone(), own, authorities: OnceCell::new() };
        if options.has_certificate() || !options.trusted_ca_file.is_empty() {
            dialling.authorities()?;
        }
        Ok(dialling)
    }

    fn authorities(&self) -> Result<Option<Arc<Authorities>>, String> {
        if let Some(authorities) = self.authorities.get() {
            return Ok(authorities.clone());
        }
        let options = &self.options;
        let asks = !options.is_auto && !options.trusts_everybody;
        let authorities = asks.then(|| options.authorities()).transpose()?;
        Ok(self.authorities.get_or_init(|| authorities).clone())
    }

    /// Runs the handshake with the member at `host`.
    ///
    /// # Errors
    /// One side does not trust the other, or our files cannot be used now.
    pub async fn shake(&self, host: &str, stream: Stream) -> io::Result<Wire> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let authorities = self.authorities().map_err(io::Error::other)?;
        let rules = Rules::for_dialled(&self.options);
        let judge = Arc::new(Judge::new(authorities, Some(Arc::new(rules))));
        let config = self.config(Arc::clone(&judge)).map_err(io::Error::other)?;
        let shaken = TlsConnector::from(Arc::new(config)).connect(name, stream).await;
        let stream = shaken.map_err(|error| io::Error::new(error.kind(), judge.why(&error)))?;
        Ok(Wire::tls(stream))
    }

    /// Makes the settings for one handshake, with the current certificate.
    fn config(&self, judge: Arc<Judge>) -> Result<ClientConfig, String> {
        let builder = ClientConfig::builder_with_provider(self.options.provider())
            .with_protocol_versions(&self.options.protocol_versions())
            .map_err(|error| format!("tls: {error}"))?
            .dangerous()
            .with_custom_certificate_verifier(judge);
        let mut config = match &self.own {
            None => builder.with_no_client_auth(),
            Some(own) => builder.with_client_cert_resolver(own.read()?),
        };
        if self.options.speaks_http2 {
            config.alpn_protocols = vec![b"h2".to_vec()];
        }
        config.resumption = Resumption::disabled();
        Ok(config)
    }
}
