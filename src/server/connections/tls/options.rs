//! TLS options for either client or peer traffic.

use std::sync::Arc;

use norn_net::trust::{KeyPairPaths, Purpose, ReloadingKeyPair, TrustStore};
use rustls::crypto::CryptoProvider;
use rustls::{SupportedProtocolVersion, version};

use super::error::{OptionsError, SetupError};
use crate::log::{Log, Value};
use crate::platform::runtime::time;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    pub own: KeyPairPaths,
    /// The client certificate and key for dialing. If empty, `own` is used.
    pub dialling: KeyPairPaths,
    pub trusted_ca_file: String,
    pub client_cert_auth: bool,
    /// Path of the CRL, or empty for none.
    pub crl_file: String,
    /// Allowed CommonNames. If empty, all are accepted.
    pub allowed_cns: Vec<String>,
    pub allowed_hostnames: Vec<String>,
    /// Whether a member may connect from an address that its certificate does not name.
    pub skip_client_san_verification: bool,
    /// Whether we make a self-signed certificate, which the other side cannot verify.
    pub is_auto: bool,
    pub auto_years: u64,
    pub versions: TlsVersions,
    /// Cipher suites for TLS 1.2. Empty: all that the library has.
    pub suites: Vec<String>,
    /// Whether we offer HTTP/2 when dialling.
    pub speaks_http2: bool,
    /// Whether to skip verification of the certificates of servers that we dial.
    pub insecure_skip_verify: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TlsVersions {
    pub needs_13: bool,
    pub ends_at_12: bool,
}

impl TlsVersions {
    /// Parses the lowest and the highest version. An empty string sets no limit.
    ///
    /// # Errors
    /// A version is unknown, or the lowest is above the highest.
    pub fn read(min: &str, max: &str) -> Result<TlsVersions, OptionsError> {
        for text in [min, max] {
            if !["", "TLS1.2", "TLS1.3"].contains(&text) {
                return Err(OptionsError::UnknownVersion(text.to_owned()));
            }
        }

        let versions = TlsVersions { needs_13: min == "TLS1.3", ends_at_12: max == "TLS1.2" };
        if versions.needs_13 && versions.ends_at_12 {
            return Err(OptionsError::VersionOrder);
        }
        Ok(versions)
    }
}

impl Options {
    /// Checks the names of the cipher suites.
    ///
    /// # Errors
    /// A suite is unknown, or suites are given although only TLS 1.3 is allowed.
    pub fn validate_suites(&self) -> Result<(), OptionsError> {
        if let Some(name) = self.suites.iter().find(|name| !is_suite(name)) {
            return Err(OptionsError::UnknownSuite(name.clone()));
        }
        if self.versions.needs_13 && !self.suites.is_empty() {
            return Err(OptionsError::SuitesWithoutTls12);
        }
        Ok(())
    }

    /// Whether there is a certificate, or one will be made.
    pub fn has_certificate(&self) -> bool {
        self.is_auto || !self.own.is_empty()
    }

    pub(super) fn check_pairs(&self) -> Result<(), SetupError> {
        let KeyPairPaths { cert, key } = &self.own;
        if cert.is_empty() || key.is_empty() {
            return Err(SetupError::IncompletePair { cert: cert.clone(), key: key.clone() });
        }
        let KeyPairPaths { cert, key } = &self.dialling;
        if cert.is_empty() != key.is_empty() {
            return Err(SetupError::IncompleteClientPair { cert: cert.clone(), key: key.clone() });
        }
        Ok(())
    }

    pub(super) fn provider(&self) -> Arc<CryptoProvider> {
        let mut provider = norn_net::trust::provider();
        if !self.suites.is_empty() {
            provider.cipher_suites.retain(|suite| {
                let name = suite.suite().as_str().unwrap_or_default();
                let is_named = |named: &String| full_name(named) == name;
                suite.tls13().is_some() || self.suites.iter().any(is_named)
            });
        }
        provider.into()
    }

    pub(super) fn protocol_versions(&self) -> Vec<&'static SupportedProtocolVersion> {
        let mut versions = Vec::new();
        if !self.versions.needs_13 {
            versions.push(&version::TLS12);
        }
        if !self.versions.ends_at_12 {
            versions.push(&version::TLS13);
        }
        versions
    }

    /// Warns about `http:` URLs when TLS files are configured. The URL decides, so the files are
    /// not used.
    pub fn warn_of_plain_text(&self, log: &Log, field: &str, urls: &[String]) {
        for url in urls.iter().filter(|url| url.starts_with("http:")) {
            let fields = [(field, Value::from(url))];
            if !self.own.is_empty() {
                let text = "scheme is HTTP while key and cert files are present; ignoring key and \
                            cert files";
                log.warn(text, &fields);
            }
            if self.client_cert_auth {
                let flag =
                    if field == "peer-url" { "peer-client-cert-auth" } else { "client-cert-auth" };
                let text = format!(
                    "scheme is HTTP while --{flag} is enabled; ignoring client cert auth for this URL"
                );
                log.warn(&text, &fields);
            }
        }
    }

    /// Warns about this member's own peer certificates, if strict peers would reject them.
    /// Otherwise the first member to verify strictly would not reveal that.
    pub(crate) fn warn_of_strict_errors(&self, log: &Log) {
        // A file that cannot be loaded is reported where it is used.
        let Ok(trust_store) = TrustStore::load(&self.trusted_ca_file) else { return };
        let dialling = if self.dialling.is_empty() { &self.own } else { &self.dialling };

        for (pair, purpose) in [(&self.own, Purpose::Server), (dialling, Purpose::Client)] {
            let chain = ReloadingKeyPair::new(pair).load_chain().unwrap_or_default();
            let Some(error) = trust_store.strict_error(&chain, purpose, time::unix()) else {
                continue;
            };

            let error = error.to_string();
            let fields = [("path", Value::from(&pair.cert)), ("error", Value::from(&error))];
            log.warn("peers that verify strictly will reject this member", &fields);
        }
    }

    /// Suites that were requested, but that our TLS library does not have.
    pub fn missing_suites(&self) -> Vec<String> {
        let is_missing = |name: &&String| !SUPPORTED_SUITES.contains(&full_name(name).as_str());
        self.suites.iter().filter(is_missing).cloned().collect()
    }
}

/// The usual name of a suite. Go has a second name for two of them.
fn full_name(name: &str) -> String {
    if name.ends_with("_CHACHA20_POLY1305") { format!("{name}_SHA256") } else { name.to_owned() }
}

/// Whether Go's TLS has this suite, by either name.
fn is_suite(name: &str) -> bool {
    let name = full_name(name);
    SUPPORTED_SUITES.contains(&name.as_str()) || UNSUPPORTED_SUITES.contains(&name.as_str())
}

const SUPPORTED_SUITES: &[&str] = &[
    "TLS_AES_128_GCM_SHA256",
    "TLS_AES_256_GCM_SHA384",
    "TLS_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
];

/// Suites that Go's TLS has and `rustls` does not. They lack forward secrecy, or use CBC, whose
/// padding has leaked data.
const UNSUPPORTED_SUITES: &[&str] = &[
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_RSA_WITH_RC4_128_SHA",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_restrict_versions_and_suites() {
        let options = |needs_13, suites: &[&str]| Options {
            versions: TlsVersions { needs_13, ends_at_12: false },
            suites: suites.iter().map(|name| (*name).to_owned()).collect(),
            ..Options::default()
        };
        let names = |options: Options| -> (usize, Vec<&str>) {
            let suites = options.provider().cipher_suites.clone();
            let old = suites.iter().filter(|suite| suite.tls13().is_none());
            let old = old.filter_map(|suite| suite.suite().as_str()).collect();
            (options.protocol_versions().len(), old)
        };

        assert_eq!(names(options(false, &[])).0, 2);
        assert_eq!(names(options(false, &[])).1.len(), 6);
        assert_eq!(names(options(true, &[])).0, 1);
        let two = ["TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305", "TLS_RSA_WITH_RC4_128_SHA"];
        assert_eq!(names(options(false, &two)).1, ["TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256"]);
        assert_eq!(options(false, &two).missing_suites(), ["TLS_RSA_WITH_RC4_128_SHA"]);
    }

    #[test]
    fn supported_suites_match_the_provider() {
        let provider = Options::default().provider();
        let suites = provider.cipher_suites.iter().filter_map(|suite| suite.suite().as_str());

        // `rustls` has other names for the suites of TLS 1.3.
        let mut names: Vec<String> = suites.map(|name| name.replace("TLS13_", "TLS_")).collect();
        names.sort();

        assert_eq!(names, SUPPORTED_SUITES);
    }
}
