//! Runs a [`Service`] as a replicated server on tokio: with a directory, a TCP transport with
//! optional mutual TLS, and clients that retry and fail over.
//!
//! ```
//! use std::time::Duration;
//!
//! use norn_service::{Client, Config, Server, Service};
//!
//! #[derive(Default, serde::Serialize, serde::Deserialize)]
//! struct Counter(u64);
//!
//! impl Service for Counter {
//!     type Command = u64;
//!     type Output = u64;
//!     type Query = ();
//!     type Answer = u64;
//!
//!     fn apply(&mut self, amount: u64, _now: Duration) -> u64 {
//!         self.0 = self.0.saturating_add(amount);
//!         self.0
//!     }
//!
//!     fn query(&self, (): ()) -> u64 {
//!         self.0
//!     }
//! }
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let dir = tempfile::tempdir()?;
//!     let config = |name| Config::new(dir.path().join(name), "127.0.0.1:0");
//!
//!     let first = Server::<Counter>::create(config("first")).await?;
//!     let second = Server::<Counter>::join(config("second").peers([first.address()])).await?;
//!     assert_eq!(second.write(5).await?, 5);
//!
//!     let client = Client::<Counter>::new([first.address(), second.address()]);
//!     assert_eq!(client.query(()).await?, 5);
//!     Ok(())
//! }
//! ```
//!
//! The crate `norn-service-sim` tests the same service under faults, and `norn-ledger` uses both.

#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod budget;
mod client;
mod config;
mod error;
mod input;
mod saved;
mod server;
mod threads;
mod tls;
mod wire;

pub use client::Client;
pub use config::Config;
pub use error::{CallError, ConnectionError, ServerError, TlsError};
pub use norn_replica::member::{MemberStatus, Refusal, Status};
pub use norn_replica::{Difference, Service, Upgrade};
pub use saved::Saved;
pub use server::{LeaderChanges, Server};
pub use tls::Tls;
