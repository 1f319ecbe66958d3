//! The watch streams to members. Watches with the same credentials share them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use http::{HeaderMap, HeaderValue};
use norn_knobs::Knob;
use norn_node::Code;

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

pub(crate) struct MemberStreams {
    pub upstream: Rc<GrpcClient>,
    open: RefCell<BTreeMap<StreamHeaders, Vec<Rc<MemberStream>>>>,
    /// The present limit of a stream: see [`MemberStreams::isolate_oversized`].
    watches_max: Cell<usize>,
}

impl MemberStreams {
    pub(crate) fn new(upstream: Rc<GrpcClient>) -> MemberStreams {
        let watches_max = Cell::new(WATCHES_MAX.get());
        MemberStreams { upstream, open: RefCell::default(), watches_max }
    }

    /// Returns a stream with room for a watch. The caller must create it before it yields, because
    /// a stream without watches ends.
    pub(crate) fn with_room(
        self: &Rc<Self>,
        headers: &StreamHeaders,
    ) -> Result<Rc<MemberStream>, Status> {
        let has_room = |stream: &&Rc<MemberStream>| {
            stream.accepts_watches() && stream.watch_count() < self.watches_max.get()
        };
        let open = self
            .open
            .borrow()
            .get(headers)
            .and_then(|streams| streams.iter().rfind(has_room).cloned());

        open.map_or_else(|| self.open_stream(headers.clone()), Ok)
    }

    fn open_stream(self: &Rc<Self>, headers: StreamHeaders) -> Result<Rc<MemberStream>, Status> {
        let call = self.upstream.open(&headers.upstream_call())?;
        let stream = Rc::new(MemberStream::default());
        self.open.borrow_mut().entry(headers.clone()).or_default().push(Rc::clone(&stream));

        let streams = Rc::clone(self);
        let running = Rc::clone(&stream);
        task::spawn_local(async move {
            if let Err(status) = running.run(call).await {
                running.close(&streams.isolate_oversized(status, running.watch_count()));
            }
            streams.remove(&headers, &running);
        });
        Ok(stream)
    }

    /// Returns the status for the watches of a failed stream. A response beyond `--max-recv-bytes`
    /// ends its stream without naming its watch. The watches are then reopened on ever smaller
    /// streams, until that one fails alone.
    fn isolate_oversized(&self, status: Status, watch_count: usize) -> Status {
        if status.code != Code::ResourceExhausted as u8 {
            return status;
        }
        if watch_count <= 1 {
            self.watches_max.set(WATCHES_MAX.get());
            return status;
        }

        self.watches_max.set(watch_count / 2);
        Status::new(Code::Unavailable, status.message)
    }

    fn remove(&self, headers: &StreamHeaders, ended: &Rc<MemberStream>) {
        let mut open = self.open.borrow_mut();
        let streams = open.get_mut(headers).expect("a running stream is listed");

        streams.retain(|stream| !Rc::ptr_eq(stream, ended));
        if streams.is_empty() {
            open.remove(headers);
        }
    }
}
