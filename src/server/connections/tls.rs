//! TLS for clients and between members, by etcd's rules.
//!
//! Certificates, keys and CAs are reloaded for every handshake, so a replaced file applies from the
//! next connection on. Sessions are not resumed: a client that reconnects presents its certificate
//! again.

mod acceptor;
mod allowed_names;
mod auto_tls;
mod cluster_claim;
mod connector;
mod error;
mod loader;
mod member_address;
mod monitor;
mod options;
mod plain_or_tls;
mod revocation;

pub use acceptor::Acceptor;
pub(crate) use acceptor::{MisplacedPeer, Rejection};
pub(crate) use auto_tls::ensure_certificate;
pub use connector::PeerTlsConnector;
pub use error::{OptionsError, SetupError};
pub(crate) use monitor::{FileStatus, TlsMonitor};
pub use options::Options;
pub(crate) use options::TlsVersions;
pub use plain_or_tls::MaybeTlsStream;

/// The identity of a peer that connected with TLS. Each request on such a connection has it in its
/// extensions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TlsPeerIdentity {
    /// The CommonName of the client's certificate. `None`: there is no certificate, or it has no
    /// name.
    pub common_name: Option<std::sync::Arc<str>>,
    /// Whether the listener demands a certificate, and has verified this one against its CAs.
    pub(crate) is_verified: bool,
}

impl TlsPeerIdentity {
    /// Whether a request's connection has a verified certificate.
    pub(crate) fn is_verified_in(extensions: &http::Extensions) -> bool {
        extensions.get::<TlsPeerIdentity>().is_some_and(|identity| identity.is_verified)
    }

    /// The CommonName of the certificate on a request's connection.
    pub(crate) fn common_name_of(extensions: &http::Extensions) -> Option<std::sync::Arc<str>> {
        extensions.get::<TlsPeerIdentity>()?.common_name.clone()
    }
}

/// The names in the peer's certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct CertNames {
    common_name: Option<String>,
    dns_names: Vec<String>,
    ip_addresses: Vec<std::net::IpAddr>,
}

impl From<norn_net::trust::Certificate> for CertNames {
    fn from(certificate: norn_net::trust::Certificate) -> CertNames {
        let norn_net::trust::Certificate { common_name, dns_names, ip_addresses, .. } = certificate;
        CertNames { common_name, dns_names, ip_addresses }
    }
}

/// Whether a URL has a TLS scheme.
pub(crate) fn is_tls_url(url: &str) -> bool {
    url.starts_with("https:") || url.starts_with("unixs:")
}
