//! Ends the open connections of a certificate that was revoked, or whose CA was removed.
//!
//! A connection may last for months, so a check at its handshake is not enough. A thread reads the
//! files, so that a hung mount stalls nothing else, and marks the connections that fail.

use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use norn_net::trust::{Certificate, Purpose, ReloadingTrustStore, RevocationList, TrustStore};
use rustls::CommonState;

use super::Options;
use super::monitor::POLL_INTERVAL;
use crate::platform::runtime::{self, time};

/// Whether the certificate of one connection is still trusted.
#[derive(Debug, Default)]
pub(super) struct Trust {
    is_revoked: Option<Arc<AtomicBool>>,
}

impl Trust {
    pub(super) fn check(&self) -> io::Result<()> {
        if self.is_revoked.as_ref().is_some_and(|flag| flag.load(Ordering::Relaxed)) {
            let text = "tls: the other side's certificate was revoked, or its CA was removed";
            return Err(io::Error::new(ErrorKind::ConnectionAborted, text));
        }
        Ok(())
    }
}

/// The verified connections of one listener or connector. Its thread ends when this is dropped.
#[derive(Debug)]
pub(super) struct OpenConnections {
    ca_file: String,
    crl_file: String,
    /// The role of the other side.
    purpose: Purpose,
    queue: Mutex<Queue>,
}

#[derive(Debug, Default)]
struct Queue {
    /// The connections that the thread has not taken yet.
    new: Vec<Connection>,
    has_thread: bool,
}

#[derive(Debug)]
struct Connection {
    chain: Vec<Certificate>,
    /// The CAs with which the chain was last verified.
    authorities: Arc<TrustStore>,
    /// The time of the handshake, in Unix seconds.
    opened_at: i64,
    is_revoked: Weak<AtomicBool>,
}

impl OpenConnections {
    pub(super) fn new(options: &Options, purpose: Purpose) -> Arc<OpenConnections> {
        Arc::new(OpenConnections {
            ca_file: options.trusted_ca_file.clone(),
            crl_file: options.crl_file.clone(),
            purpose,
            queue: Mutex::default(),
        })
    }

    /// Adds a connection whose handshake has verified the other side with `authorities`.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub(super) fn add(
        self: &Arc<Self>,
        session: &CommonState,
        authorities: Option<Arc<TrustStore>>,
    ) -> io::Result<Trust> {
        let has_files = !self.ca_file.is_empty() || !self.crl_file.is_empty();
        let Some(authorities) = authorities.filter(|_| has_files) else {
            return Ok(Trust::default());
        };

        let presented = session.peer_certificates().unwrap_or_default();
        let chain = presented.iter().filter_map(|der| Certificate::parse(der).ok()).collect();
        let is_revoked = Arc::new(AtomicBool::new(false));

        let mut queue = self.lock();
        if !queue.has_thread {
            self.start_thread()?;
            queue.has_thread = true;
        }
        queue.new.push(Connection {
            chain,
            authorities,
            opened_at: now(),
            is_revoked: Arc::downgrade(&is_revoked),
        });

        Ok(Trust { is_revoked: Some(is_revoked) })
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn start_thread(self: &Arc<Self>) -> io::Result<()> {
        let owner = Arc::downgrade(self);
        let mut connections = Vec::new();

        runtime::poll_in_background("norn-revocation", POLL_INTERVAL, move || {
            let Some(owner) = owner.upgrade() else { return false };
            connections.append(&mut owner.lock().new);

            owner.mark_revoked(&mut connections);
            true
        })
    }

    /// Also forgets the connections that have ended. A file that is invalid, as it may be for a
    /// moment while it is replaced, revokes nothing.
    fn mark_revoked(&self, connections: &mut Vec<Connection>) {
        let ca_file = Some(&self.ca_file).filter(|path| !path.is_empty());
        let authorities = ca_file.and_then(|path| ReloadingTrustStore::load(path).ok());
        let authorities = authorities.map(|store| store.current());
        let revoked = RevocationList::load(&self.crl_file).ok();

        connections.retain_mut(|connection| {
            let Some(is_revoked) = connection.is_revoked.upgrade() else { return false };

            let is_listed = revoked.as_ref().is_some_and(|list| connection.is_in(list));
            let is_trusted = !is_listed
                && authorities.as_ref().is_none_or(|store| connection.verify(store, self.purpose));

            is_revoked.store(!is_trusted, Ordering::Relaxed);
            is_trusted
        });
    }
}

impl Connection {
    fn is_in(&self, list: &RevocationList) -> bool {
        self.chain.iter().any(|certificate| list.contains(certificate))
    }

    /// Verifies the chain again, if the CAs have changed.
    fn verify(&mut self, authorities: &Arc<TrustStore>, purpose: Purpose) -> bool {
        if Arc::ptr_eq(&self.authorities, authorities) {
            return true;
        }
        self.authorities = Arc::clone(authorities);

        // An expiry is no revocation, so the time of the handshake counts. A renewed CA may only be
        // valid now.
        let Some((leaf, intermediates)) = self.chain.split_first() else { return false };
        let is_valid_at =
            |time| authorities.verify(leaf, intermediates, purpose, None, time).is_ok();

        is_valid_at(self.opened_at) || is_valid_at(now())
    }
}

fn now() -> i64 {
    time::unix().as_secs().cast_signed()
}
