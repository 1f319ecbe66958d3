//! Watches that resume after failures and deliver each event exactly once, in order.

mod continuity;
mod resumed;

use std::future::IntoFuture;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use norn_proto::{etcdserverpb as pb, mvccpb};
use pb::watch_create_request::FilterType;

pub use self::resumed::ResumedWatch;
use crate::client::Client;
use crate::error::Error;
use crate::keys::Keys;
use crate::kv::{KeyValue, revision_of};
use crate::runtime::BoxFuture;

impl Client {
    /// Watches a key or a range of keys. The watch delivers every change from its creation until it
    /// is dropped.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// use norn_client::prefix;
    ///
    /// let mut watch = client.watch(prefix("config/")).await?;
    /// client.put("config/colour", "blue").await?;
    /// let changes = watch.next().await.expect("a watch does not end")?;
    /// assert_eq!(changes.events[0].kv.value_text(), "blue");
    /// # Ok(()) });
    /// ```
    pub fn watch(&self, keys: impl Into<Keys>) -> WatchRequest {
        let Keys { first, end } = keys.into();
        let request = pb::WatchCreateRequest { key: first, range_end: end, ..Default::default() };
        WatchRequest { client: self.clone(), request }
    }
}

/// A request to create a watch. Await it to send it.
#[derive(Clone, Debug)]
#[must_use = "it is sent when it is awaited"]
pub struct WatchRequest {
    client: Client,
    request: pb::WatchCreateRequest,
}

impl WatchRequest {
    /// Starts at this revision, inclusive. To continue from a read, pass the read's revision
    /// plus 1.
    pub fn start_revision(mut self, revision: i64) -> WatchRequest {
        self.request.start_revision = revision;
        self
    }

    /// Includes the previous key-value pair in each event.
    pub fn prev_kv(mut self) -> WatchRequest {
        self.request.prev_kv = true;
        self
    }

    /// Filters out put events.
    pub fn without_puts(mut self) -> WatchRequest {
        self.request.filters.push(FilterType::Noput.into());
        self
    }

    /// Filters out delete events.
    pub fn without_deletes(mut self) -> WatchRequest {
        self.request.filters.push(FilterType::Nodelete.into());
        self
    }
}

impl IntoFuture for WatchRequest {
    type Output = Result<Watch, Error>;
    type IntoFuture = BoxFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { Ok(Watch(ResumedWatch::open(&self.client, self.request).await?)) })
    }
}

/// A watch that resumes after member and connection failures. It ends with an error if the
/// revisions that it needs are compacted, the cluster is restored or replaced, or the user loses
/// read permission.
pub struct Watch(ResumedWatch);

/// A batch of events. The events of one revision are never split across batches.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// Revision of the store when the message was sent.
    pub revision: i64,
    /// The events, in revision order.
    pub events: Vec<Event>,
}

/// One change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// Whether the key was put or deleted.
    pub kind: EventKind,
    /// The key after the change. A deleted key has no value, and its `mod_revision` is the revision
    /// of the delete.
    pub kv: KeyValue,
    /// The previous key-value pair, if [`WatchRequest::prev_kv`] requested it and the key existed.
    pub previous: Option<KeyValue>,
}

/// The type of a watch event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum EventKind {
    /// The key was created or updated.
    Put,
    /// The key was deleted, by a request or with its lease.
    Delete,
}

impl From<mvccpb::Event> for Event {
    fn from(event: mvccpb::Event) -> Event {
        let is_delete = event.r#type() == mvccpb::event::EventType::Delete;
        Event {
            kind: if is_delete { EventKind::Delete } else { EventKind::Put },
            kv: event.kv.unwrap_or_default().into(),
            previous: event.prev_kv.map(KeyValue::from),
        }
    }
}

impl Watch {
    /// Returns the next batch of events, or `None` after the watch has ended with an error.
    pub async fn next(&mut self) -> Option<Result<Changes, Error>> {
        std::future::poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }
}

impl Stream for Watch {
    type Item = Result<Changes, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            let Some(next) = ready!(self.0.poll_next(cx)) else { return Poll::Ready(None) };
            let reply = match next {
                Ok(reply) => reply,
                Err(error) => return Poll::Ready(Some(Err(error))),
            };
            if !reply.events.is_empty() {
                let events = reply.events.into_iter().map(Event::from).collect();
                return Poll::Ready(Some(Ok(Changes {
                    revision: revision_of(reply.header),
                    events,
                })));
            }
        }
    }
}
