//! Deprecated names from earlier releases.

#![allow(deprecated)]

pub(crate) mod old_client;

pub mod session {
    pub use super::old_client::Session;
}
