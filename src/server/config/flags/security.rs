//! The settings with which an operator asks for a protection. A flag, a variable or a key that
//! names one of them is never ignored: the member applies it, or refuses to start.

use norn_go::urls::host;

use super::{Flag, FlagKind, FlagValues, find_setting, value};
use crate::connections::tls::is_tls_url;

const NAMES: &[&str] = &[
    "audit-log",
    "auth-token",
    "auth-token-ttl",
    "auto-tls",
    "bcrypt-cost",
    "cert-file",
    "cipher-suites",
    "client-cert-allowed-cn",
    "client-cert-allowed-hostname",
    "client-cert-auth",
    "client-crl-file",
    "cors",
    "discovery-cacert",
    "discovery-cert",
    "discovery-insecure-transport",
    "discovery-key",
    "enable-grpc-gateway",
    "host-whitelist",
    "initial-root-password-file",
    "key-file",
    "peer-auto-tls",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
    "peer-cert-file",
    "peer-client-cert-auth",
    "peer-client-cert-file",
    "peer-client-key-file",
    "peer-crl-file",
    "peer-key-file",
    "peer-trusted-ca-file",
    "strict-cert-verification",
    "tls-max-version",
    "tls-min-version",
    "trusted-ca-file",
];

/// Names that a setting had before etcd 3.4, or has in other programs, each with that setting.
const OTHER_NAMES: &[(&str, &str)] = &[
    ("ca-cert-file", "trusted-ca-file"),
    ("ca-file", "trusted-ca-file"),
    ("client-auth", "client-cert-auth"),
    ("client-cert-authentication", "client-cert-auth"),
    ("client-trusted-ca-file", "trusted-ca-file"),
    ("peer-ca-file", "peer-trusted-ca-file"),
    ("root-password", "initial-root-password-file"),
    ("trusted-ca", "trusted-ca-file"),
];

/// Longer names are not compared: no setting is nearly as long, and it takes quadratic time.
const NAME_BYTES_MAX: usize = 100;

pub(in crate::config) fn is_security_setting(name: &str) -> bool {
    NAMES.contains(&name)
}

/// The security setting of which an unknown name is a misspelling, if there is one.
pub(in crate::config) fn find_misspelt(name: &str) -> Option<&'static Flag> {
    let spellings = NAMES.iter().map(|name| (*name, *name)).chain(OTHER_NAMES.iter().copied());
    let near = spellings.filter_map(|(known, meant)| Some((typos(name, known)?, meant)));

    let (_, meant) = near.min()?;
    find_setting(meant)
}

/// The number of typos that turn `known` into `name`, if it is small. Case and punctuation do not
/// count.
pub(in crate::config) fn typos(name: &str, known: &str) -> Option<usize> {
    if name.len() > NAME_BYTES_MAX {
        return None;
    }

    let letters = |text: &str| text.to_lowercase().replace(|c: char| !c.is_alphanumeric(), "");
    let known = letters(known);

    let distance = strsim::damerau_levenshtein(&letters(name), &known);
    (distance <= (known.len() / 4).min(2)).then_some(distance)
}

/// A flag or a variable that sets nothing, because it is misspelt or beside a configuration file.
#[derive(Clone, Debug)]
pub(in crate::config) struct UnusedSetting {
    /// The name as the operator has written it.
    pub(in crate::config) spelling: String,
    pub(in crate::config) flag: &'static Flag,
    pub(in crate::config) value: String,
}

impl UnusedSetting {
    /// Whether it asks for a protection that a member with these values lacks.
    pub(in crate::config) fn is_dropped_by(&self, values: &FlagValues) -> bool {
        let flag = self.flag;
        // Templates often spell out the default, which asks for nothing.
        if self.value.is_empty() || value::is_same(flag, &self.value, flag.default) {
            return false;
        }
        if flag.kind == FlagKind::Urls && flag.name.starts_with("listen-") {
            return is_more_exposed(&values.urls(flag.name), &value::split_urls(&self.value));
        }

        is_security_setting(flag.name) && !value::is_same(flag, &self.value, values.text(flag.name))
    }
}

/// Whether the listeners in `used` lack the TLS of those in `asked`, or their limit to this
/// machine.
fn is_more_exposed(used: &[String], asked: &[String]) -> bool {
    let has_tls = |urls: &[String]| urls.iter().any(|url| is_tls_url(url));
    let is_local = |urls: &[String]| urls.iter().all(|url| is_local_url(url));

    let lacks_tls = has_tls(asked) && !has_tls(used) && !used.is_empty();
    lacks_tls || (is_local(asked) && !is_local(used))
}

fn is_local_url(url: &str) -> bool {
    let host = host(url);
    let is_loopback = host.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback());

    is_loopback || host == "localhost" || url.starts_with("unix")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_security_setting_exists() {
        for name in NAMES {
            assert_eq!(find_misspelt(name).map(|flag| flag.name), Some(*name));
        }
    }
}
