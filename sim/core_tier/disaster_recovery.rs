//! Drill: disaster recovery after permanent quorum loss. A copy of one member's disk loses power
//! and is started alone with `--force-new-cluster`. Then it is restarted without the flag, as the
//! manual says.

use bytes::Bytes;
use norn_harness::disk::SimDisk;
use norn_harness::failure::{CheckResult, Failure};
use norn_harness::panics;
use norn_harness::rng::Rng;
use norn_node::{CallId, Config, Credentials, Error, Host, Method, Node, NodeInput};
use norn_proto::etcdserverpb as pb;

use crate::checkers::invariants::hash::HashCheck;
use crate::checkers::invariants::raft::RaftCheck;
use crate::checkers::invariants::state;
use crate::core_tier::member::{Member, TurnOutputs};

/// Timeout of each step, in milliseconds. A single member's election takes less.
const STEP_TIMEOUT_MS: u64 = 60_000;
const STEP_MS: u64 = 10;
const KEY: &[u8] = b"after the rescue";

struct Survivor {
    host: Host<SimDisk>,
    disk: SimDisk,
    /// Index of the member, for messages.
    index: usize,
    now_ms: u64,
    call_ids: u64,
}

/// Runs the drill with one of these members, which the seed selects.
pub(crate) fn drill(seed: u64, now_us: u64, members: &[Member], raft: &RaftCheck) -> CheckResult {
    let mut rng = Rng::new(seed ^ 0x5265_7363_7565);
    let can_survive = |member: &Member| {
        member.was_open && member.is_member && !member.is_rotten && !member.disk.ignores_sync
    };
    let candidates: Vec<usize> =
        (0..members.len()).filter(|machine| can_survive(&members[*machine])).collect();
    if candidates.is_empty() || raft.lost_at.is_some() {
        return Ok(());
    }

    let machine = *rng.pick(&candidates);
    let member = &members[machine];
    let mut disk = SimDisk::wrapping(member.disk.inner.snapshot_image());
    disk.inner.crash(rng.next());

    force_new_cluster(&mut rng, now_us, machine, member, disk, raft)
}

/// Starts a member on `disk` while it reaches no peer, and with a checkpoint after every entry.
/// Each index that the start has inferred is then written back at once.
pub(crate) fn run_isolated(
    now_us: u64,
    machine: usize,
    member: &Member,
    disk: SimDisk,
) -> CheckResult {
    let config = Config { snapshot_count: 1, checkpoint_interval_ms: 0, ..member.config.clone() };
    let mut isolated = Survivor::start(machine, disk, config, member.clock.ms_at(now_us))?;

    let until_ms = isolated.now_ms + 3 * member.config.tick_ms;
    isolated.run_until("time", vec![], |node, _| (node.now().ms >= until_ms).then_some(()))
}

/// Runs the drill with one member, on a copy of its disk that has lost power.
pub(crate) fn force_new_cluster(
    rng: &mut Rng,
    now_us: u64,
    machine: usize,
    member: &Member,
    disk: SimDisk,
    raft: &RaftCheck,
) -> CheckResult {
    let now_ms = member.clock.ms_at(now_us);

    let copy = SimDisk::wrapping(disk.inner.snapshot_image());
    let mut before = Survivor::start(machine, copy, member.config.clone(), now_ms)?;
    // All entries must survive up to where the member's log agrees with the cluster's. Later ones
    // may be the member's own, and may compact the revision.
    let index = raft.common_prefix_with(before.host.node());
    let has_own_entries = before.host.node().raft().last_index().0 > index;
    if !before.is_member()? {
        return Ok(());
    }

    let alone = Config { force_new_cluster: true, ..member.config.clone() };
    let mut survivor = Survivor::start(machine, disk, alone, now_ms)?;

    // The flag is needed for one start only, even if the power fails right after it.
    let mut torn = SimDisk::wrapping(survivor.disk.inner.snapshot_image());
    torn.inner.crash(rng.next());
    Survivor::start(machine, torn, member.config.clone(), now_ms)?.wait_for_leadership()?;

    survivor.wait_for_leadership()?;
    let count = survivor.host.node().members().iter().count();
    if count != 1 {
        return Err(violation(machine, &format!("it has {count} members")));
    }

    // The survivor must have the cluster's keys as of the last common entry.
    let compacted = survivor.host.node().store().compacted();
    if let Some((revision, _)) = raft.model.at_index.get(&index)
        && !(has_own_entries && *revision < compacted)
    {
        let revision = *revision;
        let all = Bytes::from_static(&[0]);
        let request =
            pb::RangeRequest { key: all.clone(), range_end: all, revision, ..Default::default() };
        let response: pb::RangeResponse = survivor.call(Method::Range, &request)?;
        HashCheck::check_content(machine, revision, &response.kvs, &raft.model)?;
        if !has_own_entries {
            state::check_data(machine, survivor.host.node(), &raft.model, index)?;
        }
    }

    // A write must succeed, and survive a power loss and a restart without the flag.
    survivor.disarm_alarms()?;
    let put = pb::PutRequest { key: Bytes::from_static(KEY), ..Default::default() };
    let _: pb::PutResponse = survivor.call(Method::Put, &put)?;

    let Survivor { mut disk, host, now_ms, .. } = survivor;
    drop(host);
    disk.inner.crash(rng.next());
    let mut survivor = Survivor::start(machine, disk, member.config.clone(), now_ms)?;
    survivor.wait_for_leadership()?;

    let get = pb::RangeRequest { key: Bytes::from_static(KEY), ..Default::default() };
    let found: pb::RangeResponse = survivor.call(Method::Range, &get)?;
    match found.count {
        1 => Ok(()),
        _ => Err(violation(machine, "what it has acknowledged is gone after a restart")),
    }
}

fn violation(machine: usize, why: &str) -> Failure {
    Failure::new(
        "Forcing a new cluster preserves the survivor's data.",
        format!("n{}: {why}", machine + 1),
    )
}

fn catch_panic<T>(machine: usize, run: impl FnOnce() -> T) -> Result<T, Failure> {
    panics::catch(run).map_err(|message| {
        Failure::new("A node never panics.", format!("a copy of n{}: {message}", machine + 1))
    })
}

impl Survivor {
    fn start(
        machine: usize,
        mut disk: SimDisk,
        mut config: Config,
        now_ms: u64,
    ) -> Result<Survivor, Failure> {
        // The operator has also made space on the disk.
        config.quota_bytes = 0;
        config.auto_compaction = norn_node::AutoCompaction::Off;

        let reader = disk.reader();
        let now = norn_node::Time::from_ms(now_ms);
        let node = catch_panic(machine, || Node::open(&mut disk, reader, config, now))?;
        let node = node.map_err(|error| violation(machine, &error.to_string()))?;
        let host = Host::new(node, disk.clone());
        Ok(Survivor { host, disk, index: machine, now_ms, call_ids: 0 })
    }

    /// Runs the member until the closure returns a value.
    fn run_until<T>(
        &mut self,
        for_what: &str,
        mut inputs: Vec<NodeInput>,
        check: impl Fn(&Node, TurnOutputs) -> Option<T>,
    ) -> Result<T, Failure> {
        let until = self.now_ms + STEP_TIMEOUT_MS;
        while self.now_ms < until {
            self.now_ms += STEP_MS;
            let mut outputs = TurnOutputs::default();
            let now = norn_node::Time::from_ms(self.now_ms);
            let inputs = std::mem::take(&mut inputs);
            catch_panic(self.index, || self.host.run_turn(now, inputs, &mut outputs))?;

            outputs.read_ranges(self.host.node());
            if let Some(found) = check(self.host.node(), outputs) {
                return Ok(found);
            }
        }

        let node = self.host.node();
        let raft = node.raft();
        let members = node.members();
        let applied = node.applied();
        let commit = raft.committed();
        let last = raft.last_index();
        let state = format!("{applied} of {commit} of {last} applied, members {members:?}");
        Err(violation(self.index, &format!("no {for_what} within a minute; {state}")))
    }

    /// False if the member has joined and not heard from the cluster yet, or if it knows that its
    /// removal is committed, which is final.
    fn is_member(&mut self) -> Result<bool, Failure> {
        let node = self.host.node();
        let id = node.id();
        let commit = node.raft().committed().0;
        if node.members().member(id).is_none() {
            return Ok(false);
        }

        self.run_until("replay", vec![], |node, _| {
            let is_member = node.members().member(id).is_some();
            (node.applied() >= commit || !is_member).then_some(is_member)
        })
    }

    fn wait_for_leadership(&mut self) -> CheckResult {
        self.run_until("leader", vec![], |node, _| node.is_leader().then_some(()))
    }

    /// The member's disk may have been full, and the alarm must be disarmed before it accepts
    /// writes.
    fn disarm_alarms(&mut self) -> CheckResult {
        let alarms: pb::AlarmResponse = self.call(Method::Alarm, &pb::AlarmRequest::default())?;
        for pb::AlarmMember { member_id, alarm } in alarms.alarms {
            let action = pb::alarm_request::AlarmAction::Deactivate.into();
            let disarm = pb::AlarmRequest { action, member_id, alarm };
            let _: pb::AlarmResponse = self.call(Method::Alarm, &disarm)?;
        }
        Ok(())
    }

    fn call<M: prost::Message + Default>(
        &mut self,
        method: Method,
        request: &impl prost::Message,
    ) -> Result<M, Failure> {
        self.call_ids += 1;
        let call_id = CallId(self.call_ids);
        let body = request.encode_to_vec().into();
        let call = NodeInput::Call { id: call_id, method, body, credentials: Credentials::Server };

        let response = self.run_until("response", vec![call], |_, outputs| {
            let mut replies = outputs.replies.into_iter();
            replies.find(|(id, _)| *id == call_id).map(|(_, result)| result)
        })?;
        let body = response.map_err(|error: Error| violation(self.index, &error.to_string()))?;
        Ok(M::decode(body).expect("a node's reply is the message it should be"))
    }
}
