//! Creates, opens and converts the data directory of a member that is not running.

pub(crate) mod bootstrap;
pub(crate) mod defrag;
pub(crate) mod export;
mod member_error;
pub(crate) mod migrate;
pub mod offline_member;
pub(crate) mod placeholder;
pub mod source;

pub use member_error::MemberError;
