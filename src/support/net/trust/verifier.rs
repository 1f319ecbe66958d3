//! Certificate verification for `rustls`. Each handshake has its own verifier, which records why it
//! rejected the peer.

use std::fmt::Debug;
use std::io;
use std::sync::{Arc, OnceLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use crate::trust::key::KeyKind;
use crate::trust::signature::RSA_BITS_MAX;
use crate::trust::trust_store::VerifyErrorKind;
use crate::trust::webpki::StrictError;
use crate::trust::{Certificate, Purpose, TrustStore, VerifyError, error_messages, provider};

/// An additional check for certificates whose chain is trusted.
pub trait CertPolicy: Debug + Send + Sync {
    /// Checks the presented certificates: the peer's leaf, followed by its intermediates.
    ///
    /// # Errors
    /// The certificate is rejected. The message is for the log.
    fn check(&self, presented: &[Certificate]) -> Result<(), String>;
}

/// Which verifiers must accept a peer's certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Verification {
    /// Only ours, which accepts what etcd accepts.
    #[default]
    Compatible,
    /// Both ours and that of `rustls`. The latter rejects leaves of version 1 or with `CA:TRUE`,
    /// and RSA keys under 2,048 bits.
    Strict,
}

#[derive(Debug, Default)]
pub struct CertVerifier {
    /// Trusted CAs. With `None`, any certificate is accepted if the peer holds its key.
    trust_store: Option<Arc<TrustStore>>,
    policy: Option<Arc<dyn CertPolicy>>,
    verification: Verification,
    rejection: OnceLock<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum TlsVersion {
    Tls12,
    Tls13,
}

impl CertVerifier {
    pub fn new(
        authorities: Option<Arc<TrustStore>>,
        rule: Option<Arc<dyn CertPolicy>>,
    ) -> CertVerifier {
        CertVerifier { trust_store: authorities, policy: rule, ..CertVerifier::default() }
    }

    /// Selects the verifiers. This has no effect without trusted CAs.
    #[must_use]
    pub fn with_verification(self, verification: Verification) -> CertVerifier {
        CertVerifier { verification, ..self }
    }

    /// Describes why the handshake failed, with Go's message.
    pub fn describe_error(&self, error: &io::Error) -> String {
        self.rejection
            .get()
            .cloned()
            .unwrap_or_else(|| error_messages::describe_handshake_error(error))
    }

    /// Checks the chain of the server `name`, or of a client if there is no name.
    fn check_chain(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: Option<&ServerName<'_>>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let Some(trust_store) = &self.trust_store else { return Ok(()) };

        if let Err(error) = self.check_by_go_rules(trust_store, leaf, intermediates, name, now) {
            let _ = self.rejection.set(error.text);

            let is_client = name.is_none();
            return Err(match error.kind {
                VerifyErrorKind::Unknown if is_client => CertificateError::UnknownIssuer.into(),
                VerifyErrorKind::Expired if is_client => CertificateError::Expired.into(),
                // The peer gets a "bad certificate" alert, as from Go.
                _ => CertificateError::BadEncoding.into(),
            });
        }

        if self.verification == Verification::Strict {
            let webpki = trust_store.webpki();
            let verified = match name {
                Some(_) => webpki.verify_server(leaf, intermediates, name, now),
                None => webpki.verify_client(leaf, intermediates, now),
            };
            verified.map_err(|error| self.reject_as_strict(error))?;
        }

        Ok(())
    }

    fn check_by_go_rules(
        &self,
        trust_store: &TrustStore,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: Option<&ServerName<'_>>,
        now: UnixTime,
    ) -> Result<(), VerifyError> {
        let purpose = if name.is_some() { Purpose::Server } else { Purpose::Client };
        let host = name.map(ServerName::to_str);
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);

        let mut presented = vec![parse_peer_certificate(leaf, purpose)?];
        for intermediate in intermediates {
            presented.push(parse_peer_certificate(intermediate, purpose)?);
        }

        let verified =
            trust_store.verify(&presented[0], &presented[1..], purpose, host.as_deref(), now);
        if let Err(error) = verified {
            let text = format!("tls: failed to verify certificate: {}", error.text);
            return Err(VerifyError { text, ..error });
        }

        if let Some(policy) = &self.policy {
            policy.check(&presented)?;
        }

        Ok(())
    }

    /// Checks that the peer holds the private key of its certificate.
    fn check_handshake_signature(
        &self,
        version: TlsVersion,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let parsed =
            Certificate::parse(certificate).map_err(|error| Error::General(error.to_string()))?;
        let is_tls13 = version == TlsVersion::Tls13;
        let valid = parsed.key.verify_handshake_signature(is_tls13, message, signed)?;

        if self.verification == Verification::Strict && self.trust_store.is_some() {
            let verify = match version {
                TlsVersion::Tls12 => rustls::crypto::verify_tls12_signature,
                TlsVersion::Tls13 => rustls::crypto::verify_tls13_signature,
            };
            let algorithms = provider().signature_verification_algorithms;
            verify(message, certificate, signed, &algorithms)
                .map_err(|error| self.reject_as_strict(error))?;
        }

        Ok(valid)
    }

    /// Records that only `rustls` has rejected the peer, and returns the error for the alert.
    fn reject_as_strict(&self, source: Error) -> Error {
        let _ = self.rejection.set(format!("tls: {}", StrictError { source }));

        CertificateError::BadEncoding.into()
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
    match certificate.key.kind {
        KeyKind::Rsa { bits } if bits > RSA_BITS_MAX => {
            let text = "sent certificate containing RSA key larger than";
            Err(format!("tls: {sent} {text} {RSA_BITS_MAX} bits").into())
        }
        _ => Ok(certificate),
    }
}

/// The handshake signature methods, which are the same for client and server verifiers.
macro_rules! handshake_signature_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.check_handshake_signature(TlsVersion::Tls12, message, certificate, signed)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.check_handshake_signature(TlsVersion::Tls13, message, certificate, signed)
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
        self.check_chain(leaf, intermediates, None, now)?;
        Ok(ClientCertVerified::assertion())
    }

    handshake_signature_methods!();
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
        self.check_chain(leaf, intermediates, Some(name), now)?;
        Ok(ServerCertVerified::assertion())
    }

    handshake_signature_methods!();
}
