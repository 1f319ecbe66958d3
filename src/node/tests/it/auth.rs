//! Users, roles and permissions. Passwords are hashed before they reach the node, so any string
//! works as a hash.

use norn_node::{AuthCall, Config, Credentials, Error, Method, NodeInput, StreamId};
use norn_proto::authpb::{Permission, permission};
use norn_proto::etcdserverpb as pb;
use prost::Message;

use crate::world::{TestCluster, bytes, put_request, watch_request};

/// The hash "secret", base64-encoded as in requests.
const HASH: &str = "c2VjcmV0";

pub(crate) fn add_user(world: &mut TestCluster, id: u64, name: &str) -> Result<(), Error> {
    let name = name.to_owned();
    let hashed_password = HASH.to_owned();
    let request = pb::AuthUserAddRequest { name, hashed_password, ..Default::default() };
    let reply =
        world.call::<pb::AuthUserAddResponse>(id, Method::Auth(AuthCall::UserAdd), &request);
    reply.map(|_| ())
}

pub(crate) fn grant_role(
    world: &mut TestCluster,
    id: u64,
    user: &str,
    role: &str,
) -> Result<(), Error> {
    let request = pb::AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() };
    let method = Method::Auth(AuthCall::UserGrantRole);
    world.call::<pb::AuthUserGrantRoleResponse>(id, method, &request).map(|_| ())
}

/// Adds a role with one permission.
pub(crate) fn add_role(
    world: &mut TestCluster,
    id: u64,
    name: &str,
    kind: permission::Type,
    key: &str,
    end: &str,
) {
    let request = pb::AuthRoleAddRequest { name: name.to_owned() };
    world.call::<pb::AuthRoleAddResponse>(id, Method::Auth(AuthCall::RoleAdd), &request).unwrap();

    let perm = Permission { perm_type: kind.into(), key: bytes(key), range_end: bytes(end) };
    let request = pb::AuthRoleGrantPermissionRequest { name: name.to_owned(), perm: Some(perm) };
    let method = Method::Auth(AuthCall::RoleGrantPermission);
    world.call::<pb::AuthRoleGrantPermissionResponse>(id, method, &request).unwrap();
}

pub(crate) fn enable_auth(world: &mut TestCluster, id: u64) -> Result<(), Error> {
    let request = pb::AuthEnableRequest {};
    let reply = world.call::<pb::AuthEnableResponse>(id, Method::Auth(AuthCall::Enable), &request);
    reply.map(|_| ())
}

/// Obtains a token as the server does after it has verified the password.
pub(crate) fn authenticate(world: &mut TestCluster, id: u64, name: &str) -> Credentials {
    let simple_token = format!("{:a>16}", name);
    let name = name.to_owned();
    let request = pb::InternalAuthenticateRequest { name, simple_token, password: String::new() };

    let before = std::mem::replace(&mut world.credentials, Credentials::Server);
    let method = Method::Auth(AuthCall::Authenticate);
    let reply = world.call::<pb::AuthenticateResponse>(id, method, &request).unwrap();
    world.credentials = before;
    Credentials::Token(reply.token.into())
}

/// A cluster with the users root and alice. Alice may write a..c and read b..e.
pub(crate) fn cluster_with_auth(count: u64, tune: impl Fn(&mut Config)) -> (TestCluster, u64) {
    use permission::Type::{Read, Write};
    let mut world = TestCluster::new(count, tune);
    let leader = world.run_until_serving();

    assert_eq!(enable_auth(&mut world, leader), Err(Error::RootUserNotExist));
    add_user(&mut world, leader, "root").unwrap();
    assert_eq!(enable_auth(&mut world, leader), Err(Error::RootRoleNotExist));
    grant_role(&mut world, leader, "root", "root").unwrap();

    add_user(&mut world, leader, "alice").unwrap();
    assert_eq!(add_user(&mut world, leader, "alice"), Err(Error::UserAlreadyExist));
    add_role(&mut world, leader, "writer", Write, "a", "c");
    add_role(&mut world, leader, "reader", Read, "b", "e");
    grant_role(&mut world, leader, "alice", "writer").unwrap();
    grant_role(&mut world, leader, "alice", "reader").unwrap();
    assert_eq!(grant_role(&mut world, leader, "alice", "nobody"), Err(Error::RoleNotFound));

    enable_auth(&mut world, leader).unwrap();
    (world, leader)
}

fn count_keys(world: &mut TestCluster, id: u64, key: &str, end: &str) -> Result<i64, Error> {
    let request = pb::RangeRequest { key: bytes(key), range_end: bytes(end), ..Default::default() };
    world.call::<pb::RangeResponse>(id, Method::Range, &request).map(|reply| reply.count)
}

fn try_put(world: &mut TestCluster, id: u64, request: &pb::PutRequest) -> Result<(), Error> {
    world.call::<pb::PutResponse>(id, Method::Put, request).map(|_| ())
}

#[test]
fn permissions_limit_reads_and_writes() {
    let (mut world, id) = cluster_with_auth(1, |_| {});
    assert_eq!(try_put(&mut world, id, &put_request("a", "1")), Err(Error::UserEmpty));
    assert_eq!(count_keys(&mut world, id, "a", ""), Err(Error::UserEmpty));

    world.credentials = authenticate(&mut world, id, "alice");
    assert_eq!(try_put(&mut world, id, &put_request("a", "1")), Ok(()));
    assert_eq!(try_put(&mut world, id, &put_request("c", "1")), Err(Error::PermissionDenied));
    assert_eq!(count_keys(&mut world, id, "b", "e"), Ok(0));
    assert_eq!(count_keys(&mut world, id, "a", "e"), Err(Error::PermissionDenied));

    let serializable =
        pb::RangeRequest { key: bytes("a"), serializable: true, ..Default::default() };
    let reply = world.call::<pb::RangeResponse>(id, Method::Range, &serializable);
    assert_eq!(reply, Err(Error::PermissionDenied));

    // Returning the previous value requires read permission.
    let prev_kv = |key| pb::PutRequest { prev_kv: true, ..put_request(key, "2") };
    assert_eq!(try_put(&mut world, id, &prev_kv("a")), Err(Error::PermissionDenied));
    assert_eq!(try_put(&mut world, id, &prev_kv("b")), Ok(()));

    world.credentials = Credentials::Name("root".into());
    assert_eq!(count_keys(&mut world, id, "\0", "\0"), Ok(2));
    world.credentials = Credentials::Name("mallory".into());
    assert_eq!(count_keys(&mut world, id, "b", ""), Err(Error::PermissionDenied));
}

/// The branch that is not taken needs permissions too. Otherwise a client could use it to probe
/// keys.
#[test]
fn txn_requires_permissions_for_both_branches() {
    let (mut world, id) = cluster_with_auth(1, |_| {});
    let op = |key| pb::RequestOp {
        request: Some(pb::request_op::Request::RequestPut(put_request(key, "v"))),
    };
    world.credentials = authenticate(&mut world, id, "alice");

    let mut txn = |success: &[&'static str], failure: &[&'static str], compared: Option<&str>| {
        let compare = compared.map(|key| pb::Compare { key: bytes(key), ..Default::default() });
        let request = pb::TxnRequest {
            compare: compare.into_iter().collect(),
            success: success.iter().map(|key| op(*key)).collect(),
            failure: failure.iter().map(|key| op(*key)).collect(),
        };
        world.call::<pb::TxnResponse>(id, Method::Txn, &request).map(|reply| reply.succeeded)
    };

    assert_eq!(txn(&["a"], &["b"], None), Ok(true));
    assert_eq!(txn(&["a"], &["c"], None), Err(Error::PermissionDenied));
    assert_eq!(txn(&["c"], &["a"], None), Err(Error::PermissionDenied));
    assert_eq!(txn(&["a"], &[], Some("a")), Err(Error::PermissionDenied), "written, not read");
    assert_eq!(txn(&["a"], &[], Some("d")), Ok(true));
}

/// Revoking a lease deletes its keys.
#[test]
fn lease_operations_require_write_access_to_its_keys() {
    let (mut world, id) = cluster_with_auth(1, |_| {});
    let grant = pb::LeaseGrantRequest { ttl: 10, id: 7 };
    let refused = world.call::<pb::LeaseGrantResponse>(id, Method::LeaseGrant, &grant);
    assert_eq!(refused, Err(Error::UserEmpty));

    let alice = authenticate(&mut world, id, "alice");
    let root = authenticate(&mut world, id, "root");
    world.credentials = alice.clone();
    world.call::<pb::LeaseGrantResponse>(id, Method::LeaseGrant, &grant).unwrap();
    let leased = |key| pb::PutRequest { lease: 7, ..put_request(key, "v") };
    try_put(&mut world, id, &leased("a")).unwrap();

    world.credentials = root.clone();
    try_put(&mut world, id, &leased("x")).unwrap();

    world.credentials = alice;
    assert_eq!(try_put(&mut world, id, &leased("b")), Err(Error::PermissionDenied));

    let renew = pb::LeaseKeepAliveRequest { id: 7 };
    let renewed = world.call::<pb::LeaseKeepAliveResponse>(id, Method::LeaseKeepAlive, &renew);
    assert_eq!(renewed, Err(Error::PermissionDenied));

    let revoke = pb::LeaseRevokeRequest { id: 7 };
    let revoked = world.call::<pb::LeaseRevokeResponse>(id, Method::LeaseRevoke, &revoke);
    assert_eq!(revoked, Err(Error::PermissionDenied));

    // The server still revokes the lease when it expires.
    world.credentials = root;
    world.run_until("the lease has ended", |world| world.node(id).lessor().is_empty());
    assert_eq!(count_keys(&mut world, id, "a", "z"), Ok(0));
}

#[test]
fn admin_calls_require_root() {
    let (mut world, id) = cluster_with_auth(1, |_| {});
    let alice = authenticate(&mut world, id, "alice");
    let roles = |world: &mut TestCluster, name: &str| {
        let request = pb::AuthUserGetRequest { name: name.to_owned() };
        let method = Method::Auth(AuthCall::UserGet);
        world.call::<pb::AuthUserGetResponse>(id, method, &request).map(|reply| reply.roles)
    };

    assert_eq!(add_user(&mut world, id, "bob"), Err(Error::UserEmpty));
    world.credentials = alice.clone();
    assert_eq!(add_user(&mut world, id, "bob"), Err(Error::PermissionDenied));
    assert_eq!(roles(&mut world, "alice"), Ok(vec!["reader".to_owned(), "writer".to_owned()]));
    assert_eq!(roles(&mut world, "root"), Err(Error::PermissionDenied));

    for method in [Method::Compact, Method::MemberAdd, Method::Defragment, Method::Export] {
        let token = world.start_call_bytes(id, method, bytes(""));
        let reply = world.wait_for_response::<pb::CompactionResponse>(id, token);
        assert_eq!(reply, Err(Error::PermissionDenied), "{method:?}");
    }

    world.credentials = authenticate(&mut world, id, "root");
    let delete = pb::AuthUserDeleteRequest { name: "root".to_owned() };
    let method = Method::Auth(AuthCall::UserDelete);
    let deleted = world.call::<pb::AuthUserDeleteResponse>(id, method, &delete);
    assert_eq!(deleted, Err(Error::InvalidAuthMgmt));

    let delete = pb::AuthUserDeleteRequest { name: "alice".to_owned() };
    world.call::<pb::AuthUserDeleteResponse>(id, method, &delete).unwrap();

    world.credentials = alice;
    assert_eq!(
        count_keys(&mut world, id, "b", ""),
        Err(Error::InvalidAuthToken),
        "its tokens are gone"
    );
}

#[test]
fn watch_needs_permission() {
    let (mut world, id) = cluster_with_auth(1, |_| {});
    let alice = authenticate(&mut world, id, "alice");
    let stream = StreamId(1);

    world.input(id, NodeInput::WatchOpen { stream, credentials: alice });
    world.input(id, NodeInput::WatchRequest { stream, body: watch_request("a", "", 0) });
    world.input(id, NodeInput::WatchRequest { stream, body: watch_request("b", "", 0) });

    let responses = world.take_watch_responses(id);
    let refused = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    assert_eq!((responses[0].canceled, &*responses[0].cancel_reason), (true, refused));
    assert_eq!((responses[0].watch_id, responses[1].watch_id), (-1, 0));
    assert!(responses[1].created && !responses[1].canceled);
}

#[test]
fn token_is_valid_on_every_member_until_it_idles_out() {
    let (mut world, leader) = cluster_with_auth(3, |config| config.auth_token_ttl_ms = 2_000);
    let other = world.nodes.keys().copied().find(|id| *id != leader).unwrap();
    let token = authenticate(&mut world, leader, "alice");
    world.credentials = token.clone();
    assert_eq!(count_keys(&mut world, other, "b", ""), Ok(0));

    // A token that is used on only one member expires on the others.
    for _ in 0..4 {
        world.run(1_000);
        assert_eq!(count_keys(&mut world, leader, "b", ""), Ok(0));
    }
    assert_eq!(count_keys(&mut world, other, "b", ""), Err(Error::InvalidAuthToken));

    // A restart drops tokens but keeps users.
    world.crash(leader, 1);
    world.start(leader);
    world.run_until_serving();
    assert_eq!(count_keys(&mut world, leader, "b", ""), Err(Error::InvalidAuthToken));

    world.credentials = authenticate(&mut world, leader, "alice");
    assert_eq!(count_keys(&mut world, leader, "b", ""), Ok(0));
    assert_eq!(count_keys(&mut world, leader, "a", ""), Err(Error::PermissionDenied));
}

/// Snapshots have no tokens: a member that installs one keeps those that it knows.
#[test]
fn token_survives_snapshot_install() {
    let (mut world, lagging) = install_snapshot_with_token(|_, _| {});
    assert_eq!(count_keys(&mut world, lagging, "b", ""), Ok(1));
    assert_eq!(count_keys(&mut world, lagging, "a", ""), Err(Error::PermissionDenied));
}

#[test]
fn password_change_in_a_snapshot_invalidates_tokens() {
    let (mut world, lagging) = install_snapshot_with_token(|world, leader| {
        let name = "alice".to_owned();
        let hashed_password = "b3RoZXI=".to_owned();
        let request =
            pb::AuthUserChangePasswordRequest { name, hashed_password, ..Default::default() };
        world.credentials = authenticate(world, leader, "root");
        let method = Method::Auth(AuthCall::UserChangePassword);
        world.call::<pb::AuthUserChangePasswordResponse>(leader, method, &request).unwrap();
    });
    assert_eq!(count_keys(&mut world, lagging, "b", ""), Err(Error::InvalidAuthToken));
}

/// Returns a member that knew alice's token, missed `change`, and has installed a snapshot since.
fn install_snapshot_with_token(change: fn(&mut TestCluster, u64)) -> (TestCluster, u64) {
    let (mut world, leader) = cluster_with_auth(3, |config| {
        config.snapshot_count = 50;
        config.checkpoint_interval_ms = 0;
        config.catch_up_entries = 20;
    });
    let lagging = world.nodes.keys().copied().find(|id| *id != leader).unwrap();
    let alice = authenticate(&mut world, leader, "alice");
    world.credentials = alice.clone();
    assert_eq!(count_keys(&mut world, lagging, "b", ""), Ok(0));

    let others: Vec<u64> = world.nodes.keys().copied().filter(|id| *id != lagging).collect();
    world.blocked_links.extend(others.iter().flat_map(|id| [(*id, lagging), (lagging, *id)]));
    change(&mut world, leader);
    for i in 0..300 {
        try_put(&mut world, leader, &put_request("b", &i.to_string())).unwrap();
    }

    // The entries that the member needs are no longer in any log, so it gets a snapshot.
    let applied = world.node(lagging).applied();
    assert!(others.iter().all(|id| world.node(*id).raft().storage().first_index().0 > applied + 1));

    world.blocked_links.clear();
    world.run_until("the snapshot", |world| world.node(lagging).applied() > applied + 200);
    world.run_until_serving();
    world.credentials = alice;
    (world, lagging)
}

/// A client may use a token before the member has applied the entry that made it.
#[test]
fn member_waits_for_a_token_from_an_unapplied_entry() {
    let (mut world, leader) = cluster_with_auth(3, |_| {});
    let late = world.nodes.keys().copied().find(|id| *id != leader).unwrap();
    let from = (leader, late);
    let to = (late, leader);
    world.blocked_links.extend([from, to]);
    world.credentials = authenticate(&mut world, leader, "alice");

    let serializable =
        pb::RangeRequest { key: bytes("b"), serializable: true, ..Default::default() };
    let pending = world.start_call(late, Method::Range, &serializable);
    world.run(100);
    assert!(!world.nodes[&late].outputs.replies.contains_key(&pending), "it cannot know yet");

    world.blocked_links.clear();
    assert!(world.wait_for_response::<pb::RangeResponse>(late, pending).is_ok());
}

/// After a restore, the log is shorter than the one that issued the clients' tokens.
#[test]
fn token_from_beyond_the_log_is_rejected_before_the_client_times_out() {
    for size in [1, 3] {
        let (mut world, _) = cluster_with_auth(size, |_| {});
        world.credentials = Credentials::Token("abcdefghijklmnop.99999999".into());

        for id in world.nodes.keys().copied().collect::<Vec<_>>() {
            let pending = world.start_call(id, Method::Put, &put_request("b", "v"));
            world.run(100);
            assert!(world.nodes[&id].outputs.replies.contains_key(&pending), "member {id} waits");
            let response = world.wait_for_response::<pb::PutResponse>(id, pending);
            assert_eq!(response, Err(Error::InvalidAuthToken));
        }
    }
}

/// The permissions at the time of the proposal do not count.
#[test]
fn permissions_are_checked_at_apply_time() {
    let (mut world, id) = cluster_with_auth(1, |_| {});
    let alice = authenticate(&mut world, id, "alice");
    let root = authenticate(&mut world, id, "root");

    let running = world.nodes.get_mut(&id).unwrap();
    let now = world.now;
    let revoke =
        pb::AuthUserRevokeRoleRequest { name: "alice".to_owned(), role: "writer".to_owned() };
    let first = norn_node::CallId(1 << 40);
    let second = norn_node::CallId(1 << 41);
    let inputs = [
        NodeInput::Call {
            id: first,
            method: Method::Auth(AuthCall::UserRevokeRole),
            body: revoke.encode_to_vec().into(),
            credentials: root,
        },
        NodeInput::Call {
            id: second,
            method: Method::Put,
            body: put_request("a", "v").encode_to_vec().into(),
            credentials: alice,
        },
    ];

    running.host.run_turn(now, inputs, &mut running.outputs);
    world.run_until("both have a response", |world| {
        world.nodes[&id].outputs.replies.contains_key(&second)
    });

    let replies = &world.nodes[&id].outputs.replies;
    assert!(replies[&first].is_ok());
    assert_eq!(replies[&second], Err(Error::AuthOldRevision));
}
