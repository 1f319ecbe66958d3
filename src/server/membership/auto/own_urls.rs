//! Proves that a member's peer URLs lead to its own process. Otherwise several servers could each
//! take the same entry of `--initial-cluster` for their own, and each start a cluster.
//!
//! The proof is the arrival of a request that names the URL. The request may come from a peer, so a
//! network in which a server cannot dial itself delays no member that has peers.

use std::cell::RefCell;
use std::collections::BTreeSet;

use crate::connections::dialer::Dialer;
use crate::membership::protocol::{self, PeerError, Refusal};
use crate::platform::runtime;
use crate::routes::paths::SELF_PATH;

pub(super) struct OwnUrls {
    /// A random number that distinguishes the requests of this process from those of another
    /// process with the same flags.
    nonce: u64,
    proved: RefCell<BTreeSet<String>>,
}

impl OwnUrls {
    pub(super) fn new() -> OwnUrls {
        OwnUrls { nonce: runtime::seed(), proved: RefCell::default() }
    }

    /// Records that a peer has dialled this URL, and has reached this process.
    pub(super) fn record_arrival(&self, url: &str) {
        self.proved.borrow_mut().insert(url.to_owned());
    }

    /// Responds to a server that dials its own URL.
    pub(super) fn check_nonce(&self, nonce: u64) -> Result<(), Refusal> {
        if nonce == self.nonce { Ok(()) } else { Err(Refusal::NotTheSender) }
    }

    /// Dials each URL that is not proved yet.
    pub(super) async fn prove(&self, dialer: &Dialer, urls: &[String]) -> Result<(), PeerError> {
        for url in urls {
            if self.proved.borrow().contains(url) {
                continue;
            }

            match self.dial(dialer, url).await {
                Ok(()) => self.record_arrival(url),
                // A peer's query has proved the URL meanwhile.
                Err(_) if self.proved.borrow().contains(url) => {}
                Err(error) => return Err(error),
            }
        }

        Ok(())
    }

    /// Sends the nonce to `url`. Succeeds only if the request reaches this process.
    async fn dial(&self, dialer: &Dialer, url: &str) -> Result<(), PeerError> {
        let post = async |url: String| {
            protocol::post::<_, ()>(dialer, &[url], SELF_PATH, |_| self.nonce).await
        };

        let mut error = match post(url.to_owned()).await {
            Ok(()) => return Ok(()),
            Err(error) => error,
        };

        // Retry without TLS: a server's own certificate need not be valid for the address from
        // which it dials itself, and the request has no secret.
        if let Some(address) = url.strip_prefix("https://")
            && post(format!("http://{address}")).await.is_ok()
        {
            return Ok(());
        }

        if error.failure != protocol::Failure::Silent {
            "another server responds there".clone_into(&mut error.cause);
        }
        Err(error)
    }
}
