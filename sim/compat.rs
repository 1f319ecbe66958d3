//! Deprecated names from earlier releases.

norn_alias::reexport! { Bug = crate::HarnessMutant }

pub(crate) mod in_checking {
    norn_alias::reexport! { promises = crate::checking::invariants }
}

pub(crate) mod in_checking_invariants {
    norn_alias::reexport! { refusals = crate::checking::invariants::rejections }
    norn_alias::reexport! { told = crate::checking::invariants::watch_visibility }
    norn_alias::reexport! { stories = crate::checking::invariants::workloads }
}

pub(crate) mod in_checking_invariants_bounds {
    use crate::checking::invariants::bounds::*;
    norn_alias::constant! { ASKED_FOR = RESPONSE_SLACK: usize }
    norn_alias::constant! { ASKED_FOR_AT_ONCE = RESPONSE_SLACK_REAL: usize }
    norn_alias::function! { observe = check_limits<R: norn_node::Reader>(node: &norn_node::Node<R>, response_slack: usize) -> crate::tracing::history::CheckResult }
    norn_alias::function! { waiting = check_abandoned_calls<R: norn_node::Reader>(node: &norn_node::Node<R>, calls: impl FnOnce() -> usize) -> crate::tracing::history::CheckResult }
}

pub(crate) mod in_checking_invariants_convergence {
    use crate::checking::invariants::convergence::*;
    norn_alias::reexport! { Place = crate::checking::invariants::convergence::MemberProgress }
    norn_alias::ty! { Standing = ClusterStatus }
}

pub(crate) mod in_checking_invariants_disks {
    use crate::checking::invariants::disks::*;
    norn_alias::ty! { Disks = DurableStateCheck }
}

pub(crate) mod in_checking_invariants_hash {
    norn_alias::reexport! { Hashed = crate::checking::invariants::hash::HashPoint }
    norn_alias::reexport! { Tables = crate::checking::invariants::hash::TableChecksums }
}

pub(crate) mod in_checking_invariants_inspection {
    norn_alias::reexport! { Between = crate::checking::invariants::inspection::AppliedRange }
}

pub(crate) mod in_checking_invariants_lease {
    use crate::checking::invariants::lease::*;
    norn_alias::ty! { Times = ApplyTimes }
    norn_alias::function! { all_gone = check_all_expired(lives: &std::collections::BTreeMap<i64, crate::checking::model::LeaseLifetime>, waited_us: u64) -> crate::tracing::history::CheckResult }
}

pub(crate) mod in_checking_invariants_linearizable {
    use crate::checking::invariants::linearizable::*;
    norn_alias::ty! { Effort = SearchStats }
}

pub(crate) mod in_checking_invariants_permissions {
    use crate::checking::invariants::permissions::*;
    norn_alias::ty! { Visit = AuthAttempt }
    norn_alias::reexport! { Wish = crate::checking::invariants::permissions::AuthTarget }
}

pub(crate) mod in_checking_invariants_versions {
    use crate::checking::invariants::versions::*;
    norn_alias::function! { stays_behind = stale_version_failure(node: usize, cluster_version: Option<&str>) -> crate::tracing::history::Failure }
}

pub(crate) mod in_checking_model {
    use crate::checking::model::*;
    norn_alias::ty! { Life = LeaseLifetime }
}

pub(crate) mod in_checking_model_users {
    use crate::checking::model::users::*;
    norn_alias::reexport! { Need = crate::checking::model::users::RequiredPermission }
    norn_alias::ty! { Users = AuthModel }
    norn_alias::function! { to_delete = needed_for_delete(r: &norn_proto::etcdserverpb::DeleteRangeRequest) -> Vec<RequiredPermission> }
    norn_alias::function! { to_put = needed_for_put(r: &norn_proto::etcdserverpb::PutRequest, attached: &std::collections::BTreeSet<bytes::Bytes>) -> Vec<RequiredPermission> }
    norn_alias::function! { to_read = needed_for_range(r: &norn_proto::etcdserverpb::RangeRequest) -> RequiredPermission }
    norn_alias::function! { to_transact = needed_for_txn(r: &norn_proto::etcdserverpb::TxnRequest, leases: &std::collections::BTreeMap<i64, std::collections::BTreeSet<bytes::Bytes>>) -> Vec<RequiredPermission> }
}

pub(crate) mod in_checking_model_view {
    use crate::checking::model::view::*;
    norn_alias::reexport! { Refusal = crate::checking::model::view::Rejection }
    norn_alias::ty! { View<'a> = ModelView }
    norn_alias::function! { contains = range_contains(key: &[u8], end: &[u8], at: &[u8]) -> bool }
}

pub(crate) mod in_checking_verdict {
    use crate::checking::verdict::*;
    norn_alias::ty! { Record<'a> = RunHistory }
    norn_alias::function! { judge = check_history(record: &RunHistory<'_>, effort: &mut crate::checking::invariants::linearizable::SearchStats) -> crate::tracing::history::CheckResult }
}

#[cfg(not(target_family = "wasm"))]
pub(crate) mod in_flight {
    use crate::flight::*;
    norn_alias::ty! { Window = TimeWindow }
}

#[cfg(not(target_family = "wasm"))]
pub(crate) mod in_hunting {
    norn_alias::reexport! { ran = crate::hunting::case_result }
}

#[cfg(not(target_family = "wasm"))]
pub(crate) mod in_hunting_case_result {
    use crate::hunting::case_result::*;
    norn_alias::ty! { Ran = CaseResult }
}

#[cfg(not(target_family = "wasm"))]
pub(crate) mod in_hunting_command {
    use crate::hunting::command::*;
    norn_alias::function! { commit = git_commit() -> String }
    norn_alias::function! { obey = execute(args: &crate::hunting::args::Args) -> Result<crate::tracing::report::RunStatus, String> }
    norn_alias::function! { say = print_result(ran: &crate::hunting::case_result::CaseResult) -> crate::tracing::report::RunStatus }
}

#[cfg(not(target_family = "wasm"))]
pub(crate) mod in_hunting_failure_file {
    use crate::hunting::failure_file::*;
    norn_alias::ty! { Kept = SavedFailure }
}

#[cfg(not(target_family = "wasm"))]
pub(crate) mod in_hunting_runner {
    use crate::hunting::runner::*;
    norn_alias::ty! { Ran = CaseResult }
    norn_alias::function! { core = run_core(case: &crate::planning::case::Case, keeps_records: bool) -> (crate::hunting::case_result::CaseResult, Option<crate::tracing::recording::Recording>) }
}

#[cfg(not(target_family = "wasm"))]
pub(crate) mod in_hunting_shrink {
    use crate::hunting::shrink::*;
    norn_alias::ty! { Size = CaseSize }
}

pub(crate) mod in_planning {
    norn_alias::reexport! { deed = crate::planning::action }
    norn_alias::reexport! { words = crate::planning::description }
    norn_alias::reexport! { hardships = crate::planning::fault_rates }
    norn_alias::reexport! { leaving_out = crate::planning::reduction_syntax }
    norn_alias::reexport! { less = crate::planning::reductions }
}

pub(crate) mod in_planning_action {
    norn_alias::reexport! { Deed = crate::planning::action::UserAction }
}

pub(crate) mod in_planning_case {
    use crate::planning::case::*;
    norn_alias::function! { cases = parse_seed_file(text: &str) -> Result<Vec<Case>, String> }
    norn_alias::function! { profile = parse_profile(name: &str) -> Option<crate::planning::profile::Profile> }
}

pub(crate) mod in_planning_description {
    norn_alias::reexport! { Words = crate::planning::description::CaseDescription }
}

pub(crate) mod in_planning_fault {
    norn_alias::reexport! { Way = crate::planning::fault::Direction }
    norn_alias::reexport! { Kind = crate::planning::fault::FaultKind }
    norn_alias::reexport! { Act = crate::planning::fault::TargetedFault }
}

pub(crate) mod in_planning_fault_rates {
    use crate::planning::fault_rates::*;
    norn_alias::ty! { Hardships = FaultRates }
}

pub(crate) mod in_planning_options {
    norn_alias::reexport! { Bug = crate::planning::options::HarnessMutant }
}

pub(crate) mod in_planning_reductions {
    use crate::planning::reductions::*;
    norn_alias::ty! { Less = Reductions }
}

pub(crate) mod in_planning_setting {
    use crate::planning::setting::*;
    norn_alias::ty! { Setting = Deployment }
}

pub(crate) mod in_running {
    norn_alias::reexport! { rescue = crate::running::disaster_recovery }
}

pub(crate) mod in_running_disk {
    use crate::running::disk::*;
    norn_alias::function! { still = sealed_files(disk: &impl norn_storage::disk::DiskRead) -> Vec<norn_storage::disk::FileName> }
}

pub(crate) mod in_running_member {
    use crate::running::member::*;
    norn_alias::ty! { Seen = TurnOutputs }
}

pub(crate) mod in_running_panics {
    use crate::running::panics::*;
    norn_alias::function! { take = take_message() -> String }
    norn_alias::function! { watched = capture<T>(run: impl FnOnce() -> T) -> T }
}

pub(crate) mod in_running_run {
    use crate::running::run::*;
    norn_alias::constant! { LEASES_END_US = LEASE_EXPIRY_TIMEOUT_US: u64 }
}

pub(crate) mod in_running_world {
    norn_alias::reexport! { CallFor = crate::running::world::CallPurpose }
}

pub(crate) mod in_tracing {
    norn_alias::reexport! { heard = crate::tracing::api_coverage }
    norn_alias::reexport! { span = crate::tracing::watch_history }
}

pub(crate) mod in_tracing_api_coverage {
    use crate::tracing::api_coverage::*;
    norn_alias::ty! { Heard = ApiCoverage }
    norn_alias::function! { listen = collect(run: impl FnOnce()) -> ApiCoverage }
}

pub(crate) mod in_tracing_history {
    norn_alias::reexport! { Verdict = crate::tracing::history::CheckResult }
    norn_alias::reexport! { Ask = crate::tracing::history::OpRequest }
    norn_alias::reexport! { Answer = crate::tracing::history::OpResponse }
}

pub(crate) mod in_tracing_page {
    use crate::tracing::page::*;
    norn_alias::ty! { Head = PageHeader }
    norn_alias::function! { draw = render(recording: &crate::tracing::recording::Recording, head: &PageHeader) -> String }
}

pub(crate) mod in_tracing_record {
    use crate::tracing::record::*;
    norn_alias::reexport! { End = crate::tracing::record::CallOutcome }
    norn_alias::ty! { Place = NodeStatus }
    norn_alias::ty! { Record = TraceRecord }
    norn_alias::reexport! { What = crate::tracing::record::EventKind }
}

pub(crate) mod in_tracing_recording {
    use crate::tracing::recording::*;
    norn_alias::ty! { Broken = RecordedFailure }
}

pub(crate) mod in_tracing_report {
    use crate::tracing::report::*;
    norn_alias::reexport! { Exit = crate::tracing::report::RunStatus }
    norn_alias::function! { exit_of = exit_status_for(failure: &crate::tracing::history::Failure) -> RunStatus }
    norn_alias::function! { failed = describe_failure(seed: u64, failure: Option<&crate::tracing::history::Failure>, text: &mut String) -> RunStatus }
    norn_alias::function! { promise_of = parse_invariant(line: &str) -> Option<&str> }
    norn_alias::function! { shorten = collapse_padding(text: &str) -> String }
}

pub(crate) mod in_tracing_tally {
    use crate::tracing::tally::*;
    norn_alias::ty! { Tally = EventCounts }
}

pub(crate) mod in_tracing_watch_history {
    use crate::tracing::watch_history::*;
    norn_alias::ty! { Span = WatchHistory }
    norn_alias::function! { contains = range_contains(key: &[u8], end: &[u8], at: &[u8]) -> bool }
    norn_alias::function! { header = header_revision(r: &norn_proto::etcdserverpb::WatchResponse) -> i64 }
}

#[doc(hidden)]
#[cfg(not(target_family = "wasm"))]
impl crate::flight::disk::RecordedDisk {
    #[deprecated(note = "renamed to `add_in_flight`")]
    pub fn owes(&mut self, batches: impl Iterator<Item = norn_storage::disk::DiskBatch>) {
        self.add_in_flight(batches);
    }
    #[deprecated(note = "renamed to `begin_turn`")]
    pub fn follow(&mut self, script: Vec<(u32, norn_storage::disk::Completion)>) {
        self.begin_turn(script);
    }
}

#[doc(hidden)]
#[cfg(not(target_family = "wasm"))]
impl crate::hunting::progress::Progress {
    #[deprecated(note = "renamed to `report`")]
    pub fn tell(&self, done: usize, failed: usize) {
        self.report(done, failed);
    }
}

#[doc(hidden)]
#[cfg(not(target_family = "wasm"))]
impl crate::hunting::runner::Runner {
    #[deprecated(note = "renamed to `run_in_subprocess`")]
    pub fn again(
        &self,
        case: &crate::planning::case::Case,
    ) -> Result<crate::hunting::case_result::CaseResult, String> {
        self.run_in_subprocess(case)
    }
}

#[doc(hidden)]
#[cfg(not(target_family = "wasm"))]
impl<R: Fn(&crate::planning::case::Case) -> Result<crate::hunting::case_result::CaseResult, String>>
    crate::hunting::shrink::Shrinker<R>
{
    #[deprecated(note = "renamed to `invariant`")]
    pub fn promise(&self) -> &str {
        self.invariant()
    }
}

#[cfg(madsim)]
pub(crate) mod in_application {
    use crate::application::*;
    norn_alias::function! { seeds = run_seeds(seeds: std::ops::Range<u64>, members: usize, application: impl std::ops::AsyncFn(Cluster) + Send + Sync) }
}

#[doc(hidden)]
#[cfg(madsim)]
impl crate::application::Cluster {
    #[deprecated(note = "renamed to `partition`")]
    pub fn cut(&self, one: usize, other: usize) {
        self.partition(one, other);
    }
    #[deprecated(note = "renamed to `inject_faults`")]
    pub async fn trouble(&self, lasting: std::time::Duration) {
        self.inject_faults(lasting).await;
    }
}

mod methods {
    use crate::checking::invariants::hash::HashCheck;
    use crate::checking::invariants::raft::RaftCheck;
    use crate::checking::model::users::AuthModel;
    use crate::planning::options::Options;
    use crate::planning::reductions::Reductions;
    use crate::running::disk::SimDisk;
    use crate::running::world::World;
    use crate::tracing::history::CheckResult;
    use crate::tracing::record::EventKind;
    use crate::tracing::trace::Trace;
    use crate::tracing::watch_history::WatchHistory;
    use norn_node::{Node, Reader};
    norn_alias::method! { AuthModel: allow = is_permitted(self: &Self, name: &str, arg2: &crate::checking::model::users::RequiredPermission) -> bool }
    norn_alias::method! { AuthModel: admit = may_apply(self: &Self, name: &str, revision: u64, needs: &[crate::checking::model::users::RequiredPermission]) -> bool }
    norn_alias::method! { AuthModel: admit_revoke = may_revoke(self: &Self, name: &str, revision: u64, keys: &std::collections::BTreeSet<bytes::Bytes>) -> bool }
    norn_alias::method! { crate::checking::model::Model: take = apply_entry(self: &mut Self, index: u64, entry: &norn_raft::Entry) }
    norn_alias::method! { crate::checking::invariants::disks::DurableStateCheck: overlook = mark_unobserved(self: &mut Self, id: u64) }
    norn_alias::method! { crate::checking::invariants::disks::DurableStateCheck: restarted = on_restart(self: &mut Self, id: u64) }
    norn_alias::method! { HashCheck: hash = check_hash(self: &mut Self, node: usize, hashed: crate::checking::invariants::hash::HashPoint, hash: u32) -> CheckResult }
    norn_alias::method! { HashCheck: tables = check_tables(self: &mut Self, node: usize, arg2: (u64, crate::checking::invariants::hash::TableChecksums)) -> CheckResult }
    norn_alias::method! { HashCheck: content = check_content(node: usize, revision: i64, kvs: &[norn_proto::mvccpb::KeyValue], model: &crate::checking::model::Model) -> CheckResult }
    norn_alias::method! { crate::checking::invariants::lease::ApplyTimes: known = applied_index_at(self: &Self, at_us: u64) -> u64 }
    norn_alias::method! { crate::tracing::history::Failure: shown_by = with_ops(self: Self, ops: &[&crate::tracing::history::Op]) -> Self }
    norn_alias::method! { RaftCheck: of_real = for_real_members() -> Self }
    norn_alias::method! { RaftCheck: overlook = mark_unobserved(self: &mut Self, id: u64) }
    norn_alias::method! { RaftCheck: take_state = observe_initial_state<R: Reader>(self: &mut Self, node: &Node<R>) }
    norn_alias::method! { RaftCheck: restarted = on_restart(self: &mut Self, id: u64) }
    norn_alias::method! { RaftCheck: host_restarted = on_host_restart(self: &mut Self, host: usize) }
    norn_alias::method! { RaftCheck: lives_on = set_host(self: &mut Self, id: u64, host: usize) }
    norn_alias::method! { RaftCheck: common_with = common_prefix_with<R: Reader>(self: &Self, node: &Node<R>) -> u64 }
    norn_alias::method! { WatchHistory: tell = record(self: &mut Self, moment: (u64, u64), response: norn_proto::etcdserverpb::WatchResponse) }
    norn_alias::method! { WatchHistory: next = resume_revision(self: &Self) -> i64 }
    norn_alias::method! { WatchHistory: wants = matches(self: &Self, kv: &norn_proto::mvccpb::KeyValue) -> bool }
    norn_alias::method! { WatchHistory: is_over = is_canceled(self: &Self) -> bool }
    norn_alias::method! { crate::tracing::record::NodeStatus: of = from_node<R: Reader>(node: &Node<R>) -> Self }
    norn_alias::method! { crate::planning::case::Case: take = apply_flag(self: &mut Self, flag: &str, value: impl FnOnce() -> Result<String, String>) -> Result<bool, String> }
    norn_alias::method! { crate::planning::case::Case: line = command_line(self: &Self) -> String }
    norn_alias::method! { crate::tracing::report::RunStatus: of = from_code(code: i32) -> Self }
    norn_alias::method! { crate::tracing::report::Stats: line = to_line(self: &Self) -> String }
    norn_alias::method! { crate::tracing::tally::EventCounts: line = to_line(self: &Self) -> String }
    norn_alias::method! { crate::tracing::tally::EventCounts: show = summary(self: &Self, is_cluster: bool) -> String }
    norn_alias::method! { crate::planning::profile::Profile: is_calm = is_fault_free(self: Self) -> bool }
    norn_alias::method! { crate::planning::profile::Profile: is_stormy = has_all_faults(self: Self) -> bool }
    norn_alias::method! { Reductions: kept = filter_faults<F>(options: &Options, drawn: Vec<(u64, F)>, node: impl Fn(&F) -> Option<usize>) -> Vec<(u64, F)> }
    norn_alias::method! { Reductions: is_enough = has_reached_op_limit(self: &Self, drawn: usize) -> bool }
    norn_alias::method! { Reductions: keeps_ask = keeps_op(self: &Self, ask: usize) -> bool }
    norn_alias::method! { Options: misses_much = has_snapshot_catch_up(self: &Self) -> bool }
    norn_alias::method! { Options: watched = for_playground(seed: u64, nodes: usize) -> Self }
    norn_alias::method! { Options: drawn = unreduced(self: &Self) -> Self }
    norn_alias::method! { Options: replay = replay_command(self: &Self) -> String }
    norn_alias::method! { crate::planning::fault::FaultKind: is_of = occurs_in_tier(self: Self, is_cluster: bool) -> bool }
    norn_alias::method! { crate::playground::Playground: suffer = apply_action(self: &mut Self, action: crate::planning::action::UserAction) }
    norn_alias::method! { SimDisk: holding = wrapping(inner: norn_storage::mem_disk::MemDisk) -> Self }
    norn_alias::method! { SimDisk: store = store_snapshot(self: &mut Self, number: u64, file: &norn_storage::disk::FileName, data: bytes::Bytes) }
    norn_alias::method! { SimDisk: stored = take_snapshot_completions(self: &Self) -> Vec<(u64, Result<(), norn_storage::disk::DiskError>)> }
    norn_alias::method! { SimDisk: forget_foreign = clear_sim_batches(self: &mut Self) }
    norn_alias::method! { crate::running::member::Clock: at = time_at(self: Self, now_us: u64) -> norn_node::Time }
    norn_alias::method! { crate::running::member::Clock: when = sim_time_of(self: Self, time: norn_node::Time) -> u64 }
    norn_alias::method! { crate::running::network::Network: mend_link = restore_link(self: &mut Self, one: usize, other: usize) }
    norn_alias::method! { crate::running::network::Network: mend = restore_links(self: &mut Self) }
    norn_alias::method! { Trace: note = record(self: &mut Self, at: u64, kind: EventKind) }
    norn_alias::method! { Trace: tell = record_with_detail(self: &mut Self, at: u64, kind: EventKind, detail: impl FnOnce() -> String) }
    norn_alias::method! { Trace: place = record_status(self: &mut Self, at: u64, node: usize, place: crate::tracing::record::NodeStatus) }
    norn_alias::method! { World: all_answered = check_all_responded(self: &Self, until: u64) -> CheckResult }
    norn_alias::method! { World: compare = compare_members(self: &mut Self) }
    norn_alias::method! { World: suffer = apply_action(self: &mut Self, action: crate::planning::action::UserAction) }
    norn_alias::method! { World: drill = run_drills(self: &mut Self) }
    norn_alias::method! { World: pause_leader_at_last = final_leader_pause(self: &mut Self) }
    norn_alias::method! { World: visits = auth_attempts(self: &Self) -> &[crate::checking::invariants::permissions::AuthAttempt] }
    norn_alias::method! { World: versions_return = check_version_recovers(self: &mut Self) }
    norn_alias::method! { World: open_spans = open_watches(self: &Self) -> Vec<usize> }
    norn_alias::method! { World: counted = current_members(self: &Self) -> impl Iterator<Item = (usize, bool)> }
    norn_alias::method! { World: rescue = check_disaster_recovery(self: &Self) -> CheckResult }
    norn_alias::method! { EventKind: words = hash_words(self: &Self) -> [u64; 4] }
}
