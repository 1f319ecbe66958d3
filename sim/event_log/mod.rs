//! What the simulator records of an etcd cluster, beyond the events of `norn-harness`.

pub(crate) mod api_coverage;
pub(crate) mod history;
pub(crate) mod of_node;
pub(crate) mod verdict;
pub(crate) mod watch_history;
