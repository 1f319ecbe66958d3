//! Authentication: identifies the user of a call and verifies passwords.

mod caller;
pub(crate) mod passwords;
mod rpc;
mod user_from_certificate;

pub use caller::credentials as stream_credentials;
pub(crate) use caller::token;
pub use caller::{Caller, ExpiringToken, credentials};
pub(crate) use rpc::Rpc;
pub use user_from_certificate::user_from_certificate;
