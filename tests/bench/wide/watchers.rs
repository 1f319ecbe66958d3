//! Many watches on a number of gRPC streams, whose events are counted.

use futures_util::future::try_join_all;
use http::HeaderMap;
use http::uri::PathAndQuery;
use norn_client::method::{self, Idempotency, Method};
use norn_client::{Client, RelayedCall, RelayedStream};
use norn_proto::etcdserverpb as pb;
use pb::watch_request::RequestUnion;
use prost::Message;

use super::outcome::{Outcome, expect_count};
use super::trial::Trial;
use crate::error::BenchError;

const STREAMS_PER_CONNECTION: usize = 100;

pub(crate) struct Watchers {
    streams: Vec<WatchStream>,
}

struct WatchStream {
    stream: RelayedStream,
    /// The IDs of the watches that the server has confirmed, and not cancelled.
    ids: Vec<i64>,
    events: usize,
}

impl Watchers {
    /// Spreads the watches over `stream_count` streams, and waits until all are created.
    pub(crate) async fn open(
        trial: &Trial,
        stream_count: usize,
        watches: impl IntoIterator<Item = pb::WatchCreateRequest>,
    ) -> Outcome<Watchers> {
        Watchers::open_with(trial, &HeaderMap::new(), stream_count, watches).await
    }

    /// Like [`Watchers::open`], with these headers on each stream.
    pub(crate) async fn open_with(
        trial: &Trial,
        headers: &HeaderMap,
        stream_count: usize,
        watches: impl IntoIterator<Item = pb::WatchCreateRequest>,
    ) -> Outcome<Watchers> {
        let mut requests = vec![Vec::new(); stream_count];
        for (index, watch) in watches.into_iter().enumerate() {
            requests[index % stream_count].push(watch);
        }

        let mut opening = Vec::new();
        for connection in requests.chunks(STREAMS_PER_CONNECTION) {
            let client = Client::new(trial.address.as_str())?.without_timeout();
            let streams = connection.iter().filter(|watches| !watches.is_empty());
            for watches in streams {
                let stream = open_stream(&client, method::WATCH, headers.clone());
                opening.push(WatchStream::open(stream, watches));
            }
        }
        Ok(Watchers { streams: try_join_all(opening).await? })
    }

    /// Waits until the watches have received `events_per_watch` events each since their creation.
    pub(crate) async fn receive(&mut self, events_per_watch: usize) -> Outcome {
        let receive = async |stream: &mut WatchStream| {
            let expected = stream.ids.len() * events_per_watch;
            while stream.events < expected {
                stream.next().await?;
            }
            expect_count("events", stream.events, expected)
        };

        try_join_all(self.streams.iter_mut().map(receive)).await?;
        Ok(())
    }

    /// Requests a progress notification on each stream, and waits for it.
    pub(crate) async fn request_progress(&mut self) -> Outcome {
        for stream in &mut self.streams {
            stream.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
            expect_count("events in a notification", stream.next().await?.events.len(), 0)?;
        }
        Ok(())
    }

    /// Cancels all watches, and waits for the confirmations.
    pub(crate) async fn cancel(&mut self) -> Outcome {
        for stream in &mut self.streams {
            let ids = std::mem::take(&mut stream.ids);
            for &watch_id in &ids {
                stream.send(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id }));
            }

            let mut cancelled = 0;
            while cancelled < ids.len() {
                cancelled += usize::from(stream.next().await?.canceled);
            }
        }
        Ok(())
    }
}

impl WatchStream {
    async fn open(
        stream: RelayedStream,
        watches: &[pb::WatchCreateRequest],
    ) -> Outcome<WatchStream> {
        let mut stream = WatchStream { stream, ids: Vec::new(), events: 0 };
        for watch in watches {
            stream.send(RequestUnion::CreateRequest(watch.clone()));
        }

        while stream.ids.len() < watches.len() {
            stream.next().await?;
        }
        Ok(stream)
    }

    fn send(&mut self, request: RequestUnion) {
        let request = pb::WatchRequest { request_union: Some(request) };
        self.stream.send(&request.encode_to_vec(), false);
    }

    async fn next(&mut self) -> Outcome<pb::WatchResponse> {
        let response: pb::WatchResponse = next_message(&mut self.stream).await?;
        if response.created {
            self.ids.push(response.watch_id);
        }
        if response.canceled && self.ids.contains(&response.watch_id) {
            return Err(BenchError::WatchCancelled(response.cancel_reason));
        }

        self.events += response.events.len();
        Ok(response)
    }
}

/// A stream of encoded messages in both directions. It sends while it is read.
pub(crate) fn open_stream<Q, R>(
    client: &Client,
    method: Method<Q, R>,
    headers: HeaderMap,
) -> RelayedStream {
    client.relay_stream(RelayedCall {
        path: PathAndQuery::from_static(method.path()),
        headers,
        idempotency: Idempotency::ReadOnly,
    })
}

pub(crate) async fn next_message<R: Message + Default>(stream: &mut RelayedStream) -> Outcome<R> {
    let message = stream.next().await?.ok_or(BenchError::StreamEnded)?;
    Ok(R::decode(message)?)
}
