//! Every RPC, through every transport, as every kind of user, at Norn and at a real etcd.
//!
//! The reference for Norn's proxy is etcd's member: a proxy must allow what its member allows, and
//! nothing else. etcd's own proxy drops the token of some calls, and serves its cache to anybody.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use norn_tests::command::{find_tool, server_is_etcd, server_path};
use norn_tests::forwarder::Forwarder;
use norn_tests::http::{JsonLines, exchange_with};
use norn_tests::raw_grpc::{Connection, OpenCall};
use norn_tests::websocket::{ServerMessage, WebSocket};
use norn_tests::{Cluster, Server, ServerSetup};
use prost_reflect::{DescriptorPool, DynamicMessage, MethodDescriptor};
use serde_json::{Value, json};

/// The method, its gateway path, and a request. In base64, `aw==` is the key `k`, and `ZQ==` the
/// election `e`. No request changes users or roles, because that would invalidate every JWT: those
/// that could are made to fail after they are authorized.
pub(crate) type Row = (&'static str, Option<&'static str>, &'static str);

#[rustfmt::skip]
pub(crate) const ROWS: &[Row] = &[
    ("etcdserverpb.KV.Range", Some("kv/range"), r#"{"key":"aw=="}"#),
    ("etcdserverpb.KV.Range", Some("kv/range"), CACHED_READ),
    ("etcdserverpb.KV.RangeStream", None, r#"{"key":"aw=="}"#),
    ("etcdserverpb.KV.Put", Some("kv/put"), r#"{"key":"aw==","lease":7}"#),
    ("etcdserverpb.KV.DeleteRange", Some("kv/deleterange"), r#"{"key":"bm8="}"#),
    ("etcdserverpb.KV.Txn", Some("kv/txn"), r#"{"compare":[{"key":"aw=="}]}"#),
    ("etcdserverpb.KV.Txn", Some("kv/txn"), r#"{"failure":[{"request_txn":{"success":[{"request_put":{"key":"aw=="}}]}}]}"#),
    ("etcdserverpb.KV.Compact", Some("kv/compaction"), r#"{"revision":1000000}"#),
    ("etcdserverpb.Watch.Watch", Some("watch"), SHARED_WATCH),
    ("etcdserverpb.Lease.LeaseGrant", Some("lease/grant"), r#"{"TTL":600}"#),
    ("etcdserverpb.Lease.LeaseRevoke", Some("lease/revoke"), r#"{"ID":9}"#),
    ("etcdserverpb.Lease.LeaseKeepAlive", Some("lease/keepalive"), r#"{"ID":7}"#),
    ("etcdserverpb.Lease.LeaseTimeToLive", Some("lease/timetolive"), r#"{"ID":7}"#),
    ("etcdserverpb.Lease.LeaseTimeToLive", Some("lease/timetolive"), r#"{"ID":7,"keys":true}"#),
    ("etcdserverpb.Lease.LeaseLeases", Some("lease/leases"), "{}"),
    ("etcdserverpb.Cluster.MemberAdd", Some("cluster/member/add"), r#"{"peerURLs":["PEER_URL"],"isLearner":true}"#),
    ("etcdserverpb.Cluster.MemberRemove", Some("cluster/member/remove"), r#"{"ID":9}"#),
    ("etcdserverpb.Cluster.MemberUpdate", Some("cluster/member/update"), r#"{"ID":9,"peerURLs":["PEER_URL"]}"#),
    ("etcdserverpb.Cluster.MemberList", Some("cluster/member/list"), "{}"),
    ("etcdserverpb.Cluster.MemberPromote", Some("cluster/member/promote"), r#"{"ID":9}"#),
    ("etcdserverpb.Maintenance.Alarm", Some("maintenance/alarm"), "{}"),
    ("etcdserverpb.Maintenance.Alarm", Some("maintenance/alarm"), r#"{"action":"DEACTIVATE","memberID":9,"alarm":"NOSPACE"}"#),
    ("etcdserverpb.Maintenance.Status", Some("maintenance/status"), "{}"),
    ("etcdserverpb.Maintenance.Defragment", Some("maintenance/defragment"), "{}"),
    ("etcdserverpb.Maintenance.Hash", Some("maintenance/hash"), "{}"),
    ("etcdserverpb.Maintenance.HashKV", Some("maintenance/hashkv"), "{}"),
    ("etcdserverpb.Maintenance.Snapshot", Some("maintenance/snapshot"), "{}"),
    ("etcdserverpb.Maintenance.MoveLeader", Some("maintenance/transfer-leadership"), r#"{"targetID":9}"#),
    ("etcdserverpb.Maintenance.Downgrade", Some("maintenance/downgrade"), r#"{"version":"3.0"}"#),
    (SCRUB, None, "{}"),
    (TOP, None, "{}"),
    ("v3lockpb.Lock.Lock", Some("lock/lock"), r#"{"name":"bA==","lease":7}"#),
    ("v3lockpb.Lock.Unlock", Some("lock/unlock"), r#"{"key":"bC83"}"#),
    ("v3electionpb.Election.Campaign", Some("election/campaign"), CAMPAIGN),
    ("v3electionpb.Election.Proclaim", Some("election/proclaim"), r#"{"leader":{"name":"ZQ==","key":"ZS83","rev":3,"lease":7}}"#),
    ("v3electionpb.Election.Leader", Some("election/leader"), r#"{"name":"ZQ=="}"#),
    ("v3electionpb.Election.Observe", Some("election/observe"), r#"{"name":"ZQ=="}"#),
    ("v3electionpb.Election.Resign", Some("election/resign"), r#"{"leader":{"name":"ZQ==","key":"ZS83","rev":1,"lease":7}}"#),
    ("etcdserverpb.Auth.AuthStatus", Some("auth/status"), "{}"),
    ("etcdserverpb.Auth.Authenticate", Some("auth/authenticate"), r#"{"name":"deleted","password":"p"}"#),
    ("etcdserverpb.Auth.UserAdd", Some("auth/user/add"), r#"{"name":"root","password":"p"}"#),
    ("etcdserverpb.Auth.UserGet", Some("auth/user/get"), r#"{"name":"root"}"#),
    ("etcdserverpb.Auth.UserGet", Some("auth/user/get"), r#"{"name":"unprivileged"}"#),
    ("etcdserverpb.Auth.UserList", Some("auth/user/list"), "{}"),
    ("etcdserverpb.Auth.UserDelete", Some("auth/user/delete"), r#"{"name":"none"}"#),
    ("etcdserverpb.Auth.UserChangePassword", Some("auth/user/changepw"), r#"{"name":"none","password":"p"}"#),
    ("etcdserverpb.Auth.UserGrantRole", Some("auth/user/grant"), r#"{"user":"unprivileged","role":"none"}"#),
    ("etcdserverpb.Auth.UserRevokeRole", Some("auth/user/revoke"), r#"{"name":"unprivileged","role":"none"}"#),
    ("etcdserverpb.Auth.RoleAdd", Some("auth/role/add"), r#"{"name":"root"}"#),
    ("etcdserverpb.Auth.RoleGet", Some("auth/role/get"), r#"{"role":"root"}"#),
    ("etcdserverpb.Auth.RoleList", Some("auth/role/list"), "{}"),
    ("etcdserverpb.Auth.RoleDelete", Some("auth/role/delete"), r#"{"role":"none"}"#),
    ("etcdserverpb.Auth.RoleGrantPermission", Some("auth/role/grant"), r#"{"name":"none","perm":{"key":"aw=="}}"#),
    ("etcdserverpb.Auth.RoleRevokePermission", Some("auth/role/revoke"), r#"{"role":"none","key":"aw=="}"#),
    ("etcdserverpb.Auth.AuthEnable", Some("auth/enable"), "{}"),
    (AUTH_DISABLE, Some("auth/disable"), "{}"),
];

const CACHED_READ: &str = r#"{"key":"aw==","serializable":true}"#;
const SHARED_WATCH: &str = r#"{"create_request":{"key":"aw=="}}"#;
const CAMPAIGN: &str = r#"{"name":"ZQ==","lease":7}"#;
const AUTH_DISABLE: &str = "etcdserverpb.Auth.AuthDisable";
/// Only Norn has these. They require what HashKV requires.
const SCRUB: &str = "nornpb.Maintenance.Scrub";
const TOP: &str = "nornpb.Diagnostics.Top";
/// Neither proxy has these.
const NOT_PROXIED: [&str; 3] = [SCRUB, TOP, "etcdserverpb.KV.RangeStream"];

/// Long enough for one call on a busy machine.
const TOKEN_TTL: Duration = Duration::from_secs(5);
/// etcd removes expired tokens once a second.
const EXPIRY_DELAY: Duration = Duration::from_secs(2);
/// The proxy moves a watch to a shared stream after two quiet seconds. That renews its token once.
const WATCH_MOVE_DELAY: Duration = Duration::from_secs(3);

/// The errors that deny a caller.
pub(crate) const DENIALS: [&str; 4] = [
    "permission denied",
    "user name is empty",
    "invalid auth token",
    "revision of auth store is old",
];

#[derive(Clone, Copy, Debug, PartialEq)]
enum User {
    Anonymous,
    Unprivileged,
    /// Had the role `root` when its token was issued.
    Deleted,
    /// Root, with an expired token.
    Expired,
    Root,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Transport {
    Grpc,
    Gateway,
    Proxy,
    WebSocket,
}

#[derive(Debug, PartialEq)]
enum Verdict {
    Allowed,
    Denied,
    /// The call ended with neither a response nor an error.
    Silent,
    /// It failed for another reason.
    Failed(String),
}

impl Verdict {
    fn of_error(message: &str) -> Verdict {
        match message {
            // etcd ends a denied Observe without an error.
            "" | "election: observe closed early" => Verdict::Silent,
            _ if DENIALS.iter().any(|denial| message.contains(denial)) => Verdict::Denied,
            _ => Verdict::Failed(message.to_owned()),
        }
    }

    /// Judges a response in JSON, which may be a line of a stream.
    fn of_json(json: &Value) -> Verdict {
        let reasons = ["/message", "/error/message", "/cancel_reason", "/result/cancel_reason"];
        let reason = reasons.iter().find_map(|path| json.pointer(path)?.as_str());
        reason.map_or(Verdict::Allowed, Verdict::of_error)
    }
}

pub(crate) fn methods() -> Vec<MethodDescriptor> {
    let pool = DescriptorPool::decode(norn_proto::DESCRIPTORS).expect("valid descriptors");
    pool.services().flat_map(|service| service.methods().collect::<Vec<_>>()).collect()
}

#[test]
fn every_rpc_has_a_row() {
    let methods = methods();
    let all: BTreeSet<&str> = methods.iter().map(MethodDescriptor::full_name).collect();
    assert_eq!(all, ROWS.iter().map(|row| row.0).collect());
}

/// One server, with a proxy if it is Norn.
struct Side {
    cluster: Cluster,
    methods: Vec<MethodDescriptor>,
    member: Connection,
    proxy: Option<(Connection, Forwarder)>,
}

impl Side {
    async fn start(program: &Path, uses_jwt: bool, is_norn: bool) -> Side {
        let setup = ServerSetup::with_binary(program).with_short_timeouts();
        let mut server = Server::prepare(setup.flag("--bcrypt-cost=4").flag("--unsafe-no-fsync"));
        let secret = server.dir().join("secret");
        let ttl = TOKEN_TTL.as_secs();
        std::fs::write(&secret, "nobody knows this").unwrap();
        server.setup.flags.push(if uses_jwt {
            format!("--auth-token=jwt,sign-method=HS256,priv-key={},ttl={ttl}s", secret.display())
        } else {
            format!("--auth-token-ttl={ttl}")
        });
        server.launch();
        server.wait_ready();
        let member = Connection::open(&server.client_address()).await.unwrap();
        let cluster = Cluster { servers: vec![server] };
        let proxy = match is_norn.then(|| Forwarder::proxy(&cluster, &[])) {
            Some(proxy) => Some((Connection::open(&proxy.port.address()).await.unwrap(), proxy)),
            None => None,
        };
        Side { cluster, methods: methods(), member, proxy }
    }

    fn method(&self, name: &str) -> &MethodDescriptor {
        self.methods.iter().find(|method| method.full_name() == name).expect(name)
    }

    fn post(&self, path: &str, token: Option<&str>, request: &str) -> Value {
        let headers: Vec<_> = token.map(|token| ("Authorization", token)).into_iter().collect();
        let address = self.cluster.servers[0].client_address();
        let path = format!("/v3/{path}");
        exchange_with(&address, "POST", &path, &headers, request.as_bytes()).json()
    }

    /// Makes a call that must succeed.
    fn prepare(&self, path: &str, token: Option<&str>, request: impl ToString) -> Value {
        let response = self.post(path, token, &request.to_string());
        assert_eq!(Verdict::of_json(&response), Verdict::Allowed, "{path}: {response}");
        response
    }

    fn log_in(&self, name: &str) -> String {
        let response =
            self.prepare("auth/authenticate", None, json!({ "name": name, "password": "p" }));
        response["token"].as_str().expect("a token").to_owned()
    }

    fn fill(&self) {
        self.prepare("lease/grant", None, json!({ "ID": 7, "TTL": 600 }));
        self.prepare("kv/put", None, json!({ "key": "aw==", "lease": 7 }));
        self.prepare("election/campaign", None, CAMPAIGN);
        for (user, role) in [("root", "root"), ("unprivileged", "other")] {
            self.prepare("auth/role/add", None, json!({ "name": role }));
            self.prepare("auth/user/add", None, json!({ "name": user, "password": "p" }));
            self.prepare("auth/user/grant", None, json!({ "user": user, "role": role }));
        }
        let other_key = json!({ "permType": "READWRITE", "key": "bw==" });
        self.prepare("auth/role/grant", None, json!({ "name": "other", "perm": other_key }));
        self.prepare("auth/user/add", None, json!({ "name": "deleted", "password": "p" }));
        self.prepare("auth/user/grant", None, json!({ "user": "deleted", "role": "root" }));
    }

    /// Leaves a cached response and an open watch in the proxy, while the caller still has access.
    async fn warm_proxy(&self, token: Option<&str>) -> Option<OpenCall> {
        let (proxy, _) = self.proxy.as_ref()?;
        let (read, _) = self.grpc(proxy, "etcdserverpb.KV.Range", token, CACHED_READ).await;
        let (watch, open) = self.grpc(proxy, "etcdserverpb.Watch.Watch", token, SHARED_WATCH).await;
        assert_eq!([read, watch], [Verdict::Allowed, Verdict::Allowed]);
        Some(open)
    }

    async fn grpc(
        &self,
        on: &Connection,
        name: &str,
        token: Option<&str>,
        request: &str,
    ) -> (Verdict, OpenCall) {
        let method = self.method(name);
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        let mut json = serde_json::Deserializer::from_str(request);
        let request = DynamicMessage::deserialize(method.input(), &mut json).expect(name);
        let mut call = on
            .open_call(&path, &token.map(|token| ("token", token)).into_iter().collect::<Vec<_>>())
            .await;
        call.send(&request, !method.is_client_streaming());
        let verdict = match call.next().await {
            Ok(response) => {
                let response = DynamicMessage::decode(method.output(), response).expect(name);
                let reason = response.get_field_by_name("cancel_reason");
                let reason = reason.as_ref().and_then(|reason| reason.as_str());
                reason
                    .filter(|reason| !reason.is_empty())
                    .map_or(Verdict::Allowed, Verdict::of_error)
            }
            Err(status) => Verdict::of_error(&status.message),
        };
        (verdict, call)
    }

    fn gateway(&self, name: &str, path: &str, token: Option<&str>, request: &str) -> Verdict {
        if !self.method(name).is_server_streaming() {
            return Verdict::of_json(&self.post(path, token, request));
        }
        let headers: Vec<_> = token.map(|token| ("Authorization", token)).into_iter().collect();
        let address = self.cluster.servers[0].client_address();
        let path = format!("/v3/{path}");
        let first = match JsonLines::post_with(&address, &path, &headers, request.as_bytes())
            .expect(name)
        {
            Ok(mut lines) => lines.next(),
            Err(response) => Some(response.json()),
        };
        first.as_ref().map_or(Verdict::Silent, Verdict::of_json)
    }

    /// A call with a single request starts only when the client closes the socket, so it has no
    /// response. [`Side::state`] shows whether it had an effect.
    fn websocket(&self, name: &str, path: &str, token: Option<&str>, request: &str) -> Verdict {
        let protocol = token.map(|token| format!("Bearer, {token}"));
        let headers: Vec<_> =
            protocol.as_deref().map(|text| ("Sec-WebSocket-Protocol", text)).into_iter().collect();
        let address = self.cluster.servers[0].client_address();
        let (mut socket, response) = WebSocket::open(&address, &format!("/v3/{path}"), &headers);
        assert_eq!(response.status, 101, "{name}: {response:?}");
        socket.send_text(request);
        if !self.method(name).is_client_streaming() {
            socket.close(1000);
        }
        match socket.receive() {
            ServerMessage::Text(text) => {
                Verdict::of_json(&serde_json::from_str(&text).expect(name))
            }
            _ => Verdict::Silent,
        }
    }

    /// `None`: the transport does not offer this method.
    async fn verdict(
        &self,
        &(name, path, request): &Row,
        via: Transport,
        token: Option<&str>,
    ) -> Option<Verdict> {
        let request = &request.replace("PEER_URL", &self.cluster.servers[0].peer_port.url());
        let name = if [SCRUB, TOP].contains(&name) && self.proxy.is_none() && via == Transport::Grpc
        {
            "etcdserverpb.Maintenance.HashKV"
        } else {
            name
        };
        // The row's request must also be valid for HashKV, so it cannot have these fields.
        let request = if name == TOP { r#"{"duration_ms":1,"depth":1}"# } else { request };
        Some(match (via, &self.proxy) {
            (Transport::Proxy, _) if NOT_PROXIED.contains(&name) => return None,
            (Transport::Proxy, Some((proxy, _))) => self.grpc(proxy, name, token, request).await.0,
            (Transport::Grpc | Transport::Proxy, _) => {
                self.grpc(&self.member, name, token, request).await.0
            }
            (Transport::Gateway, _) => self.gateway(name, path?, token, request),
            (Transport::WebSocket, _) => self.websocket(name, path?, token, request),
        })
    }

    /// The revisions of the keys and of the auth store.
    fn state(&self) -> [Value; 2] {
        let status = self.prepare("auth/status", Some(&self.log_in("root")), "{}");
        assert_eq!(status["enabled"], true);
        [status["header"]["revision"].clone(), status["authRevision"].clone()]
    }
}

type Cell = (User, Transport, &'static Row, Verdict);

#[tokio::main(flavor = "multi_thread", worker_threads = 1)]
async fn verdicts(program: &Path, uses_jwt: bool, is_norn: bool) -> Vec<Cell> {
    let side = Side::start(program, uses_jwt, is_norn).await;
    side.fill();
    let mut open_watches = vec![side.warm_proxy(None).await];
    side.prepare("auth/enable", None, "{}");
    let deleted = side.log_in("deleted");
    open_watches.push(side.warm_proxy(Some(&deleted)).await);
    side.prepare("auth/user/delete", Some(&side.log_in("root")), json!({ "name": "deleted" }));
    let expired = side.log_in("root");
    open_watches.push(side.warm_proxy(Some(&expired)).await);
    let expired_at = Instant::now() + WATCH_MOVE_DELAY + TOKEN_TTL + EXPIRY_DELAY;

    let before = side.state();
    let mut cells = Vec::new();
    for user in [User::Deleted, User::Anonymous, User::Unprivileged, User::Expired, User::Root] {
        match user {
            // Checking a token would renew it.
            User::Expired => tokio::time::sleep_until(expired_at.into()).await,
            User::Root => {
                assert_eq!(side.state(), before, "{program:?}: a denied call has written");
            }
            _ => {}
        }
        for row in ROWS {
            let log_in = || match user {
                User::Anonymous => None,
                User::Unprivileged => Some(side.log_in("unprivileged")),
                User::Deleted => Some(deleted.clone()),
                User::Expired => Some(expired.clone()),
                User::Root => Some(side.log_in("root")),
            };
            let mut token = log_in();
            for via in [Transport::Grpc, Transport::Gateway, Transport::Proxy, Transport::WebSocket]
            {
                // etcd drops a membership change without a response if another is pending. A call
                // over WebSocket may begin at any later time, and logging in waits for the log.
                if user == User::Root && row.0.starts_with("etcdserverpb.Cluster.") {
                    if via == Transport::WebSocket {
                        continue;
                    }
                    token = log_in();
                }
                let Some(verdict) = side.verdict(row, via, token.as_deref()).await else {
                    continue;
                };
                if row.0 == AUTH_DISABLE && verdict == Verdict::Allowed {
                    side.prepare("auth/enable", None, "{}");
                    token = log_in();
                }
                cells.push((user, via, row, verdict));
            }
        }
    }
    cells
}

fn assert_same_verdicts(uses_jwt: bool) {
    let Some(etcd) = find_tool("NORN_TEST_ETCD", "etcd") else { return };
    let (theirs, ours) = std::thread::scope(|scope| {
        let theirs = scope.spawn(|| verdicts(&etcd, uses_jwt, false));
        let ours = verdicts(server_path(), uses_jwt, !server_is_etcd());
        (theirs.join().expect("etcd's verdicts"), ours)
    });
    assert_eq!(theirs.len(), ours.len());
    let mut differences = Vec::new();
    for ((user, via, (name, _, request), theirs), (.., ours)) in theirs.iter().zip(&ours) {
        assert!(*user != User::Root || *theirs != Verdict::Denied, "etcd denies root {name}");
        // Norn rejects a JWT that is older than the auth store in all calls, etcd only in some.
        let is_stricter = uses_jwt && *user == User::Deleted && *ours == Verdict::Denied;
        if theirs != ours && !is_stricter {
            differences
                .push(format!("{name} {request} {via:?} {user:?}: etcd {theirs:?}, Norn {ours:?}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn norn_authorizes_like_etcd_with_simple_tokens() {
    assert_same_verdicts(false);
}

#[test]
fn norn_authorizes_like_etcd_with_jwt() {
    assert_same_verdicts(true);
}
