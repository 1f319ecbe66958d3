//! Generated permissions and requests, senseless ones included, at Norn and at etcd. Members of a
//! mixed cluster diverge unless their verdicts are the same.

use std::path::Path;

use bytes::Bytes;
use norn_proto::authpb::Permission;
use norn_tests::command::{find_tool, server_path};
use norn_tests::pb::*;
use norn_tests::req::{op_del, op_get, op_put, op_txn};
use norn_tests::rng::Rng;
use norn_tests::{Client, Server, ServerSetup};
use tonic::{Response, Status};

use crate::api::auth::{authenticate, enable_auth, with_metadata};

/// The seeds, unless `NORN_PERMISSION_SEEDS` has another number of them.
const SEEDS: u64 = 12;
const REQUESTS_PER_SEED: usize = 120;
const ROLES: [&str; 2] = ["one", "two"];

/// One of `count` keys, or seldom an unusual one.
fn key(rng: &mut Rng, count: u64) -> Bytes {
    let letter = b'a' + rng.below(count) as u8;

    match rng.below(20) {
        0 => vec![0],
        1 => vec![letter, 0],
        2 => vec![],
        _ => vec![letter],
    }
    .into()
}

/// The end of a range, which is often before its start.
fn range_end(rng: &mut Rng, start: &[u8], count: u64) -> Bytes {
    match (rng.below(10), start.first()) {
        (0 | 1, _) => Bytes::new(),
        (2..=5, Some(first)) => vec![first + 1 + rng.below(3) as u8].into(),
        _ => key(rng, count),
    }
}

fn operation(rng: &mut Rng, count: u64) -> RequestOp {
    let key = key(rng, count);
    let range_end = range_end(rng, &key, count);
    let prev_kv = rng.chance(20);

    match rng.below(8) {
        0 => op_put(PutRequest { key, prev_kv, ..Default::default() }),
        1 => op_txn(TxnRequest { failure: vec![operation(rng, count)], ..Default::default() }),
        2..=4 => op_del(DeleteRangeRequest { key, range_end, prev_kv }),
        _ => op_get(RangeRequest { key, range_end, ..Default::default() }),
    }
}

fn verdict<T>(result: Result<Response<T>, Status>) -> String {
    result.map_or_else(|status| status.message().to_owned(), |_| "ok".to_owned())
}

/// Changes the permissions of a new user and makes its requests. Returns a line for each step.
async fn run_seed(client: &Client, root: &str, seed: u64) -> Vec<String> {
    let mut rng = Rng::new(seed);
    let mut auth = client.auth.clone();
    let mut lines = Vec::new();

    let user = format!("user-{seed}");
    let request =
        AuthUserAddRequest { name: user.clone(), password: "p".into(), ..Default::default() };
    auth.user_add(with_metadata("token", root, request)).await.unwrap();

    // With few keys, many permissions have the same one, and their order matters.
    let count = *rng.pick(&[3, 8, 24]);
    for role in ROLES.map(|role| format!("{role}-{seed}")) {
        let request = AuthRoleAddRequest { name: role.clone() };
        auth.role_add(with_metadata("token", root, request)).await.unwrap();
        let request = AuthUserGrantRoleRequest { user: user.clone(), role: role.clone() };
        auth.user_grant_role(with_metadata("token", root, request)).await.unwrap();

        for _ in 0..*rng.pick(&[2, 6, 30, 110]) {
            let key = key(&mut rng, count);
            let range_end = range_end(&mut rng, &key, count);
            let perm_type = *rng.pick(&[0, 0, 1, 1, 2, 7]);

            let perm = Some(Permission { perm_type, key, range_end });
            let request = AuthRoleGrantPermissionRequest { name: role.clone(), perm };
            let result = auth.role_grant_permission(with_metadata("token", root, request.clone()));
            lines.push(format!("{request:?}: {}", verdict(result.await)));
        }

        let stored = auth.role_get(with_metadata("token", root, AuthRoleGetRequest { role })).await;
        lines.push(format!("{:?}", stored.unwrap().into_inner().perm));
    }

    // The user may write `~`, and the write makes each transaction an entry of the log.
    let perm = Some(Permission { perm_type: 1, key: "~".into(), range_end: Bytes::new() });
    let request = AuthRoleGrantPermissionRequest { name: format!("one-{seed}"), perm };
    auth.role_grant_permission(with_metadata("token", root, request)).await.unwrap();
    let write = op_put(PutRequest { key: "~".into(), ..Default::default() });

    let token = authenticate(client, &user, "p").await.unwrap();
    for _ in 0..REQUESTS_PER_SEED {
        let failure = vec![operation(&mut rng, count)];
        let request = TxnRequest { compare: vec![], success: vec![write.clone()], failure };

        let result = client.kv.clone().txn(with_metadata("token", &token, request.clone())).await;
        lines.push(format!("{:?}: {}", request.failure, verdict(result)));
    }

    // A client may send a hash instead of a password.
    for hashed_password in ["YQ==", "YR==", "Y\r\nQ==", "YQ", "YQ==YQ==", " YQ=="] {
        let hashed_password = hashed_password.to_owned();
        let request = AuthUserChangePasswordRequest {
            name: user.clone(),
            hashed_password,
            ..Default::default()
        };
        let result = auth.user_change_password(with_metadata("token", root, request.clone())).await;
        lines.push(format!("{request:?}: {}", verdict(result)));
    }

    lines
}

async fn start(program: &Path) -> (Server, Client, String) {
    let setup = ServerSetup::with_binary(program).with_short_timeouts();
    let server = Server::start_with(setup.flag("--bcrypt-cost=4").flag("--unsafe-no-fsync"));
    let client = server.client();

    enable_auth(&client).await;
    let root = authenticate(&client, "root", "secret").await.unwrap();
    (server, client, root)
}

#[tokio::test]
async fn verdicts_are_those_of_etcd() {
    let Some(etcd) = find_tool("NORN_TEST_ETCD", "etcd") else { return };
    let (_etcd, etcd, etcd_root) = start(&etcd).await;
    let (_norn, norn, norn_root) = start(server_path()).await;
    let seeds =
        std::env::var("NORN_PERMISSION_SEEDS").map_or(SEEDS, |count| count.parse().unwrap());

    let mut denials = 0;
    for seed in 0..seeds {
        let (expected, actual) =
            tokio::join!(run_seed(&etcd, &etcd_root, seed), run_seed(&norn, &norn_root, seed));

        for (expected, actual) in expected.iter().zip(&actual) {
            assert_eq!(actual, expected, "seed {seed}");
        }
        denials += expected.iter().filter(|line| line.ends_with("permission denied")).count();
    }

    let requests = seeds as usize * REQUESTS_PER_SEED;
    assert!((requests / 10..requests * 8 / 10).contains(&denials), "{denials} of {requests}");
}
