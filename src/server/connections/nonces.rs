//! The nonces by which a member recognizes its own requests.
//!
//! ```text
//!   A -> B    GET /norn/snapshot     X-Norn-Nonce: 7f3a...
//!   B -> A    POST /norn/confirm     7f3a..., at the URL that is registered for A
//!   A -> B    200, while its request is open
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::platform::runtime::{self, sync::watch};

pub(crate) const NONCE_HEADER: &str = "X-Norn-Nonce";
/// The status with which a member says that it has not sent a nonce.
pub(crate) const DENIED: u16 = 403;

#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Confirmation {
    /// The member from which a request claims to come.
    pub(crate) member: u64,
    pub(crate) nonce: String,
    /// Asks another member than the sender whether it recognizes the sender by this key. It is
    /// empty for an unsigned request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<String>,
}

/// The nonces of this server's open requests.
#[derive(Clone, Debug)]
pub(crate) struct Nonces(Arc<watch::Sender<BTreeSet<String>>>);

impl Default for Nonces {
    fn default() -> Nonces {
        Nonces(Arc::new(watch::channel(BTreeSet::new()).0))
    }
}

impl Nonces {
    /// Returns the nonce for a new request.
    pub(crate) fn issue(&self) -> Nonce {
        let text = format!("{:032x}", u128::from_be_bytes(runtime::secure_random()));
        self.0.send_modify(|open| {
            open.insert(text.clone());
        });

        Nonce { text, nonces: self.clone() }
    }

    pub(crate) fn contains(&self, nonce: &str) -> bool {
        self.0.borrow().contains(nonce)
    }

    /// Completes once a request is open, whose recipient may ask for a confirmation.
    pub(crate) async fn wait_for_any(&self) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.0.subscribe().wait_for(|open| !open.is_empty()).await;
    }
}

/// A nonce, which is confirmed until it is dropped.
pub(crate) struct Nonce {
    pub(crate) text: String,
    nonces: Nonces,
}

impl Drop for Nonce {
    fn drop(&mut self) {
        self.nonces.0.send_modify(|open| {
            open.remove(&self.text);
        });
    }
}
