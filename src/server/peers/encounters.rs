//! The other clusters that this member has recently dialled, or been dialled by.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use crate::log::throttle::LogThrottle;
use crate::platform::runtime::sync::Notify;
use crate::platform::runtime::time::Instant;

/// An encounter is forgotten after this long. Members redial ten times a second, and query a listed
/// member of another cluster every ten seconds.
const MEMORY: Duration = Duration::from_secs(25);
/// Maximum number of clusters that are remembered. One is enough for the alert.
const CLUSTERS_MAX: usize = 8;
/// A longer URL is not kept. The sender chooses it, and it goes into the log.
const URL_BYTES_MAX: usize = 512;

struct Encounter {
    url: Option<String>,
    at: Instant,
}

#[derive(Default)]
pub(crate) struct Encounters {
    by_cluster: RefCell<BTreeMap<u64, Encounter>>,
    has_new: Notify,
    /// Limits the log lines about the requests of each cluster.
    pub(crate) throttle: LogThrottle,
}

impl Encounters {
    /// Records a request to or from a member of `cluster`, with its peer URL if that is known.
    pub(crate) fn record(&self, cluster: u64, url: Option<String>) {
        let mut by_cluster = self.by_cluster.borrow_mut();
        by_cluster.retain(|_, encounter| encounter.at.elapsed() < MEMORY);

        let known = by_cluster.remove(&cluster);
        if known.is_none() && by_cluster.len() >= CLUSTERS_MAX {
            return;
        }

        let url = url.filter(|url| url.len() <= URL_BYTES_MAX);
        let known_url = known.as_ref().and_then(|known| known.url.clone());
        if known.is_none() || (url.is_some() && known_url.is_none()) {
            self.has_new.notify_one();
        }

        by_cluster.insert(cluster, Encounter { url: url.or(known_url), at: Instant::now() });
    }

    /// The IDs of the clusters, each with the URL of a member.
    pub(crate) fn recent(&self) -> Vec<(u64, Option<String>)> {
        let by_cluster = self.by_cluster.borrow();
        let recent = by_cluster.iter().filter(|(_, encounter)| encounter.at.elapsed() < MEMORY);

        recent.map(|(cluster, encounter)| (*cluster, encounter.url.clone())).collect()
    }

    /// Completes when a new cluster, or the first URL of a known cluster, has been recorded.
    pub(crate) async fn wait_for_new(&self) {
        self.has_new.notified().await;
    }
}
