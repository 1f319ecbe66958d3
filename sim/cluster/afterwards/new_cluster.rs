//! Members of the clusters that replace the checked one.

use std::rc::Rc;

use bytes::Bytes;
use norn_node::{Error, Method};
use norn_proto::etcdserverpb as pb;
use norn_server::runtime::simulated::{self as world, Death};
use norn_server::serve::End;
use prost::Message;

use super::{LOOK_EVERY, PATIENCE};
use crate::checking::promises::hash::HashCheck;
use crate::cluster::addresses::peer_url;
use crate::cluster::grpc::{Broken, Channel};
use crate::cluster::state::{Event, State, state};
use crate::cluster::{command_line, members};
use crate::rng::Rng;
use crate::tracing::history::{Failure, Verdict};
use crate::tracing::record::What;
use crate::workload;

/// How long an operator retries a request.
const INSISTS_US: u64 = 90_000_000;
/// The incarnation number of new members in events. Those of the checked cluster count from 1.
pub const NEW_LIFE: u64 = 0;

/// The cluster that a member bootstraps or joins, as given by its flags.
#[derive(Clone, Copy)]
pub struct Founding<'a> {
    pub token: &'a str,
    pub hosts: &'a [usize],
    /// Whether the cluster exists, and the member joins it.
    pub is_joined: bool,
}

impl Founding<'_> {
    /// The first three machines bootstrap a cluster.
    pub fn of_three(token: &str) -> Founding<'_> {
        Founding { token, hosts: &[0, 1, 2], is_joined: false }
    }

    pub fn command_line(&self, host: usize) -> Vec<String> {
        let mut args = command_line::of(&state(), host);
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
pub fn give_up_the_old(state: &Rc<State>, rng: &mut Rng, visitor: usize) {
    state.is_over.set(true);
    if !state.is_healed.get() {
        members::heal(state, rng);
    }
    for client in state.options.machines()..visitor {
        world::kill(client, Death::Process, 0);
    }
}

/// Starts a member on the disk that it has.
pub fn start_member(host: usize, args: Vec<String>) {
    state().note(What::Start { node: host, life: NEW_LIFE });
    world::start(host, &format!("new n{}", host + 1), move || async move {
        let how = members::nornd(args).await.expect("the harness' own command line");
        state().happened(Event::Ended { host, incarnation: NEW_LIFE, how });
    });
}

pub fn ended_by_itself(host: usize, how: End) -> Failure {
    let detail = format!("n{}: {how:?}", host + 1);
    Failure::new("A member of a new cluster does not end by itself.", detail)
}

/// Retries a request until a member responds. `None`: it responded with the `expected` error.
pub async fn insist<M: Message + Default>(
    host: usize,
    method: Method,
    request: &impl Message,
    expected: Option<Error>,
) -> Result<Option<M>, Failure> {
    let (until, body) = (State::now_us() + INSISTS_US, Bytes::from(request.encode_to_vec()));
    loop {
        let attempt = async {
            Channel::open(host, PATIENCE).await?.call(method, body.clone(), PATIENCE, false).await
        };
        let broken: Broken = match attempt.await {
            Ok(answer) => return Ok(Some(M::decode(answer).expect("the answer of this method"))),
            Err(broken) if Some(broken.error()) == expected => return Ok(None),
            Err(broken) => broken,
        };
        if State::now_us() >= until || state().has_failed() {
            let detail = format!("n{}: {method:?}: {broken:?}", host + 1);
            return Err(Failure::new("A new cluster answers.", detail));
        }
        madsim::time::sleep(LOOK_EVERY).await;
    }
}

/// Writes to a member as soon as it accepts writes. The old cluster may have left a NOSPACE alarm,
/// but no other.
pub async fn written(host: usize, value: &'static str) -> Verdict {
    let raised = insist(host, Method::Alarm, &pb::AlarmRequest::default(), None).await?;
    let raised: pb::AlarmResponse = raised.unwrap_or_default();
    for pb::AlarmMember { member_id, alarm } in raised.alarms {
        if alarm != pb::AlarmType::Nospace as i32 {
            let detail = format!("alarm {alarm} for {member_id:x}");
            return Err(Failure::new("The members of a new cluster agree on their data.", detail));
        }
        let action = pb::alarm_request::AlarmAction::Deactivate.into();
        let over = pb::AlarmRequest { action, member_id, alarm };
        insist::<()>(host, Method::Alarm, &over, None).await?;
    }
    let put = workload::put(&"probe".into(), &value.into(), 0);
    insist::<()>(host, Method::Put, &put, None).await.map(drop)
}

/// Compares the keys of a new cluster with those that the checked one had at a revision.
pub fn is_as_before(host: usize, revision: i64, all: &pb::RangeResponse) -> Verdict {
    HashCheck::content(host, revision, &all.kvs, &state().raft.borrow().model)
}

/// All keys at a revision. `None`: it is compacted.
pub async fn read_all(host: usize, revision: i64) -> Result<Option<pb::RangeResponse>, Failure> {
    let (key, range_end) = (Bytes::from_static(&[0]), Bytes::from_static(&[0]));
    let all = pb::RangeRequest { key, range_end, revision, ..Default::default() };
    insist(host, Method::Range, &all, Some(Error::Compacted)).await
}
