//! Reads the gateway's requests. A large one is admitted to the memory budget before it is read,
//! and parsed on a helper thread.

use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;

use bytes::Bytes;
use http::header::CONTENT_LENGTH;
use http_body_util::BodyExt as _;
use norn_knobs::Knob;
use norn_node::Code;
use prost_reflect::MessageDescriptor;

use crate::admission::account::Charge;
use crate::admission::budget::Use;
use crate::admission::fair_queue::Client;
use crate::admission::upload::{self, LARGE_BYTES, Upload};
use crate::client_api::grpc::framing::{check_len, message_bytes_max};
use crate::client_api::http::json::{self, values::JsonSplitter};
use crate::connections::reply::Status;
use crate::connections::traffic::RemoteAddress;
use crate::event_loop::Core;
use crate::platform::runtime::sync::mpsc;
use crate::platform::runtime::{self, run_on_helper};

/// Size up to which JSON is parsed on the node's thread, which takes about 0.2 ms at most.
const INLINE_BYTES_MAX: Knob<usize> = Knob::new(4 << 10, 16..=200);

/// In a request's extensions: the transport admits the body, so the reader must not wait again.
#[derive(Clone, Copy, Debug)]
pub(super) struct AdmittedByTransport;

pub(super) struct JsonRequests<B> {
    core: Rc<Core>,
    client: Rc<Client>,
    body: Pin<Box<B>>,
    content_length: Option<usize>,
    has_ended: bool,
    descriptor: MessageDescriptor,
    values: JsonSplitter,
    json_bytes_max: usize,
    upload: Upload,
    /// The charge for the text, if the transport admits it.
    admitted: Option<Charge>,
}

impl<B: http_body::Body<Data = Bytes>> JsonRequests<B> {
    pub(super) fn new(
        core: &Rc<Core>,
        head: &http::request::Parts,
        body: Pin<Box<B>>,
        descriptor: MessageDescriptor,
        json_bytes_max: usize,
    ) -> JsonRequests<B> {
        let length = head.headers.get(CONTENT_LENGTH);
        let client = core.clients.at(RemoteAddress::of(&head.extensions));
        let is_admitted = head.extensions.get::<AdmittedByTransport>().is_some();

        JsonRequests {
            core: Rc::clone(core),
            body,
            content_length: length.and_then(|length| length.to_str().ok()?.parse().ok()),
            has_ended: false,
            descriptor,
            values: JsonSplitter::default(),
            json_bytes_max,
            upload: Upload::default(),
            // The text is charged as unread. Charged as a request, it could keep the transport from
            // admitting the rest of the same message.
            admitted: is_admitted.then(|| client.account.charge(Use::Unread, 0)),
            client,
        }
    }

    /// Reads the single request of a body. The body is drained, but everything after the first JSON
    /// value is ignored. An empty body is the empty message.
    pub(super) async fn read_unary(mut self) -> Result<Bytes, Status> {
        self.reserve_for(self.content_length.unwrap_or(0)).await;
        let request = self.next_request().await?;

        self.values = JsonSplitter::default();
        while !self.has_ended {
            self.read().await?;
        }
        Ok(request.unwrap_or_default())
    }

    /// Reads the requests of a stream one by one, until the body ends or a request is invalid.
    pub(super) async fn forward_stream(mut self, to: mpsc::Sender<Bytes>) {
        while let Ok(Some(request)) = self.next_request().await {
            if self.values.buffered_len() <= LARGE_BYTES.get()
                && let Some(charge) = &mut self.admitted
            {
                charge.resize(0);
            }
            if to.send(request).await.is_err() {
                return;
            }
        }
    }

    async fn next_request(&mut self) -> Result<Option<Bytes>, Status> {
        let mut data = Bytes::new();
        loop {
            if let Some(request) = self.parse(data).await? {
                let account = &self.client.account;
                poll_fn(|cx| self.upload.poll_admit(account, request.len(), cx)).await;
                return Ok(Some(self.upload.finish(account, request)));
            }

            if self.has_ended {
                return Ok(None);
            }
            if self.values.buffered_len() > self.json_bytes_max {
                // The final length is unknown here, so the error names the limit of the JSON text.
                check_len(self.json_bytes_max, message_bytes_max(&self.core))?;
            }

            self.reserve_for(self.values.buffered_len()).await;
            data = self.read().await?;
        }
    }

    /// Reserves memory for the whole request, if it is known to have at least `bytes`.
    async fn reserve_for(&mut self, bytes: usize) {
        if bytes <= LARGE_BYTES.get() {
            return;
        }
        if let Some(charge) = &mut self.admitted {
            charge.resize(bytes);
            return;
        }

        let bytes = self.json_bytes_max.min(self.content_length.unwrap_or(usize::MAX));
        poll_fn(|cx| self.upload.poll_reserve(&self.client.account, bytes, cx)).await;
    }

    /// The next data of the body, which may be empty.
    async fn read(&mut self) -> Result<Bytes, Status> {
        let frame = runtime::select! {
            frame = self.body.frame() => frame,
            () = poll_fn(|cx| self.upload.poll_evicted(cx)) => {
                return Err(Status::new(Code::Unavailable, upload::STALLED));
            }
        };

        self.has_ended = frame.is_none();
        let frame =
            frame.transpose().map_err(|_| Status::new(Code::Canceled, "the client has gone"))?;
        let data = frame.and_then(|frame| frame.into_data().ok()).unwrap_or_default();
        self.upload.on_data(data.len());
        Ok(data)
    }

    /// Adds data, and returns the next request if it is complete.
    async fn parse(&mut self, data: Bytes) -> Result<Option<Bytes>, Status> {
        let is_small = self.values.buffered_len() + data.len() <= INLINE_BYTES_MAX.get();
        let mut values = std::mem::take(&mut self.values);
        let descriptor = self.descriptor.clone();
        let has_ended = self.has_ended;

        let parsing = async move {
            values.push(&data);
            let value = if has_ended { values.last_json() } else { values.next_json() };
            let request = match value.map_err(invalid_argument)? {
                Some(value) => {
                    Some(json::to_protobuf(&descriptor, &value).map_err(invalid_argument)?)
                }
                None => None,
            };

            // An empty splitter is dropped, because it would keep the buffer of a large request.
            let values = if values.buffered_len() > 0 { Some(values) } else { None };
            Ok::<_, Status>((request, values))
        };

        let parsed = if is_small { parsing.await } else { run_on_helper(parsing).await };
        let (request, values) = parsed?;
        self.values = values.unwrap_or_default();
        Ok(request)
    }
}

fn invalid_argument(error: impl std::error::Error) -> Status {
    Status::new(Code::InvalidArgument, error.to_string())
}
