//! Deprecated names from earlier releases.

use crate::*;

norn_alias::ty! { Authorities = TrustStore }
norn_alias::ty! { Judge = CertVerifier }
norn_alias::ty! { Pair = KeyPairPaths }
norn_alias::ty! { Refusal = VerifyError }
norn_alias::ty! { Renewed = ReloadingKeyPair }
norn_alias::ty! { Revoked = RevocationList }
norn_alias::reexport! { Rule = crate::CertPolicy }
norn_alias::function! { read = read_file(path: &str) -> Result<Vec<u8>, String> }

mod methods {
    use crate::*;
    use rustls::sign::SingleCertAndKey;
    use std::sync::Arc;
    norn_alias::method! { TrustStore: in_file = load(path: &str) -> Result<Self, String> }
    norn_alias::method! { TrustStore: of_system = from_system() -> Self }
    norn_alias::method! { TrustStore: check = verify(self: &Self, leaf: &Certificate, intermediates: &[Certificate], purpose: crate::Purpose, host: Option<&str>, now: i64) -> Result<(), crate::VerifyError> }
    norn_alias::method! { Certificate: read = parse(der: &[u8]) -> Result<Self, String> }
    norn_alias::method! { Certificate: serial_text = serial_hex(self: &Self) -> String }
    norn_alias::method! { crate::CertVerifier: why = describe_error(self: &Self, error: &std::io::Error) -> String }
    norn_alias::method! { crate::SmallRsaPublic: has_signed = is_valid_signature(self: &Self, scheme: rustls::SignatureScheme, message: &[u8], signature: &[u8]) -> bool }
    norn_alias::method! { Certificate: from_der = parse(der: &[u8]) -> Result<Self, String> }
    norn_alias::method! { Certificate: check_host = verify_host(self: &Self, host: &str) -> Result<(), String> }
    norn_alias::method! { KeyPairPaths: read = load(self: &Self) -> Result<Arc<SingleCertAndKey>, String> }
    norn_alias::method! { ReloadingKeyPair: read = load(self: &Self) -> Result<Arc<SingleCertAndKey>, String> }
    norn_alias::method! { ReloadingKeyPair: chain = load_chain(self: &Self) -> Result<Vec<Certificate>, String> }
    norn_alias::method! { ReloadingKeyPair: certificate = load_leaf(self: &Self) -> Result<(Certificate, &str), String> }
    norn_alias::method! { ReloadingTrustStore: open = load(path: &str) -> Result<Self, String> }
    norn_alias::method! { RevocationList: read = load(path: &str) -> Result<Self, String> }
    norn_alias::method! { TrustStore: from_file = load(path: &str) -> Result<Self, String> }
    norn_alias::method! { TrustStore: from_pem = parse(file: &[u8], path: &str) -> Result<Self, String> }
}
