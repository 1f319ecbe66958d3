//! Endpoints from the SRV records of a domain, for `nornd gateway` and `nornd grpc-proxy`.

use super::error::ErrorKind;
use crate::connections::dialer::Dialer;
use crate::connections::tls;
use crate::log::Log;

/// The domain, and which of its endpoints are accepted.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct SrvDiscovery {
    pub name: String,
    /// Suffix of the service names `etcd-client` and `etcd-client-ssl`.
    pub service_name: String,
    /// Whether all endpoints are accepted unchecked, also those without TLS.
    pub allow_plaintext: bool,
    /// CA file for TLS endpoints. If empty, the system's CAs are used.
    pub trusted_ca_file: String,
}

/// Returns the URLs of all accepted endpoints. Unless `allow_plaintext` is set, an endpoint must
/// use TLS with a trusted certificate.
///
/// # Errors
/// The DNS query fails, or no endpoint is left.
pub(crate) async fn discover(domain: &SrvDiscovery, log: &Log) -> Result<Vec<String>, ErrorKind> {
    let targets = norn_net::dns::discover("etcd-client", &domain.service_name, &domain.name)?;
    let tls = tls::Options {
        trusted_ca_file: domain.trusted_ca_file.clone(),
        speaks_http2: true,
        ..tls::Options::default()
    };
    let dialer = Dialer::from_options(&tls)?;

    let mut found = Vec::new();
    for (scheme, target) in targets {
        let url = format!("{scheme}://{}:{}", target.host, target.port);
        let verdict = match (domain.allow_plaintext, scheme) {
            (true, _) => Ok(()),
            (false, "https") => dialer.dial(&url).await.map(drop),
            (false, _) => Err("it has no TLS".into()),
        };
        match verdict {
            Ok(()) => found.push(url),
            Err(error) => {
                let error = error.to_string();
                let fields = [("endpoint", (&url).into()), ("error", (&error).into())];
                log.warn("ignoring discovered endpoint", &fields);
            }
        }
    }

    if found.is_empty() {
        return Err(ErrorKind::NoUsableEndpoint);
    }
    Ok(found)
}
