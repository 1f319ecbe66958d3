//! The permission check of Norn's own methods.

use norn_node::{Error, Method};
use norn_proto::etcdserverpb as pb;
use prost::Message as _;

use crate::client_api::auth::Caller;

/// Requires the same permission as HashKV. Hashing a future revision checks it at no cost.
pub(super) async fn check_root(caller: &Caller) -> Result<(), Error> {
    let probe = pb::HashKvRequest { revision: i64::MAX }.encode_to_vec().into();
    match caller.call(Method::HashKv, probe).await {
        Ok(_) | Err(Error::FutureRevision) => Ok(()),
        Err(error) => Err(error),
    }
}
