//! The sections of the configuration file, whose keys are not the names of their flags.

use crate::config::flags::{Flag, find_setting};

/// Section, key in that section, and name of the flag. A dot separates nested sections.
#[rustfmt::skip]
pub(super) const SECTIONS: &[(&str, &str, &str)] = &[
    ("socket-options", "reuse-port", "socket-reuse-port"),
    ("socket-options", "reuse-address", "socket-reuse-address"),
    ("client-transport-security", "cert-file", "cert-file"),
    ("client-transport-security", "key-file", "key-file"),
    ("client-transport-security", "client-cert-file", "client-cert-file"),
    ("client-transport-security", "client-key-file", "client-key-file"),
    ("client-transport-security", "client-cert-auth", "client-cert-auth"),
    ("client-transport-security", "trusted-ca-file", "trusted-ca-file"),
    ("client-transport-security", "auto-tls", "auto-tls"),
    ("client-transport-security", "allowed-cn", "client-cert-allowed-cn"),
    ("client-transport-security", "allowed-hostname", "client-cert-allowed-hostname"),
    ("peer-transport-security", "cert-file", "peer-cert-file"),
    ("peer-transport-security", "key-file", "peer-key-file"),
    ("peer-transport-security", "client-cert-file", "peer-client-cert-file"),
    ("peer-transport-security", "client-key-file", "peer-client-key-file"),
    ("peer-transport-security", "client-cert-auth", "peer-client-cert-auth"),
    ("peer-transport-security", "trusted-ca-file", "peer-trusted-ca-file"),
    ("peer-transport-security", "auto-tls", "peer-auto-tls"),
    ("peer-transport-security", "allowed-cn", "peer-cert-allowed-cn"),
    ("peer-transport-security", "allowed-hostname", "peer-cert-allowed-hostname"),
    ("peer-transport-security", "skip-client-san-verification", "peer-skip-client-san-verification"),
    // The sample file of older versions of etcd has this key, although etcd ignores it.
    ("peer-transport-security", "peer-client-cert-auth", "peer-client-cert-auth"),
    // etcd also reads these by the names of their Go fields. Ignoring them would admit clients.
    ("clienttlsinfo", "crlfile", "client-crl-file"),
    ("clienttlsinfo", "allowedcn", "client-cert-allowed-cn"),
    ("clienttlsinfo", "allowedhostname", "client-cert-allowed-hostname"),
    ("peertlsinfo", "crlfile", "peer-crl-file"),
    ("peertlsinfo", "allowedcn", "peer-cert-allowed-cn"),
    ("peertlsinfo", "allowedhostname", "peer-cert-allowed-hostname"),
    ("discovery-config", "token", "discovery-token"),
    ("discovery-config.client", "endpoints", "discovery-endpoints"),
    ("discovery-config.client", "dial-timeout", "discovery-dial-timeout"),
    ("discovery-config.client", "request-timeout", "discovery-request-timeout"),
    ("discovery-config.client", "keepalive-time", "discovery-keepalive-time"),
    ("discovery-config.client", "keepalive-timeout", "discovery-keepalive-timeout"),
    ("discovery-config.client.secure", "cert", "discovery-cert"),
    ("discovery-config.client.secure", "key", "discovery-key"),
    ("discovery-config.client.secure", "cacert", "discovery-cacert"),
    ("discovery-config.client.secure", "insecure-transport", "discovery-insecure-transport"),
    ("discovery-config.client.secure", "insecure-skip-tls-verify", "discovery-insecure-skip-tls-verify"),
    ("discovery-config.client.auth", "username", "discovery-user"),
    ("discovery-config.client.auth", "password", "discovery-password"),
];

pub(super) fn find_section(name: &str) -> Option<&'static str> {
    SECTIONS.iter().map(|(section, _, _)| *section).find(|section| *section == name)
}

pub(super) fn find_key(section: &str, key: &str) -> Option<&'static Flag> {
    let (_, _, name) = SECTIONS.iter().find(|row| (row.0, row.1) == (section, key))?;
    find_setting(name)
}

/// Whether all keys of this section concern TLS or credentials.
pub(super) fn is_security_section(section: &str) -> bool {
    ["-security", "tlsinfo", ".secure", ".auth"].iter().any(|suffix| section.ends_with(suffix))
}
