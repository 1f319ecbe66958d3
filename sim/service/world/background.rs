//! What happens beside a member's turns, and takes time: its jobs and the writes to its disk.

use std::time::Duration;

use norn_harness::failure::CheckResult;
use norn_raft::{Message, MessageKind, Snapshot};
use norn_replica::member::Job;
use norn_storage::DiskQueue;

use super::{Event, Phase, World};
use crate::plan::HEARTBEAT_US;

impl World<'_> {
    pub(super) fn begin_jobs(&mut self, node: usize) -> CheckResult {
        // A host lacks room for an answer while its client reads the earlier ones too slowly.
        let has_room = self.phase != Phase::Faults || !self.rng.chance_permille(100);

        while let Some(process) = &mut self.machines[node].process
            && let Some(job) = process.member.take_job(|_| has_room)
        {
            self.begin_job(node, job)?;
        }
        Ok(())
    }

    fn begin_job(&mut self, node: usize, job: Job) -> CheckResult {
        let is_in_background = job.is_in_background();
        let stretch_us = if is_in_background { self.on_snapshot_begun(node)? } else { 0 };

        let machine = &mut self.machines[node];
        let (usual_us, extra_us) = match job.kind() {
            "apply" | "query" => (self.plan.call_us, std::mem::take(&mut machine.slow_call_us)),
            _ => (self.plan.snapshot_us, stretch_us),
        };
        let is_restore = job.kind() == "restore";

        let process = machine.process.as_mut().expect("the member has not failed");
        let earlier = process.jobs[usize::from(is_in_background)].replace(job);
        assert!(earlier.is_none(), "a member has one job of each sort at a time");

        let life = machine.life;
        let mut delay_us = extra_us + self.draw_duration(usual_us);

        // Few random faults would fall into a restore.
        if is_restore && self.phase == Phase::Faults && self.rng.chance_permille(200) {
            delay_us += 5 * HEARTBEAT_US;

            if let Some(leader) = self.leader() {
                self.request_stop(leader);
            }
        }
        self.schedule(delay_us, Event::JobDone { node, life, is_in_background });
        Ok(())
    }

    /// Once the faults have ended, nothing takes longer than usual.
    fn draw_duration(&mut self, usual_us: u64) -> u64 {
        if self.phase == Phase::Faults { self.rng.heavy_tailed(usual_us) } else { usual_us }
    }

    pub(super) fn schedule_writes(&mut self, node: usize) {
        for queue in [DiskQueue::Log, DiskQueue::Bulk] {
            let machine = &mut self.machines[node];
            let Some(process) = &mut machine.process else { return };
            if machine.disk.waiting(queue) == 0 || process.busy_queues.contains(&queue) {
                continue;
            }
            process.busy_queues.push(queue);

            let stall_us = machine.disk_stalled_until_us.saturating_sub(self.now_us);
            let life = machine.life;
            let delay_us = stall_us + self.draw_duration(self.plan.disk_us);
            self.schedule(delay_us, Event::DiskDone { node, life, queue });
        }
    }

    pub(super) fn complete_write(&mut self, node: usize, life: u64, queue: DiskQueue) {
        let machine = &mut self.machines[node];
        let Some(process) = machine.process.as_mut().filter(|_| machine.life == life) else {
            return;
        };

        process.busy_queues.retain(|busy| *busy != queue);
        let syncs_before = machine.disk.syncs();
        machine.disk.complete_next(queue);

        let syncs = machine.disk.syncs() - syncs_before;
        self.log(node, || format!("its disk completes a {queue:?} batch, with {syncs} syncs"));

        if self.machines[node].disk.is_frozen() {
            let down_us = self.rng.heavy_tailed(300_000);
            return self.crash(node, true, down_us);
        }

        self.schedule_writes(node);
        self.wake(node, self.now_us);
    }

    pub(super) fn complete_job(&mut self, node: usize, life: u64, is_in_background: bool) {
        let machine = &mut self.machines[node];
        let Some(process) = machine.process.as_mut().filter(|_| machine.life == life) else {
            return;
        };

        let job =
            process.jobs[usize::from(is_in_background)].take().expect("a job is completed once");

        // Raft gets a snapshot from a job, long after its chunks have arrived.
        if job.kind() == "restore" {
            let snapshot = Snapshot { index: self.committed, ..Snapshot::default() };
            let message = Message::new(MessageKind::Snap, process.member.raft().id());

            let received = &mut process.monitors.traffic.received;
            received.push(Message { snapshot: Some(snapshot.into()), ..message });
        }

        // Most steps of a job take no time, and some outlast its limits. A snapshot has many.
        let slow_permille = if is_in_background { *self.rng.pick(&[0, 0, 300]) } else { 300 };
        let mut took = Duration::ZERO;
        let elapsed = || {
            took += Duration::from_secs(self.rng.chance_permille(slow_permille).into());
            took
        };
        process.finished_jobs.push(job.run(&machine.disk, elapsed));
        self.wake(node, self.now_us);
    }
}
