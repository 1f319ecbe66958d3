//! The command line tools of Norn. `nornctl` talks to any endpoint that is compatible with etcd
//! v3.7, exactly as etcdctl does.
//!
//! A command turns its flags into a request, `connect` sends it, and `print` turns the reply into
//! text.

pub mod commands;
pub mod connect;
mod context;
mod encoding;
pub mod flag_defaults;
pub mod print;
pub mod progress;
pub mod tls;
mod typed_line;
