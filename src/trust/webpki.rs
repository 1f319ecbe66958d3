//! A second opinion on a chain, from the verifier of `rustls`. That one is widely used and shares
//! no parser with ours, so a bug in only one of the two admits nobody.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{CertificateError, Error, RootCertStore};

use crate::{Certificate, provider};

/// The verifiers of `rustls` for one set of trusted certificates.
#[derive(Debug)]
pub(crate) struct WebPkiVerifiers {
    /// `None` if `rustls` can use none of the certificates, and so trusts nobody.
    verifiers: Option<(Arc<dyn ClientCertVerifier>, Arc<WebPkiServerVerifier>)>,
}

impl WebPkiVerifiers {
    pub(crate) fn new<'a>(trusted: impl Iterator<Item = &'a Certificate>) -> WebPkiVerifiers {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(
            trusted.map(|certificate| certificate.der.as_slice().into()),
        );

        let roots = Arc::new(roots);
        let provider = Arc::new(provider());
        let for_clients =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider));
        let for_servers = WebPkiServerVerifier::builder_with_provider(roots, provider);

        WebPkiVerifiers { verifiers: for_clients.build().ok().zip(for_servers.build().ok()) }
    }

    /// Verifies the chain of the server `name`, or of a client if there is no name.
    pub(crate) fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: Option<&ServerName<'_>>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let Some((for_clients, for_servers)) = &self.verifiers else {
            return Err(CertificateError::UnknownIssuer.into());
        };

        match name {
            Some(name) => {
                for_servers.verify_server_cert(leaf, intermediates, name, &[], now).map(drop)
            }
            None => for_clients.verify_client_cert(leaf, intermediates, now).map(drop),
        }
    }
}
