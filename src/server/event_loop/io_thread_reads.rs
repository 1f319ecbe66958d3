//! Reads served on I/O threads. The node thread runs the read barrier for them and records their
//! metrics.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use norn_node::{Credentials, Method};

use super::Core;
use crate::connections::messages::{BarrierResult, ServedRead};
use crate::connections::threads::ReadService;
use crate::connections::threads::shared_node::SharedNode;
use crate::platform::runtime::task;
use crate::routes::{METHODS, Route};
use crate::telemetry::audit::Origin;
use crate::telemetry::metrics::RequestInfo;
use crate::telemetry::slow_log::ResponseStats;

impl ReadService for Core {
    fn node(&self) -> Option<Arc<SharedNode>> {
        // With distributed tracing, the I/O threads get no node and serve no reads, because each
        // request must be measured on this thread.
        self.observers.tracer().is_none().then(|| self.shared_node())
    }

    /// Runs a read barrier, and passes its result to `then`, or `None` if this member was removed.
    fn read_barrier(self: Rc<Self>, then: Box<dyn FnOnce(BarrierResult)>) {
        if self.is_removed() {
            then(None);
            return;
        }

        task::spawn_local(async move {
            let confirmed = self.call(Method::Barrier, Bytes::new()).await;
            then(Some(confirmed.map(|_| ())));
        });
    }

    /// Records the metrics, the slow log lines and the load of reads that an I/O thread has served.
    fn record_served(&self, calls: Vec<ServedRead>) {
        let route = METHODS.iter().position(|known| known.route == Route::Unary(Method::Range));
        let route = route.expect("Range is a method");

        let mut metrics = self.grpc_metrics.borrow_mut();
        for call in &calls {
            metrics.record_served_read(route, call);
        }
        drop(metrics);
        self.turn_metrics.record_io_thread_reads(&calls);

        // The I/O threads report a read in detail only if it was slow, or if the load is being
        // measured.
        for read in self.event_loop.node().slow_reads.take() {
            let info = RequestInfo::new(Method::Range, &read.request).with_body(&read.request);
            let stats =
                read.response.map(|(bytes, count)| ResponseStats { bytes, count, succeeded: true });
            let origin = Origin { address: read.remote, certificate: read.certificate, rpc: None };
            let info = info.with_caller(&Credentials::None, origin);

            self.observers.slow_log.log_request_that_took(read.took, &info, stats);
            self.observers.load.count_request(
                route,
                info.origin(),
                &Credentials::None,
                &read.request,
            );
            self.observers.load.count_response(&info, stats);
        }

        for ServedRead { question: request, asked_at, answer: response, .. } in calls {
            let info = RequestInfo::started_at(asked_at, Method::Range, &request);
            self.turn_metrics.record_completed(info, response.as_ref().err(), &self.disk_metrics);
        }
    }
}
