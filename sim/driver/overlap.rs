//! Brings about the [overlap](crate::run_plan::overlap) of a seed: begins its activity on one
//! member, holds it open, and causes the event. The seed's other faults begin once the activity is
//! open, and a second interruption may meet the activity as it resumes.

use bytes::Bytes;
use norn_harness::disruption::Disruption;
use norn_harness::failure::{CheckResult, Failure};
use norn_harness::rng::Rng;
use norn_proto::etcdserverpb as pb;
use pb::request_op::Request as TxnOp;

use super::calls::ROOT_PASSWORD;
use super::outage::converge;
use super::{Cluster, operator, rules};
use crate::checkers::model::Model;
use crate::checkers::model::users::ROOT;
use crate::run_plan::overlap::{Activity, Interruption, Overlap};
use crate::workload;
use crate::workload::rpc::Request;

const STEP_US: u64 = 20_000;
/// Steps after which a run goes on without what it waits for. `norn-sim coverage` shows the gap.
const STEPS_MAX: usize = 150;
/// Outlasts the overlap.
const FOREVER_US: u64 = 1 << 40;
/// Keys of one transaction: more than a task handles in one step.
const BATCH_KEYS: usize = 100;
/// Batches for a range that no member reads at once, and that no socket buffers.
const LARGE_RANGE_BATCHES: usize = 11;
const LARGE_RANGE_VALUE_BYTES: usize = 200;
/// Batches of such values for a database of which a quarter holds the entries that a follower
/// misses.
const LARGE_DATABASE_BATCHES: usize = 4;
/// A few values of this size fill a segment of the WAL.
const LONG_VALUE_BYTES: usize = 4_000;
/// Entries that a leader appends while it is cut off, and that its successor overwrites.
const OVERWRITTEN_ENTRIES: usize = 5;
/// The lease of every tenth key that is written in a batch. It outlasts the run.
const LEASE: pb::LeaseGrantRequest = pb::LeaseGrantRequest { id: 9_000, ttl: 3_600 };
const KEYS_PER_LEASED_KEY: usize = 10;
/// The interruptions that need no preparation, and take effect before an activity has ended.
const SECOND_INTERRUPTIONS: [Interruption; 7] = [
    Interruption::Election,
    Interruption::AuthChange,
    Interruption::Compaction,
    Interruption::Restart,
    Interruption::FullDisk,
    Interruption::HungDisk,
    Interruption::LostConnection,
];

struct OverlapRun<'a, C> {
    cluster: &'a mut C,
    overlap: Overlap,
    rng: Rng,
    /// The member with the activity, and a follower that is not that one.
    subject: usize,
    follower: usize,
    written: u64,
}

pub(crate) async fn run(cluster: &mut impl Cluster, overlap: Overlap) -> CheckResult {
    let Some(leader) = converge_under_rules(cluster).await? else { return Ok(()) };
    let (activity, interruption) = overlap;
    let mut rng = cluster.options().rng_for("overlap run");

    let mut others: Vec<_> =
        cluster.members().iter().map(|member| member.node).filter(|node| *node != leader).collect();
    let Some(follower) = others.pop().filter(|_| !others.is_empty()) else { return Ok(()) };
    let subject = match overlap {
        _ if activity.is_of_leader() => leader,
        (Activity::InstallingSnapshot | Activity::ForwardedCall, _)
        | (_, Interruption::Installation) => others[0],
        _ => *rng.pick(&[leader, others[0]]),
    };

    // The others may remember the old address of the member that will need a snapshot. One that has
    // joined stays, because a second request to add its old address may still be in flight.
    let moved = if subject == leader { follower } else { subject };
    if cluster.options().setting.moves_members && moved < cluster.options().nodes {
        cluster.change_address(moved).await;
        converge_under_rules(cluster).await?;
    }

    cluster.note(subject, || format!("overlap: {interruption:?} during {activity:?}"));
    let mut run = OverlapRun { cluster, overlap, rng, subject, follower, written: 0 };
    run.begin().await;
    if matches!(activity, Activity::SendingSnapshot | Activity::InstallingSnapshot) {
        run.write_past_snapshot().await;
    }

    run.take_reached();
    run.cluster.begin_faults();
    run.interrupt(interruption).await;
    run.wait(|run| run.take_reached()).await;

    // The activity resumes at once, while the event takes effect, or when that is over.
    let within_us = *run.rng.pick(&[1, STEP_US, run.cluster.options().election_us()]);
    let held_us = run.rng.below(within_us);
    run.cluster.run_for(held_us).await;
    run.release();

    run.maybe_interrupt_again().await;
    run.cluster.run_for(10 * STEP_US).await;
    Ok(())
}

/// The seed's rules fire from the start. A cluster in which they keep firing need not converge, so
/// that is then only checked after the faults have ended.
async fn converge_under_rules(cluster: &mut impl Cluster) -> Result<Option<usize>, Failure> {
    let from_us = cluster.now_us();
    let result = converge(cluster).await;

    let halfway_us = from_us.midpoint(cluster.now_us());
    match result {
        Err(_) if cluster.last_rule_us() > halfway_us => Ok(None),
        result => result,
    }
}

impl<C: Cluster> OverlapRun<'_, C> {
    /// Takes steps until one reports that it is done.
    async fn wait(&mut self, mut step: impl FnMut(&mut Self) -> bool) {
        for _ in 0..STEPS_MAX {
            if self.cluster.has_failed() || step(self) {
                return;
            }
            self.cluster.run_for(STEP_US).await;
        }
    }

    fn is_open(&mut self) -> bool {
        self.cluster.with_overlaps(|overlaps| overlaps.is_open(self.subject, self.overlap.0))
    }

    fn take_reached(&mut self) -> bool {
        let overlap = self.overlap;
        self.cluster.with_overlaps(|overlaps| overlaps.take_reached(overlap))
    }

    fn release(&mut self) {
        self.cluster.with_overlaps(|overlaps| overlaps.release());
        self.cluster.release_reader();
    }

    fn send_to_leader(&mut self, request: Request) {
        let node = self.cluster.leader().unwrap_or(self.follower);
        self.cluster.send(node, request);
    }

    fn put(&mut self, key: usize, bytes: usize) -> pb::PutRequest {
        self.written += 1;
        let value = Bytes::from(format!("overlap-{:.<bytes$}", self.written));
        workload::put(&format!("o/{key:04}").into(), &value, 0)
    }

    /// Writes batches of keys, each in a revision of its own.
    async fn fill(&mut self, batches: usize, bytes: usize) {
        let has_lease = self.cluster.with_model(|model| model.leases.contains_key(&LEASE.id));

        for batch in 0..batches {
            let puts = (0..BATCH_KEYS).map(|key| {
                let is_leased = has_lease && key.is_multiple_of(KEYS_PER_LEASED_KEY);
                let lease = if is_leased { LEASE.id } else { 0 };
                let put = self.put(batch * BATCH_KEYS + key, bytes);
                TxnOp::RequestPut(pb::PutRequest { lease, ..put })
            });
            let txn = workload::txn(vec![], puts.collect(), vec![]);
            self.send_to_leader(Request::Txn(txn));
        }

        let last_key = format!("o/{:04}", batches * BATCH_KEYS - 1);
        let has_last_key =
            |model: &Model| model.get_at(last_key.as_bytes(), model.revision).is_some();
        self.wait(|run| run.cluster.with_model(has_last_key)).await;
        self.cluster.run_for(STEP_US).await;
    }

    /// Sends puts of one key to a member, each as an entry of its own.
    async fn write_entries(&mut self, node: Option<usize>, count: usize) {
        for _ in 0..count {
            let put = Request::Put(self.put(0, 0));
            match node {
                Some(node) => self.cluster.send(node, put),
                None => self.send_to_leader(put),
            }
        }
        self.cluster.run_for(STEP_US).await;
    }

    /// Gives the members a history: many keys, some of them leased, and in half of the runs a
    /// checkpoint, after which some are deleted. A compaction then outdates that checkpoint.
    async fn write_history(&mut self) {
        self.send_to_leader(Request::LeaseGrant(LEASE));
        self.cluster.run_for(STEP_US).await;

        match self.overlap.0 {
            Activity::LargeRead => self.fill(LARGE_RANGE_BATCHES, LARGE_RANGE_VALUE_BYTES).await,
            Activity::ReadingWal => {
                self.fill(LARGE_DATABASE_BATCHES, LARGE_RANGE_VALUE_BYTES).await;
            }
            _ => self.fill(3, 0).await,
        }

        if self.rng.below(2) == 0 {
            return;
        }

        let checkpoint_entries = self.cluster.options().snapshot_count as usize;
        self.write_entries(None, checkpoint_entries).await;
        self.cluster.run_for(5 * STEP_US).await;

        let key = Bytes::from("o/0005");
        let range_end = Bytes::from("o/0025");
        let delete = pb::DeleteRangeRequest { key, range_end, prev_kv: false };
        self.send_to_leader(Request::DeleteRange(delete));
        self.write_entries(None, 1).await;
    }

    /// Leaves overwritten entries in the subject's WAL, where a follower's log ends:
    ///
    /// 1. The subject is cut off, and appends entries that are never committed.
    /// 2. Another member is elected. Its follower is then cut off instead.
    /// 3. The new leader overwrites the subject's entries, and hands the leadership back.
    async fn overwrite_entries(&mut self) {
        let subject = self.subject;
        self.cluster.disrupt(subject, Disruption::Reject, FOREVER_US);
        self.write_entries(Some(subject), OVERWRITTEN_ENTRIES).await;

        self.wait(|run| run.cluster.leader().is_some_and(|leader| leader != subject)).await;
        self.cluster.run_for(STEP_US).await;
        self.cluster.end_disruption(subject, Disruption::Reject);

        let leader = self.cluster.leader();
        let mut nodes = self.cluster.members().into_iter().map(|member| member.node);
        let Some(follower) = nodes.find(|node| *node != subject && Some(*node) != leader) else {
            return;
        };
        self.follower = follower;
        self.cluster.disrupt(follower, Disruption::Reject, FOREVER_US);

        self.wait(|run| run.has_applied_all(subject)).await;
        rules::move_leader(self.cluster, subject);
        self.wait(|run| run.cluster.leader() == Some(subject)).await;
    }

    fn has_applied_all(&self, node: usize) -> bool {
        let newest = self.cluster.with_model(|model| model.applied);
        let member = self.cluster.members().into_iter().find(|member| member.node == node);

        member.and_then(|member| member.status).is_some_and(|status| status.applied == newest)
    }

    /// Keeps a follower from the others until they have dropped the entries that it needs from
    /// their memory. Unless it is to be served from the WAL, it then needs a snapshot.
    async fn outrun(&mut self, node: usize) {
        self.cluster.disrupt(node, Disruption::Reject, FOREVER_US);
        self.cluster.run_for(STEP_US).await;
        let needed = self.cluster.with_model(|model| model.applied) + 5;

        // A leader may keep its log for a while. Meanwhile a long backlog would only cost time.
        let mut counts = std::iter::repeat_n(10, 10);
        self.wait(|run| {
            for key in 0..counts.next().unwrap_or(1) {
                let put = run.put(key, 0);
                run.send_to_leader(Request::Put(put));
            }

            let leader = run.cluster.leader();
            leader.is_some_and(|leader| {
                run.cluster.with_overlaps(|overlaps| overlaps.first_index(leader) > needed)
            })
        })
        .await;

        if self.overlap.0 != Activity::ReadingWal {
            self.wait(Self::write_past_wal).await;
        }
        self.cluster.end_disruption(node, Disruption::Reject);
    }

    /// Writes a long entry if the leader could serve a follower from its WAL. Returns true if it
    /// cannot.
    fn write_past_wal(&mut self) -> bool {
        let Some(leader) = self.cluster.leader() else { return false };
        if !self.cluster.with_overlaps(|overlaps| overlaps.is_open(leader, Activity::ReadingWal)) {
            return true;
        }

        let put = self.put(0, LONG_VALUE_BYTES);
        self.send_to_leader(Request::Put(put));
        false
    }

    /// In three runs of four, interrupts the activity within the first few round trips after it
    /// has resumed: by another event, or by losing the leader's appends for a while.
    async fn maybe_interrupt_again(&mut self) {
        if self.rng.below(4) == 0 {
            return;
        }

        let options = self.cluster.options();
        let round_trip_us = 2 * options.latency_us + options.disk_us;
        self.cluster.run_for(self.rng.below(4 * round_trip_us)).await;

        let loses_appends =
            self.rng.below(2) == 0 && self.cluster.supports(Disruption::LoseAppends);
        if !loses_appends {
            let interruption = *self.rng.pick(&SECOND_INTERRUPTIONS);
            self.interrupt(interruption).await;
        } else if let Some(leader) = self.cluster.leader() {
            self.cluster.disrupt(leader, Disruption::LoseAppends, 5 * STEP_US);
        }
    }

    /// Makes the leader trim the entries after the snapshot from its memory, so that the follower
    /// must get them from the WAL.
    async fn write_past_snapshot(&mut self) {
        let entries = 3 * self.cluster.options().catch_up_entries;

        self.write_entries(None, entries as usize).await;
    }

    async fn begin(&mut self) {
        let (activity, interruption) = self.overlap;
        let subject = self.subject;

        self.write_history().await;
        if activity == Activity::ReadingWal && self.rng.below(2) == 0 {
            self.overwrite_entries().await;
        }

        let is_call = matches!(
            activity,
            Activity::ForwardedCall | Activity::Login | Activity::MembershipChange
        );
        // A member that applies nothing installs nothing, so its absence holds these calls instead.
        // Raft still accepts the snapshot, so half of the membership changes are held as usual.
        let stays_unapplied = activity == Activity::MembershipChange && self.rng.below(2) == 0;
        if is_call && interruption == Interruption::Installation && !stays_unapplied {
            self.cluster.disrupt(subject, Disruption::Reject, FOREVER_US);
        } else {
            self.cluster.with_overlaps(|overlaps| overlaps.hold(subject, activity));
        }

        self.send_activity().await;
        self.wait(|run| {
            let is_open = run.is_open();
            if !is_open && activity == Activity::MembershipChange {
                operator::change_membership(run.cluster, subject);
            }
            is_open
        })
        .await;
    }

    /// Sends what makes the subject begin the activity.
    async fn send_activity(&mut self) {
        let (activity, _) = self.overlap;
        let subject = self.subject;
        let key = Bytes::from("o/");
        let range_end = Bytes::from("o0");
        let revision = self.cluster.with_model(|model| model.revision);

        match activity {
            Activity::SendingSnapshot | Activity::ReadingWal => self.outrun(self.follower).await,
            Activity::InstallingSnapshot => self.outrun(subject).await,
            Activity::Hash if self.rng.below(2) == 0 => {
                self.cluster.send(subject, Request::Hash(Default::default()));
            }
            Activity::Hash => self.cluster.send(subject, Request::HashKv(Default::default())),
            Activity::Compaction => {
                let compaction = pb::CompactionRequest { revision, physical: true };
                self.cluster.send(subject, Request::Compact(compaction));
            }
            Activity::Export => self.cluster.send(subject, Request::Snapshot(Default::default())),
            Activity::WatchBacklog => {
                let start_revision = self.cluster.with_model(|model| model.compacted.max(1));
                let watch = pb::WatchCreateRequest {
                    key,
                    range_end,
                    start_revision,
                    prev_kv: true,
                    ..Default::default()
                };
                self.cluster.send(subject, Request::Watch(watch));
            }
            Activity::LargeRead => {
                let range = pb::RangeRequest { key, range_end, ..Default::default() };
                self.cluster.send_held_range(subject, range);
            }
            Activity::ForwardedCall => {
                let put = self.put(0, 0);
                self.cluster.send(subject, Request::Put(put));
            }
            Activity::Login => {
                // A server's login only waits if there is an entry to apply first.
                self.send_to_leader(Request::AuthStatus(Default::default()));

                let login =
                    pb::AuthenticateRequest { name: ROOT.into(), password: ROOT_PASSWORD.into() };
                self.cluster.send(subject, Request::Authenticate(login));
            }
            Activity::MembershipChange => {}
        }
    }

    /// Reverts an addition, so that a later snapshot contradicts that entry.
    async fn remove_added_members(&mut self) {
        self.cluster.run_for(5 * STEP_US).await;

        let initial_count = self.cluster.options().nodes;
        for member in self.cluster.members() {
            let is_added = member.node >= initial_count;
            if is_added && (!member.is_voter || self.cluster.permit_removal(member.id)) {
                let removal = pb::MemberRemoveRequest { id: member.id };
                self.send_to_leader(Request::MemberRemove(removal));
            }
        }
        self.cluster.run_for(5 * STEP_US).await;
    }

    async fn interrupt(&mut self, interruption: Interruption) {
        let subject = self.subject;
        let election_us = self.cluster.options().election_us();
        let for_us = self.rng.between(election_us / 4, 2 * election_us);

        match interruption {
            Interruption::Election => self.move_leader_to_successor(),
            Interruption::AuthChange => {
                let role = pb::AuthRoleAddRequest { name: "overlap".into() };
                self.send_to_leader(Request::RoleAdd(role));
            }
            Interruption::Compaction => self.write_and_compact().await,
            Interruption::MembershipChange => self.add_member(),
            Interruption::Installation => {
                if self.overlap.0 == Activity::MembershipChange {
                    self.remove_added_members().await;
                }
                self.outrun(subject).await;
            }
            Interruption::Restart => {
                let how = *self.rng.pick(&[Disruption::Kill, Disruption::PowerLoss]);
                self.disrupt_subject(how, for_us).await;
            }
            Interruption::LostConnection => self.disrupt_subject(Disruption::Reject, for_us).await,
            Interruption::FullDisk => self.disrupt_subject(Disruption::FillDisk, for_us).await,
            Interruption::HungDisk => self.disrupt_subject(Disruption::HangDisk, for_us).await,
        }
    }

    fn move_leader_to_successor(&mut self) {
        let members = self.cluster.members().into_iter();
        let followers = members.filter(|member| Some(member.node) != self.cluster.leader());

        // A successor must have the leader's log.
        let successor = followers.max_by_key(|member| member.status.map(|status| status.applied));
        if let Some(successor) = successor {
            rules::move_leader(self.cluster, successor.node);
        }
    }

    async fn write_and_compact(&mut self) {
        self.fill(4, 0).await;

        let revision = self.cluster.with_model(|model| model.revision);
        let physical = self.rng.below(2) == 0;
        self.send_to_leader(Request::Compact(pb::CompactionRequest { revision, physical }));
    }

    fn add_member(&mut self) {
        let Some(spare) = self.cluster.spare_machine() else { return };
        let at = self.cluster.leader().unwrap_or(self.subject);
        let is_learner = self.rng.below(2) == 0;

        operator::add_machine(self.cluster, at, spare, is_learner);
    }

    /// Disrupts the subject. A fault of its disk lasts two election timeouts longer than `for_us`.
    async fn disrupt_subject(&mut self, how: Disruption, for_us: u64) {
        let is_of_disk = matches!(how, Disruption::FillDisk | Disruption::HangDisk);
        let extra_us = if is_of_disk { 2 * self.cluster.options().election_us() } else { 0 };
        self.cluster.disrupt(self.subject, how, for_us + extra_us);

        // A held installation writes nothing, so it would never notice a full disk.
        if self.overlap == (Activity::InstallingSnapshot, Interruption::FullDisk) {
            self.release();
        }

        if is_of_disk {
            self.reveal_disk_fault(how).await;
        }
    }

    /// Only a write shows what has happened to a disk. On a full one, these writes outgrow the
    /// preallocated space.
    async fn reveal_disk_fault(&mut self, how: Disruption) {
        let is_full = matches!(how, Disruption::FillDisk);
        let bytes = if is_full { self.cluster.options().wal_segment_bytes } else { 0 };

        for key in 0..3 {
            let put = self.put(key, bytes as usize);
            self.send_to_leader(Request::Put(put));
            self.cluster.run_for(STEP_US).await;
        }
    }
}
