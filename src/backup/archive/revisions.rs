//! Turns the responses of a watch into whole revisions, with records as the server stores them.

use std::cell::Cell;
use std::collections::{BTreeSet, VecDeque};
use std::future::pending;
use std::rc::Rc;
use std::time::Duration;

use norn_mvcc::KeyValue;
use norn_proto::etcdserverpb as pb;
use norn_proto::mvccpb::Event;
use norn_proto::mvccpb::event::EventType;

use crate::format::put_change;
use crate::ports::{ClusterError, Host, WatchStream};
use crate::sync::unless;

/// A progress notification is requested after this much silence. etcd before 3.5.13 responds even
/// while it catches up, which it does every 100 ms, so the request must come later than that.
const SILENCE: Duration = Duration::from_millis(500);
/// Number of silences without progress after which the member counts as stalled: five seconds.
const SILENCES_MIN: u32 = 10;
/// That number doubles up to this many times, to 160 s.
const DOUBLINGS_MAX: u32 = 5;
/// Maximum number of leases that wait for a lookup. Further ones get none, and a restore makes up
/// their TTL.
pub(crate) const LOOKUPS_MAX: usize = 100_000;
/// A revision is held in memory as a whole. A larger one is skipped, which leaves a gap.
pub(crate) const REVISION_BYTES_MAX: usize = 256 << 20;
/// The complete revisions that are held while nothing consumes them. Then the watch is closed. It
/// is more than the flow-control windows of a connection would hold.
const READ_AHEAD_BYTES_MAX: usize = 16 << 20;

/// The time after which a silent watch is given up, shared by consecutive watches. It doubles with
/// each stall, because the member may need longer for a large revision, and would start again with
/// every new watch.
#[derive(Clone, Default)]
pub(crate) struct StallTimeout {
    doublings: Rc<Cell<u32>>,
}

impl StallTimeout {
    pub(crate) fn reset(&self) {
        self.doublings.set(0);
    }
}

/// All changes of one revision.
#[derive(Default)]
pub(crate) struct Transaction {
    pub revision: i64,
    /// The records, encoded for a segment. Incomplete if `is_too_large`.
    pub changes: Vec<u8>,
    pub is_too_large: bool,
    /// The CRC-32C of the complete `changes`.
    pub checksum: u32,
    /// One for each change.
    pub attachments: Vec<Attachment>,
}

/// The lease that a key has after a change.
#[derive(Clone, Copy)]
pub(crate) struct Attachment {
    /// The CRC-32C of the key.
    pub key: u32,
    /// 0: none, or the key is deleted.
    pub lease: i64,
}

pub(crate) enum Item {
    Transaction(Transaction),
    /// The watch has delivered everything up to this revision.
    Progress(i64),
}

impl Item {
    fn bytes(&self) -> usize {
        match self {
            Item::Transaction(transaction) => size_of::<Item>() + transaction.changes.len(),
            Item::Progress(_) => size_of::<Item>(),
        }
    }
}

/// A watch must be read or dropped. A member that cannot finish sending a response holds memory,
/// and the history that the response needs.
pub(crate) struct RevisionReader {
    /// The watch, or why it ended during [`Self::read_during`].
    watch: Result<Box<dyn WatchStream>, ClusterError>,
    ready: VecDeque<Item>,
    /// The revision that the next fragment may continue.
    partial: Option<Transaction>,
    silences: u32,
    stall_timeout: StallTimeout,
    /// The leases of the revisions after `leases_after` that [`Self::checksum`] has consumed.
    pub leases: BTreeSet<i64>,
    leases_after: i64,
}

impl RevisionReader {
    pub(crate) fn new(watch: Box<dyn WatchStream>, stall_timeout: StallTimeout) -> RevisionReader {
        RevisionReader {
            watch: Ok(watch),
            ready: VecDeque::new(),
            partial: None,
            silences: 0,
            stall_timeout,
            leases: BTreeSet::new(),
            leases_after: i64::MAX,
        }
    }

    pub(crate) fn collect_leases_after(&mut self, revision: i64) {
        self.leases_after = revision;
    }

    /// The next item. A member that sends no event, or no progress up to `expected`, is stalled.
    pub(crate) async fn next(
        &mut self,
        host: &dyn Host,
        expected: i64,
    ) -> Result<Item, ClusterError> {
        loop {
            if let Some(item) = self.ready.pop_front() {
                return Ok(item);
            }

            let doublings = self.stall_timeout.doublings.get();
            let watch = self.watch.as_mut().map_err(|error| error.clone())?;
            match unless(host.sleep(SILENCE), watch.next()).await {
                Some(response) => self.receive(response?, expected)?,
                None if self.silences < SILENCES_MIN << doublings => {
                    self.silences += 1;
                    watch.request_progress();
                }
                None => {
                    self.stall_timeout.doublings.set(DOUBLINGS_MAX.min(doublings + 1));
                    return Err(ClusterError::Unavailable("the watch has stalled".to_owned()));
                }
            }
        }
    }

    /// Runs `work`, which waits for the store, and keeps reading the watch meanwhile. Only complete
    /// revisions count against the limit, so that every watch makes progress.
    pub(crate) async fn read_during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let read = async {
            let mut bytes = 0;
            while let Ok(watch) = &mut self.watch {
                let counted = self.ready.len();
                let received = watch.next().await;
                let received = received.and_then(|response| self.receive(response, i64::MAX));
                bytes += self.ready.range(counted..).map(Item::bytes).sum::<usize>();
                if let Err(error) = received {
                    self.watch = Err(error);
                } else if bytes > READ_AHEAD_BYTES_MAX {
                    let reason = "it was closed, because its events could not be saved yet";
                    self.watch = Err(ClusterError::Unavailable(reason.to_owned()));
                }
            }
            pending::<()>().await;
        };
        unless(read, work).await.expect("reading does not end")
    }

    /// The checksum of `revision`, which is the next one of the watch. It is 0 if the revision has
    /// no changes, as after `--bump-revision`.
    pub(crate) async fn checksum(
        &mut self,
        host: &dyn Host,
        revision: i64,
    ) -> Result<u32, ClusterError> {
        // The first change has revision 2.
        if revision == 1 {
            return Ok(0);
        }

        loop {
            let item = self.next(host, revision).await?;
            if let Item::Transaction(next) = &item
                && next.revision > self.leases_after
                && self.leases.len() < LOOKUPS_MAX
            {
                let leases = next.attachments.iter().map(|attachment| attachment.lease);
                self.leases.extend(leases.filter(|lease| *lease != 0));
            }

            match item {
                Item::Transaction(next) if next.revision == revision => return Ok(next.checksum),
                Item::Transaction(Transaction { revision: other, .. }) | Item::Progress(other)
                    if other < revision => {}
                later => {
                    self.ready.push_front(later);
                    return Ok(0);
                }
            }
        }
    }

    fn receive(&mut self, response: pb::WatchResponse, expected: i64) -> Result<(), ClusterError> {
        if response.canceled {
            return Err(match response.compact_revision {
                0 => ClusterError::Rejected(response.cancel_reason),
                _ => ClusterError::Compacted,
            });
        }
        if response.created {
            return Ok(());
        }
        if response.events.is_empty() {
            let revision = response.header.map_or(0, |header| header.revision);
            if revision >= expected {
                self.silences = 0;
            }
            self.ready.push_back(Item::Progress(revision));
            return Ok(());
        }

        self.silences = 0;
        for event in response.events {
            self.add(event);
        }
        if !response.fragment
            && let Some(complete) = self.partial.take()
        {
            self.ready.push_back(Item::Transaction(complete));
        }
        Ok(())
    }

    fn add(&mut self, event: Event) {
        let is_tombstone = event.r#type() == EventType::Delete;
        let kv = event.kv.unwrap_or_default();
        let revision = kv.mod_revision;
        if let Some(complete) = self.partial.take_if(|partial| partial.revision != revision) {
            self.ready.push_back(Item::Transaction(complete));
        }
        let is_first = self.partial.is_none();
        let transaction =
            self.partial.get_or_insert(Transaction { revision, ..Default::default() });

        let record = if is_tombstone {
            KeyValue { key: kv.key, ..KeyValue::default() }
        } else {
            KeyValue {
                key: kv.key,
                create_revision: kv.create_revision,
                mod_revision: revision,
                version: kv.version,
                value: kv.value,
                lease: kv.lease,
            }
        };

        let start = transaction.changes.len();
        put_change(&mut transaction.changes, is_first, is_tombstone, &record.encode());
        transaction.checksum =
            crc32c::crc32c_append(transaction.checksum, &transaction.changes[start..]);
        transaction
            .attachments
            .push(Attachment { key: crc32c::crc32c(&record.key), lease: record.lease });

        if transaction.changes.len() > REVISION_BYTES_MAX {
            transaction.changes = Vec::new();
            transaction.attachments = Vec::new();
            transaction.is_too_large = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use crate::ports::ClusterFuture;

    /// Endless revisions of `fragments` MiB each.
    struct Fragments {
        fragments: i64,
        sent: i64,
    }

    impl WatchStream for Fragments {
        fn next(&mut self) -> ClusterFuture<'_, pb::WatchResponse> {
            let kv = norn_proto::mvccpb::KeyValue {
                key: self.sent.to_string().into(),
                value: vec![0; 1 << 20].into(),
                mod_revision: 2 + self.sent / self.fragments,
                ..Default::default()
            };
            self.sent += 1;
            let events = vec![Event { kv: Some(kv), ..Default::default() }];
            let fragment = self.sent % self.fragments != 0;
            Box::pin(
                async move { Ok(pb::WatchResponse { events, fragment, ..Default::default() }) },
            )
        }

        fn request_progress(&mut self) {}
    }

    #[test]
    fn read_ahead_ends_with_a_complete_revision() {
        for (fragments, revisions) in [(1, 16), (20, 1)] {
            let watch = Box::new(Fragments { fragments, sent: 0 });
            let mut reader = RevisionReader::new(watch, StallTimeout::default());
            assert_eq!(reader.read_during(pending::<()>()).now_or_never(), None);
            assert_eq!((reader.ready.len(), reader.watch.is_err()), (revisions, true));
        }
    }
}
