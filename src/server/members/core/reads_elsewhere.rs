//! Reads served on I/O threads. The node thread runs the read barrier for them and records their
//! metrics.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use norn_node::Method;

use super::Core;
use crate::connections::grpc_methods::{ROUTES, Route};
use crate::connections::letters::{Answered, MayRead};
use crate::connections::threads::Readable;
use crate::connections::threads::shared_node::SharedNode;
use crate::machine::runtime::task;
use crate::telemetry::metrics::Asked;

impl Readable for Core {
    fn node(&self) -> Option<Arc<SharedNode>> {
        // Distributed tracing measures each request on this thread.
        self.telemetry().is_none().then(|| Arc::clone(&self.node))
    }

    fn may_read(self: Rc<Self>, then: Box<dyn FnOnce(MayRead)>) {
        if self.is_removed() {
            return then(None);
        }
        task::spawn_local(async move {
            let confirmed = self.call(Method::Barrier, Bytes::new()).await;
            then(Some(confirmed.map(|_| ())));
        });
    }

    fn answered(&self, calls: Vec<Answered>) {
        let route = ROUTES.iter().position(|route| route.3 == Route::Unary(Method::Range));
        let route = route.expect("Range is a method");
        let mut metrics = self.grpc_metrics.borrow_mut();
        for call in &calls {
            metrics.answered_elsewhere(route, call);
        }
        drop(metrics);
        self.turn_metrics.read_elsewhere(&calls);
        for Answered { question, asked_at, answer, .. } in calls {
            let asked = Asked::at(asked_at, Method::Range, &question);
            self.tell_request(&asked, answer.is_ok());
            self.turn_metrics.answered(asked, answer.as_ref().err(), &self.disk_metrics);
        }
    }
}
