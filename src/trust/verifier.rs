//! Certificate verification for `rustls`. Each handshake has its own verifier, which records why it
//! rejected the peer.

use std::fmt::Debug;
use std::io;
use std::sync::{Arc, OnceLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use crate::signature::RSA_BITS_MAX;
use crate::trust_store::VerifyErrorKind;
use crate::{Certificate, Purpose, TrustStore, VerifyError, error_messages, provider};

/// An additional check for certificates whose chain is trusted.
pub trait CertPolicy: Debug + Send + Sync {
    /// Checks the presented certificates: the peer's leaf, followed by its intermediates.
    ///
    /// # Errors
    /// The certificate is rejected. The message is for the log.
    fn check(&self, presented: &[Certificate]) -> Result<(), String>;
}

#[derive(Debug, Default)]
pub struct CertVerifier {
    /// Trusted CAs. With `None`, any certificate is accepted if the peer holds its key.
    trust_store: Option<Arc<TrustStore>>,
    policy: Option<Arc<dyn CertPolicy>>,
    rejection: OnceLock<String>,
}

impl CertVerifier {
    pub fn new(
        authorities: Option<Arc<TrustStore>>,
        rule: Option<Arc<dyn CertPolicy>>,
    ) -> CertVerifier {
        CertVerifier { trust_store: authorities, policy: rule, rejection: OnceLock::new() }
    }

    /// Describes why the handshake failed, with Go's message.
    pub fn describe_error(&self, error: &io::Error) -> String {
        self.rejection
            .get()
            .cloned()
            .unwrap_or_else(|| error_messages::describe_handshake_error(error))
    }

    fn check(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose,
        host: Option<&str>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let Some(authorities) = &self.trust_store else { return Ok(()) };
        let verified = (|| {
            let presented = [leaf]
                .into_iter()
                .chain(intermediates)
                .map(|der| parse_peer_certificate(der, purpose));
            let presented = presented.collect::<Result<Vec<_>, VerifyError>>()?;
            let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
            authorities.verify(&presented[0], &presented[1..], purpose, host, now).map_err(
                |refusal| {
                    let text = format!("tls: failed to verify certificate: {}", refusal.text);
                    VerifyError { text, ..refusal }
                },
            )?;
            Ok(self.policy.as_ref().map_or(Ok(()), |rule| rule.check(&presented))?)
        })();
        verified.map_err(|VerifyError { text, kind }| {
            let _ = self.rejection.set(text);
            match (purpose, kind) {
                (Purpose::Client, VerifyErrorKind::Unknown) => CertificateError::UnknownIssuer,
                (Purpose::Client, VerifyErrorKind::Expired) => CertificateError::Expired,
                // The peer gets a "bad certificate" alert, as from Go.
                _ => CertificateError::BadEncoding,
            }
            .into()
        })
    }
}

fn parse_peer_certificate(
    der: &CertificateDer<'_>,
    purpose: Purpose,
) -> Result<Certificate, VerifyError> {
    let (parsed, sent) = match purpose {
        Purpose::Server => ("certificate from server", "server"),
        Purpose::Client => ("client certificate", "client"),
    };
    let certificate = Certificate::parse(der)
        .map_err(|error| format!("tls: failed to parse {parsed}: {error}"))?;
    match certificate.key.rsa_bits {
        Some(bits) if bits > RSA_BITS_MAX => {
            let text = "sent certificate containing RSA key larger than";
            Err(format!("tls: {sent} {text} {RSA_BITS_MAX} bits").into())
        }
        _ => Ok(certificate),
    }
}

fn check_signature(
    is_tls13: bool,
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let certificate =
        Certificate::parse(certificate).map_err(|error| Error::General(error.to_string()))?;
    certificate.key.verify_handshake_signature(is_tls13, message, signed)
}

/// The handshake signature methods, which are the same for client and server verifiers.
macro_rules! judges_handshakes {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            check_signature(false, message, certificate, signed)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            check_signature(true, message, certificate, signed)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            provider().signature_verification_algorithms.supported_schemes()
        }
    };
}

impl ClientCertVerifier for CertVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.trust_store.as_ref().map_or(&[], |authorities| &authorities.names)
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(leaf, intermediates, Purpose::Client, None, now)?;
        Ok(ClientCertVerified::assertion())
    }

    judges_handshakes!();
}

impl ServerCertVerifier for CertVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(leaf, intermediates, Purpose::Server, Some(&name.to_str()), now)?;
        Ok(ServerCertVerified::assertion())
    }

    judges_handshakes!();
}
