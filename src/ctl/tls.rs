//! TLS options from the command line.

use norn_client::ClientTlsConnector as Tls;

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
