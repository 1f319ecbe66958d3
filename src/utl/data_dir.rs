//! Creates, opens and converts the data directory of a member that is not running.

pub mod bootstrap;
pub mod defrag;
pub mod export;
mod member_error;
pub mod migrate;
pub mod offline_member;
pub(crate) mod placeholder;
pub mod source;

pub use member_error::MemberError;
