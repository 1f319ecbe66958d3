//! Reads a server's TLS files periodically. This keeps their last valid contents recent however
//! rare handshakes are, and provides the metrics.
//!
//! It has its own thread, so that a hung mount stalls nothing else.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use norn_net::trust::{Certificate, ReloadingKeyPair, ReloadingTrustStore, RevocationList};

use super::Options;
use crate::platform::runtime;

pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The state of one file at the last poll.
#[derive(Clone, Debug)]
pub(crate) struct FileStatus {
    /// The flag that names the file, without dashes.
    pub(crate) flag: &'static str,
    pub(crate) path: String,
    /// The first expiry of the certificates in use, in Unix seconds.
    pub(crate) expiry: Option<i64>,
    pub(crate) error: Option<String>,
}

/// The results of the last poll. The polling thread ends when this is dropped.
#[derive(Default)]
pub(crate) struct TlsMonitor(Arc<Mutex<Vec<FileStatus>>>);

enum Contents {
    KeyPair(ReloadingKeyPair),
    Cas(ReloadingTrustStore),
    Crl,
}

impl TlsMonitor {
    /// Monitors the files of client and peer TLS. An argument is `None` if no URL uses its options.
    pub(crate) fn start(
        &self,
        client: Option<&Options>,
        peer: Option<&Options>,
    ) -> std::io::Result<()> {
        let mut files = Vec::new();
        for (options, [cert, ca, crl]) in [
            (client, ["cert-file", "trusted-ca-file", "client-crl-file"]),
            (peer, ["peer-cert-file", "peer-trusted-ca-file", "peer-crl-file"]),
        ] {
            let Some(Options { own, trusted_ca_file, crl_file, .. }) = options else { continue };
            files.push((cert, own.cert.clone(), Contents::KeyPair(ReloadingKeyPair::new(own))));
            files.push((crl, crl_file.clone(), Contents::Crl));
            if !trusted_ca_file.is_empty()
                && let Ok(store) = ReloadingTrustStore::load(trusted_ca_file)
            {
                files.push((ca, trusted_ca_file.clone(), Contents::Cas(store)));
            }
        }

        if let Some(Options { dialling: pair, .. }) = peer {
            let contents = Contents::KeyPair(ReloadingKeyPair::new(pair));
            files.push(("peer-client-cert-file", pair.cert.clone(), contents));
        }

        files.retain(|(_, path, _)| !path.is_empty());
        if files.is_empty() {
            return Ok(());
        }

        let statuses = Arc::downgrade(&self.0);
        let poll = move || {
            let polled =
                files.iter().map(|(flag, path, contents)| contents.poll(flag, path)).collect();
            let Some(statuses) = statuses.upgrade() else { return false };
            *statuses.lock().unwrap_or_else(PoisonError::into_inner) = polled;
            true
        };

        poll();
        runtime::poll_in_background("norn-tls-files", POLL_INTERVAL, poll)
    }

    pub(crate) fn statuses(&self) -> Vec<FileStatus> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Contents {
    fn poll(&self, flag: &'static str, path: &str) -> FileStatus {
        let (expiry, error) = match self {
            Contents::KeyPair(pair) => {
                let chain = pair.load_chain().unwrap_or_default();
                (chain.iter().map(Certificate::not_after).min(), pair.reload_error())
            }
            Contents::Cas(store) => (store.current().earliest_expiry(), store.reload_error()),
            Contents::Crl => {
                (None, RevocationList::load(path).err().map(|error| error.to_string()))
            }
        };
        FileStatus { flag, path: path.to_owned(), expiry, error }
    }
}
