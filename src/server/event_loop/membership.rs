//! What a running member knows about its place in a cluster, beyond the replicated state.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use norn_membership::Lineage;

use super::version_limit::VersionLimit;
use crate::config::MemberConfig;
use crate::telemetry::wait_status::WaitStatus;

pub(crate) struct Membership {
    /// The contents of `member/lineage.json`.
    pub(crate) lineage: RefCell<Lineage>,
    /// A hash of the state with which the log begins, if that state is known.
    pub(crate) initial_state: Cell<Option<u64>>,
    pub(crate) version_limit: VersionLimit,
    /// What the member waits for, and what it advises.
    pub(crate) status: Rc<WaitStatus>,
}

impl Membership {
    pub(super) fn new(config: &MemberConfig, status: Rc<WaitStatus>) -> Membership {
        Membership {
            lineage: RefCell::default(),
            initial_state: Cell::new(None),
            version_limit: VersionLimit::new(config.max_cluster_version),
            status,
        }
    }
}
