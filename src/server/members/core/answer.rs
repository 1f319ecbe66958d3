//! Sends the response of a unary call to an HTTP/2 client.

use std::cell::RefCell;

use bytes::Bytes;
use norn_node::Code;

use crate::connections::http2_stream::{Respond, refuse, send_elsewhere};
use crate::connections::reply::Status;
use crate::telemetry::metrics::{GrpcMetrics, Started};

/// The sending half of one unary call. Responding consumes it.
pub struct Answer {
    pub respond: Respond,
    pub call: Started,
}

impl Answer {
    /// Sends the response and records the call's metrics. Send errors are ignored: they only mean
    /// that the client is gone.
    pub fn finish(self, metrics: &RefCell<GrpcMetrics>, result: Result<Bytes, Status>) {
        let code = result.as_ref().map_or_else(|status| status.code, |_| 0);
        let mut metrics = metrics.borrow_mut();
        metrics.handled(self.call, code);
        if let Ok(message) = &result {
            metrics.sent(self.call.route, message.len());
        }
        drop(metrics);
        match result {
            Ok(message) => self.respond.message(message),
            Err(status) => refuse(self.respond, &status),
        }
    }

    /// Refuses the call so that the client retries on another member. See [`send_elsewhere`].
    pub fn elsewhere(self, metrics: &RefCell<GrpcMetrics>) {
        metrics.borrow_mut().handled(self.call, Code::Unavailable as u8);
        send_elsewhere(self.respond);
    }
}
