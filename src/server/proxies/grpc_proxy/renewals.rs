//! Forwards the lease renewals of one client stream on an upstream stream of its own.
//!
//! A member serves the renewals of a stream in order, and ends the stream at the first one that it
//! denies. On a shared stream, clients would wait for each other and get each other's errors.

use std::collections::VecDeque;
use std::future::pending;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use norn_node::Code;

use super::client_streams::RequestMessages;
use super::response_queue::ResponseQueue;
use crate::connections::grpc_client::{GrpcClient, UpstreamCall, UpstreamStream};
use crate::connections::reply::{Body, Status};
use crate::platform::runtime::{select, time};

/// Size of the renewals in flight from which no more are read. It holds about 20,000, and is a
/// quarter of a member's window for one stream.
const IN_FLIGHT_BYTES_MAX: usize = 256 << 10;
/// Size of a message's length prefix.
const PREFIX_BYTES: usize = 5;
/// Maximum number of consecutive upstream streams that fail. By then the client would have retried
/// anyway.
const ATTEMPTS_MAX: usize = 5;
const RETRY_DELAY: Duration = Duration::from_millis(50);

pub(crate) fn serve(
    upstream: Rc<GrpcClient>,
    call: UpstreamCall,
    requests: RequestMessages,
) -> Body {
    let renewals =
        Renewals { upstream, call, stream: None, in_flight: VecDeque::new(), in_flight_bytes: 0 };
    ResponseQueue::serve(|out| renewals.run(requests, out))
}

struct Renewals {
    upstream: Rc<GrpcClient>,
    call: UpstreamCall,
    /// Opened when there is a renewal to send.
    stream: Option<UpstreamStream>,
    /// Renewals without a response, oldest first. They are sent again after a failover.
    in_flight: VecDeque<Bytes>,
    in_flight_bytes: usize,
}

impl Renewals {
    async fn run(
        mut self,
        mut requests: RequestMessages,
        out: ResponseQueue,
    ) -> Result<(), Status> {
        let mut is_sending = true;
        let mut failures = 0;
        while is_sending || !self.in_flight.is_empty() {
            let is_drained = out.is_drained();
            let may_read = is_sending && is_drained && self.in_flight_bytes < IN_FLIGHT_BYTES_MAX;
            select! {
                response = self.next_response() => match response {
                    Ok(response) => {
                        failures = 0;
                        out.push(&response);
                    }
                    Err(status) if self.upstream.is_transient(&status) && failures + 1 < ATTEMPTS_MAX => {
                        failures += 1;
                        self.stream = None;
                        time::sleep(RETRY_DELAY).await;
                    }
                    Err(status) => return Err(status),
                },
                request = requests.next(), if may_read => match request {
                    Some(request) => self.send(&request?),
                    None => is_sending = false,
                },
                () = out.drained(), if !is_drained => {}
            }
        }
        Ok(())
    }

    fn send(&mut self, request: &[u8]) {
        if let Some(stream) = &mut self.stream {
            stream.send(request, false);
        }
        self.in_flight_bytes += PREFIX_BYTES + request.len();
        // A slice would pin the whole receive buffer.
        self.in_flight.push_back(Bytes::copy_from_slice(request));
    }

    /// Waits for the next response, and opens a stream if renewals need one. This is cancel safe.
    async fn next_response(&mut self) -> Result<Bytes, Status> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            None if self.in_flight.is_empty() => return pending().await,
            None => {
                let stream = self.stream.insert(self.upstream.open(&self.call)?);
                for request in &self.in_flight {
                    stream.send(request, false);
                }
                stream
            }
        };

        let ended = || Status::new(Code::Unavailable, "the member ended the stream");
        let response = stream.next().await?.ok_or_else(ended)?;
        if let Some(request) = self.in_flight.pop_front() {
            self.in_flight_bytes -= PREFIX_BYTES + request.len();
        }
        Ok(response)
    }
}
