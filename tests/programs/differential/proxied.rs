//! Runs one list of operations through the `grpc-proxy` of two new servers, with authentication and
//! short-lived tokens. Stream 0 belongs to root, and the other watch streams to Alice.
//!
//! Where etcd's proxy is known to deviate from its own member, the member is the reference:
//! - it serves cached reads to anybody, and keeps them after a lease is revoked;
//! - it renews leases without the client's token;
//! - depending on timing, its coalesced watches lose events, and miss or invent compactions. So
//!   every watch is also opened on the member, whose events are the expected ones.
//!
//! etcd's proxy also loses the codes of errors and most of a watch's headers, so those are not
//! compared.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use norn_proto::authpb::{Permission, permission};
use norn_tests::client::{CALL_TIMEOUT, with_token};
use norn_tests::forwarder::Forwarder;
use norn_tests::pb::watch_request::RequestUnion;
use norn_tests::pb::*;
use norn_tests::{Client, Server, ServerSetup, WatchStream, req};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tonic::{Response, Status};

use crate::differential::normal::{Normalize, render_normalized};
use crate::differential::ops::{AuthChange, Op, STREAMS, User};
use crate::differential::pair::{
    self, Difference, OPS_PER_WATCH_CHECK, ReachedRevisions, WATCH_TIMEOUT,
};
use crate::differential::watches::{CANCELED, Received, RecordedWatchStream, catch_up};

/// A token expires when it has not been used for this long.
const TOKEN_TTL: Duration = Duration::from_secs(3);
/// etcd removes expired tokens once a second.
const EXPIRY_DELAY: Duration = Duration::from_secs(2);
const TOKEN_USE_INTERVAL: Duration = Duration::from_millis(200);

/// A token, and the task that keeps it from expiring.
struct Token {
    text: String,
    keeper: JoinHandle<()>,
}

impl Drop for Token {
    fn drop(&mut self) {
        self.keeper.abort();
    }
}

impl Token {
    async fn new(proxy: &Client, member: &Client, name: &str) -> Token {
        let request = AuthenticateRequest { name: name.to_owned(), password: name.to_owned() };
        let response = proxy.auth.clone().authenticate(request).await;
        let text = response.expect("a token").into_inner().token;

        let mut member = member.maintenance.clone();
        let token = text.clone();
        let keeper = tokio::spawn(async move {
            loop {
                sleep(TOKEN_USE_INTERVAL).await;
                drop(member.status(with_token(Some(&token), StatusRequest {})).await);
            }
        });

        Token { text, keeper }
    }
}

/// A server and its proxy.
struct Side {
    _processes: (Forwarder, Server),
    member: Client,
    proxy: Client,
    root: Token,
    alice: Token,
    /// Alice's earlier tokens.
    older: Vec<Token>,
    /// etcd's proxy opens all upstream watches with the token of the first, so that must be root's.
    _first_watch: WatchStream,
}

impl Side {
    async fn start(binary: &Path) -> Side {
        let setup = ServerSetup::with_binary(binary).with_short_timeouts().flag("--bcrypt-cost=4");
        let server =
            Server::start_with(setup.flag(format!("--auth-token-ttl={}", TOKEN_TTL.as_secs())));

        let mut command = Command::new(binary);
        command.args(["grpc-proxy", "start", "--endpoints", &server.client_address()]);
        let forwarder = Forwarder::start(command.arg("--data-dir").arg(server.dir().join("proxy")));

        let member = server.client();
        let proxy = Client::new(&forwarder.port.url());
        enable_auth(&proxy).await.expect("authentication is enabled through the proxy");
        let root = Token::new(&proxy, &member, "root").await;
        let alice = Token::new(&proxy, &member, "alice").await;

        let mut first_watch = proxy.open_watch_as(Some(&root.text));
        first_watch.create(req::watch("first")).await;

        Side {
            _processes: (forwarder, server),
            member,
            proxy,
            root,
            alice,
            older: Vec::new(),
            _first_watch: first_watch,
        }
    }

    fn token(&self, user: User) -> Option<&str> {
        match user {
            User::Root => Some(&self.root.text),
            User::Alice => Some(&self.alice.text),
            User::Anonymous => None,
        }
    }

    fn open_stream(&self, client: &Client, stream: usize) -> RecordedWatchStream {
        let user = if stream == 0 { User::Root } else { User::Alice };
        RecordedWatchStream::new(client.open_watch_as(self.token(user)))
    }
}

async fn enable_auth(client: &Client) -> Result<(), Status> {
    let mut auth = client.auth.clone();
    for name in ["root", "alice"] {
        let name = name.to_owned();
        let password = name.clone();

        auth.role_add(AuthRoleAddRequest { name: name.clone() }).await?;
        let user = AuthUserAddRequest { name: name.clone(), password, ..Default::default() };
        auth.user_add(user).await?;
        auth.user_grant_role(AuthUserGrantRoleRequest { user: name.clone(), role: name }).await?;
    }

    let perm_type = permission::Type::Readwrite.into();
    let perm = Some(Permission { perm_type, key: "k00".into(), range_end: "k10".into() });
    let grant = AuthRoleGrantPermissionRequest { name: "alice".to_owned(), perm };
    auth.role_grant_permission(grant).await?;
    auth.auth_enable(AuthEnableRequest {}).await.map(drop)
}

struct Run {
    etcd: Side,
    norn: Side,
    /// The watch streams at etcd's proxy, at Norn's proxy, and at etcd's member.
    streams: [Vec<RecordedWatchStream>; 3],
    caller: User,
    reached: ReachedRevisions,
}

/// Runs the operations. The first difference ends the run, unless `all` is set and it concerns no
/// watch.
pub(crate) async fn run(etcd: &Path, norn: &Path, list: &[Op], all: bool) -> Vec<Difference> {
    let etcd = Side::start(etcd).await;
    let norn = Side::start(norn).await;

    let reached = ReachedRevisions { revision: 1, compacted: 0 };
    let mut run = Run { etcd, norn, streams: Default::default(), caller: User::Root, reached };
    for stream in 0..STREAMS {
        let opened = run.open_streams(stream);
        for (streams, opened) in run.streams.iter_mut().zip(opened) {
            streams.push(opened);
        }
    }

    let mut found = Vec::new();
    for (at, op) in list.iter().enumerate() {
        // These operations end watches, which must have received the same events by then.
        let ends_watches = matches!(
            op,
            Op::Compact { .. }
                | Op::CancelWatch { .. }
                | Op::Auth(AuthChange::LogIn { .. } | AuthChange::SetRole(false))
        );
        if (ends_watches || at % OPS_PER_WATCH_CHECK == 0)
            && let Some(text) = run.watchers_differ().await
        {
            found.push(Difference { at, text: format!("before {op:?}: {text}") });
            return found;
        }

        let [theirs, ours] = run.apply(op).await;
        if theirs != ours {
            let caller = run.caller;
            let reached = run.reached;
            let text = format!(
                "{op:?} as {caller:?} at {reached:?}\n    etcd: {theirs}\n    norn: {ours}"
            );
            found.push(Difference { at, text });
            if !all || matches!(op, Op::Watch(_)) {
                return found;
            }
        }
    }

    let at = list.len().saturating_sub(1);
    found.extend(run.watchers_differ().await.map(|text| Difference { at, text }));
    found
}

impl Run {
    fn open_streams(&self, stream: usize) -> [RecordedWatchStream; 3] {
        let Run { etcd, norn, .. } = self;
        [(etcd, &etcd.proxy), (norn, &norn.proxy), (etcd, &etcd.member)]
            .map(|(side, client)| side.open_stream(client, stream))
    }

    fn reopen_streams(&mut self, stream: usize) {
        let opened = self.open_streams(stream);
        for (streams, opened) in self.streams.iter_mut().zip(opened) {
            streams[stream] = opened;
        }
    }

    /// Returns etcd's result and Norn's.
    async fn apply(&mut self, op: &Op) -> [String; 2] {
        match op {
            Op::Auth(change) => return self.change_auth(*change).await,
            Op::Watch(watch) => return self.create_watch(watch).await,

            Op::CancelWatch { stream, id } => {
                self.cancel(*stream, *id).await;
                return Default::default();
            }
            _ => {}
        }

        let Run { etcd, norn, caller, reached, .. } = self;
        let reference = match op {
            Op::Range(range) if range.serializable => &etcd.member,
            Op::KeepAlive(_) => &etcd.member,
            _ => &etcd.proxy,
        };
        let theirs = call(reference, etcd.token(*caller), op, reached).await;
        let ours = call(&norn.proxy, norn.token(*caller), op, reached).await;

        if let Op::Compact { revision, .. } = op
            && theirs.is_ok()
        {
            reached.compacted = reached.resolve(*revision);
        }

        let status = with_token(etcd.token(User::Root), StatusRequest {});
        let status = etcd.member.maintenance.clone().status(status).await.expect("etcd's status");
        reached.revision = status.into_inner().header.unwrap_or_default().revision;

        [theirs, ours]
            .map(|result| result.unwrap_or_else(|status| render_refusal(status.message())))
    }

    async fn create_watch(&mut self, watch: &crate::differential::ops::Watch) -> [String; 2] {
        let request = pair::watch_request(watch, &self.reached);

        let mut results = Vec::new();
        for streams in &mut self.streams {
            let response = streams[watch.stream].try_create(request.clone()).await;
            results.push(render_created(response));
        }
        let [of_proxy, ours, of_member] = results.try_into().expect("three streams");

        // etcd's proxy gives no reason for refusing an empty range.
        let theirs = if of_proxy == render_refusal("") { of_member } else { of_proxy };
        [theirs, ours]
    }

    async fn change_auth(&mut self, change: AuthChange) -> [String; 2] {
        let mut results = <[String; 2]>::default();
        match change {
            AuthChange::CallAs(user) => self.caller = user,
            AuthChange::ExpireToken => {
                for side in [&mut self.etcd, &mut self.norn] {
                    side.alice.keeper.abort();
                    side.older.clear();
                }

                // Checking a token would renew it.
                sleep(TOKEN_TTL + EXPIRY_DELAY).await;
            }
            AuthChange::LogIn { stream } => {
                for side in [&mut self.etcd, &mut self.norn] {
                    let token = Token::new(&side.proxy, &side.member, "alice").await;
                    // Her other streams still use the old token, which must not expire by chance.
                    side.older.push(std::mem::replace(&mut side.alice, token));
                }

                self.reopen_streams(stream);
            }
            AuthChange::SetRole(is_granted) => {
                // Only Norn would end Alice's watches, so they are closed on all sides.
                if !is_granted {
                    (1..STREAMS).for_each(|stream| self.reopen_streams(stream));
                }

                for (side, result) in [&self.etcd, &self.norn].into_iter().zip(&mut results) {
                    let mut auth = side.proxy.auth.clone();
                    let root = side.token(User::Root);
                    let name = "alice".to_owned();
                    let role = "alice".to_owned();

                    let error = if is_granted {
                        let request = AuthUserGrantRoleRequest { user: name, role };
                        auth.user_grant_role(with_token(root, request)).await.err()
                    } else {
                        let request = AuthUserRevokeRoleRequest { name, role };
                        auth.user_revoke_role(with_token(root, request)).await.err()
                    };

                    *result =
                        error.map(|status| render_refusal(status.message())).unwrap_or_default();
                }
            }
        }
        results
    }

    async fn cancel(&mut self, stream: usize, watch_id: i64) {
        for streams in &mut self.streams {
            let request = RequestUnion::CancelRequest(WatchCancelRequest { watch_id });
            streams[stream].send(request).await;
            pair::flush_stream(&mut streams[stream]).await;
        }
    }

    /// Returns the first difference between the watchers that remains after the time limit.
    async fn watchers_differ(&mut self) -> Option<String> {
        let stream = self.etcd.member.open_watch_as(self.etcd.token(User::Root));
        catch_up(stream, self.reached.compacted.max(1)).await;
        for stream in &mut self.streams[2] {
            pair::flush_stream(stream).await;
        }

        let start = Instant::now();
        loop {
            let [of_proxy, ours, of_member] = self
                .streams
                .each_ref()
                .map(|streams| streams.iter().map(received).collect::<Vec<_>>());
            if of_member == ours {
                return None;
            }
            if start.elapsed() > WATCH_TIMEOUT {
                let note = if of_proxy == ours { " (etcd's proxy agrees with Norn's)" } else { "" };
                return Some(pair::first_difference(&[of_member, ours]) + note);
            }

            sleep(Duration::from_millis(5)).await;
        }
    }
}

/// What a stream has received, without refusals and without the headers of cancellations.
fn received(stream: &RecordedWatchStream) -> Received {
    let mut received = stream.snapshot();
    received.remove(&-1);
    for line in received.values_mut().flatten().filter(|line| line.starts_with(CANCELED)) {
        line.truncate(line.rfind(" header").unwrap_or(line.len()));
    }
    received
}

fn render_refusal(message: &str) -> String {
    // A message may be wrapped in the text of a gRPC status.
    format!("refused: {}", message.rsplit("desc = ").next().unwrap_or_default())
}

fn render_created(response: Result<WatchResponse, &str>) -> String {
    match response {
        Ok(response) if response.canceled => render_refusal(&response.cancel_reason),
        Ok(response) => format!("created {}", response.watch_id),
        Err(problem) => problem.to_owned(),
    }
}

async fn call(
    client: &Client,
    token: Option<&str>,
    op: &Op,
    reached: &ReachedRevisions,
) -> Result<String, Status> {
    fn render<T: Normalize + std::fmt::Debug>(response: Response<T>) -> String {
        render_normalized(Ok(response.into_inner()))
    }

    let mut kv = client.kv.clone();
    let mut lease = client.lease.clone();
    let call = async {
        Ok(match op {
            Op::Put(put) => render(kv.put(with_token(token, pair::put_request(put))).await?),
            Op::Range(range) => {
                let request = pair::range_request(range, reached);
                let mut response = kv.range(with_token(token, request)).await?;
                // A response from the cache of etcd's proxy has an older header.
                response.get_mut().header.take_if(|_| range.serializable);
                render(response)
            }
            Op::Delete(delete) => {
                render(kv.delete_range(with_token(token, pair::delete_request(delete))).await?)
            }
            Op::Txn(txn) => {
                render(kv.txn(with_token(token, pair::txn_request(txn, reached))).await?)
            }
            Op::Compact { revision, .. } => {
                let request =
                    CompactionRequest { revision: reached.resolve(*revision), physical: true };
                render(kv.compact(with_token(token, request)).await?)
            }
            &Op::Grant { id, ttl } => {
                render(lease.lease_grant(with_token(token, LeaseGrantRequest { id, ttl })).await?)
            }
            &Op::Revoke(id) => {
                render(lease.lease_revoke(with_token(token, LeaseRevokeRequest { id })).await?)
            }
            &Op::TimeToLive { id, keys } => {
                let request = LeaseTimeToLiveRequest { id, keys };
                render(lease.lease_time_to_live(with_token(token, request)).await?)
            }
            Op::Leases => {
                render(lease.lease_leases(with_token(token, LeaseLeasesRequest {})).await?)
            }
            &Op::KeepAlive(id) => {
                let requests = tokio_stream::iter([LeaseKeepAliveRequest { id }]);
                let mut responses = lease.lease_keep_alive(with_token(token, requests)).await?;
                let response = responses.get_mut().message().await?;
                render(Response::new(response.ok_or_else(|| Status::unknown("no response"))?))
            }
            op => unreachable!("{op:?} is not generated for the proxies"),
        })
    };

    timeout(CALL_TIMEOUT, call)
        .await
        .unwrap_or_else(|_| Err(Status::unknown("no response in time")))
}
