//! Validates the model: a real etcd gets generated calls, the model applies etcd's own log, and
//! every response must be one that the model allows.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use bytes::Bytes;
use norn_harness::failure::CheckResult;
use norn_harness::fault_log::{FaultLog, MachineFault};
use norn_node::{Credentials, Error};
use norn_proto::etcdserverpb as pb;
use norn_tests::command::find_tool;
use norn_tests::poll::until_async;
use norn_tests::raw_grpc::{Connection, GrpcStatus, OpenCall, frame_message};
use norn_tests::{Server, ServerSetup};
use prost::Message;
use prost_reflect::DescriptorPool;

use super::{Abilities, CallGenerator, Caller, HistoryWatch, ROOT_PASSWORD, create_watch};
use crate::checkers::invariants::lease::ApplyTimes;
use crate::checkers::model::Model;
use crate::checkers::model::users::ROOT;
use crate::checkers::responses::{CallFailure, Circumstances, Exchange, Path, ResponseCheck};
use crate::driver::MemberView;
use crate::run_plan::options::Options;
use crate::run_plan::profile::Profile;
use crate::workload::rpc::Request;
use crate::workload::wire::append_chunk;

const CALLS: usize = 2_500;
const ENTRY_RECORD: i64 = 2;
const CHECKSUM_BYTES: usize = 32;

/// A record of etcd's WAL.
#[derive(Message)]
struct WalRecord {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(bytes = "bytes", tag = "3")]
    data: Bytes,
}

struct Etcd {
    connection: Connection,
    wal: File,
    wal_offset: u64,
    model: Model,
    check: ResponseCheck,
    faults: FaultLog,
    times: ApplyTimes,
    started: std::time::Instant,
    root_token: String,
    /// The model has an entry as soon as it is written, which is before etcd applies it.
    applied: u64,
}

impl Etcd {
    async fn connect(server: &Server) -> Etcd {
        let wal_path = server.data_dir().join("member/wal/0000000000000000-0000000000000000.wal");
        let connection = Connection::open(&server.client_address()).await.unwrap();

        let mut faults = FaultLog::default();
        faults.add(0, MachineFault::Down, 0, 0);

        Etcd {
            connection,
            wal: File::open(wal_path).unwrap(),
            wal_offset: 0,
            model: Model::new(),
            check: ResponseCheck::default(),
            faults,
            times: ApplyTimes::default(),
            started: std::time::Instant::now(),
            root_token: String::new(),
            applied: 0,
        }
    }

    /// Until it has its storage version, etcd differs as documented. Before its first commit it
    /// reports no version at all.
    async fn wait_for_storage_version(&self) {
        let request = Request::Status(pb::StatusRequest {});

        until_async("etcd's storage version", Duration::from_secs(60), async || {
            let response = self.open(&request, "").await.next().await;
            let version = pb::StatusResponse::decode(response.ok()?).ok()?.storage_version;
            (version == "3.7.0").then_some(())
        })
        .await;
    }

    /// Gives the checker etcd's settings, and the ID of its only member.
    fn describe_deployment(&mut self, id: u64) {
        let deployment = &mut self.check.deployment;
        deployment.token_ttl_us = 300_000_000;
        deployment.ttl_minimums = [1].into();
        deployment.request_limits = [3 << 19].into();
        deployment.bases = [(id, 0)].into();
        deployment.leaders = [(id, u64::MAX)].into();
    }

    /// Applies the entries that etcd has written. A single member never replaces one.
    fn follow_log(&mut self) {
        loop {
            let mut header = [0; 8];
            self.wal.read_exact_at(&mut header, self.wal_offset).unwrap();

            // The low seven bytes are the record's length, and the last has that of its padding.
            let bytes = u64::from_le_bytes(header) << 8 >> 8;
            let padding = u64::from(header[7] & 7);

            let mut record = vec![0; bytes as usize];
            self.wal.read_exact_at(&mut record, self.wal_offset + 8).unwrap();
            let Some(record) = WalRecord::decode(&record[..]).ok().filter(|_| bytes > 0) else {
                return;
            };
            self.wal_offset += 8 + bytes + padding;

            if record.kind == ENTRY_RECORD {
                let entry = norn_raft::codec::decode_entry(record.data).unwrap();
                self.model.apply_entry(entry.index.0, &entry);
            }
        }
    }

    fn now_us(&self) -> u64 {
        self.started.elapsed().as_micros() as u64
    }

    async fn open(&self, request: &Request, token: &str) -> OpenCall {
        let path = method_path(request);
        let headers = if token.is_empty() { Vec::new() } else { vec![("token", token)] };
        let mut call = self.connection.open_call(&path, &headers).await;

        let body = match request {
            Request::Watch(create) => create_watch(create),
            _ => request.encode(),
        };
        let ends_stream = !matches!(request, Request::Watch(_));
        call.send_data(frame_message(0, &body), ends_stream);
        call
    }

    /// etcd responds to a write before it advances the applied index that `Status` reports.
    async fn wait_for_applied_index(&self, token: &str) {
        let request = Request::Status(pb::StatusRequest {});

        until_async("etcd's applied index", Duration::from_secs(60), async || {
            // A refused call reports no index.
            let Ok(response) = self.open(&request, token).await.next().await else {
                return Some(());
            };

            let status = pb::StatusResponse::decode(response).unwrap();
            (status.raft_applied_index == status.raft_index).then_some(())
        })
        .await;
    }

    /// Makes a call, and checks its result.
    async fn call(&mut self, request: &Request, token: &str) -> Result<Bytes, Error> {
        if matches!(request, Request::Status(_)) {
            self.wait_for_applied_index(token).await;
        }

        let exchange = self.new_exchange(request, token);
        self.check.on_sent(&exchange);

        let mut call = self.open(request, token).await;
        let response = read_response(request, &mut call).await;
        let result = response.map_err(|status| error_of_status(request, &status));
        self.check_result(&exchange, &result);

        if let (Request::Watch(create), Ok(first)) = (request, &result) {
            let mut watch = HistoryWatch::new(0, create, &self.model);
            let mut body = first.clone();
            while !watch.receive(Message::decode(body).unwrap()) {
                body = call.next().await.unwrap();
            }

            self.follow_log();
            expect(watch.check(&self.model));
        }
        result
    }

    /// What the model needs to know of a call that is sent now.
    fn new_exchange(&self, request: &Request, token: &str) -> Exchange {
        let credentials =
            if token.is_empty() { Credentials::None } else { Credentials::Token(token.into()) };
        let applied = self.applied;
        let member = self.model.state(applied).tables.members.keys().next().copied();

        Exchange {
            request: request.clone(),
            credentials,
            path: Path::Server,
            member,
            machine: Some(0),
            applied,
            slowest: applied,
            newest: applied,
            sent_us: self.now_us(),
            connected_us: None,
            deadline_us: None,
        }
    }

    fn check_result(&mut self, exchange: &Exchange, result: &Result<Bytes, Error>) {
        // The entries of this call were applied no earlier than it was sent.
        self.follow_log();
        self.times.observe(exchange.sent_us, self.model.applied);

        let now_us = self.now_us();
        let circumstances = Circumstances { now_us, faults: &self.faults, times: &self.times };
        let checked = result.clone().map_err(CallFailure::Status);
        expect(self.check.check(&self.model, circumstances, exchange, &checked));

        self.applied = self.check.last_claimed().max(self.applied);
    }

    async fn call_as_root(&mut self, request: &Request) -> Result<Bytes, Error> {
        let result = self.call(request, &self.root_token.clone()).await;
        let needs_login = matches!(result, Err(Error::InvalidAuthToken | Error::UserEmpty));
        if !needs_login || !self.model.users.is_enabled {
            return result;
        }

        let login = pb::AuthenticateRequest { name: ROOT.into(), password: ROOT_PASSWORD.into() };
        let response = self.call(&Request::Authenticate(login), "").await?;
        self.root_token = pb::AuthenticateResponse::decode(response).unwrap().token;

        self.call(request, &self.root_token.clone()).await
    }
}

fn expect(checked: CheckResult) {
    checked.unwrap_or_else(|failure| panic!("{}\n{}", failure.invariant, failure.detail));
}

/// The gRPC path of a request's method.
fn method_path(request: &Request) -> String {
    let pool = DescriptorPool::decode(norn_proto::DESCRIPTORS).unwrap();
    let name = request.message_name().replace("Create", "");
    let is_stream = matches!(request, Request::RangeStream(_));

    let methods = pool.services().flat_map(|service| service.methods().collect::<Vec<_>>());
    let mut methods = methods.filter(|method| method.input().name().eq_ignore_ascii_case(&name));
    let method = methods.find(|method| (method.name() == "RangeStream") == is_stream).unwrap();

    format!("/{}/{}", method.parent_service().full_name(), method.name())
}

/// Norn's error with the same code and message as etcd's status. Panics if there is none.
fn error_of_status(request: &Request, status: &GrpcStatus) -> Error {
    let is_status =
        |error: &&Error| error.code() as i32 == status.code && error.to_string() == status.message;

    Error::FIXED
        .iter()
        .find(is_status)
        .cloned()
        .unwrap_or_else(|| panic!("{request:?}: {status:?}"))
}

/// The response in the form of [`Request::decode_response`].
async fn read_response(request: &Request, call: &mut OpenCall) -> Result<Bytes, GrpcStatus> {
    if matches!(request, Request::Status(_)) {
        return call.next().await.map(with_patch_release_of_norn);
    }
    if !matches!(request, Request::RangeStream(_) | Request::Snapshot(_)) {
        return call.next().await;
    }

    let mut range = pb::RangeResponse::default();
    let mut file = Vec::new();
    loop {
        match (call.next().await, request) {
            (Ok(chunk), Request::RangeStream(_)) => append_chunk(&mut range, chunk),
            (Ok(chunk), _) => file.extend(pb::SnapshotResponse::decode(chunk).unwrap().blob),
            (Err(status), _) if status.code != 0 => return Err(status),
            (Err(_), Request::RangeStream(_)) => return Ok(range.encode_to_vec().into()),
            (Err(_), _) => {
                let blob = Bytes::copy_from_slice(&file[..file.len() - CHECKSUM_BYTES]);
                let snapshot = pb::SnapshotResponse { blob, ..Default::default() };
                return Ok(snapshot.encode_to_vec().into());
            }
        }
    }
}

/// Norn reports an earlier patch release than etcd, as documented.
fn with_patch_release_of_norn(status: Bytes) -> Bytes {
    let mut status = pb::StatusResponse::decode(status).unwrap();
    assert!(status.version.starts_with("3.7."), "etcd has version {}", status.version);

    status.version = norn_node::SERVER_VERSION.to_owned();
    status.encode_to_vec().into()
}

/// Requests for which `docs/reference/differences.md` lists a difference.
fn is_documented_difference(request: &Request) -> bool {
    match request {
        Request::Alarm(alarm) => alarm.action > 2,
        Request::Range(range) | Request::RangeStream(range) => omits_leases_in_etcd(range),
        Request::Txn(txn) => has_range_that_omits_leases(txn),
        _ => false,
    }
}

/// Without values, etcd 3.7 knows the lease of a key only if it had to read the value to sort by
/// it.
fn omits_leases_in_etcd(range: &pb::RangeRequest) -> bool {
    range.keys_only && range.sort_target != pb::range_request::SortTarget::Value as i32
}

fn has_range_that_omits_leases(txn: &pb::TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
        Some(pb::request_op::Request::RequestRange(range)) => omits_leases_in_etcd(range),
        Some(pb::request_op::Request::RequestTxn(nested)) => has_range_that_omits_leases(nested),
        _ => false,
    })
}

async fn run_seed(binary: &std::path::Path, seed: u64) {
    let setup = ServerSetup::with_binary(binary).with_short_timeouts().flag("--bcrypt-cost=4");
    let server = Server::start_with(setup);
    let mut etcd = Etcd::connect(&server).await;

    etcd.wait_for_storage_version().await;
    etcd.follow_log();
    etcd.applied = etcd.model.applied;

    let id = *etcd.model.state(etcd.applied).tables.members.keys().next().unwrap();
    etcd.describe_deployment(id);

    let options = Options {
        has_inspector: true,
        has_long_values: false,
        goes_back: false,
        ..Options::draw(seed, Profile::Storm, None)
    };
    let abilities = Abilities {
        non_root_users: 2 * (seed % 2) as usize,
        has_guest_certificates: false,
        allows_anonymous: true,
        has_fixed_members: true,
    };
    let mut calls = CallGenerator::new(&options, abilities);
    let target = MemberView { node: 0, id, is_voter: true, incarnation: 0, status: None };

    for _ in 0..CALLS {
        let (request, caller) = calls.draw_request(&options, &etcd.model);
        let call = calls.call_of_root(target, request);
        let result = match caller {
            _ if is_documented_difference(&call.request) => continue,
            Caller::Root => etcd.call_as_root(&call.request).await,
            Caller::Token(token) => etcd.call(&call.request, &token).await,
            _ => etcd.call(&call.request, "").await,
        };
        calls.on_response(&call, &result);

        // As the simulator's operator does.
        let alarm = etcd.model.alarms.first().copied().filter(|_| call.number.is_multiple_of(20));
        if let Some((alarm, member_id)) = alarm {
            let disarm = pb::AlarmRequest { action: 2, member_id, alarm };
            etcd.call_as_root(&Request::Alarm(disarm)).await.unwrap();
        }
    }

    assert!(etcd.model.revision > CALLS as i64 / 50, "revision {}", etcd.model.revision);
}

/// `NORN_SEED` selects other calls. Odd seeds have authentication.
#[tokio::test]
async fn model_allows_the_responses_of_etcd() {
    let Some(binary) = find_tool("NORN_TEST_ETCD", "etcd") else { return };
    let first = std::env::var("NORN_SEED").map_or(0, |seed| seed.parse().unwrap());
    tokio::join!(run_seed(&binary, first), run_seed(&binary, first + 1));
}
