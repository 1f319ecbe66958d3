//! Sends the response of a unary call to an HTTP/2 client.

use std::cell::RefCell;

use bytes::Bytes;
use norn_node::Code;

use crate::connections::http2_stream::{Responder, refuse_stream_after_goaway, send_status};
use crate::connections::reply::Status;
use crate::telemetry::metrics::{GrpcMetrics, StartedCall};

/// The sending half of one unary call. Responding consumes it.
pub(crate) struct UnaryResponder {
    pub respond: Responder,
    pub call: StartedCall,
}

impl UnaryResponder {
    /// Sends the response and records the call's metrics. Send errors are ignored: they only mean
    /// that the client is gone.
    pub(crate) fn finish(self, metrics: &RefCell<GrpcMetrics>, result: Result<Bytes, Status>) {
        let code = match &result {
            // 0 is gRPC's code for OK.
            Ok(_) => 0,
            Err(status) => status.code,
        };
        let mut metrics = metrics.borrow_mut();
        metrics.record_handled(self.call, code);
        if let Ok(message) = &result {
            metrics.record_sent(self.call.route, message.len());
        }
        drop(metrics);

        match result {
            Ok(message) => self.respond.send_unary(message),
            Err(status) => send_status(self.respond, &status),
        }
    }

    /// Refuses the call so that the client retries on another member. See
    /// [`refuse_stream_after_goaway`].
    pub(crate) fn redirect_to_other_member(self, metrics: &RefCell<GrpcMetrics>) {
        metrics.borrow_mut().record_handled(self.call, Code::Unavailable as u8);
        refuse_stream_after_goaway(self.respond);
    }
}
