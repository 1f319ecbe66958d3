//! Checks that a watch resumes in the history that it has delivered.
//!
//! A restore may set the revision back. A server accepts a watch at a future revision, so the watch
//! would miss all writes up to there, and keep those that the restore has undone.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use bytes::Bytes;
use norn_proto::{etcdserverpb as pb, mvccpb};

use crate::call::backoff;
use crate::client::Client;
use crate::error::Error;
use crate::method::RANGE;
use crate::status::{Code, Status};

const REASON: &str = "the cluster was restored or replaced, and has another history now";

/// What a watch has seen of its cluster.
#[derive(Clone, Debug)]
pub(super) struct Seen {
    /// 0: unknown, as behind a proxy.
    cluster_id: u64,
    /// The highest revision in any header.
    revision: i64,
    last_event: Option<LastEvent>,
}

#[derive(Clone, Debug)]
struct LastEvent {
    key: Bytes,
    revision: i64,
    /// The digest of the key's record at that revision. `None`: it was deleted.
    digest: Option<u64>,
}

impl Seen {
    pub(super) fn new(created: &pb::WatchResponse) -> Seen {
        let header = created.header.unwrap_or_default();
        Seen { cluster_id: header.cluster_id, revision: header.revision, last_event: None }
    }

    pub(super) fn record(&mut self, response: &pb::WatchResponse) {
        self.revision = self.revision.max(response.header.unwrap_or_default().revision);

        let Some(event) = response.events.last() else { return };
        let Some(kv) = &event.kv else { return };
        let is_put = event.r#type() == mvccpb::event::EventType::Put;

        // A slice would keep the whole response in memory.
        let key = Bytes::copy_from_slice(&kv.key);
        let digest = is_put.then(|| digest(kv));
        self.last_event = Some(LastEvent { key, revision: kv.mod_revision, digest });
    }

    /// Returns a cancellation if the watch that was `created` again is in another history. It looks
    /// like that of a compaction, because the remedy is the same. `key` is the first watched one.
    pub(super) async fn check(
        &self,
        client: &Client,
        key: &Bytes,
        created: &pb::WatchResponse,
    ) -> Option<pb::WatchResponse> {
        let header = created.header.unwrap_or_default();
        let ids = [self.cluster_id, header.cluster_id];
        let is_other_cluster = ids[0] != ids[1] && !ids.contains(&0);

        // The member may only lag, which a linearizable read tells apart.
        let has_gone_back = async || {
            let request =
                pb::RangeRequest { key: key.clone(), count_only: true, ..Default::default() };
            let current = read(client, &request).await.ok().and_then(|response| response.header);
            current.is_some_and(|current| current.revision < self.revision)
        };

        let is_other_history = is_other_cluster
            || (header.revision < self.revision && has_gone_back().await)
            || self.lacks_last_event(client).await;

        is_other_history.then(|| pb::WatchResponse {
            header: created.header,
            canceled: true,
            compact_revision: header.revision.max(1),
            cancel_reason: REASON.to_owned(),
            ..Default::default()
        })
    }

    /// Finds a restored cluster that has passed the old revision before the watch came back.
    async fn lacks_last_event(&self, client: &Client) -> bool {
        let Some(LastEvent { key, revision, digest: expected }) = self.last_event.clone() else {
            return false;
        };

        // After a compaction, the read fails and nothing can be compared.
        let request = pb::RangeRequest { key, revision, ..Default::default() };
        let response = read(client, &request).await;
        response.is_ok_and(|response| response.kvs.first().map(digest) != expected)
    }
}

/// Repeats a linearizable read until a member responds or refuses it.
async fn read(client: &Client, request: &pb::RangeRequest) -> Result<pb::RangeResponse, Error> {
    let mut failures = 0;
    loop {
        match client.call(&RANGE, request).await {
            Err(error) if error.status().is_some_and(is_transient) => {}
            result => return result,
        }

        client.runtime().sleep(backoff(failures)).await;
        failures = failures.saturating_add(1);
    }
}

fn is_transient(status: &Status) -> bool {
    matches!(status.code, Code::Unavailable | Code::Canceled | Code::DeadlineExceeded)
}

fn digest(kv: &mvccpb::KeyValue) -> u64 {
    let mut hasher = DefaultHasher::new();
    (kv.create_revision, kv.mod_revision, kv.version, &kv.value).hash(&mut hasher);
    hasher.finish()
}
