//! Client libraries, ours and others.

pub(crate) mod client_guarantees;
pub(crate) mod client_libraries;
pub(crate) mod client_scenario;
pub(crate) mod client_slow_links;
pub(crate) mod client_tokens;
pub(crate) mod client_unread_streams;
pub(crate) mod etcd_errors;
pub(crate) mod faulty_network;
