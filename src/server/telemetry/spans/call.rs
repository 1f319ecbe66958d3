//! The span of an RPC that a task serves: a stream, a gateway request, or a call of several steps.

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use norn_node::Code;

use super::{RequestTracer, SampledRequest};
use crate::platform::runtime::time::Instant;

/// A sampled RPC. Its span ends when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct CallSpan(Rc<OpenCall>);

struct OpenCall {
    tracer: Rc<RequestTracer>,
    request: SampledRequest,
    code: Cell<u8>,
}

/// An operation of a sampled RPC. Its span ends when this is dropped.
pub(crate) struct OperationSpan {
    call: CallSpan,
    message: Bytes,
    began: Instant,
}

impl CallSpan {
    pub(crate) fn new(tracer: &Rc<RequestTracer>, request: SampledRequest) -> CallSpan {
        // Only a cancelled call ends without a status.
        let code = Cell::new(Code::Canceled as u8);
        CallSpan(Rc::new(OpenCall { tracer: Rc::clone(tracer), request, code }))
    }

    pub(crate) fn set_code(&self, code: u8) {
        self.0.code.set(code);
    }

    /// Starts the span for one request message.
    pub(crate) fn operation(&self, message: &Bytes) -> OperationSpan {
        OperationSpan { call: self.clone(), message: message.clone(), began: Instant::now() }
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        self.tracer.emit_call(&self.request, Instant::now(), self.code.get());
    }
}

impl Drop for OperationSpan {
    fn drop(&mut self) {
        let OpenCall { tracer, request, .. } = &*self.call.0;
        tracer.emit_operation(request, self.began..Instant::now(), &self.message);
    }
}
