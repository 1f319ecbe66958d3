//! The lifetime of a simple token, which calls and an open watch stream share.

use norn_harness::rng::Rng;
use norn_node::{AuthCall, Credentials, Method, NodeInput, StreamId};
use norn_proto::etcdserverpb as pb;

use super::Steps;
use super::test_cluster::{TestCluster, put_request, watch_request};

const STEPS: usize = 8;
const TTL_MS: u64 = 100;
const STREAM: StreamId = StreamId(1);
const ROOT: &str = "root";

pub(super) fn run(mut rng: Rng, steps: &Steps) {
    let mut cluster = TestCluster::new(1, |config| {
        config.auth_token_ttl_ms = TTL_MS;
        config.tick_ms = 10;
        config.wal_segment_bytes = 16 << 10;
        config.wal_spare_pieces = 1;
    });
    super::tracing::observe(&mut cluster, steps);

    let member = cluster.run_until_serving();
    cluster.credentials = log_in_as_root(&mut cluster, member);
    let mut expires_at = cluster.now + TTL_MS;

    let credentials = cluster.credentials.clone();
    cluster.input(member, NodeInput::WatchOpen { stream: STREAM, credentials });

    for _ in 0..STEPS {
        if !steps.keeps_next(rng.state()) {
            continue;
        }

        let pause_ms = *rng.pick(&[0, TTL_MS / 2, TTL_MS - 10, TTL_MS - 10, TTL_MS]);
        steps.record("wait for milliseconds:", pause_ms);
        cluster.run(pause_ms);

        let now = cluster.now;
        let is_accepted = if rng.chance_permille(300) {
            steps.record("put at", now.ms);
            cluster.call::<pb::PutResponse>(member, Method::Put, &put_request("k", "v")).is_ok()
        } else {
            steps.record("create a watch at", now.ms);
            create_watch(&mut cluster, member)
        };

        assert_eq!(is_accepted, now < expires_at, "at {now:?}, with a token until {expires_at:?}");
        if is_accepted {
            expires_at = now + TTL_MS;
        }
    }
}

/// Enables authentication, and returns a token of root.
fn log_in_as_root(cluster: &mut TestCluster, member: u64) -> Credentials {
    let name = || ROOT.to_owned();
    cluster.credentials = Credentials::Server;

    let user = pb::AuthUserAddRequest {
        name: name(),
        hashed_password: "aGFzaA==".into(),
        ..Default::default()
    };
    cluster.call::<()>(member, Method::Auth(AuthCall::UserAdd), &user).unwrap();

    let grant = pb::AuthUserGrantRoleRequest { user: name(), role: name() };
    cluster.call::<()>(member, Method::Auth(AuthCall::UserGrantRole), &grant).unwrap();
    cluster.call::<()>(member, Method::Auth(AuthCall::Enable), &pb::AuthEnableRequest {}).unwrap();

    let simple_token = "a".repeat(16);
    let login =
        pb::InternalAuthenticateRequest { name: name(), simple_token, password: String::new() };
    let response: pb::AuthenticateResponse =
        cluster.call(member, Method::Auth(AuthCall::Authenticate), &login).unwrap();

    Credentials::Token(response.token.into())
}

/// Returns whether the member has accepted the watch.
fn create_watch(cluster: &mut TestCluster, member: u64) -> bool {
    let body = watch_request("unwritten", "", 0);
    cluster.input(member, NodeInput::WatchRequest { stream: STREAM, body });

    let responses = cluster.take_watch_responses(member);
    let created = responses.iter().find(|response| response.created);
    !created.expect("every request gets a response").canceled
}
