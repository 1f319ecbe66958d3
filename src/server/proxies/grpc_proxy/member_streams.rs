//! The watch streams to members. Quiet watches with the same credentials share them.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use http::{HeaderMap, HeaderValue};
use norn_knobs::Knob;

use super::member_stream::MemberStream;
use crate::client_api::grpc::HAS_LEADER;
use crate::connections::grpc_client::{GrpcClient, UpstreamCall};
use crate::connections::reply::Status;
use crate::platform::runtime::task;

const PATH: &str = "/etcdserverpb.Watch/Watch";
/// Watches on one stream. A member checks them all for each progress request.
const WATCHES_MAX: Knob<usize> = Knob::new(4_096, 1..=8);

/// The headers of a stream, which apply to all its watches.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StreamHeaders {
    pub token: Option<HeaderValue>,
    /// Whether the stream ends when there is no leader.
    pub needs_leader: bool,
}

impl StreamHeaders {
    fn upstream_call(&self) -> UpstreamCall {
        let mut headers = HeaderMap::new();
        if let Some(token) = &self.token {
            headers.insert("token", token.clone());
        }
        if self.needs_leader {
            headers.insert(HAS_LEADER, HeaderValue::from_static("true"));
        }
        UpstreamCall::for_client(PATH, &headers)
    }
}

/// The kind of stream on which a watch is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Placement {
    /// An idle watch costs nothing here, but waits for the responses of the other watches.
    Shared,
    /// The watch has its own flow control, and its own failures.
    Alone,
}

pub(crate) struct MemberStreams {
    pub upstream: Rc<GrpcClient>,
    shared: RefCell<BTreeMap<StreamHeaders, Vec<Rc<MemberStream>>>>,
}

impl MemberStreams {
    pub(crate) fn new(upstream: Rc<GrpcClient>) -> MemberStreams {
        MemberStreams { upstream, shared: RefCell::default() }
    }

    /// Returns a stream with room for a watch. The caller must create it before it yields, because
    /// a stream without watches ends.
    pub(crate) fn with_room(
        self: &Rc<Self>,
        headers: &StreamHeaders,
        placement: Placement,
    ) -> Result<Rc<MemberStream>, Status> {
        if placement == Placement::Alone {
            return self.start(MemberStream::default(), headers.clone());
        }

        let has_room = |stream: &&Rc<MemberStream>| {
            stream.accepts_watches() && stream.watch_count() < WATCHES_MAX.get()
        };
        let open = self
            .shared
            .borrow()
            .get(headers)
            .and_then(|streams| streams.iter().rfind(has_room).cloned());

        open.map_or_else(|| self.start(MemberStream::shared(), headers.clone()), Ok)
    }

    fn start(
        self: &Rc<Self>,
        stream: MemberStream,
        headers: StreamHeaders,
    ) -> Result<Rc<MemberStream>, Status> {
        let call = self.upstream.open(&headers.upstream_call())?;
        let stream = Rc::new(stream);
        if stream.is_shared() {
            self.shared.borrow_mut().entry(headers.clone()).or_default().push(Rc::clone(&stream));
        }

        let streams = Rc::clone(self);
        let running = Rc::clone(&stream);
        task::spawn_local(async move {
            if let Err(status) = running.run(call).await {
                running.close(&status);
            }
            if running.is_shared() {
                streams.remove(&headers, &running);
            }
        });
        Ok(stream)
    }

    fn remove(&self, headers: &StreamHeaders, ended: &Rc<MemberStream>) {
        let mut open = self.shared.borrow_mut();
        let streams = open.get_mut(headers).expect("a running stream is listed");

        streams.retain(|stream| !Rc::ptr_eq(stream, ended));
        if streams.is_empty() {
            open.remove(headers);
        }
    }
}
