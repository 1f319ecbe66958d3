//! Client libraries, ours and others.

pub mod client_guarantees;
pub mod client_libraries;
pub mod client_scenario;
pub mod client_slow_links;
pub mod client_tokens;
pub mod client_unread_streams;
pub mod etcd_errors;
pub mod faulty_network;
