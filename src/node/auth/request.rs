//! Auth requests, as stored in the raft log.

use bytes::Bytes;
use norn_proto::etcdserverpb as pb;
use prost::Message;
use serde::{Deserialize, Serialize};

macro_rules! requests {
    ($($name:ident = $field:literal, $message:ident;)*) => {
        /// A kind of request. Its number is that of its field in etcd's `InternalRaftRequest`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum AuthCall {
            $($name = $field,)*
        }

        impl AuthCall {
            /// The call with this number.
            pub(crate) fn from_field(field: u32) -> Option<AuthCall> {
                match field {
                    $($field => Some(AuthCall::$name),)*
                    _ => None,
                }
            }
        }

        #[derive(Clone, Debug, PartialEq)]
        pub enum AuthRequest {
            $($name(pb::$message),)*
        }

        impl AuthRequest {
            /// Decodes the request of a call.
            ///
            /// # Errors
            /// The bytes are not a valid message.
            pub fn decode(call: AuthCall, body: Bytes) -> Result<AuthRequest, prost::DecodeError> {
                Ok(match call {
                    $(AuthCall::$name => AuthRequest::$name(Message::decode(body)?),)*
                })
            }

            pub(crate) fn call(&self) -> AuthCall {
                match self {
                    $(AuthRequest::$name(_) => AuthCall::$name,)*
                }
            }

            pub(crate) fn encoded_len(&self) -> usize {
                match self {
                    $(AuthRequest::$name(request) => request.encoded_len(),)*
                }
            }

            pub(crate) fn encode_raw(&self, out: &mut Vec<u8>) {
                match self {
                    $(AuthRequest::$name(request) => request.encode_raw(out),)*
                }
            }
        }
    };
}

requests! {
    Enable = 1000, AuthEnableRequest;
    Disable = 1011, AuthDisableRequest;
    Authenticate = 1012, InternalAuthenticateRequest;
    Status = 1013, AuthStatusRequest;
    UserAdd = 1100, AuthUserAddRequest;
    UserDelete = 1101, AuthUserDeleteRequest;
    UserGet = 1102, AuthUserGetRequest;
    UserChangePassword = 1103, AuthUserChangePasswordRequest;
    UserGrantRole = 1104, AuthUserGrantRoleRequest;
    UserRevokeRole = 1105, AuthUserRevokeRoleRequest;
    UserList = 1106, AuthUserListRequest;
    RoleList = 1107, AuthRoleListRequest;
    RoleAdd = 1200, AuthRoleAddRequest;
    RoleDelete = 1201, AuthRoleDeleteRequest;
    RoleGet = 1202, AuthRoleGetRequest;
    RoleGrantPermission = 1203, AuthRoleGrantPermissionRequest;
    RoleRevokePermission = 1204, AuthRoleRevokePermissionRequest;
}
