//! The command line tools of Norn. `nornctl` talks to any endpoint that is compatible with etcd
//! v3.7, exactly as etcdctl does.
//!
//! A command turns its flags into a request, `connect` sends it, and `print` turns the reply into
//! text.

pub mod commands;
mod compat;
pub mod connect;
pub mod context;
pub mod flag_defaults;
pub mod password_prompt;
pub mod print;
pub mod progress;
pub mod tls;
pub mod typed_line;

// Old names of moved items, for programs that were written for earlier versions.
#[doc(hidden)]
pub use commands::{
    alarm, auth, endpoint, kv, lease, lock, maintenance, member, session, snapshot, txn, watch,
};
#[doc(hidden)]
pub use norn_command::{completion, exit, flags, log, program};
#[doc(hidden)]
pub use norn_go as go;
