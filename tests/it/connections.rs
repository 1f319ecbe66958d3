//! Sockets, HTTP/2 and the threads that serve them.

pub(crate) mod http2_limits;
pub(crate) mod http_stalls;
pub(crate) mod ipv6;
pub(crate) mod keepalive;
pub(crate) mod tcp_keepalive;
pub(crate) mod threads;
pub(crate) mod unix;
