//! Authentication: identifies the user of a call and verifies passwords.

mod caller;
pub(crate) mod passwords;
mod rpc;
mod user_from_certificate;

pub(crate) use caller::token;
pub(crate) use caller::{Caller, ExpiringToken, credentials};
pub(crate) use rpc::Rpc;
pub(crate) use user_from_certificate::user_from_certificate;
