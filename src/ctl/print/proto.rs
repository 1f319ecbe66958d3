//! The `protobuf` format: a reply's encoded message.

use prost::Message as _;

use super::output::Output;
use super::{Reply, Unsupported};

pub(super) fn render(out: &mut Output<'_>, reply: &Reply<'_>) -> Result<(), Unsupported> {
    let bytes = match reply {
        Reply::Get(response) => response.encode_to_vec(),
        Reply::Put(response) => response.encode_to_vec(),
        Reply::Delete(response) => response.encode_to_vec(),
        Reply::Txn(response) => response.encode_to_vec(),
        Reply::Watch(response) => response.encode_to_vec(),
        Reply::Alarm(response) => response.encode_to_vec(),
        Reply::MemberAdd(response) => response.encode_to_vec(),
        Reply::MemberRemove(_, response) => response.encode_to_vec(),
        Reply::MemberUpdate(_, response) => response.encode_to_vec(),
        Reply::MemberPromote(_, response) => response.encode_to_vec(),
        Reply::MemberList(response) => response.encode_to_vec(),
        Reply::MoveLeader(_, _, response) => response.encode_to_vec(),
        Reply::Downgrade(_, response) => response.encode_to_vec(),
        Reply::AuthStatus(response) => response.encode_to_vec(),
        Reply::RoleAdd(_, response) => response.encode_to_vec(),
        Reply::RoleGet(_, response) => response.encode_to_vec(),
        Reply::RoleDelete(_, response) => response.encode_to_vec(),
        Reply::RoleList(response) => response.encode_to_vec(),
        Reply::RoleGrant(_, response) => response.encode_to_vec(),
        Reply::RoleRevoke(_, _, _, response) => response.encode_to_vec(),
        Reply::UserAdd(_, response) => response.encode_to_vec(),
        Reply::UserGet(_, response) => response.encode_to_vec(),
        Reply::UserList(response) => response.encode_to_vec(),
        Reply::UserDelete(_, response) => response.encode_to_vec(),
        Reply::UserPassword(response) => response.encode_to_vec(),
        Reply::UserGrant(_, _, response) => response.encode_to_vec(),
        Reply::UserRevoke(_, _, response) => response.encode_to_vec(),
        // etcdctl wraps these replies into structs that embed the header. Only the header is
        // encoded.
        Reply::LeaseGrant(response) => response.header.unwrap_or_default().encode_to_vec(),
        Reply::TimeToLive(response, _) => response.header.unwrap_or_default().encode_to_vec(),
        Reply::KeepAlive(response) => response.header.unwrap_or_default().encode_to_vec(),
        Reply::Leases(response) => response.header.unwrap_or_default().encode_to_vec(),
        Reply::LeaseRevoke(..) | Reply::Health(_) | Reply::Status(_) | Reply::HashKv(_) => {
            return Err(Unsupported);
        }
    };
    out.write(&bytes);
    Ok(())
}
