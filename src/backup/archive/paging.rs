//! Reads a cluster's keys in pages of a bounded size. Range has a limit in keys but not in bytes,
//! and etcd holds a whole response in memory.

use norn_proto::etcdserverpb as pb;
use prost::Message as _;

use crate::ports::{Cluster, ClusterError};

/// The size that a page aims at.
const PAGE_BYTES: usize = 4 << 20;
/// The first page is short, because each value may have the 1.5 MiB that a request may have.
const PAGE_KEYS_FIRST: usize = 4;
/// kube-apiserver's clients list as many.
const PAGE_KEYS_MAX: usize = 500;
/// A page has at most this many times the keys of the one before, whose values say little about
/// later ones.
const GROWTH_MAX: usize = 4;

/// Chooses the length of each page from the size of the previous one.
pub(crate) struct Pager<'a> {
    cluster: &'a dyn Cluster,
    limit: usize,
}

impl<'a> Pager<'a> {
    pub(crate) fn new(cluster: &'a dyn Cluster) -> Pager<'a> {
        Pager { cluster, limit: PAGE_KEYS_FIRST }
    }

    /// The maximum number of keys in the next page.
    pub(crate) fn limit(&self) -> usize {
        self.limit
    }

    /// Reads the first page of a range. One that is too large, or too slow, is requested again
    /// with a single key.
    pub(crate) async fn read(
        &mut self,
        request: pb::RangeRequest,
    ) -> Result<pb::RangeResponse, ClusterError> {
        let page = loop {
            let request = pb::RangeRequest { limit: self.limit as i64, ..request.clone() };
            match self.cluster.range(request).await {
                Err(ClusterError::TooLarge(_) | ClusterError::Unavailable(_)) if self.limit > 1 => {
                    self.limit = 1;
                }
                other => break other?,
            }
        };

        if let Some(average) = page.encoded_len().checked_div(page.kvs.len()) {
            let keys_max = PAGE_KEYS_MAX.min(self.limit.max(GROWTH_MAX * page.kvs.len()));
            self.limit = (PAGE_BYTES / average).clamp(1, keys_max);
        }
        Ok(page)
    }
}
