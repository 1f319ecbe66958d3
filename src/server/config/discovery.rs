//! Where the list of initial members comes from: the flags, a domain's SRV records, or a discovery
//! service in another cluster.

use std::time::Duration;

use norn_net::trust::KeyPairPaths;

use super::error::ConfigError;
use super::flags::FlagValues;
use crate::connections::tls;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Discovery {
    /// The list in `--initial-cluster`.
    Flags,
    /// The SRV records of a domain.
    Domain {
        domain: String,
        service_name: String,
    },
    Registry(Box<Registry>),
}

/// The cluster that provides the discovery service, and how to reach it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registry {
    pub token: String,
    pub endpoints: Vec<String>,
    pub(crate) dial_timeout: Duration,
    pub(crate) request_timeout: Duration,
    pub tls: tls::Options,
    /// User name and password.
    pub user: Option<(String, String)>,
}

impl Discovery {
    /// # Errors
    /// The flags conflict or are incomplete. The message is etcd's.
    pub(crate) fn from_flags(values: &FlagValues) -> Result<Discovery, ConfigError> {
        let text = |name: &str| values.text(name).to_owned();
        let token = text("discovery-token");
        let endpoints = text("discovery-endpoints");
        let domain = text("discovery-srv");
        let is_listed = values.is_set("initial-cluster") && !text("initial-cluster").is_empty();
        let sources = [is_listed, !domain.is_empty(), !endpoints.is_empty()];
        if sources.into_iter().filter(|is_set| *is_set).count() > 1 {
            return Err(ConfigError::ConflictingDiscovery);
        }
        if token.is_empty() != endpoints.is_empty() {
            return Err(ConfigError::IncompleteDiscovery);
        }

        if !domain.is_empty() {
            return Ok(Discovery::Domain { domain, service_name: text("discovery-srv-name") });
        }
        if endpoints.is_empty() {
            return Ok(Discovery::Flags);
        }

        // As in etcd, any TLS option turns TLS on.
        let files = ["discovery-cert", "discovery-key", "discovery-cacert"];
        let is_plain = values.bool("discovery-insecure-transport")
            && !values.bool("discovery-insecure-skip-tls-verify")
            && files.iter().all(|flag| values.text(flag).is_empty());
        let endpoint = |endpoint: &str| match endpoint.trim() {
            "" => Err(ConfigError::EmptyDiscoveryEndpoint),
            url if url.contains("://") => Ok(url.to_owned()),
            address if is_plain => Ok(format!("http://{address}")),
            address => Ok(format!("https://{address}")),
        };

        let tls = tls::Options {
            own: KeyPairPaths { cert: text("discovery-cert"), key: text("discovery-key") },
            trusted_ca_file: text("discovery-cacert"),
            insecure_skip_verify: values.bool("discovery-insecure-skip-tls-verify"),
            speaks_http2: true,
            ..tls::Options::default()
        };
        Ok(Discovery::Registry(Box::new(Registry {
            token,
            endpoints: endpoints.split(',').map(endpoint).collect::<Result<_, _>>()?,
            dial_timeout: values.duration("discovery-dial-timeout"),
            request_timeout: values.duration("discovery-request-timeout"),
            tls,
            user: Some(text("discovery-user"))
                .filter(|user| !user.is_empty())
                .map(|user| (user, text("discovery-password"))),
        })))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::flags;

    fn read(list: &[&str]) -> Result<Discovery, ConfigError> {
        let args: Vec<String> = list.iter().map(|a| (*a).to_owned()).collect();
        Discovery::from_flags(&flags::parse(&args, []).unwrap())
    }

    #[test]
    fn conflicting_or_incomplete_discovery_flags_are_rejected() {
        assert_eq!(read(&["--initial-cluster=a=http://a:1"]).unwrap(), Discovery::Flags);
        let error = |list: &[&str]| read(list).unwrap_err().to_string();
        assert!(error(&["--discovery-token=t"]).starts_with("both --discovery-token"));
        assert!(error(&["--discovery-endpoints=a:1"]).starts_with("both --discovery-token"));
        let both = ["--discovery-srv=example.com", "--initial-cluster=a=http://a:1"];
        assert!(error(&both).starts_with("multiple discovery"));
        assert!(error(&["--discovery-token=t", "--discovery-endpoints=a:1,"]).contains("empty"));
        let registry = read(&["--discovery-token=t", "--discovery-endpoints=a:1,https://b:1"]);
        let Ok(Discovery::Registry(registry)) = registry else { panic!("{registry:?}") };
        assert_eq!(registry.endpoints, ["http://a:1", "https://b:1"]);
    }
}
