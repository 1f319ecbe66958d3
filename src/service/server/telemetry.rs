//! What a member tells its operator: log lines through `tracing`, and figures through `metrics`.

use std::time::{Duration, Instant};

use metrics::{counter, gauge, histogram};
use norn_replica::member::{MemberStatus, Status};

/// A job that takes longer is logged, because it holds up the clients of this member.
const SLOW_JOB: Duration = Duration::from_secs(1);
/// A small state is saved every few seconds, which is logged once in this time.
const SMALL_SNAPSHOT_INTERVAL: Duration = Duration::from_secs(600);
const SMALL_SNAPSHOT_BYTES: u64 = 1 << 20;

pub(super) struct Telemetry {
    /// The member's address, which is a label of every metric.
    member: metrics::SharedString,
    snapshot_logged_at: Option<Instant>,
}

impl Telemetry {
    pub(super) fn new(address: &str) -> Telemetry {
        Telemetry { member: std::sync::Arc::<str>::from(address).into(), snapshot_logged_at: None }
    }

    pub(super) fn on_tick(&self, status: &Status, clients: usize, buffered_bytes: usize) {
        let is_leader = status.leader.as_ref() == Some(&status.address);

        self.set("norn_service_has_leader", status.leader.is_some().into());
        self.set("norn_service_is_leader", is_leader.into());
        self.set("norn_service_version", status.version.into());
        self.set("norn_service_term", status.term);
        self.set("norn_service_committed_index", status.committed);
        self.set("norn_service_applied_index", status.applied);
        self.set("norn_service_lag_max_entries", status.lags.values().copied().max().unwrap_or(0));
        self.set("norn_service_log_bytes", status.log_bytes);
        self.set("norn_service_snapshot_bytes", status.snapshot_bytes);
        self.set("norn_service_clients", clients as u64);
        self.set("norn_service_buffered_bytes", buffered_bytes as u64);
    }

    pub(super) fn on_commands(&self, count: usize) {
        counter!("norn_service_commands_total", "member" => self.member.clone())
            .increment(count as u64);
    }

    pub(super) fn on_refusal(&self) {
        counter!("norn_service_refusals_total", "member" => self.member.clone()).increment(1);
    }

    pub(super) fn on_job(&self, kind: &'static str, took: Duration, is_in_background: bool) {
        histogram!("norn_service_job_seconds", "member" => self.member.clone(), "kind" => kind)
            .record(took);

        if took >= SLOW_JOB && !is_in_background {
            tracing::warn!(
                kind,
                ?took,
                "the service is slow, and this member's clients have waited"
            );
        }
    }

    pub(super) fn on_snapshot_saved(&mut self, index: u64, bytes: u64) {
        let is_recent = |at: Instant| at.elapsed() < SMALL_SNAPSHOT_INTERVAL;

        if bytes < SMALL_SNAPSHOT_BYTES && self.snapshot_logged_at.is_some_and(is_recent) {
            tracing::debug!(index, bytes, "saved a snapshot");
        } else {
            tracing::info!(index, bytes, "saved a snapshot");
            self.snapshot_logged_at = Some(Instant::now());
        }
    }

    pub(super) fn on_snapshot_failed(&self, cause: &str) {
        tracing::error!(
            "the state is not saved, because {cause}. The log is kept, and grows until a command \
             or an upgrade corrects the state"
        );
        self.count_snapshot_failure();
    }

    pub(super) fn on_replay_failed(&self, cause: &str) {
        tracing::error!(
            "the snapshot and the log do not give this member's state: {cause}. Its clients wait \
             while it saves that state itself. Look for a field that is not serialized, a clock, \
             random numbers, or a loop over a hash map"
        );
        self.count_snapshot_failure();
    }

    fn count_snapshot_failure(&self) {
        counter!("norn_service_snapshot_failures_total", "member" => self.member.clone())
            .increment(1);
    }

    pub(super) fn on_disk(&self, is_stalled: bool) {
        self.set("norn_service_disk_stalled", is_stalled.into());

        if is_stalled {
            tracing::warn!(
                "the disk has not completed a write of the log for an election timeout. If the \
                 others go on, this member leaves its leadership and its clients to them"
            );
        } else {
            tracing::info!("the disk has completed its write");
        }
    }

    pub(super) fn on_leader_changed(&self, status: &Status) {
        let leader = status.leader.as_deref().unwrap_or("none");

        tracing::info!(leader, term = status.term, "leader changed");
        counter!("norn_service_leader_changes_total", "member" => self.member.clone())
            .increment(status.leader.is_some().into());
    }

    pub(super) fn on_members_changed(members: &[MemberStatus]) {
        let addresses = |is_voter: bool| {
            let own = members.iter().filter(|member| member.is_voter == is_voter);
            own.map(|member| &*member.address).collect::<Vec<_>>().join(",")
        };

        tracing::info!(voters = addresses(true), learners = addresses(false), "members changed");
    }

    fn set(&self, name: &'static str, value: u64) {
        gauge!(name, "member" => self.member.clone()).set(value as f64);
    }
}
