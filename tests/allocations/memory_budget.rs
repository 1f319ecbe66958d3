//! Calls each RPC of the server's table many times at once, with its largest request and its
//! largest response, and counts what the server allocates. An RPC that is added to the table fails
//! this test until it is classified here.

use std::path::Path;

use futures_util::future::join_all;
use norn_proto::authpb::{Permission, UserAddOptions};
use norn_proto::{v3electionpb as election, v3lockpb as lock};
use norn_server::embed::Server;
use norn_server::routes::{Labels, route_labels};
use norn_tests::Client;
use norn_tests::pb::watch_request::RequestUnion;
use norn_tests::pb::*;
use norn_tests::raw_grpc::{Connection, frame_message};
use norn_tests::req::*;
use prost::Message as _;

use crate::{EXCLUSIVE, TIMEOUT, allocator};

const BUDGET_BYTES: usize = 32_000_000;
/// The budget has a reserve of a sixth, and writes that wait for the disk may take a quarter.
const PEAK_BYTES_MAX: usize = BUDGET_BYTES * 3 / 2;
/// Together, the responses of one RPC are several times the budget.
const CALLS: usize = 200;
const RESPONSE_BYTES: usize = 700_000;
/// All RPCs share the code that reads a request, so each gets only a few large ones.
const PADDED_CALLS: usize = 4;
const PARTS: usize = 35;
const LEASE: i64 = 7;

fn start(dir: &Path) -> Server {
    let urls = ["listen-client", "advertise-client", "listen-peer", "initial-advertise-peer"];
    let flags = urls.map(|name| format!("--{name}-urls=http://127.0.0.1:0")).into_iter().chain([
        "--initial-cluster=default=http://127.0.0.1:0".into(),
        format!("--data-dir={}", dir.display()),
        format!("--memory-budget={BUDGET_BYTES}"),
        "--log-level=error".into(),
        "--bcrypt-cost=4".into(),
    ]);
    Server::start_with_flags(flags).unwrap()
}

/// Stores keys, a lease, a leader, users and roles, so that each list has about `RESPONSE_BYTES`.
async fn store_state(client: &Client, connection: &Connection) {
    let auth = async |method: &str, request: Vec<u8>| {
        let mut call = connection.open_call(&format!("/etcdserverpb.Auth/{method}"), &[]).await;
        call.send_data(frame_message(0, &request), true);
        call.next().await.unwrap();
    };
    let options = Some(UserAddOptions { no_password: true });
    let user = |name: &str| AuthUserAddRequest { name: name.into(), options, ..Default::default() };
    client.lease_grant(LEASE, 1_000).await.unwrap();
    client.put(put("e/1", &"v".repeat(RESPONSE_BYTES))).await.unwrap();
    client.put(put("p", &"v".repeat(RESPONSE_BYTES))).await.unwrap();
    auth("UserAdd", user("u").encode_to_vec()).await;
    auth("RoleAdd", AuthRoleAddRequest { name: "r".into() }.encode_to_vec()).await;
    for part in 0..PARTS {
        let name = format!("k{part:0>width$}", width = RESPONSE_BYTES / PARTS);
        client.put(PutRequest { lease: LEASE, ..put(&name, "") }).await.unwrap();
        auth("UserAdd", user(&name).encode_to_vec()).await;
        auth("RoleAdd", AuthRoleAddRequest { name: name.clone() }.encode_to_vec()).await;
        let perm = Some(Permission { key: bytes(&name), ..Default::default() });
        let grant = AuthRoleGrantPermissionRequest { name: "r".into(), perm };
        auth("RoleGrantPermission", grant.encode_to_vec()).await;
        auth(
            "UserGrantRole",
            AuthUserGrantRoleRequest { user: "u".into(), role: name }.encode_to_vec(),
        )
        .await;
    }
}

/// The request with the largest response. `None` if the response does not grow with the state.
fn largest(service: &str, method: &str) -> Option<Vec<u8>> {
    let create = WatchCreateRequest { start_revision: 1, ..watch("e/1") };
    Some(match (service, method) {
        (_, "Range") => prefix("k").encode_to_vec(),
        (_, "RangeStream") => RangeRequest { limit: -1, ..prefix("k") }.encode_to_vec(),
        (_, "Txn") => {
            txn(vec![], vec![op_put(put("a", "")), op_get(prefix("k"))], vec![]).encode_to_vec()
        }
        ("etcdserverpb.Watch", _) => {
            WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
                .encode_to_vec()
        }
        (_, "LeaseTimeToLive") => LeaseTimeToLiveRequest { id: LEASE, keys: true }.encode_to_vec(),
        (_, "UserGet") => AuthUserGetRequest { name: "u".into() }.encode_to_vec(),
        (_, "RoleGet") => AuthRoleGetRequest { role: "r".into() }.encode_to_vec(),
        (_, "UserList" | "RoleList") => Vec::new(),
        (_, "Leader" | "Observe") => election::LeaderRequest { name: bytes("e") }.encode_to_vec(),
        // A few bytes that also write a large value.
        (_, "Put") => {
            PutRequest { ignore_value: true, prev_kv: true, ..put("p", "") }.encode_to_vec()
        }
        // A previous value is returned only once, and is read like that of a put.
        (_, "DeleteRange") => return None,
        // These lists are admitted like those of users, and a snapshot is sent from a file.
        (_, "LeaseLeases" | "MemberList" | "Alarm" | "Status" | "Snapshot") => return None,
        (_, "MemberAdd" | "MemberRemove" | "MemberUpdate" | "MemberPromote") => return None,
        (_, "Compact" | "LeaseKeepAlive" | "LeaseGrant" | "LeaseRevoke") => return None,
        (_, "Defragment" | "Hash" | "HashKV" | "MoveLeader" | "Downgrade") => return None,
        (_, "AuthStatus" | "AuthEnable" | "AuthDisable" | "Authenticate") => return None,
        (
            _,
            "UserAdd" | "UserDelete" | "UserChangePassword" | "UserGrantRole" | "UserRevokeRole",
        ) => return None,
        (_, "RoleAdd" | "RoleDelete" | "RoleGrantPermission" | "RoleRevokePermission") => {
            return None;
        }
        (_, "Campaign" | "Proclaim" | "Resign" | "Lock" | "Unlock") => return None,
        ("grpc.health.v1.Health", "Check" | "List" | "Watch") => return None,
        _ => panic!("add the request with the largest response of {service}/{method}"),
    })
}

#[tokio::test]
async fn no_rpc_takes_more_than_the_budget() {
    let _exclusive = EXCLUSIVE.lock().await;
    let dir = tempfile::tempdir().unwrap();
    let mut server = start(&dir.path().join("data"));
    let address = server.wait_until_ready(TIMEOUT).unwrap().remove(0);
    let client = Client::with_timeout(&format!("http://{address}"), TIMEOUT);
    let connection = Connection::open_with_window(&address, 1 << 30).await.unwrap();
    store_state(&client, &connection).await;
    // An unknown field, which every message may have.
    let mut padding = Vec::new();
    prost::encoding::bytes::encode(1_000, &vec![0_u8; 1_400_000], &mut padding);
    for Labels { service, method, .. } in route_labels() {
        let path = format!("/{service}/{method}");
        let largest = largest(service, method);
        // With a lease that does not exist, these do not wait for each other.
        let fails = lock::LockRequest { name: bytes("l"), lease: LEASE + 1 }.encode_to_vec();
        let small = if matches!(method, "Lock" | "Campaign") { fails } else { Vec::new() };
        let request = largest.as_ref().unwrap_or(&small);
        let call = async |n: usize| {
            let mut call = connection.open_call(&path, &[]).await;
            let padding = if n < PADDED_CALLS { &padding[..] } else { &[] };
            call.send_data(frame_message(0, &[request, padding].concat()), true);
            if service == "etcdserverpb.Watch" {
                call.next().await.unwrap();
            }
            call.next().await.map_or(0, |response| response.len())
        };
        let peak = allocator::peak_growth(async {
            let sizes = join_all((0..if largest.is_some() { CALLS } else { 1 }).map(call)).await;
            assert!(
                largest.is_none() || sizes.iter().all(|size| *size >= RESPONSE_BYTES),
                "{path}"
            );
        })
        .await;
        assert!(peak <= PEAK_BYTES_MAX, "{path} took {peak} bytes");
    }
}
