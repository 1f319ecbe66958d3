//! The endpoints that a proxy's calls may use, as decided by its health checks.

use tokio::sync::watch;

/// Restricts relayed calls to some endpoints. Clones share the restriction.
#[derive(Clone, Debug)]
pub struct EndpointFilter(watch::Sender<Option<Vec<String>>>);

impl Default for EndpointFilter {
    /// A filter that allows all endpoints.
    fn default() -> EndpointFilter {
        EndpointFilter(watch::Sender::new(None))
    }
}

impl EndpointFilter {
    /// Allows only these endpoints, or all with `None`. Returns whether that is a change.
    pub fn allow(&self, endpoints: Option<Vec<String>>) -> bool {
        self.0.send_if_modified(|allowed| std::mem::replace(allowed, endpoints) != *allowed)
    }

    pub(crate) fn excludes(&self, endpoint: &str) -> bool {
        self.0.borrow().as_ref().is_some_and(|allowed| !allowed.iter().any(|url| url == endpoint))
    }

    /// Waits until `endpoint` is not allowed. Cancel safe.
    pub async fn excluded(&self, endpoint: &str) {
        let mut changes = self.0.subscribe();
        while !self.excludes(endpoint) {
            // This cannot fail, because `self` is a sender.
            let _ = changes.changed().await;
        }
    }
}
