//! Checks that each protection in a configuration takes effect somewhere. etcd starts without those
//! that do not.

use super::MemberConfig;
use super::discovery::Discovery;
use super::error::DroppedProtection;
use crate::connections::tls::{self, is_tls_url};

/// The names of the settings for clients, or of those for peers.
struct SettingNames {
    listen_urls: &'static str,
    cert_file: &'static str,
    auto_tls: &'static str,
    client_cert_auth: &'static str,
    ca_file: &'static str,
    crl_file: &'static str,
    allowed_cn: &'static str,
    allowed_hostname: &'static str,
}

const CLIENT: SettingNames = SettingNames {
    listen_urls: "--listen-client-urls",
    cert_file: "--cert-file",
    auto_tls: "--auto-tls",
    client_cert_auth: "--client-cert-auth",
    ca_file: "--trusted-ca-file",
    crl_file: "--client-crl-file",
    allowed_cn: "allowed-cn of client-transport-security",
    allowed_hostname: "--client-cert-allowed-hostname",
};

const PEER: SettingNames = SettingNames {
    listen_urls: "--listen-peer-urls",
    cert_file: "--peer-cert-file",
    auto_tls: "--peer-auto-tls",
    client_cert_auth: "--peer-client-cert-auth",
    ca_file: "--peer-trusted-ca-file",
    crl_file: "--peer-crl-file",
    allowed_cn: "--peer-cert-allowed-cn",
    allowed_hostname: "--peer-cert-allowed-hostname",
};

/// A plain URL beside one with TLS is valid: the operator has chosen both.
pub(crate) fn check(config: &MemberConfig) -> Result<(), DroppedProtection> {
    check_clients(config)?;
    check_peers(config)?;
    check_discovery(&config.discovery)
}

fn check_clients(config: &MemberConfig) -> Result<(), DroppedProtection> {
    let options = &config.client_tls;
    let lists =
        [&config.listen_client_urls, &config.listen_client_http_urls, &config.listen_metrics_urls];

    let has_tls_listener = lists.into_iter().flatten().any(|url| is_tls_url(url));
    let setting = CLIENT.demand(options).or(CLIENT.certificate(options));
    if !has_tls_listener && let Some(setting) = setting {
        return Err(DroppedProtection::NoTlsUrl { setting, urls: CLIENT.listen_urls });
    }

    CLIENT.check_verification(options)
}

fn check_peers(config: &MemberConfig) -> Result<(), DroppedProtection> {
    let options = &config.peer_tls;

    // A socket file for members has no TLS, even if its URL says `unixs`.
    let is_https = |url: &String| url.starts_with("https:");
    let has_tls_listener = config.listen_peer_urls.iter().any(is_https);
    let dials_tls = config.initial_cluster.values().flatten().any(is_https);

    // While a cluster changes to TLS, a member needs its certificate and the CA to dial the others.
    let setting = if dials_tls {
        options.client_cert_auth.then_some(PEER.client_cert_auth)
    } else {
        PEER.demand(options).or(PEER.certificate(options))
    };
    if !has_tls_listener && let Some(setting) = setting {
        return Err(if dials_tls {
            DroppedProtection::NoTlsUrl { setting, urls: PEER.listen_urls }
        } else {
            DroppedProtection::NoPeerTlsUrl { setting }
        });
    }

    let is_self_signed = options.is_auto && options.own.is_empty() && options.dialling.is_empty();
    if is_self_signed && let Some(setting) = PEER.demand(options) {
        return Err(DroppedProtection::SelfSignedPeers { setting });
    }

    PEER.check_verification(options)
}

fn check_discovery(discovery: &Discovery) -> Result<(), DroppedProtection> {
    let Discovery::Registry(registry) = discovery else { return Ok(()) };
    if registry.endpoints.iter().any(|url| is_tls_url(url)) {
        return Ok(());
    }

    let setting = first_set([
        ("--discovery-cacert", !registry.tls.trusted_ca_file.is_empty()),
        ("--discovery-cert", !registry.tls.own.is_empty()),
    ]);
    let urls = "--discovery-endpoints";
    setting.map_or(Ok(()), |setting| Err(DroppedProtection::NoTlsUrl { setting, urls }))
}

impl SettingNames {
    /// A setting that makes callers present a certificate.
    fn demand(&self, options: &tls::Options) -> Option<&'static str> {
        first_set([
            (self.client_cert_auth, options.client_cert_auth),
            (self.ca_file, !options.trusted_ca_file.is_empty()),
        ])
    }

    /// A setting that gives the member a certificate of its own.
    fn certificate(&self, options: &tls::Options) -> Option<&'static str> {
        first_set([(self.cert_file, !options.own.is_empty()), (self.auto_tls, options.is_auto)])
    }

    /// Checks that the settings for the certificates of callers keep anybody out.
    fn check_verification(&self, options: &tls::Options) -> Result<(), DroppedProtection> {
        let ca_file = self.ca_file;
        let names = first_set([
            (self.allowed_cn, !options.allowed_cns.is_empty()),
            (self.allowed_hostname, !options.allowed_hostnames.is_empty()),
        ]);
        let restriction = names.or((!options.crl_file.is_empty()).then_some(self.crl_file));

        match (self.demand(options), restriction) {
            (None, Some(setting)) => {
                Err(DroppedProtection::NoCertificateDemanded { setting, ca_file })
            }
            (Some(setting), _) if options.trusted_ca_file.is_empty() && names.is_none() => {
                Err(DroppedProtection::PublicAuthorities { setting, ca_file })
            }
            _ => Ok(()),
        }
    }
}

fn first_set<const N: usize>(settings: [(&'static str, bool); N]) -> Option<&'static str> {
    settings.into_iter().find_map(|(name, is_set)| is_set.then_some(name))
}
