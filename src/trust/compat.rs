//! Deprecated names from earlier releases.

#[deprecated(note = "renamed to `TrustStore`")]
pub type Authorities = crate::TrustStore;
#[deprecated(note = "renamed to `CertVerifier`")]
pub type Judge = crate::CertVerifier;
#[deprecated(note = "renamed to `KeyPairPaths`")]
pub type Pair = crate::KeyPairPaths;
#[deprecated(note = "renamed to `VerifyError`")]
pub type Refusal = crate::VerifyError;
#[deprecated(note = "renamed to `ReloadingKeyPair`")]
pub type Renewed = crate::ReloadingKeyPair;
#[deprecated(note = "renamed to `RevocationList`")]
pub type Revoked = crate::RevocationList;
#[deprecated(note = "renamed to `CertPolicy`")]
pub use crate::CertPolicy as Rule;

#[doc(hidden)]
impl crate::TrustStore {
    #[deprecated(note = "renamed to `from_file`")]
    pub fn in_file(path: &str) -> Result<crate::TrustStore, String> {
        Self::from_file(path)
    }
    #[deprecated(note = "renamed to `from_system`")]
    pub fn of_system() -> crate::TrustStore {
        Self::from_system()
    }
    #[deprecated(note = "renamed to `verify`")]
    pub fn check(
        &self,
        leaf: &crate::Certificate,
        intermediates: &[crate::Certificate],
        purpose: crate::Purpose,
        host: Option<&str>,
        now: i64,
    ) -> Result<(), crate::VerifyError> {
        self.verify(leaf, intermediates, purpose, host, now)
    }
}

#[doc(hidden)]
impl crate::Certificate {
    #[deprecated(note = "renamed to `from_der`")]
    pub fn read(der: &[u8]) -> Result<crate::Certificate, String> {
        Self::from_der(der)
    }
    #[deprecated(note = "renamed to `serial_hex`")]
    pub fn serial_text(&self) -> String {
        self.serial_hex()
    }
}

#[doc(hidden)]
impl crate::CertVerifier {
    #[deprecated(note = "renamed to `describe_error`")]
    pub fn why(&self, error: &std::io::Error) -> String {
        self.describe_error(error)
    }
}

#[doc(hidden)]
impl crate::SmallRsaPublic {
    #[deprecated(note = "renamed to `is_valid_signature`")]
    pub fn has_signed(
        &self,
        scheme: rustls::SignatureScheme,
        message: &[u8],
        signature: &[u8],
    ) -> bool {
        self.is_valid_signature(scheme, message, signature)
    }
}
