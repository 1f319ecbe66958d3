//! The logs and measurements that observe a member's requests. None of them affects a response.

use std::cell::OnceCell;
use std::rc::Rc;
use std::sync::Arc;

use super::auditing::Auditor;
use crate::config::MemberConfig;
use crate::connections::threads::shared_node::SharedNode;
use crate::telemetry::attribution::LoadMeter;
use crate::telemetry::metrics::certificates::CertificateMonitor;
use crate::telemetry::slow_log::SlowLog;
use crate::telemetry::spans::RequestTracer;

pub(crate) struct Observers {
    pub(crate) slow_log: SlowLog,
    pub(crate) load: LoadMeter,
    pub(crate) audit: Auditor,
    pub(crate) certificates: CertificateMonitor,
    /// It is set at startup, if tracing is enabled.
    tracer: OnceCell<Rc<RequestTracer>>,
}

impl Observers {
    pub(super) fn new(
        config: &MemberConfig,
        node: Arc<SharedNode>,
        slow_log: SlowLog,
    ) -> Observers {
        Observers {
            slow_log,
            load: LoadMeter::new(node, config.bcrypt_cost),
            audit: Auditor::default(),
            certificates: CertificateMonitor::default(),
            tracer: OnceCell::new(),
        }
    }

    pub(crate) fn enable_tracing(&self, tracer: Rc<RequestTracer>) {
        // This is called only once, at startup.
        let _ = self.tracer.set(tracer);
    }

    pub(crate) fn tracer(&self) -> Option<&Rc<RequestTracer>> {
        self.tracer.get()
    }
}
