//! The command line of a member.

use std::time::Duration;

use norn_harness::rng::Rng;

use super::addresses::{peer_url, url};
use super::certificates::Certificates;
use super::state::State;
use super::{recordings, users};
use crate::run_plan::focus::Focus;
use crate::run_plan::options::Options;

/// Log entries that members retain in runs where one of them must need a snapshot.
const SHORT_LOG_ENTRIES: u64 = 20;
/// Heartbeat interval during a long idle period, in milliseconds. It leaves less to simulate.
const IDLE_TICK_MS: u64 = 500;

/// The smallest `--memory-budget`.
pub(super) const SMALL_BUDGET_BYTES: usize = 16_000_000;
/// A short keepalive interval and timeout.
pub(super) const KEEPALIVE_TIME: Duration = Duration::from_secs(4);

pub(super) fn has_small_budget(options: &Options) -> bool {
    options.has_part("small budget", 8, &[Focus::Requests])
}

/// Never together with the small budget: pings would wake connections that must wake themselves.
pub(super) fn has_short_keepalive(options: &Options) -> bool {
    options.has_part("short keepalive", 8, &[Focus::Requests]) && !has_small_budget(options)
}

/// The command line of a member.
pub(super) fn for_member(state: &State, host: usize) -> Vec<String> {
    let options = &state.options;
    let is_founder = host < options.nodes;
    let known = state.membership.borrow();
    let belongs = |other: &usize| {
        if is_founder { *other < options.nodes } else { known.has_member_on(*other) }
    };
    let members = (0..options.machines()).filter(belongs);
    let members = members.map(|other| format!("n{}={}", other + 1, peer_url(other)));

    let own = MemberFlags::for_member(state, host);
    let tick_ms = if state.is_unhurried.get() { IDLE_TICK_MS } else { options.tick_ms };
    let flags = [
        ("name", format!("n{}", host + 1)),
        ("data-dir", format!("n{}.norn", host + 1)),
        ("listen-peer-urls", peer_url(host)),
        ("initial-advertise-peer-urls", peer_url(host)),
        ("listen-client-urls", url(host, 2379)),
        ("advertise-client-urls", url(host, 2379)),
        ("initial-cluster", members.collect::<Vec<_>>().join(",")),
        ("initial-cluster-token", "sim".to_owned()),
        ("initial-cluster-state", if is_founder { "new" } else { "existing" }.to_owned()),
        ("heartbeat-interval", tick_ms.to_string()),
        ("election-timeout", (tick_ms * u64::from(options.election_ticks)).to_string()),
        ("pre-vote", own.pre_vote.to_string()),
        ("snapshot-count", own.snapshot_count.to_string()),
        ("snapshot-catchup-entries", own.catch_up_entries.to_string()),
        ("watch-progress-notify-interval", format!("{}ms", own.watch_progress_ms)),
        ("strict-reconfig-check", own.strict_reconfig.to_string()),
        ("max-learners", own.learners_max.to_string()),
        ("max-wals", own.old_files_max.to_string()),
        ("max-snapshots", own.old_files_max.to_string()),
        ("feature-gates", own.feature_gates(options.setting.compares_data)),
    ];
    let mut args: Vec<String> =
        flags.iter().map(|(name, value)| format!("--{name}={value}")).collect();

    args.extend(optional_flags(state));
    args
}

/// The flags of the features that only some runs use.
fn optional_flags(state: &State) -> Vec<String> {
    let options = &state.options;
    let mut args = Vec::new();

    if options.quota_bytes > 0 {
        // Once the faults have ended, the operator lifts the quota.
        let quota = if state.is_healed.get() { -1 } else { options.quota_bytes.cast_signed() };
        args.push(format!("--quota-backend-bytes={quota}"));
    }
    if let Some(limit) = options.key_limit() {
        args.push(format!("--max-keys-per-prefix={limit}"));
    }
    if has_small_budget(options) {
        args.push(format!("--memory-budget={SMALL_BUDGET_BYTES}"));
    }
    if has_short_keepalive(options) {
        args.push(format!("--grpc-keepalive-interval={KEEPALIVE_TIME:?}"));
        args.push(format!("--grpc-keepalive-timeout={KEEPALIVE_TIME:?}"));
    }

    let setting = &options.setting;
    args.extend(state.certificates.borrow().iter().flat_map(Certificates::flags));
    if setting.has_users {
        args.extend(users::flags(state));
    }
    if setting.has_recorder {
        args.extend(recordings::flags(state));
    }
    if setting.compares_data {
        args.push("--corrupt-check-time=1s".to_owned());
        args.push("--compact-hash-check-time=1s".to_owned());
    }
    if setting.compacts_after_s > 0 {
        args.push(format!("--auto-compaction-retention={}s", setting.compacts_after_s));
    }
    args
}

/// Flags that may differ between members. Election timing must not, in etcd as in Norn.
struct MemberFlags {
    pre_vote: bool,
    snapshot_count: u64,
    catch_up_entries: u64,
    watch_progress_ms: u64,
    strict_reconfig: bool,
    lease_checkpoint: bool,
    learners_max: u64,
    old_files_max: u64,
}

impl MemberFlags {
    fn feature_gates(&self, compares_data: bool) -> String {
        let checks =
            format!("CompactHashCheck={compares_data},InitialCorruptCheck={compares_data}");
        format!("LeaseCheckpoint={},{checks}", self.lease_checkpoint)
    }

    fn for_member(state: &State, host: usize) -> MemberFlags {
        let mut own = MemberFlags::draw(state, host);
        if state.options.has_snapshot_catch_up() || state.options.setting.has_recorder {
            own.snapshot_count = own.snapshot_count.min(SHORT_LOG_ENTRIES);
            own.catch_up_entries = own.catch_up_entries.min(SHORT_LOG_ENTRIES);
        }
        own
    }

    fn draw(state: &State, host: usize) -> MemberFlags {
        let options = &state.options;
        if !options.hardships.has_mixed_flags {
            return MemberFlags {
                pre_vote: options.pre_vote,
                snapshot_count: options.snapshot_count,
                catch_up_entries: options.catch_up_entries,
                watch_progress_ms: options.watch_progress_ms,
                strict_reconfig: options.strict_reconfig,
                lease_checkpoint: options.lease_checkpoint,
                learners_max: 1,
                old_files_max: 5,
            };
        }

        // As in a rolling reconfiguration, every start gets its own flags.
        let life = state.members.borrow()[host].incarnation;
        let mut rng = Rng::new(options.seed ^ 0x466c_6167_7300 ^ ((host as u64) << 48 | life));
        MemberFlags {
            pre_vote: rng.chance_permille(500),
            snapshot_count: *rng.pick(&[10, 60, options.snapshot_count]),
            catch_up_entries: *rng.pick(&[10, 100, options.catch_up_entries]),
            watch_progress_ms: *rng.pick(&[200, 2_000, options.watch_progress_ms]),
            strict_reconfig: rng.chance_permille(300),
            lease_checkpoint: rng.chance_permille(500),
            learners_max: *rng.pick(&[1, 1, 3]),
            old_files_max: *rng.pick(&[1, 5]),
        }
    }
}
