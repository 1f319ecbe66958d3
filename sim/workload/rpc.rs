//! Every request of etcd's API, and its response.

use std::sync::LazyLock;

use bytes::Bytes;
use norn_node::{AuthCall, Method};
use norn_proto::etcdserverpb as pb;
use prost::Message;

macro_rules! rpcs {
    ($($name:ident($request:ident) -> $response:ident = $method:expr;)*) => {
        #[derive(Clone, Debug, PartialEq)]
        pub(crate) enum Request {
            $($name(pb::$request),)*
        }

        #[derive(Clone, Debug, PartialEq)]
        pub(crate) enum Response {
            $($name(pb::$response),)*
        }

        impl Request {
            /// `None` if it is malformed, or the method is not part of the API.
            pub(crate) fn decode(method: Method, body: &Bytes) -> Option<Request> {
                $(if method == $method {
                    return Message::decode(body.clone()).ok().map(Request::$name);
                })*
                None
            }

            /// The node's method for this request, or for the check of its permissions.
            pub(crate) fn method(&self) -> Method {
                match self {
                    $(Request::$name(_) => $method,)*
                }
            }

            pub(crate) fn encode(&self) -> Bytes {
                match self {
                    $(Request::$name(request) => request.encode_to_vec().into(),)*
                }
            }

            /// The name of its method in `rpc.proto`, but for the case of letters.
            pub(crate) fn method_name(&self) -> &'static str {
                match self {
                    $(Request::$name(_) => stringify!($name),)*
                }
            }

            /// The name of its message in `rpc.proto`, but for the case of letters.
            pub(crate) fn message_name(&self) -> &'static str {
                match self {
                    $(Request::$name(_) => stringify!($request),)*
                }
            }

            pub(crate) fn decode_response(&self, body: Bytes) -> Option<Response> {
                match self {
                    $(Request::$name(_) => Message::decode(body).ok().map(Response::$name),)*
                }
            }

            /// The response that has no field set.
            pub(crate) fn empty_response(&self) -> Response {
                match self {
                    $(Request::$name(_) => Response::$name(Default::default()),)*
                }
            }
        }

        impl Response {
            pub(crate) fn header(&self) -> Option<&pb::ResponseHeader> {
                match self {
                    $(Response::$name(response) => response.header.as_ref(),)*
                }
            }

            pub(crate) fn without_header(mut self) -> Response {
                *self.header_mut() = None;
                self
            }

            /// Whether all fields but the header are equal.
            pub(crate) fn has_same_body(&self, other: &Response) -> bool {
                let mut other = other.clone();
                *other.header_mut() = self.header().copied();
                *self == other
            }

            pub(crate) fn header_mut(&mut self) -> &mut Option<pb::ResponseHeader> {
                match self {
                    $(Response::$name(response) => &mut response.header,)*
                }
            }
        }
    };
}

// The response to a streamed range has all its chunks, and that to a snapshot the whole database.
// The response to a watch is the first of its stream.
rpcs! {
    Range(RangeRequest) -> RangeResponse = Method::Range;
    RangeStream(RangeRequest) -> RangeResponse = Method::MayRead;
    Put(PutRequest) -> PutResponse = Method::Put;
    DeleteRange(DeleteRangeRequest) -> DeleteRangeResponse = Method::DeleteRange;
    Txn(TxnRequest) -> TxnResponse = Method::Txn;
    Compact(CompactionRequest) -> CompactionResponse = Method::Compact;
    Watch(WatchCreateRequest) -> WatchResponse = Method::Identify;

    LeaseGrant(LeaseGrantRequest) -> LeaseGrantResponse = Method::LeaseGrant;
    LeaseRevoke(LeaseRevokeRequest) -> LeaseRevokeResponse = Method::LeaseRevoke;
    LeaseKeepAlive(LeaseKeepAliveRequest) -> LeaseKeepAliveResponse = Method::LeaseKeepAlive;
    LeaseTimeToLive(LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse = Method::LeaseTimeToLive;
    LeaseLeases(LeaseLeasesRequest) -> LeaseLeasesResponse = Method::LeaseLeases;

    MemberAdd(MemberAddRequest) -> MemberAddResponse = Method::MemberAdd;
    MemberRemove(MemberRemoveRequest) -> MemberListResponse = Method::MemberRemove;
    MemberUpdate(MemberUpdateRequest) -> MemberListResponse = Method::MemberUpdate;
    MemberPromote(MemberPromoteRequest) -> MemberListResponse = Method::MemberPromote;
    MemberList(MemberListRequest) -> MemberListResponse = Method::MemberList;

    Alarm(AlarmRequest) -> AlarmResponse = Method::Alarm;
    Status(StatusRequest) -> StatusResponse = Method::Status;
    Defragment(DefragmentRequest) -> DefragmentResponse = Method::Defragment;
    Hash(HashRequest) -> HashResponse = Method::Hash;
    HashKv(HashKvRequest) -> HashKvResponse = Method::HashKv;
    Snapshot(SnapshotRequest) -> SnapshotResponse = Method::Export;
    MoveLeader(MoveLeaderRequest) -> MoveLeaderResponse = Method::MoveLeader;
    Downgrade(DowngradeRequest) -> DowngradeResponse = Method::Downgrade;

    AuthEnable(AuthEnableRequest) -> AuthEnableResponse = Method::Auth(AuthCall::Enable);
    AuthDisable(AuthDisableRequest) -> AuthDisableResponse = Method::Auth(AuthCall::Disable);
    AuthStatus(AuthStatusRequest) -> AuthStatusResponse = Method::Auth(AuthCall::Status);
    Authenticate(AuthenticateRequest) -> AuthenticateResponse = Method::Auth(AuthCall::Authenticate);

    UserAdd(AuthUserAddRequest) -> AuthUserAddResponse = Method::Auth(AuthCall::UserAdd);
    UserGet(AuthUserGetRequest) -> AuthUserGetResponse = Method::Auth(AuthCall::UserGet);
    UserList(AuthUserListRequest) -> AuthUserListResponse = Method::Auth(AuthCall::UserList);
    UserDelete(AuthUserDeleteRequest) -> AuthUserDeleteResponse = Method::Auth(AuthCall::UserDelete);
    UserChangePassword(AuthUserChangePasswordRequest) -> AuthUserChangePasswordResponse
        = Method::Auth(AuthCall::UserChangePassword);
    UserGrantRole(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse
        = Method::Auth(AuthCall::UserGrantRole);
    UserRevokeRole(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse
        = Method::Auth(AuthCall::UserRevokeRole);

    RoleAdd(AuthRoleAddRequest) -> AuthRoleAddResponse = Method::Auth(AuthCall::RoleAdd);
    RoleGet(AuthRoleGetRequest) -> AuthRoleGetResponse = Method::Auth(AuthCall::RoleGet);
    RoleList(AuthRoleListRequest) -> AuthRoleListResponse = Method::Auth(AuthCall::RoleList);
    RoleDelete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse = Method::Auth(AuthCall::RoleDelete);
    RoleGrantPermission(AuthRoleGrantPermissionRequest) -> AuthRoleGrantPermissionResponse
        = Method::Auth(AuthCall::RoleGrantPermission);
    RoleRevokePermission(AuthRoleRevokePermissionRequest) -> AuthRoleRevokePermissionResponse
        = Method::Auth(AuthCall::RoleRevokePermission);
}

impl Request {
    pub(crate) fn is_membership_change(&self) -> bool {
        use Request::{MemberAdd, MemberPromote, MemberRemove, MemberUpdate};
        matches!(self, MemberAdd(_) | MemberRemove(_) | MemberUpdate(_) | MemberPromote(_))
    }
}

/// The names of the methods in `rpc.proto`, in lower case. The locks and elections of the other
/// protocol files have runs of their own, in `cluster/services`.
pub(crate) static METHODS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let files = FileDescriptorSet::decode(norn_proto::DESCRIPTORS).expect("etcd's descriptors");

    let own_files = files.file.iter().filter(|file| file.package == "etcdserverpb");
    let methods = own_files.flat_map(|file| &file.service).flat_map(|service| &service.method);
    methods.map(|method| method.name.to_lowercase()).collect()
});

// These are the parts of `descriptor.proto` that name the methods. The playground's build has no
// crate for reflection.
#[derive(Message)]
struct FileDescriptorSet {
    #[prost(message, repeated, tag = "1")]
    file: Vec<FileDescriptor>,
}

#[derive(Message)]
struct FileDescriptor {
    #[prost(string, tag = "2")]
    package: String,
    #[prost(message, repeated, tag = "6")]
    service: Vec<ServiceDescriptor>,
}

#[derive(Message)]
struct ServiceDescriptor {
    #[prost(message, repeated, tag = "2")]
    method: Vec<MethodDescriptor>,
}

#[derive(Message)]
struct MethodDescriptor {
    #[prost(string, tag = "1")]
    name: String,
}
