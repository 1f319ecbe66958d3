//! A second opinion on a chain, from the verifier of `rustls`. That one is widely used and shares
//! no parser with ours, so a bug in only one of the two admits nobody.

use std::sync::Arc;

use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, Error, RootCertStore};

use crate::trust::{Certificate, provider};

/// The verifiers of `rustls` for one set of trusted certificates.
#[derive(Debug)]
pub(crate) struct WebPkiVerifiers {
    roots: Arc<RootCertStore>,
    /// `None` if `rustls` can use none of the certificates, and so trusts nobody.
    for_clients: Option<Arc<dyn ClientCertVerifier>>,
}

impl WebPkiVerifiers {
    pub(crate) fn new<'a>(trusted: impl Iterator<Item = &'a Certificate>) -> WebPkiVerifiers {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(
            trusted.map(|certificate| certificate.der.as_slice().into()),
        );

        let roots = Arc::new(roots);
        let for_clients =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::new(provider()));

        WebPkiVerifiers { roots, for_clients: for_clients.build().ok() }
    }

    pub(crate) fn verify_client(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let verifier = self.for_clients.as_ref().ok_or(CertificateError::UnknownIssuer)?;
        verifier.verify_client_cert(leaf, intermediates, now)?;

        Ok(())
    }

    /// Without a name, only the chain is verified.
    pub(crate) fn verify_server(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: Option<&ServerName<'_>>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let leaf = ParsedCertificate::try_from(leaf)?;
        let algorithms = provider().signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(
            &leaf,
            &self.roots,
            intermediates,
            now,
            algorithms,
        )?;

        match name {
            Some(name) => verify_server_name(&leaf, name),
            None => Ok(()),
        }
    }
}

/// Only the verifier of `rustls` rejects a certificate.
#[derive(Clone, Debug, thiserror::Error)]
#[error(
    "etcd would accept this certificate, but strict verification does not ({source}). The usual \
     causes are version 1, CA:TRUE, an RSA key under 2,048 bits and an unusual critical extension. \
     Issue another certificate, or turn off the setting strict-cert-verification"
)]
pub struct StrictError {
    pub(crate) source: Error,
}
