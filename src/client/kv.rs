//! Reading, writing and deleting keys.

use std::collections::VecDeque;
use std::future::IntoFuture;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_core::Stream;
use norn_proto::{etcdserverpb as pb, mvccpb};

use crate::client::Client;
use crate::error::Error;
use crate::keys::{Binary, Keys};
use crate::method;
use crate::runtime::BoxFuture;

/// A key with its value and metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyValue {
    /// The key.
    pub key: Bytes,
    /// The value. Empty for a keys-only read.
    pub value: Bytes,
    /// Revision at which the key was created.
    pub create_revision: i64,
    /// Revision of the last change.
    pub mod_revision: i64,
    /// Number of writes since the key was created, starting at 1.
    pub version: i64,
    /// The ID of the attached lease, or 0 for none.
    pub lease: i64,
}

impl KeyValue {
    /// The key as text. Bytes that are not UTF-8 are replaced.
    pub fn key_text(&self) -> String {
        String::from_utf8_lossy(&self.key).into_owned()
    }

    /// The value as text. Bytes that are not UTF-8 are replaced.
    pub fn value_text(&self) -> String {
        String::from_utf8_lossy(&self.value).into_owned()
    }
}

impl From<mvccpb::KeyValue> for KeyValue {
    fn from(kv: mvccpb::KeyValue) -> KeyValue {
        let mvccpb::KeyValue { key, create_revision, mod_revision, version, value, lease } = kv;
        KeyValue { key, value, create_revision, mod_revision, version, lease }
    }
}

pub(crate) fn revision_of(header: Option<pb::ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

fn convert_kvs(kvs: Vec<mvccpb::KeyValue>) -> Vec<KeyValue> {
    kvs.into_iter().map(KeyValue::from).collect()
}

impl Client {
    /// Reads one key. `None`: there is no such key.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// client.put("greeting", "hello").await?;
    /// let found = client.get("greeting").await?.expect("it was written");
    /// assert_eq!(found.value_text(), "hello");
    /// # Ok(()) });
    /// ```
    pub fn get(&self, key: impl Binary) -> Get {
        Get(self.range(key.into_bytes()))
    }

    /// Reads a range of keys, in order.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// use norn_client::prefix;
    ///
    /// for name in ["jobs/1", "jobs/2", "other"] {
    ///     client.put(name, "").await?;
    /// }
    /// let jobs = client.range(prefix("jobs/")).await?;
    /// assert_eq!(jobs.kvs.len(), 2);
    /// # Ok(()) });
    /// ```
    pub fn range(&self, keys: impl Into<Keys>) -> Range {
        let Keys { first, end } = keys.into();
        let request = pb::RangeRequest { key: first, range_end: end, ..Default::default() };
        Range { client: self.clone(), request }
    }

    /// Writes a key.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// client.put("a", "1").await?;
    /// let written = client.put("a", "2").prev_kv().await?;
    /// assert_eq!(written.previous.expect("it was there").value_text(), "1");
    /// # Ok(()) });
    /// ```
    pub fn put(&self, key: impl Binary, value: impl Binary) -> Put {
        let key = key.into_bytes();
        let value = value.into_bytes();
        let request = pb::PutRequest { key, value, ..Default::default() };
        Put { client: self.clone(), request }
    }

    /// Deletes a key or a range of keys.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// client.put("a", "1").await?;
    /// assert_eq!(client.delete("a").await?.count, 1);
    /// assert_eq!(client.delete("a").await?.count, 0);
    /// # Ok(()) });
    /// ```
    pub fn delete(&self, keys: impl Into<Keys>) -> Delete {
        let Keys { first, end } = keys.into();
        let request = pb::DeleteRangeRequest { key: first, range_end: end, prev_kv: false };
        Delete { client: self.clone(), request }
    }

    /// Discards the history before a revision. Each key keeps its latest value.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// let written = client.put("a", "1").await?;
    /// client.compact(written.revision).await?;
    /// # Ok(()) });
    /// ```
    ///
    /// # Errors
    /// The revision is compacted already, or does not exist yet.
    pub async fn compact(&self, revision: i64) -> Result<(), Error> {
        let request = pb::CompactionRequest { revision, physical: false };
        self.call(&method::COMPACT, &request).await.map(drop)
    }
}

/// The field by which a range is sorted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SortBy {
    /// The key, in byte order.
    Key,
    /// The number of writes since creation.
    Version,
    /// The revision of creation.
    CreateRevision,
    /// The revision of the last modification.
    ModRevision,
    /// The value, in byte order.
    Value,
}

/// A request to read one key. Await it to send it.
#[derive(Clone, Debug)]
#[must_use = "it is sent when it is awaited"]
pub struct Get(pub(crate) Range);

impl Get {
    /// Reads the key as it was in an older revision.
    pub fn at_revision(self, revision: i64) -> Get {
        Get(self.0.at_revision(revision))
    }

    /// Reads from the member's local state, which may be stale. This is faster and works without a
    /// leader.
    pub fn serializable(self) -> Get {
        Get(self.0.serializable())
    }
}

impl IntoFuture for Get {
    type Output = Result<Option<KeyValue>, Error>;
    type IntoFuture = BoxFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { Ok(self.0.await?.kvs.pop()) })
    }
}

/// A request to read a range of keys. Await it to send it.
#[derive(Clone, Debug)]
#[must_use = "it is sent when it is awaited"]
pub struct Range {
    client: Client,
    pub(crate) request: pb::RangeRequest,
}

/// The result of a range request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeResponse {
    /// Revision of the store when it was read.
    pub revision: i64,
    /// The keys that were returned.
    pub kvs: Vec<KeyValue>,
    /// Number of keys in the whole range, regardless of the limit.
    pub count: i64,
    /// Whether the limit left keys out.
    pub has_more: bool,
}

impl Range {
    /// Reads at most `limit` keys.
    pub fn limit(mut self, limit: i64) -> Range {
        self.request.limit = limit;
        self
    }

    /// Reads the keys as they were in an older revision.
    pub fn at_revision(mut self, revision: i64) -> Range {
        self.request.revision = revision;
        self
    }

    /// Reads from the member's local state, which may be stale. This is faster and works without a
    /// leader.
    pub fn serializable(mut self) -> Range {
        self.request.serializable = true;
        self
    }

    /// Leaves the values empty.
    pub fn keys_only(mut self) -> Range {
        self.request.keys_only = true;
        self
    }

    /// Only counts the keys.
    pub fn count_only(mut self) -> Range {
        self.request.count_only = true;
        self
    }

    /// Sorts by `by`, the lowest first.
    pub fn ascending(self, by: SortBy) -> Range {
        self.sorted(by, pb::range_request::SortOrder::Ascend)
    }

    /// Sorts by `by`, the highest first.
    pub fn descending(self, by: SortBy) -> Range {
        self.sorted(by, pb::range_request::SortOrder::Descend)
    }

    fn sorted(mut self, by: SortBy, order: pb::range_request::SortOrder) -> Range {
        use pb::range_request::SortTarget;
        let target = match by {
            SortBy::Key => SortTarget::Key,
            SortBy::Version => SortTarget::Version,
            SortBy::CreateRevision => SortTarget::Create,
            SortBy::ModRevision => SortTarget::Mod,
            SortBy::Value => SortTarget::Value,
        };
        self.request.sort_target = target.into();
        self.request.sort_order = order.into();
        self
    }

    /// Reads the range in pages of `size` keys, all at the same revision. Ignores any limit and
    /// sort order. A failover neither skips nor repeats keys.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// use norn_client::prefix;
    ///
    /// for number in 0..10 {
    ///     client.put(format!("jobs/{number}"), "").await?;
    /// }
    /// let mut pages = client.range(prefix("jobs/")).pages(4);
    /// let mut sizes = Vec::new();
    /// while let Some(page) = pages.next().await {
    ///     sizes.push(page?.len());
    /// }
    /// assert_eq!(sizes, [4, 4, 2]);
    /// # Ok(()) });
    /// ```
    pub fn pages(mut self, size: i64) -> Pages {
        self.request.limit = size.max(1);
        self.request.sort_target = 0;
        self.request.sort_order = 0;
        Pages { range: self, in_flight: None, is_done: false }
    }

    /// Reads the range key by key. Pages of 1,000 keys are fetched.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// client.put("a", "1").await?;
    /// let mut all = client.range(norn_client::Keys::all()).stream();
    /// while let Some(kv) = all.next().await {
    ///     println!("{}", kv?.key_text());
    /// }
    /// # Ok(()) });
    /// ```
    pub fn stream(self) -> KeyStream {
        KeyStream { pages: self.pages(1000), ready: VecDeque::new() }
    }
}

impl IntoFuture for Range {
    type Output = Result<RangeResponse, Error>;
    type IntoFuture = BoxFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let method = if self.request.serializable {
                method::RANGE.without_leader()
            } else {
                method::RANGE
            };
            self.client.call(&method, &self.request).await.map(RangeResponse::from)
        })
    }
}

/// A paginated range read.
pub struct Pages {
    /// The rest of the range.
    range: Range,
    in_flight: Option<BoxFuture<Result<RangeResponse, Error>>>,
    is_done: bool,
}

impl Pages {
    /// The next page. `None`: all keys were read.
    pub async fn next(&mut self) -> Option<Result<Vec<KeyValue>, Error>> {
        std::future::poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }
}

impl Stream for Pages {
    type Item = Result<Vec<KeyValue>, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.is_done {
            return Poll::Ready(None);
        }

        let mut reading = match self.in_flight.take() {
            Some(reading) => reading,
            None => self.range.clone().into_future(),
        };
        let Poll::Ready(found) = reading.as_mut().poll(cx) else {
            self.in_flight = Some(reading);
            return Poll::Pending;
        };
        let found = match found {
            Ok(found) => found,
            Err(error) => {
                self.is_done = true;
                return Poll::Ready(Some(Err(error)));
            }
        };

        self.is_done = !found.has_more;
        let request = &mut self.range.request;
        if request.revision == 0 {
            request.revision = found.revision;
        }
        let Some(last) = found.kvs.last() else { return Poll::Ready(None) };
        // The next page begins at the first possible key after this one.
        request.key = [&last.key[..], b"\0"].concat().into();
        Poll::Ready(Some(Ok(found.kvs)))
    }
}

/// A range read that yields one key at a time.
pub struct KeyStream {
    pages: Pages,
    ready: VecDeque<KeyValue>,
}

impl KeyStream {
    /// The next key. `None`: all keys were read.
    pub async fn next(&mut self) -> Option<Result<KeyValue, Error>> {
        std::future::poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }
}

impl Stream for KeyStream {
    type Item = Result<KeyValue, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(kv) = self.ready.pop_front() {
                return Poll::Ready(Some(Ok(kv)));
            }
            match ready!(Pin::new(&mut self.pages).poll_next(cx)) {
                Some(Ok(page)) => self.ready = page.into(),
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => return Poll::Ready(None),
            }
        }
    }
}

/// A put request. Await it to send it.
#[derive(Clone, Debug)]
#[must_use = "it is sent when it is awaited"]
pub struct Put {
    client: Client,
    pub(crate) request: pb::PutRequest,
}

/// The result of a put.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PutResponse {
    /// The revision of the write.
    pub revision: i64,
    /// The previous key-value pair, if [`Put::prev_kv`] requested it and the key existed.
    pub previous: Option<KeyValue>,
}

impl Put {
    /// Attaches the key to a lease: it is deleted when the lease expires or is revoked.
    pub fn lease(mut self, lease: i64) -> Put {
        self.request.lease = lease;
        self
    }

    /// Requests the previous key-value pair.
    pub fn prev_kv(mut self) -> Put {
        self.request.prev_kv = true;
        self
    }

    /// Changes only the lease. The key must exist, and the value given must be empty.
    pub fn keep_value(mut self) -> Put {
        self.request.ignore_value = true;
        self
    }

    /// Changes only the value. The key must exist.
    pub fn keep_lease(mut self) -> Put {
        self.request.ignore_lease = true;
        self
    }
}

impl IntoFuture for Put {
    type Output = Result<PutResponse, Error>;
    type IntoFuture = BoxFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            self.client.call(&method::PUT, &self.request).await.map(PutResponse::from)
        })
    }
}

/// A delete request. Await it to send it.
#[derive(Clone, Debug)]
#[must_use = "it is sent when it is awaited"]
pub struct Delete {
    client: Client,
    pub(crate) request: pb::DeleteRangeRequest,
}

/// The result of a delete.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeleteResponse {
    /// The store's revision after the delete.
    pub revision: i64,
    /// Number of deleted keys.
    pub count: i64,
    /// The deleted key-value pairs, if [`Delete::prev_kv`] requested them.
    pub previous: Vec<KeyValue>,
}

impl Delete {
    /// Returns the deleted keys.
    pub fn prev_kv(mut self) -> Delete {
        self.request.prev_kv = true;
        self
    }
}

impl IntoFuture for Delete {
    type Output = Result<DeleteResponse, Error>;
    type IntoFuture = BoxFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            self.client.call(&method::DELETE, &self.request).await.map(DeleteResponse::from)
        })
    }
}

impl From<pb::RangeResponse> for RangeResponse {
    fn from(reply: pb::RangeResponse) -> RangeResponse {
        let revision = revision_of(reply.header);
        let kvs = convert_kvs(reply.kvs);
        RangeResponse { revision, kvs, count: reply.count, has_more: reply.more }
    }
}

impl From<pb::PutResponse> for PutResponse {
    fn from(reply: pb::PutResponse) -> PutResponse {
        PutResponse {
            revision: revision_of(reply.header),
            previous: reply.prev_kv.map(KeyValue::from),
        }
    }
}

impl From<pb::DeleteRangeResponse> for DeleteResponse {
    fn from(reply: pb::DeleteRangeResponse) -> DeleteResponse {
        let revision = revision_of(reply.header);
        let previous = convert_kvs(reply.prev_kvs);
        DeleteResponse { revision, count: reply.deleted, previous }
    }
}
