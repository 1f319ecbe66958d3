//! Links to other members that can be cut, for programs that test network partitions.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use norn_go::urls::address;

use crate::platform::runtime::sync::Notify;

#[derive(Debug, Default)]
pub struct LinkFaults {
    /// Addresses that cannot be reached.
    cut: Mutex<BTreeSet<String>>,
    changed: Notify,
}

impl LinkFaults {
    /// Cuts the links to these URLs, and restores all others. Connections over a cut link break.
    pub fn cut(&self, urls: &[String]) {
        let addresses = urls.iter().map(|url| address(url).to_owned()).collect();
        *self.cut.lock().unwrap_or_else(PoisonError::into_inner) = addresses;
        self.changed.notify_waiters();
    }

    pub(crate) fn is_cut(&self, url: &str) -> bool {
        self.cut.lock().unwrap_or_else(PoisonError::into_inner).contains(address(url))
    }

    pub(crate) async fn until_cut(&self, url: &str) {
        loop {
            // The future is created before the check, so that a change in between is not missed.
            let changed = self.changed.notified();
            if self.is_cut(url) {
                return;
            }
            changed.await;
        }
    }
}
