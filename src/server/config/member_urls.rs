//! The URLs that a member listens on and advertises.

use std::net::{IpAddr, SocketAddr};

use norn_go::urls::{self as url, host};

use super::ConfigError;
use super::flags::FlagValues;
use crate::connections::tls;

pub(super) struct MemberUrls {
    pub(super) listen_peer_urls: Vec<String>,
    pub(super) listen_client_urls: Vec<String>,
    pub(super) listen_client_http_urls: Vec<String>,
    pub(super) listen_metrics_urls: Vec<String>,
    pub(super) advertise_peer_urls: Vec<String>,
    pub(super) advertise_client_urls: Vec<String>,
    /// Whether the advertised peer URL is derived from the machine's address.
    is_detected: bool,
}

impl MemberUrls {
    /// Also returns the TLS options for clients. They decide whether an `https` URL is valid.
    pub(super) fn from_flags(
        values: &FlagValues,
        machine: Option<IpAddr>,
    ) -> Result<(MemberUrls, tls::Options), ConfigError> {
        let listen_peer_urls = values.urls("listen-peer-urls");
        let listen_client_urls = values.urls("listen-client-urls");
        let listen_client_http_urls = values.urls("listen-client-http-urls");
        let listen_metrics_urls = values.urls("listen-metrics-urls");
        for list in
            [&listen_peer_urls, &listen_client_urls, &listen_client_http_urls, &listen_metrics_urls]
        {
            for url in list {
                check_bindable(url)?;
            }
        }

        let client_tls = tls::Options::for_clients(values)?;
        if !client_tls.has_certificate() {
            let mut urls = listen_client_urls.iter().chain(&listen_client_http_urls);
            if let Some(url) = urls.find(|url| tls::is_tls_url(url)) {
                return Err(ConfigError::ClientUrlWithoutCertificate { url: url.clone() });
            }
            if listen_metrics_urls.iter().any(|url| tls::is_tls_url(url)) {
                return Err(ConfigError::MetricsUrlWithoutCertificate);
            }
        }

        let detect = |flag: &str, listen_urls: &[String]| {
            if values.is_set(flag) && !values.text(flag).is_empty() {
                return None;
            }
            let address = SocketAddr::new(machine?, wildcard_port(listen_urls)?);
            Some(vec![format!("http://{address}")])
        };
        let detected = detect("initial-advertise-peer-urls", &listen_peer_urls);
        let is_detected = detected.is_some();
        let advertise_peer_urls =
            detected.unwrap_or_else(|| values.urls("initial-advertise-peer-urls"));
        for url in &advertise_peer_urls {
            if host(url).is_empty() {
                return Err(ConfigError::PeerUrlWithoutHost { url: url.clone() });
            }
        }

        let advertise_client_urls = detect("advertise-client-urls", &listen_client_urls)
            .unwrap_or_else(|| values.urls("advertise-client-urls"));
        for url in &advertise_client_urls {
            if host(url).is_empty() {
                return Err(ConfigError::ClientUrlWithoutHost { url: url.clone() });
            }
        }

        for url in &listen_client_http_urls {
            if listen_client_urls.contains(url) {
                return Err(ConfigError::SharedHttpUrl { url: url.clone() });
            }
        }

        let urls = MemberUrls {
            listen_peer_urls,
            listen_client_urls,
            listen_client_http_urls,
            listen_metrics_urls,
            advertise_peer_urls,
            advertise_client_urls,
            is_detected,
        };
        Ok((urls, client_tls))
    }

    /// `--initial-cluster`. By default, a member with its own name or address is the only one.
    pub(super) fn initial_cluster(&self, values: &FlagValues) -> String {
        let is_named = values.is_set("name") || self.is_detected;
        if !is_named || values.is_set("initial-cluster") {
            return values.text("initial-cluster").to_owned();
        }

        let own =
            self.advertise_peer_urls.iter().map(|url| format!("{}={url}", values.text("name")));
        own.collect::<Vec<_>>().join(",")
    }
}

pub(super) fn check_bindable(url: &str) -> Result<(), ConfigError> {
    if url.starts_with("unix") {
        return Ok(());
    }
    let host = host(url);
    if host == "localhost" || host.parse::<IpAddr>().is_ok() {
        return Ok(());
    }
    Err(ConfigError::NotBindable { url: url.to_owned() })
}

/// The port of the first URL, if that URL stands for all addresses of this machine.
fn wildcard_port(urls: &[String]) -> Option<u16> {
    let first = urls.first().filter(|url| host(url) == "0.0.0.0")?;
    url::address(first).rsplit_once(':')?.1.parse().ok()
}
