//! Deprecated names from earlier releases.

use crate::*;

norn_alias::ty! { Authorities = TrustStore }
norn_alias::ty! { Judge = CertVerifier }
norn_alias::ty! { Pair = KeyPairPaths }
norn_alias::ty! { Refusal = VerifyError }
norn_alias::ty! { Renewed = ReloadingKeyPair }
norn_alias::ty! { Revoked = RevocationList }
norn_alias::reexport! { Rule = crate::CertPolicy }

mod methods {
    use crate::{Certificate, TrustStore};
    norn_alias::method! { TrustStore: in_file = from_file(path: &str) -> Result<Self, String> }
    norn_alias::method! { TrustStore: of_system = from_system() -> Self }
    norn_alias::method! { TrustStore: check = verify(self: &Self, leaf: &Certificate, intermediates: &[Certificate], purpose: crate::Purpose, host: Option<&str>, now: i64) -> Result<(), crate::VerifyError> }
    norn_alias::method! { Certificate: read = from_der(der: &[u8]) -> Result<Self, String> }
    norn_alias::method! { Certificate: serial_text = serial_hex(self: &Self) -> String }
    norn_alias::method! { crate::CertVerifier: why = describe_error(self: &Self, error: &std::io::Error) -> String }
    norn_alias::method! { crate::SmallRsaPublic: has_signed = is_valid_signature(self: &Self, scheme: rustls::SignatureScheme, message: &[u8], signature: &[u8]) -> bool }
}
