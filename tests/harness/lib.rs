//! Harness for tests: real server processes on loopback, gRPC and HTTP clients for them, and a few
//! shared tools. The same tests run against `nornd` and, with `NORN_TEST_SERVER=/path/to/etcd`,
//! against a real etcd.
//!
//! | module | what |
//! |---|---|
//! | `server` | one process: flags, log, signals, restart on the same ports and directory |
//! | `cluster` | several of them |
//! | `forwarder` | the process of a gateway or a proxy |
//! | `client` | typed gRPC calls with deadlines, and a watch stream |
//! | `raw_grpc` | one call without a client library |
//! | `req` | short forms of the requests |
//! | `http` | one HTTP/1.1 exchange |
//! | `websocket` | a WebSocket client that can send invalid frames |
//! | `authority` | certificates |
//! | `command` | a child process with a deadline; where the stock tools are |
//! | `page` | runs the commands of a page of the manual |
//! | `files` | sparse copies of data directories, and evidence that nothing was changed |
//! | `port` | ports that no other program uses |
//! | `poll` | waiting for a condition |
//! | `program` | options, runtime and end of the programs beside the tests |
//! | `diff` | the driver of the programs that compare etcd and nornd |
//! | `skip` | visible reports of tests that lack a tool |
//! | `rng` | seeded numbers |

pub mod authority;
pub mod client;
pub mod cluster;
pub mod command;
pub mod diff;
pub mod files;
pub mod forwarder;
pub mod http;
pub mod page;
pub mod poll;
pub mod program;
pub mod raw_grpc;
pub mod req;
pub mod rng;
pub mod server;
pub mod skip;
pub mod websocket;

pub use client::{Client, WatchStream};
pub use cluster::Cluster;
pub use norn_faults::port;
pub use norn_proto::etcdserverpb as pb;
pub use norn_proto::mvccpb;
pub use norn_proto::v3electionpb as electionpb;
pub use norn_proto::v3lockpb as lockpb;
pub use server::{Server, ServerSetup};
