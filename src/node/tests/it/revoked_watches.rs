//! A watch ends when its user loses access, and only then.

use norn_node::{AuthCall, Credentials, Method, NodeInput, StreamId, WatchPart};
use norn_proto::authpb::{Permission, permission};
use norn_proto::etcdserverpb as pb;
use prost::Message;

use crate::auth::{add_role, add_user, authenticate, cluster_with_auth, enable_auth, grant_role};
use crate::catch_up::{small_log, write};
use crate::world::{TestCluster, bytes, watch_request};

const STREAM: StreamId = StreamId(1);
const DENIED: &str = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";

/// Opens a stream with one watcher for each key. Further calls are root's.
fn watch(world: &mut TestCluster, id: u64, credentials: Credentials, keys: &[&str]) {
    world.input(id, NodeInput::WatchOpen { stream: STREAM, credentials });
    for key in keys {
        let body = watch_request(key, "", 0);
        world.input(id, NodeInput::WatchRequest { stream: STREAM, body });
    }

    let responses = world.take_watch_responses(id);
    assert!(responses.iter().all(|response| response.created && !response.canceled));
    world.credentials = Credentials::Server;
}

fn change(world: &mut TestCluster, id: u64, call: AuthCall, request: &impl Message) {
    world.call::<()>(id, Method::Auth(call), request).unwrap();
}

fn change_password(world: &mut TestCluster, id: u64, name: &str) {
    let request = pb::AuthUserChangePasswordRequest {
        name: name.to_owned(),
        hashed_password: "b3RoZXI=".to_owned(),
        ..Default::default()
    };
    change(world, id, AuthCall::UserChangePassword, &request);
}

/// Writes a key, and returns whether the member's stream gets its event.
fn receives(world: &mut TestCluster, id: u64, key: &str) -> bool {
    world.put(id, key, "secret");
    world.run(200);

    let responses = world.take_watch_responses(id);
    responses.iter().any(|response| !response.events.is_empty())
}

fn has_ended(world: &TestCluster, id: u64) -> bool {
    world.nodes[&id].outputs.watch_parts.contains(&(STREAM, WatchPart::LoginRevoked))
}

#[test]
fn lost_permission_cancels_only_the_watchers_that_need_it() {
    let revocations: [fn(&mut TestCluster, u64); 4] = [
        |world, id| {
            let request = pb::AuthRoleDeleteRequest { role: "reader".to_owned() };
            change(world, id, AuthCall::RoleDelete, &request);
        },
        |world, id| {
            let name = "alice".to_owned();
            let request = pb::AuthUserRevokeRoleRequest { name, role: "reader".to_owned() };
            change(world, id, AuthCall::UserRevokeRole, &request);
        },
        |world, id| {
            let role = "reader".to_owned();
            let request = pb::AuthRoleRevokePermissionRequest {
                role,
                key: bytes("b"),
                range_end: bytes("e"),
            };
            change(world, id, AuthCall::RoleRevokePermission, &request);
        },
        |world, id| {
            let perm_type = permission::Type::Write.into();
            let perm = Some(Permission { perm_type, key: bytes("b"), range_end: bytes("e") });
            let request = pb::AuthRoleGrantPermissionRequest { name: "reader".to_owned(), perm };
            change(world, id, AuthCall::RoleGrantPermission, &request);
        },
    ];

    for revoke in revocations {
        let (mut world, id) = cluster_with_auth(1, |_| {});
        world.credentials = Credentials::Server;
        add_role(&mut world, id, "other", permission::Type::Read, "x", "");
        grant_role(&mut world, id, "alice", "other").unwrap();
        let alice = authenticate(&mut world, id, "alice");
        watch(&mut world, id, alice, &["b", "x"]);

        revoke(&mut world, id);

        let [response] = &world.take_watch_responses(id)[..] else { panic!("not one response") };
        assert_eq!((response.watch_id, response.canceled), (0, true));
        assert_eq!(response.cancel_reason, DENIED);
        assert!(!receives(&mut world, id, "b"));
        assert!(receives(&mut world, id, "x"));
    }
}

#[test]
fn lost_login_ends_the_stream() {
    let revocations: [fn(&mut TestCluster, u64); 2] = [
        |world, id| change_password(world, id, "alice"),
        |world, id| {
            let request = pb::AuthUserDeleteRequest { name: "alice".to_owned() };
            change(world, id, AuthCall::UserDelete, &request);
        },
    ];

    for revoke in revocations {
        let (mut world, id) = cluster_with_auth(1, |_| {});
        let alice = authenticate(&mut world, id, "alice");
        watch(&mut world, id, alice, &["b"]);

        revoke(&mut world, id);

        assert!(has_ended(&world, id));
        assert!(!receives(&mut world, id, "b"));
    }
}

#[test]
fn enabling_authentication_ends_an_anonymous_stream() {
    let mut world = TestCluster::new(1, |_| {});
    let id = world.run_until_serving();
    add_user(&mut world, id, "root").unwrap();
    grant_role(&mut world, id, "root", "root").unwrap();
    watch(&mut world, id, Credentials::None, &["b"]);

    enable_auth(&mut world, id).unwrap();

    assert!(has_ended(&world, id));
    assert!(!receives(&mut world, id, "b"));
}

#[test]
fn expired_token_and_unrelated_changes_end_nothing() {
    let (mut world, id) = cluster_with_auth(1, |config| config.auth_token_ttl_ms = 1_000);
    let alice = authenticate(&mut world, id, "alice");
    watch(&mut world, id, alice, &["b"]);

    world.run(5_000);
    change_password(&mut world, id, "root");
    let request = pb::AuthRoleDeleteRequest { role: "writer".to_owned() };
    change(&mut world, id, AuthCall::RoleDelete, &request);

    assert!(receives(&mut world, id, "b"));
}

#[test]
fn new_password_does_not_concern_a_certificate() {
    let (mut world, id) = cluster_with_auth(1, |_| {});
    watch(&mut world, id, Credentials::Name("alice".into()), &["b"]);

    change_password(&mut world, id, "alice");

    assert!(receives(&mut world, id, "b"));
}

#[test]
fn revocation_that_arrives_in_a_snapshot_ends_the_stream() {
    let (mut world, leader) = cluster_with_auth(3, small_log);
    let lagging = world.nodes.keys().copied().find(|id| *id != leader).unwrap();
    let alice = authenticate(&mut world, leader, "alice");
    world.run(200);
    watch(&mut world, lagging, alice, &["b"]);

    world.blocked_links.extend([(leader, lagging), (lagging, leader)]);
    change_password(&mut world, leader, "alice");
    world.put(leader, "b", "secret");
    write(&mut world, leader, "other", 100);
    world.blocked_links.clear();
    world.run_until("the stream ends", |world| has_ended(world, lagging));

    assert!(world.snapshot_count > 0);
    assert_eq!(world.take_watch_responses(lagging), []);
}
