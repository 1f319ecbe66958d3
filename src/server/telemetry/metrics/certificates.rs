//! Metrics of the TLS files: when their certificates expire, and whether they can be reloaded.

use norn_trust::{Certificate, ReloadingKeyPair, ReloadingTrustStore};

use crate::connections::tls::Options;
use crate::formats::prometheus::MetricsPage;

/// The TLS files of a server. Each scrape reads them again, as a handshake does.
#[derive(Default)]
pub(crate) struct CertificateMetrics(Vec<WatchedFile>);

struct WatchedFile {
    /// The flag that names the file, without dashes.
    flag: String,
    path: String,
    contents: Contents,
}

enum Contents {
    KeyPair(ReloadingKeyPair),
    Cas(ReloadingTrustStore),
}

impl Contents {
    /// The first expiry of the certificates in use, in Unix seconds, and whether the file has
    /// failed to reload.
    fn read(&self) -> (Option<i64>, bool) {
        match self {
            Contents::KeyPair(pair) => {
                let chain = pair.chain().unwrap_or_default();
                (chain.iter().map(Certificate::not_after).min(), pair.reload_error().is_some())
            }
            Contents::Cas(store) => {
                (store.current().earliest_expiry(), store.reload_error().is_some())
            }
        }
    }
}

impl CertificateMetrics {
    /// Adds the files of the flags that start with `prefix`.
    pub(crate) fn add(&mut self, prefix: &str, options: &Options) {
        let mut add = |flag: &str, path: &str, contents: Contents| {
            // This read provides the last valid contents, should the file become invalid.
            contents.read();
            self.0.push(WatchedFile {
                flag: format!("{prefix}{flag}"),
                path: path.to_owned(),
                contents,
            });
        };
        for (flag, pair) in [("cert-file", &options.own), ("client-cert-file", &options.dialling)] {
            // Only peer connections are dialed.
            if !pair.is_empty() && (flag == "cert-file" || !prefix.is_empty()) {
                add(flag, &pair.cert, Contents::KeyPair(ReloadingKeyPair::new(pair)));
            }
        }
        let path = &options.trusted_ca_file;
        if !path.is_empty()
            && let Ok(store) = ReloadingTrustStore::open(path)
        {
            add("trusted-ca-file", path, Contents::Cas(store));
        }
    }

    pub(crate) fn write(&self, page: &mut MetricsPage) {
        let files: Vec<_> = self
            .0
            .iter()
            .map(|file| ([("file", &*file.path), ("flag", &*file.flag)], file.contents.read()))
            .collect();
        let mut family = page.gauges(
            "norn_tls_certificate_expiry_timestamp_seconds",
            "Unix time at which the first of the certificates in use from a file expires.",
        );
        for (labels, (expiry, _)) in &files {
            if let Some(expiry) = expiry {
                family.sample(labels, *expiry as f64);
            }
        }
        drop(family);
        let mut family = page.gauges(
            "norn_tls_reload_failed",
            "1 if a TLS file is unreadable or invalid, so that its previous contents stay in use.",
        );
        for (labels, (_, has_failed)) in &files {
            family.sample(labels, f64::from(*has_failed));
        }
    }
}
