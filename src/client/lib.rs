//! A client for etcd and Norn with automatic failover. It is tested with etcd 3.5 and 3.7.
//!
//! ```
//! # norn_testing::with_client(async |client| {
//! // let client = norn_client::Client::new("10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379")?;
//! client.put("greeting", "hello").await?;
//! let found = client.get("greeting").await?.expect("it was just written");
//! assert_eq!(found.value_text(), "hello");
//! # Ok(()) });
//! ```
//!
//! # Failure handling
//!
//! - **Failover**: a call moves to another member when one is down, unresponsive, partitioned, a
//!   learner, or shutting down.
//! - **Retries**: reads are retried until they succeed or time out. Writes are retried only if they
//!   certainly had no effect. [`Error::may_have_happened`] tells whether a failed call may have
//!   taken effect.
//! - **Watches** resume after every failure and deliver each event exactly once, in order.
//! - **Leases** are renewed through any available member. Lock holders and elected leaders learn
//!   that they may have lost their lease before anyone else can take over.

#![warn(missing_docs)]

mod address;
mod call;
mod client;
mod cluster;
mod connection;
mod election;
mod endpoint_filter;
mod error;
mod etcd_error;
mod frames;
mod keepalive;
mod kept_leases;
mod keys;
mod kv;
mod lease;
mod lock;
mod maintenance;
pub mod method;
mod options;
mod pool;
mod proxy;
mod relay;
pub mod runtime;
mod session;
mod status;
mod tls;
mod tokens;
mod txn;
mod users;
mod wait_queue;
mod watch;

pub use norn_proto as proto;

pub use self::address::{DialTarget, Endpoints};
pub use self::call::ResponseStream;
pub use self::client::Client;
pub use self::cluster::Member;
pub use self::election::{Leaders, Leadership};
#[doc(hidden)]
pub use self::endpoint_filter::EndpointFilter;
pub use self::error::Error;
pub use self::etcd_error::EtcdError;
pub use self::keys::{Binary, Keys, prefix};
pub use self::kv::{
    Delete, DeleteResponse, Get, KeyStream, KeyValue, Pages, Put, PutResponse, Range,
    RangeResponse, SortBy,
};
pub use self::lease::{LeaseInfo, LeaseKeepAlive};
pub use self::lock::Lock;
pub use self::maintenance::{MemberStatus, Snapshot};
pub use self::options::Options;
#[doc(hidden)]
pub use self::relay::{RelayedCall, RelayedStream};
pub use self::session::Session;
pub use self::status::{Code, Status};
pub use self::tls::{ClientTlsConnector, Tls};
pub use self::txn::{Compare, CompareBuilder, OpResponse, Operation, Txn, TxnResponse};
pub use self::users::{Access, Permission};
pub use self::watch::{Changes, Event, EventKind, ResumedWatch, Watch, WatchRequest};
