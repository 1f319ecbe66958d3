//! Members of the clusters that replace the checked one.

use std::rc::Rc;

use bytes::Bytes;
use norn_harness::failure::{CheckResult, Failure};
use norn_harness::record::EventKind;
use norn_harness::rng::Rng;
use norn_node::{Error, Method};
use norn_proto::etcdserverpb as pb;
use norn_server::platform::runtime::simulated::{self as world, CrashKind};
use norn_server::serve::ProcessExit;
use prost::Message;

use super::{POLL_INTERVAL, REQUEST_TIMEOUT};
use crate::checkers::invariants::hash::HashCheck;
use crate::cluster_tier::addresses::peer_url;
use crate::cluster_tier::channel::{CallError, Channel};
use crate::cluster_tier::state::{Event, State, state};
use crate::cluster_tier::{command_line, members};
use crate::driver::calls::UNKNOWN_MEMBER;
use crate::workload;

/// How long an operator retries a request.
const RETRY_TIMEOUT_US: u64 = 90_000_000;
/// The incarnation number of new members in events. Those of the checked cluster count from 1.
pub(super) const NEW_INCARNATION: u64 = 0;

/// The cluster that a member bootstraps or joins, as given by its flags.
#[derive(Clone, Copy)]
pub(super) struct InitialCluster<'a> {
    pub token: &'a str,
    pub hosts: &'a [usize],
    /// Whether the cluster exists, and the member joins it.
    pub is_joined: bool,
}

impl InitialCluster<'_> {
    /// The first three machines bootstrap a cluster.
    pub(super) fn three_members(token: &str) -> InitialCluster<'_> {
        InitialCluster { token, hosts: &[0, 1, 2], is_joined: false }
    }

    pub(super) fn command_line(&self, host: usize) -> Vec<String> {
        let mut args = command_line::for_member(&state(), host);
        // The history of the old cluster must stay, to be compared.
        let left_out = ["--quota", "--initial-cluster", "--auto-compaction"];
        args.retain(|arg| !left_out.iter().any(|start| arg.starts_with(start)));
        let members = self.hosts.iter().map(|host| format!("n{}={}", host + 1, peer_url(*host)));
        let cluster_state = if self.is_joined { "existing" } else { "new" };
        args.extend([
            format!("--initial-cluster={}", members.collect::<Vec<_>>().join(",")),
            format!("--initial-cluster-token={}", self.token),
            format!("--initial-cluster-state={cluster_state}"),
            "--corrupt-check-time=1s".to_owned(),
        ]);
        args
    }
}

/// Stops the checked cluster's faults and clients. Its members run until they are killed.
pub(super) fn abandon_old_cluster(state: &Rc<State>, rng: &mut Rng, client_host: usize) {
    state.is_over.set(true);
    if !state.is_healed.get() {
        members::heal(state, rng);
    }
    for client in state.options.machines()..client_host {
        world::kill(client, CrashKind::Process, 0);
    }
}

/// Starts a member on the disk that it has.
pub(super) fn start_member(host: usize, args: Vec<String>) {
    state().record(EventKind::Start { node: host, life: NEW_INCARNATION });
    world::start(host, &format!("new n{}", host + 1), move || async move {
        let how = members::run_nornd(args).await.expect("the harness' own command line");
        state().push_event(Event::Ended { host, incarnation: NEW_INCARNATION, how });
    });
}

pub(super) fn unexpected_exit_failure(host: usize, how: ProcessExit) -> Failure {
    let detail = format!("n{}: {how:?}", host + 1);
    Failure::new("A member of a new cluster never exits unexpectedly.", detail)
}

/// Retries a request until a member responds. `None`: it responded with the `expected` error.
pub(super) async fn call_with_retries<M: Message + Default>(
    host: usize,
    method: Method,
    request: &impl Message,
    expected: Option<Error>,
) -> Result<Option<M>, Failure> {
    let until = State::now_us() + RETRY_TIMEOUT_US;
    let body = Bytes::from(request.encode_to_vec());
    loop {
        let attempt = async {
            Channel::open(host, REQUEST_TIMEOUT)
                .await?
                .call(method, body.clone(), REQUEST_TIMEOUT, false)
                .await
        };
        let broken: CallError = match attempt.await {
            Ok(response) => {
                return Ok(Some(M::decode(response).expect("a response of this method")));
            }
            Err(broken) if Some(broken.error()) == expected => return Ok(None),
            Err(broken) => broken,
        };
        if State::now_us() >= until || state().has_failed() {
            let detail = format!("n{}: {method:?}: {broken:?}", host + 1);
            return Err(Failure::new("A new cluster serves requests.", detail));
        }
        madsim::time::sleep(POLL_INTERVAL).await;
    }
}

/// Writes to a member as soon as it accepts writes. The old cluster may have left a NOSPACE alarm,
/// or one of a generated call.
pub(super) async fn check_writable(host: usize, value: &'static str) -> CheckResult {
    let raised = call_with_retries(host, Method::Alarm, &pb::AlarmRequest::default(), None).await?;
    let raised: pb::AlarmResponse = raised.unwrap_or_default();
    for pb::AlarmMember { member_id, alarm } in raised.alarms {
        if alarm != pb::AlarmType::Nospace as i32 && member_id != UNKNOWN_MEMBER {
            let detail = format!("alarm {alarm} for {member_id:x}");
            return Err(Failure::new("The members of a new cluster agree on their data.", detail));
        }
        let action = pb::alarm_request::AlarmAction::Deactivate.into();
        let over = pb::AlarmRequest { action, member_id, alarm };
        call_with_retries::<()>(host, Method::Alarm, &over, None).await?;
    }
    let put = workload::put(&"probe".into(), &value.into(), 0);
    call_with_retries::<()>(host, Method::Put, &put, None).await.map(drop)
}

/// Compares the keys of a new cluster with those that the checked one had at a revision.
pub(super) fn check_matches_old_cluster(
    host: usize,
    revision: i64,
    all: &pb::RangeResponse,
) -> CheckResult {
    HashCheck::check_content(host, revision, &all.kvs, &state().raft.borrow().model)
}

/// All keys at a revision. `None`: it is compacted.
pub(super) async fn read_all(
    host: usize,
    revision: i64,
) -> Result<Option<pb::RangeResponse>, Failure> {
    let key = Bytes::from_static(&[0]);
    let range_end = Bytes::from_static(&[0]);
    let all = pb::RangeRequest { key, range_end, revision, ..Default::default() };
    call_with_retries(host, Method::Range, &all, Some(Error::Compacted)).await
}
