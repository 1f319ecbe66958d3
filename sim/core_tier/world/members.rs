//! Member lifecycle: starts, turns, disk completions and crashes.

use norn_harness::clock::Clock;
use norn_harness::disk::SimDisk;
use norn_harness::failure::{CheckResult, Failure};
use norn_harness::panics;
use norn_harness::record::EventKind;
use norn_harness::rng::{Rng, mix};
use norn_node::{
    AutoCompaction, Config, Error, ExportPart, Host, Inspection, Method, NodeEvent, NodeInput,
    Start, Time,
};
use norn_storage::{DiskRead, FileName};

use super::exports::Recipient;
use super::large_reads::LargeRead;
use super::{PendingCall, QUEUES, ScheduledEvent, World};
use crate::checkers::invariants::bounds;
use crate::checkers::invariants::versions::NEWEST;
use crate::core_tier::member::{Member, MonitoredOutputs, TurnOutputs};
use crate::driver::client::AttemptEnd;
use crate::event_log::history::Outcome;
use crate::event_log::of_node::describe_input;
use crate::event_log::of_node::status_of;
use crate::machine::CrashPoint;
use crate::machine::damage;
use crate::run_plan::options::{
    HarnessMutant, Options, TOKEN_TTL_S, checkpoint_interval_ms, watch_limits,
};
use crate::workload::retries::AttemptError;

/// How long a member keeps running after it learns of its removal.
const STOP_AFTER_REMOVAL_US: u64 = 1_000_000;

/// The shortest time from a turn to the member's next timer, so that simulated time advances.
const WAKE_DELAY_MIN_US: u64 = 60;

/// Maximum request size in runs with large values. It fits a hundred values of 4 kB.
const LONG_REQUEST_BYTES: usize = 450_000;

/// Time from the restart after a failed sync to a power loss. Enough for elections and a few
/// hundred writes.
const POWER_LOSS_DELAY_US: u64 = 1_000_000;

/// One in so many reads misses the page cache. Each start of a member draws one. 0: none.
const PAGE_CACHE_MISSES: [u64; 4] = [0, 0, 1, 5];
/// A member carries on correctly after this warning, and so would hide the bug that caused it.
const FALLBACK: &str = "index image not used";
/// Its valid causes: a failed read, and a power loss between an image and its checkpoint.
const FALLBACK_CAUSES: [&str; 2] = ["injected", "newer than the revision log"];

impl World {
    /// Starts a member's process from its disk, and runs its first turn.
    pub(super) fn start(&mut self, node: usize) {
        if !self.prepare_start(node) {
            return;
        }

        let member = &mut self.members[node];
        let mut disk = member.disk.clone();
        let config = member.config.clone();
        let clock = member.clock;
        let reader = disk.reader();
        let now = Time::from_ms(clock.ms_at(self.now));

        let ops_before = disk.inner.ops();
        let image_before = disk.inner.snapshot_image();

        // `None` means that the member must first fetch its state from a peer.
        let open = || {
            let inspection = Inspection::new(reader, &config)?;
            // An intact disk never has a missing store. If it seems to, `open` reports why.
            let may_fetch = member.is_rotten && member.disk.inner.unreadable().is_none();
            if may_fetch && inspection.missing_state().is_some() {
                return Ok(None);
            }
            inspection.open(&mut disk, config, now).map(Some)
        };
        let opened = panics::catch(open);
        if let Ok(Ok(Some(_))) = opened
            && let Err(failure) =
                damage::check_quarantine(&image_before, &member.disk.inner.snapshot_image())
        {
            return self.fail(failure);
        }

        match opened {
            Ok(Ok(None)) => return self.fetch_state(node),
            Err(message) => return self.on_panic(node, "during startup", &message),
            Ok(Err(error)) => return self.on_start_error(node, &error.to_string(), ops_before),
            Ok(Ok(Some(mut opened))) => {
                if self.options.has_journal() {
                    opened.enable_journal();
                }
                begin_incarnation(member, node, &self.options);
                member.host = Some(Host::new(opened, disk));
            }
        }

        let Member { id, incarnation, .. } = self.members[node];
        self.raft.on_restart(id);
        self.raft.set_host(id, node);
        self.monitors.on_start(node);
        self.trace.record(self.now, EventKind::Start { node, life: incarnation });

        let mut inputs = vec![NodeInput::Wake, NodeInput::StreamSnapshots];
        if let Some(limit) = self.options.key_limit() {
            inputs.push(NodeInput::SetKeyLimits(vec![limit.parse().expect("a valid limit")]));
        }
        inputs.extend(self.connect_peers(node));
        self.turns(node, inputs);
    }

    /// Sets a member's flags, and arms the faults of its startup. Returns whether it may start.
    fn prepare_start(&mut self, node: usize) -> bool {
        let member = &mut self.members[node];
        if member.host.is_some() || !(member.is_member || member.is_leaving) {
            return false;
        }

        if !member.is_founder {
            match self.membership.join(member.id) {
                Some(start) => member.config.start = start,
                None if member.was_open => {}
                // The member was removed before its first start. It must not bootstrap a cluster of
                // its own.
                None => return false,
            }
        }

        member.config.seed = mix(member.config.seed);
        if self.options.is_heterogeneous {
            draw_flags(&mut member.config, &self.options);
        }
        // Once the faults have ended, the operator lifts the quota.
        if self.is_healed && self.options.quota_bytes > 0 {
            member.config.quota_bytes = -1;
        }

        let boot_syncs = std::mem::take(&mut member.boot_syncs);
        if boot_syncs > 0 && !self.is_healed {
            member.disk.inner.freeze_at_sync(boot_syncs);
            member.may_fail = true;
        }
        let boot_read = std::mem::take(&mut member.boot_read);
        if boot_read > 0 && !self.is_healed {
            member.disk.inner.fail_read(boot_read);
        }

        // A start completes its writes at once. Only those of later turns are scheduled.
        member.disk.inner.defer(false);
        true
    }

    /// Only an injected fault excuses a failed start. `ops_before` is the disk's count before it.
    fn on_start_error(&mut self, node: usize, error: &str, ops_before: u64) {
        let disk = &self.members[node].disk;
        let mut record_cut = || {
            self.trace
                .record_with_detail(self.now, EventKind::StartCut { node }, || error.to_owned());
        };

        if disk.inner.is_frozen() {
            self.counts.boot_crashes += 1;
            record_cut();
            self.crash(node, true, 100_000);
        } else if disk.inner.unreadable().is_some() {
            record_cut();
            self.on_read_error(node, error);
        } else if disk.inner.is_limited() {
            // There is no space for crash recovery. The operator frees some and retries.
            self.counts.boot_crashes += 1;
            record_cut();
            self.schedule(500_000, ScheduledEvent::Start { node });
        } else if self.damaged_wals.contains(&node) {
            if disk.inner.ops() != ops_before {
                let detail = format!("n{}: {error}", node + 1);
                let invariant = "A refused start leaves the disk unchanged.";
                return self.fail(Failure::new(invariant, detail));
            }
            self.counts.refused += 1;
            record_cut();
            self.replace_member(node);
        } else {
            let files = ["member/wal", "member/snap", "member/rev"]
                .map(|dir| (dir, disk.list(&FileName::new(dir)).unwrap_or_default()));
            let detail = format!("n{}: {error}\non its disk: {files:?}", node + 1);
            self.fail(Failure::new("A member restarts after every crash.", detail));
        }
    }

    /// Delivers an input after a network delay, unless the member restarts in between.
    pub(super) fn deliver_input_later(&mut self, node: usize, input: NodeInput) {
        let delay = self.network.delay();
        let incarnation = self.members[node].incarnation;
        self.schedule(delay, ScheduledEvent::Input { node, incarnation, input });
    }

    /// Kills a member's process, or cuts its `power`, and restarts it after `down_us`.
    pub(crate) fn crash(&mut self, node: usize, power: bool, down_us: u64) {
        let seed = self.rng.next();
        let member = &mut self.members[node];
        if self.options.bug == Some(HarnessMutant::DiskForgotten) {
            member.disk = SimDisk::new(false);
        } else if power {
            member.disk.inner.crash(seed);
        } else {
            member.disk.inner.kill(seed);
        }
        member.disk.clear_sim_batches();

        self.counts.crashes += 1;
        self.trace.record(self.now, EventKind::Crash { node, power });
        self.on_process_exit(node);

        // A machine without power resets no connections.
        if !power {
            for other in (0..self.members.len()).filter(|other| *other != node) {
                self.report_down(other, node);
            }
        }

        self.schedule(down_us, ScheduledEvent::Start { node });
    }

    /// Handles the exit of a process: its clients, watchers and peers notice it.
    pub(super) fn on_process_exit(&mut self, node: usize) {
        let member = &mut self.members[node];
        member.host = None;
        member.incarnation += 1;
        member.crash_in = None;
        member.may_fail = false;

        self.monitors.overlaps.on_exit(node);
        self.exports.retain(|key, _| key.node != node);

        self.break_calls_to(node);
        self.break_watches_on(node);
        self.break_transfers_to(node);

        let id = self.members[node].id;
        for other in (0..self.members.len()).filter(|other| *other != node) {
            self.deliver_input_later(other, NodeInput::PeerActive { peer: id, is_active: false });
        }
    }

    /// Ends the calls that wait for a member that has exited. Their clients may retry them.
    fn break_calls_to(&mut self, node: usize) {
        let lost: Vec<u64> = self
            .waiting
            .iter()
            .filter(|(_, (on, _))| *on == node)
            .map(|(call_id, _)| *call_id)
            .collect();

        for call_id in lost {
            let Some((_, PendingCall::Op { op })) = self.waiting.remove(&call_id) else { continue };
            let is_retried = self.try_retry(op, &AttemptEnd::Failed(AttemptError::Broken));
            if !is_retried {
                self.complete_op(op, Outcome::Unknown);
            }
        }
    }

    fn break_watches_on(&mut self, node: usize) {
        for watcher in 0..self.watchers.len() {
            if self.watchers[watcher].on.is_some_and(|(on, _)| on == node) {
                let delay = self.rng.heavy_tailed(200_000);
                self.reopen_watch(watcher, delay);
            }
        }
    }

    fn break_transfers_to(&mut self, node: usize) {
        let incoming = self.transfers.iter().filter(|(_, transfer)| transfer.to == node);
        let numbers: Vec<u64> = incoming.map(|(number, _)| *number).collect();
        for number in numbers {
            self.finish_transfer(number, false);
        }
    }

    pub(super) fn turn(&mut self, node: usize, input: NodeInput) {
        self.turns(node, vec![input]);
    }

    /// Runs one turn of a member with these inputs, checks the invariants, and carries out what the
    /// turn has produced. A paused member only queues the inputs.
    pub(super) fn turns(&mut self, node: usize, inputs: Vec<NodeInput>) {
        self.trace.begin_turn(node, inputs.iter().map(describe_input));
        self.run_turn(node, inputs);
        self.trace.end_turn();
    }

    fn run_turn(&mut self, node: usize, inputs: Vec<NodeInput>) {
        let member = &mut self.members[node];
        let Some(host) = &mut member.host else { return };
        if member.paused_until > self.now {
            member.hold_inputs(inputs);
            return;
        }

        // The checks compare the state after the turn with this.
        member.applied_before = host.node().applied();
        let batches_before = queued_batches(&member.disk);
        let could_read = member.disk.inner.unreadable().is_none();
        let had_exports = host.node().export_count() > 0 || inputs.iter().any(is_export);

        let now = Time::from_ms(member.clock.ms_at(self.now));
        let mut outputs = TurnOutputs::default();

        let monitors = self.monitors.of(node);
        monitors.on_inputs(&inputs);

        let mut ports = MonitoredOutputs { outputs: &mut outputs, monitors };
        let deadline = match panics::catch(|| host.run_turn(now, inputs, &mut ports)) {
            Ok(deadline) => deadline,
            Err(message) => return self.on_panic(node, "in a turn", &message),
        };

        self.trace.add_outputs(outputs.describe());

        let has_failed = host.node().has_failed();
        if let Some(file) = member.disk.inner.unreadable()
            && could_read
            && !has_failed
        {
            let failed_export = export_error(&outputs).filter(|_| had_exports);
            return self.on_survived_read_error(node, &file.to_string(), &outputs, failed_export);
        }
        if let Err(failure) = self.check_node(node) {
            return self.fail(failure);
        }

        let member = &mut self.members[node];
        let host = member.host.as_ref().expect("the member has just run a turn");
        let incarnation = member.incarnation;

        self.times.observe(self.now, self.raft.model.applied);
        self.trace.record_status(self.now, node, status_of(host.node()));

        let due_steps = if self.is_healed {
            Vec::new()
        } else {
            self.rules.observe(self.now, node, incarnation, host.node())
        };

        let stored = member.disk.take_own_completions();
        let submitted = queued_batches(&member.disk).saturating_sub(batches_before) as u64;

        let wake_at = member.clock.sim_time_of(deadline.ms).max(self.now + WAKE_DELAY_MIN_US);
        self.schedule_wake(node, wake_at);

        for due in due_steps {
            self.schedule(due.step.after_us, ScheduledEvent::RuleStep(due));
        }
        for (number, result) in stored {
            self.schedule(0, ScheduledEvent::Stored { node, number, result });
        }

        if let Err(failure) = self.check_durability(node, submitted > 0, has_failed) {
            return self.fail(failure);
        }

        for (file, part) in std::mem::take(&mut outputs.export_parts) {
            self.on_export_part(node, file, part);
        }
        self.finish_turn(node, incarnation, outputs, submitted);
    }

    /// Checks the invariants on a member's state after its turn.
    fn check_node(&mut self, node: usize) -> CheckResult {
        let member = &self.members[node];
        let host = member.host.as_ref().expect("the member has just run a turn");
        let has_failed = host.node().has_failed();

        // A failed member keeps its pending calls, and one that is resuming from a pause may not
        // know yet which clients are gone.
        let may_hold_abandoned_calls = has_failed || member.is_waking || !member.inbox.is_empty();
        if !may_hold_abandoned_calls {
            let waiting_calls = || self.waiting.values().filter(|(on, _)| *on == node).count();
            bounds::check_abandoned_calls(host.node(), waiting_calls)?;
        }

        self.raft.observe(host.node())?;
        self.monitors.check(node, host.node())?;

        if !member.is_rotten && !has_failed {
            super::repair::scrub_new_files(host.node(), &member.disk.inner)?;
        }
        Ok(())
    }

    /// Checks what a member would recover if it stopped after this turn. `has_written` tells
    /// whether the turn has submitted writes.
    fn check_durability(
        &mut self,
        node: usize,
        has_written: bool,
        has_failed: bool,
    ) -> CheckResult {
        if has_written && !has_failed {
            self.check_power_losses(node)?;
        }
        self.check_journal(node)?;
        if !has_failed {
            self.drill_uncommitted_changes(node, has_written)?;
        }
        Ok(())
    }

    /// Only an export, or a read of the WAL for another member, may fail without stopping the
    /// member. The real server then scrubs or goes on; here the disk is repaired.
    fn on_survived_read_error(
        &mut self,
        node: usize,
        file: &str,
        outputs: &TurnOutputs,
        failed_export: Option<String>,
    ) {
        if let Some(reason) = failed_export.or_else(|| catch_up_error(outputs)) {
            return self.on_read_error(node, &reason);
        }
        let detail = format!("n{} could not read {file}, but kept running", node + 1);
        self.fail(Failure::new("A member that cannot read its disk stops.", detail));
    }

    /// Schedules a member's timer, unless an earlier one is pending.
    fn schedule_wake(&mut self, node: usize, wake_at: u64) {
        let member = &mut self.members[node];
        let incarnation = member.incarnation;
        if wake_at < member.wake_at || member.wake_at <= self.now {
            member.wake_at = wake_at;
            let event = ScheduledEvent::Wake { node, incarnation, at: wake_at };
            self.schedule(wake_at - self.now, event);
        }
    }

    /// Sends a turn's outputs and starts its disk writes, unless a crash point comes first.
    fn finish_turn(&mut self, node: usize, incarnation: u64, outputs: TurnOutputs, submitted: u64) {
        let crash = self.crash_point(node, submitted);
        if crash.is_none_or(|point| point.sends) {
            self.dispatch_outputs(node, outputs);
        }

        // An output may have ended the process, for example by reporting its failure.
        if self.members[node].incarnation != incarnation || self.failure.is_some() {
            return;
        }
        if let Some(point) = crash {
            return self.crash(node, point.power, point.down_us);
        }

        self.schedule_disk_completions(node);
        self.resume_from_image(node);
    }

    /// Counts `submitted` write batches towards a member's armed crash, and returns it once it is
    /// due.
    pub(super) fn crash_point(&mut self, node: usize, submitted: u64) -> Option<CrashPoint> {
        let point = self.members[node].crash_in.as_mut()?;
        if point.batches > submitted {
            point.batches -= submitted;
            return None;
        }
        self.members[node].crash_in.take()
    }

    /// Schedules the completion of the next batch on each disk queue, unless it is scheduled
    /// already.
    pub(super) fn schedule_disk_completions(&mut self, node: usize) {
        for (at, queue) in QUEUES.iter().enumerate() {
            let member = &self.members[node];
            if member.disk_armed[at] || member.disk.inner.waiting(*queue) == 0 {
                continue;
            }

            let mut delay = self.rng.between(self.options.disk_us / 4, self.options.disk_us * 2);
            if self.rng.chance_permille(self.options.slow_disk_permille) && !self.is_healed {
                delay += self.rng.heavy_tailed(300_000);
            }

            self.members[node].disk_armed[at] = true;
            let incarnation = self.members[node].incarnation;
            self.schedule(delay, ScheduledEvent::DiskDone { node, incarnation, queue: at });
        }
    }

    pub(super) fn on_disk_completion(&mut self, node: usize, incarnation: u64, queue: usize) {
        let member = &mut self.members[node];
        if member.incarnation != incarnation {
            return;
        }

        // A stalled or hung disk completes the batch only when that fault ends.
        let postponed = ScheduledEvent::DiskDone { node, incarnation, queue };
        if let Some((stalled_node, until)) = self.stalled
            && stalled_node == node
            && until > self.now
            && QUEUES[queue] == norn_storage::DiskQueue::Bulk
        {
            return self.schedule(until - self.now, postponed);
        }
        if let Some(&until) = self.hung.get(&node)
            && until > self.now
        {
            return self.schedule(until - self.now, postponed);
        }

        member.disk_armed[queue] = false;
        member.disk.inner.complete_next(QUEUES[queue]);
        self.record_misdirected_write(node);

        self.turn(node, NodeInput::Wake);
        if self.members[node].incarnation == incarnation {
            self.schedule_disk_completions(node);
        }
    }

    /// Carries out the outputs of a node, in order.
    pub(super) fn dispatch_outputs(&mut self, node: usize, outputs: TurnOutputs) {
        for message in outputs.sent {
            self.send(node, message);
        }
        for (call_id, result) in outputs.replies {
            self.on_reply(node, call_id, result);
        }
        for (call_id, chunks) in outputs.ranges {
            self.schedule_range_chunk(node, LargeRead { call_id, chunks, read: Vec::new() });
        }
        for (stream, output) in outputs.watch {
            self.on_watch_output(node, stream, output);
        }
        for event in outputs.events {
            self.on_node_event(node, event);
        }
    }

    pub(super) fn on_node_event(&mut self, node: usize, event: NodeEvent) {
        match event {
            NodeEvent::Raft(line) => {
                self.trace
                    .record_with_detail(self.now, EventKind::Log { node }, || line.text.clone());
            }
            NodeEvent::Log { text, fields, .. } => {
                self.trace.record_with_detail(self.now, EventKind::Log { node }, || {
                    format!("{text} {fields:?}")
                });

                let is_expected =
                    |value: &str| FALLBACK_CAUSES.iter().any(|end| value.ends_with(end));
                if text.starts_with(FALLBACK)
                    && !self.members[node].is_rotten
                    && !fields.iter().any(|(_, value)| is_expected(value))
                {
                    let invariant = "A member with an intact disk needs no fallback.";
                    let detail = format!("n{}: {text} {fields:?}", node + 1);
                    self.fail(Failure::new(invariant, detail));
                }
            }
            NodeEvent::Proposed { .. } => {}
            NodeEvent::LeaderChanged { leader } => {
                self.trace.record_with_detail(self.now, EventKind::Leader { node }, || {
                    format!("{:x}", leader.0)
                });
            }
            NodeEvent::Serving => {}
            NodeEvent::MembersChanged => self.on_members_changed(node),
            NodeEvent::SendSnapshot { message, file } => {
                self.open_export(node, file, Recipient::Member(message));
            }
            NodeEvent::Removed if !self.membership.has(self.members[node].id) => {
                self.schedule(STOP_AFTER_REMOVAL_US, ScheduledEvent::Retire { node });
            }
            NodeEvent::Removed => {
                let detail = format!("n{}", node + 1);
                self.fail(Failure::new("A member is removed only on request.", detail));
            }
            NodeEvent::Failed { reason } => self.on_node_failed(node, &reason),
        }
    }

    /// Restarts a member that has stopped itself. Only an injected fault excuses that.
    fn on_node_failed(&mut self, node: usize, reason: &str) {
        self.trace.record_with_detail(self.now, EventKind::Failed { node }, || reason.to_owned());

        let member = &self.members[node];
        let has_damage =
            member.host.as_ref().is_some_and(|host| host.node().store_damage().is_some());
        if member.disk.inner.unreadable().is_some() {
            self.on_read_error(node, reason);
        } else if member.is_rotten && has_damage {
            self.restart_to_repair(node, false);
        } else if member.may_fail {
            self.counts.failed_syncs += 1;
            self.restart_after_failed_sync(node);
        } else if member.disk.inner.is_limited() {
            // A member stops if it has no space for the snapshot that a leader sent.
            self.counts.failed_syncs += 1;
            self.crash(node, true, 100_000);
        } else {
            let detail = format!("n{}: {reason}", node + 1);
            self.fail(Failure::new("A node does not fail on a working disk.", detail));
        }
    }

    /// In half of the cases, restarts the machine. Otherwise only the process restarts: it reads
    /// data from the page cache that never reached the disk, and the power fails soon after it has
    /// acted on that data.
    fn restart_after_failed_sync(&mut self, node: usize) {
        let power = mix(self.now).is_multiple_of(2);
        self.crash(node, power, 100_000);
        if !power {
            self.schedule(POWER_LOSS_DELAY_US, ScheduledEvent::PowerLoss { node });
        }
    }

    pub(super) fn on_panic(&mut self, node: usize, when: &str, message: &str) {
        // After a panic, no code of the host may run, not even to drop it.
        std::mem::forget(self.members[node].host.take());
        let detail = format!("n{} {when}: {message}", node + 1);
        self.fail(Failure::new("A node never panics.", detail));
    }

    pub(crate) fn fail(&mut self, failure: Failure) {
        if self.failure.is_none() {
            self.trace.record_violation(self.now);
            self.failure = Some(failure);
        }
    }
}

/// The number of write batches that a disk has yet to complete.
fn queued_batches(disk: &SimDisk) -> usize {
    QUEUES.iter().map(|queue| disk.inner.waiting(*queue)).sum()
}

/// The storage error with which a turn has ended an export, before or after its announcement.
fn export_error(outputs: &TurnOutputs) -> Option<String> {
    let of_replies = outputs.replies.iter().filter_map(|(_, result)| result.as_ref().err());
    let of_parts = outputs.export_parts.iter().filter_map(|(_, part)| match part {
        ExportPart::Failed(error) => Some(error),
        _ => None,
    });

    of_replies.chain(of_parts).find_map(|error| match error {
        Error::Storage(reason) if !error.is_key_limit() => Some(reason.clone()),
        _ => None,
    })
}

fn is_export(input: &NodeInput) -> bool {
    matches!(input, NodeInput::Call { method: Method::Export, .. })
}

/// Resets what the world keeps about a member's process, after a successful start.
fn begin_incarnation(member: &mut Member, node: usize, options: &Options) {
    member.disk.inner.defer(true);

    // Like other disk faults, misses depend on what the member's own cache holds.
    let Options {
        unreadable_every_us, rot_every_us, sync_failure_every_us, stray_every_us, ..
    } = *options;
    let has_disk_faults = unreadable_every_us > 0
        || rot_every_us > 0
        || sync_failure_every_us > 0
        || stray_every_us > 0;
    if has_disk_faults {
        let draw = mix(options.seed ^ (node as u64) << 48 ^ member.incarnation << 32);
        let one_in = PAGE_CACHE_MISSES[draw as usize % PAGE_CACHE_MISSES.len()];
        member.disk.inner.miss_page_cache(one_in);
    }

    member.was_open = true;
    member.incarnation += 1;
    member.disk_armed = [false; 2];
    member.inbox.clear();
    member.paused_until = 0;
    member.wake_at = u64::MAX;
}

/// Draws the settings that may differ between the members of a cluster, and between their starts.
fn draw_flags(config: &mut Config, options: &Options) {
    let rng = &mut Rng::new(config.seed);

    config.learners_max = *rng.pick(&[1, 1, 3]);
    config.strict_reconfig_check = rng.chance_permille(200);
    config.wals_max = *rng.pick(&[1, 5]);
    config.snapshots_max = *rng.pick(&[1, 5]);
    config.quota_bytes = *rng.pick(&[options.quota_bytes.cast_signed(), -1]);

    let periodic = AutoCompaction::Periodic { retention_ms: 1_000 };
    config.auto_compaction = *rng.pick(&[AutoCompaction::Off, AutoCompaction::Off, periodic]);
    config.pre_vote = rng.chance_permille(500);
    config.lease_checkpoint = rng.chance_permille(500);

    config.snapshot_count = *rng.pick(&[10, 25, 60, 200, 2000]);
    config.checkpoint_interval_ms = checkpoint_interval_ms(config.snapshot_count);
    config.catch_up_entries = *rng.pick(&[10, 20, 100, 1000]);
    config.memory_entries = *rng.pick(&[100, 20, 5]);
    config.message_bytes_max = *rng.pick(&[1 << 20, 200, 1]);

    config.wal_segment_bytes = *rng.pick(&[4096, 16 << 10, 256 << 10]);
    config.revlog_segment_bytes = *rng.pick(&[4096, 32 << 10, 1 << 20]);
    config.cache_bytes = *rng.pick(&[0, 4096, 1 << 20]) as usize;
    config.image_debt_bytes = *rng.pick(&[1, 500, 5000, u64::MAX]);
    config.image_step_bytes = *rng.pick(&[1, 60, 4096]) as usize;

    let responses = *rng.pick(&[128, 4, 1]);
    let revisions = *rng.pick(&[1000, 10, 1]);
    config.watch_limits = watch_limits(responses as usize, revisions as usize);
    config.watch_progress_interval_ms = *rng.pick(&[200, 2_000, 600_000]);
}

/// Peer URL of a machine. `number` counts from 0.
pub(super) fn peer_url(number: usize) -> String {
    format!("http://n{}:2380", number + 1)
}

/// Creates the initial members. None of them is running yet.
pub(super) fn initial_members(options: &Options, rng: &mut Rng) -> Vec<Member> {
    let name = |number: usize| format!("n{}", number + 1);
    let initial_members: Vec<norn_node::Member> = (0..options.nodes)
        .map(|number| norn_node::Member::new(&name(number), vec![peer_url(number)], "sim", None))
        .collect();

    let mut machines = Vec::new();
    for (number, initial_member) in initial_members.iter().enumerate() {
        let mut member = empty_machine(options, number, rng);
        member.id = initial_member.id;
        member.is_founder = true;
        member.is_member = true;
        member.config.start = Start::New { members: initial_members.clone(), token: "sim".into() };
        machines.push(member);
    }
    machines
}

/// The configuration that the run's options give to a machine.
fn configure(options: &Options, number: usize, seed: u64) -> Config {
    let mut config = Config::new(&format!("n{}", number + 1), &peer_url(number));
    config.seed = seed;
    config.unix_ms_at_zero = 1_700_000_000_000;

    config.tick_ms = options.tick_ms;
    config.election_ticks = options.election_ticks;
    config.pre_vote = options.pre_vote;
    config.strict_reconfig_check = options.strict_reconfig;
    config.message_bytes_max = options.message_bytes;

    config.snapshot_count = options.snapshot_count;
    config.checkpoint_interval_ms = checkpoint_interval_ms(options.snapshot_count);
    config.catch_up_entries = options.catch_up_entries;
    config.memory_entries = options.memory_entries;

    config.wal_segment_bytes = options.wal_segment_bytes;
    config.wal_spare_pieces = options.wal_spare_pieces;
    config.revlog_segment_bytes = options.revlog_segment_bytes;
    config.quota_bytes = options.quota_bytes.cast_signed();
    config.cache_bytes = options.cache_bytes;

    config.image_debt_bytes = options.image_debt_bytes;
    config.image_step_bytes = options.image_step_bytes;
    config.compact_records = options.compact_records;
    config.compact_pause_ms = options.compact_pause_ms;
    config.work_pause_ms = options.work_pause_ms;

    config.watch_limits = watch_limits(options.watch_responses, options.watch_revisions);
    config.watch_progress_interval_ms = options.watch_progress_ms;
    config.lease_checkpoint = options.lease_checkpoint;
    config.auth_token_ttl_ms = TOKEN_TTL_S * 1_000;

    config.limits = options.limits;
    if options.has_long_values {
        config.request_bytes_max = LONG_REQUEST_BYTES;
    }

    config
}

/// A new machine with an empty disk, and a clock with its own offset and drift.
pub(super) fn empty_machine(options: &Options, number: usize, rng: &mut Rng) -> Member {
    let config = configure(options, number, rng.next());
    let ppm = rng.below(2 * options.drift_ppm + 1).cast_signed() - options.drift_ppm.cast_signed();

    Member {
        id: 0,
        is_founder: false,
        is_member: false,
        was_open: false,
        is_rotten: false,
        is_replaced: false,
        is_leaving: false,
        is_retired: false,
        config,
        version: NEWEST,
        disk: SimDisk::new(options.bug == Some(HarnessMutant::SyncIgnored)),
        clock: Clock { offset_ms: 1 + rng.below(3_600_000), ppm },
        host: None,
        applied_before: 0,
        incarnation: 0,
        wake_at: u64::MAX,
        disk_armed: [false; 2],
        inbox: Vec::new(),
        paused_until: 0,
        calls_first: false,
        is_waking: false,
        crash_in: None,
        boot_syncs: 0,
        boot_read: 0,
        may_fail: false,
    }
}

/// The error with which a leader has given up reading its WAL for a member that lags.
fn catch_up_error(outputs: &TurnOutputs) -> Option<String> {
    let fields = outputs.events.iter().find_map(|event| match event {
        NodeEvent::Log { text, fields, .. } if text.starts_with("cannot read old entries") => {
            Some(fields)
        }
        _ => None,
    })?;

    fields.iter().find(|(name, _)| *name == "error").map(|(_, error)| error.clone())
}
