//! Certificate verification for `rustls`. Each handshake has its own verifier, which records why it
//! rejected the peer.

use std::fmt::Debug;
use std::io;
use std::sync::{Arc, OnceLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use crate::authorities::Kind;
use crate::signature::RSA_BITS_MAX;
use crate::{Authorities, Certificate, Purpose, Refusal, error_texts, provider};

/// An additional check for certificates whose chain is trusted.
pub trait Rule: Debug + Send + Sync {
    /// Checks the presented certificates: the peer's leaf, followed by its intermediates.
    ///
    /// # Errors
    /// The certificate is rejected. The message is for the log.
    fn check(&self, shown: &[Certificate]) -> Result<(), String>;
}

#[derive(Debug, Default)]
pub struct Judge {
    /// Trusted CAs. With `None`, any certificate is accepted if the peer holds its key.
    authorities: Option<Arc<Authorities>>,
    rule: Option<Arc<dyn Rule>>,
    refusal: OnceLock<String>,
}

impl Judge {
    pub fn new(authorities: Option<Arc<Authorities>>, rule: Option<Arc<dyn Rule>>) -> Judge {
        Judge { authorities, rule, refusal: OnceLock::new() }
    }

    /// Describes why the handshake failed, with Go's message.
    pub fn why(&self, error: &io::Error) -> String {
        self.refusal.get().cloned().unwrap_or_else(|| error_texts::why(error))
    }

    fn check(
        &self,
        own: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        purpose: Purpose,
        host: Option<&str>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let Some(authorities) = &self.authorities else { return Ok(()) };
        let judged = (|| {
            let shown = [own].into_iter().chain(between).map(|der| read(der, purpose));
            let shown = shown.collect::<Result<Vec<_>, String>>()?;
            let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
            authorities.check(&shown[0], &shown[1..], purpose, host, now).map_err(|refusal| {
                let text = format!("tls: failed to verify certificate: {}", refusal.text);
                Refusal { text, ..refusal }
            })?;
            Ok(self.rule.as_ref().map_or(Ok(()), |rule| rule.check(&shown))?)
        })();
        judged.map_err(|Refusal { text, kind }| {
            let _ = self.refusal.set(text);
            match (purpose, kind) {
                (Purpose::Client, Kind::Unknown) => CertificateError::UnknownIssuer,
                (Purpose::Client, Kind::Expired) => CertificateError::Expired,
                // The peer gets a "bad certificate" alert, as from Go.
                _ => CertificateError::BadEncoding,
            }
            .into()
        })
    }
}

fn read(der: &CertificateDer<'_>, purpose: Purpose) -> Result<Certificate, String> {
    let (parsed, sent) = match purpose {
        Purpose::Server => ("certificate from server", "server"),
        Purpose::Client => ("client certificate", "client"),
    };
    let certificate = Certificate::read(der)
        .map_err(|error| format!("tls: failed to parse {parsed}: {error}"))?;
    match certificate.key.rsa_bits {
        Some(bits) if bits > RSA_BITS_MAX => {
            let text = "sent certificate containing RSA key larger than";
            Err(format!("tls: {sent} {text} {RSA_BITS_MAX} bits"))
        }
        _ => Ok(certificate),
    }
}

fn check_signature(
    is_13: bool,
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let certificate = Certificate::read(certificate).map_err(Error::General)?;
    certificate.key.has_shaken(is_13, message, signed)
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

impl ClientCertVerifier for Judge {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.authorities.as_ref().map_or(&[], |authorities| &authorities.names)
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(own, between, Purpose::Client, None, now)?;
        Ok(ClientCertVerified::assertion())
    }

    judges_handshakes!();
}

impl ServerCertVerifier for Judge {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(own, between, Purpose::Server, Some(&name.to_str()), now)?;
        Ok(ServerCertVerified::assertion())
    }

    judges_handshakes!();
}
