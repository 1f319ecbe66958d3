//! Sockets, HTTP/2 and the threads that serve them.

pub mod http2_limits;
pub mod http_stalls;
pub mod ipv6;
pub mod keepalive;
pub mod tcp_keepalive;
pub mod threads;
pub mod unix;
