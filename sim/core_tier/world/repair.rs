//! Models what a server does around its node to repair a disk: scrubbing, restarting, and fetching
//! a peer's state. The cluster tier runs the server's real code for this.

use std::collections::BTreeMap;

use bytes::Bytes;
use norn_harness::failure::{CheckResult, Failure};
use norn_harness::record::EventKind;
use norn_harness::rng::{Rng, mix};
use norn_node::{CallId, Credentials, EXPORT_IN_PARTS, Host, Method, Node, NodeInput};
use norn_storage::scrub::ScrubTarget;
use norn_storage::{Disk, DiskOp, MemDisk};

use super::{PendingCall, ScheduledEvent, World};
use crate::machine::CrashPoint;

/// Time between two scrubs of some member.
pub(super) const SCRUB_INTERVAL_US: u64 = 1_900_000;
/// Time until a member without state tries the next peer.
const FETCH_RETRY_US: u64 = 1_000_000;
const RESTART_US: u64 = 50_000;
/// Share of the scrubs after which an intact file is rewritten. That must be harmless, and
/// exercises rewrites far more often than real damage does.
const NEEDLESS_REWRITE_PERMILLE: u64 = 400;
/// Share of the repairs during which the power fails.
const CRASH_PERMILLE: u64 = 400;

const NO_FALSE_DAMAGE: &str = "A scrub finds no damage on an intact disk.";

/// Scrubs the files that are being created or replaced. A periodic scrub rarely meets one.
pub(super) fn scrub_new_files(node: &Node, disk: &MemDisk) -> CheckResult {
    let ops = node.writes_in_flight().flat_map(|batch| &batch.ops);
    let new: Vec<_> = ops
        .filter_map(|op| match op {
            DiskOp::Create { file } | DiskOp::Rename { to: file, .. } => Some(file),
            _ => None,
        })
        .collect();
    if new.is_empty() {
        return Ok(());
    }

    for target in node.scrub_targets().iter().filter(|target| new.contains(&target.file())) {
        if let Err(error) = target.verify(&disk.snapshot_image())
            && error.is_damage()
        {
            return Err(Failure::new(NO_FALSE_DAMAGE, error.to_string()));
        }
    }
    Ok(())
}

/// Picks a kind of file first, because the many segments would crowd out the single files.
fn pick_by_kind<'a>(rng: &mut Rng, targets: &'a [ScrubTarget]) -> &'a ScrubTarget {
    let mut by_kind: BTreeMap<&str, Vec<&ScrubTarget>> = BTreeMap::new();
    for target in targets {
        let name = target.file().base();
        let kind = name.rsplit_once('.').map_or(name, |(_, suffix)| suffix);
        by_kind.entry(kind).or_default().push(target);
    }

    let kinds: Vec<_> = by_kind.into_values().collect();
    let of_kind = rng.pick(&kinds);
    rng.pick::<&ScrubTarget>(of_kind)
}

impl World {
    /// Scrubs one member, and schedules the next scrub.
    pub(super) fn scrub_random_member(&mut self) {
        if !self.is_healed {
            self.schedule(SCRUB_INTERVAL_US, ScheduledEvent::ScrubRandomMember);
            self.scrub(mix(self.options.seed ^ self.now) as usize % self.members.len());
        }
    }

    /// Verifies all files of a member, and repairs the damaged ones as a server would.
    pub(super) fn scrub(&mut self, node: usize) {
        let member = &self.members[node];
        let is_awake = member.paused_until <= self.now;
        let Some(host) = member.host.as_ref().filter(|_| is_awake) else { return };

        // Use a copy, so that the scrub's reads do not consume an injected read error.
        let disk = member.disk.inner.snapshot_image();
        let targets = host.node().scrub_targets();
        let mut rewrites: Vec<&ScrubTarget> = Vec::new();
        let mut first_error = None;
        for target in &targets {
            if let Err(error) = target.verify(&disk)
                && error.is_damage()
            {
                rewrites.push(target);
                first_error.get_or_insert(error);
            }
        }
        if let Some(error) = first_error
            && !member.is_rotten
        {
            let detail = format!("n{}: {error}", node + 1);
            return self.fail(Failure::new(NO_FALSE_DAMAGE, detail));
        }

        // A rewrite cannot restore live revisions. Only a peer's state can.
        if rewrites.iter().any(|target| target.verify_live_revisions(&disk).is_err()) {
            return self.restart_to_repair(node, true);
        }

        let mut rng = Rng::new(self.options.seed ^ self.now);
        let has_faults = !self.is_healed && self.options.crash_every_us > 0;
        if has_faults && !targets.is_empty() && rng.chance_permille(NEEDLESS_REWRITE_PERMILLE) {
            rewrites.push(pick_by_kind(&mut rng, &targets));
        }
        if rewrites.is_empty() {
            return;
        }

        let Some((mut rewriting, disk)) = self.members[node].host.take().map(Host::into_parts)
        else {
            return;
        };
        for target in rewrites {
            self.trace.record_with_detail(self.now, EventKind::Log { node }, || {
                format!("rewrites {}", target.file())
            });
            rewriting.rewrite(target);
        }
        let member = &mut self.members[node];
        member.host = Some(Host::new(rewriting, disk));

        if has_faults && rng.chance_permille(CRASH_PERMILLE) {
            let batches = rng.between(1, 8);
            let sends = rng.chance_permille(500);
            member.crash_in = Some(CrashPoint { batches, power: true, sends, down_us: RESTART_US });
        }
        self.turn(node, NodeInput::Wake);
    }

    /// Restarts a member whose store is damaged. `is_suspect` means that a scrub found the damage,
    /// not the node.
    pub(super) fn restart_to_repair(&mut self, node: usize, is_suspect: bool) {
        let host = self.members[node].host.take();
        self.crash(node, false, RESTART_US);
        let Some((ended, _)) = host.map(Host::into_parts) else { return };
        let disk = &mut self.members[node].disk;
        // Without the marker, the next process finds the damage again.
        let _ =
            if is_suspect { ended.mark_store_suspect(disk) } else { ended.record_failure(disk) };
    }

    /// Requests the state of a random peer, which may be down, partitioned, lagging or damaged.
    pub(super) fn fetch_state(&mut self, node: usize) {
        self.schedule(FETCH_RETRY_US, ScheduledEvent::Start { node });

        let id = self.members[node].id;
        let donor = self.rng.below(self.members.len() as u64) as usize;
        let host = self.members[donor].host.as_ref();
        let knows_it = host.is_some_and(|host| host.node().members().member(id).is_some());
        if knows_it && !self.network.is_cut(donor, node) {
            self.next_call_id += 1;
            self.waiting.insert(self.next_call_id, (donor, PendingCall::Donor { to: node }));
            let export = NodeInput::Call {
                id: CallId(self.next_call_id),
                method: Method::Export,
                body: EXPORT_IN_PARTS,
                credentials: Credentials::Server,
            };
            self.turn(donor, export);
        }
    }

    /// Stores a donor's export on the disk of the member that requested it.
    pub(super) fn on_state_fetched(&mut self, donor: usize, to: usize, data: Bytes) {
        let member = &mut self.members[to];
        if member.host.is_some() {
            return;
        }

        let dir = member.config.snap_dir.clone();
        let file = member.config.fetched_database_file();
        let tmp = dir.join("tmp-received-repair.db");
        let ops = [
            DiskOp::Create { file: tmp.clone() },
            DiskOp::Write { file: tmp.clone(), offset: 0, data },
            DiskOp::Sync { file: tmp.clone() },
            DiskOp::Rename { from: tmp, to: file },
            DiskOp::SyncDir { dir },
        ];

        if ops.iter().try_for_each(|op| member.disk.execute(op)).is_ok() {
            if self.rng.chance_permille(CRASH_PERMILLE) {
                member.boot_syncs = self.rng.between(1, 40);
            }
            self.trace.record_with_detail(self.now, EventKind::Log { node: to }, || {
                format!("fetched the state of n{}", donor + 1)
            });
            self.schedule(0, ScheduledEvent::Start { node: to });
        } else if member.disk.inner.is_frozen() {
            // The power loss that was armed for the startup has struck here.
            self.crash(to, true, RESTART_US);
        }
    }
}
