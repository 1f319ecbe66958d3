//! Deprecated names from earlier releases.

pub(crate) mod history_checks;

norn_alias::reexport! { Bug = crate::HarnessMutant }

#[cfg(not(target_family = "wasm"))]
pub(crate) mod in_flight {
    use crate::flight::*;
    norn_alias::ty! { Window = TimeWindow }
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

#[cfg(not(target_family = "wasm"))]
pub use hunting::{args, command, failure_file as kept, launch, mutants, runner, shrink};
pub use {
    checking::model,
    planning::{case, fault},
    tracing::{history, page, record, recording, report, tally},
};

pub mod check {
    pub use crate::checking::invariants::*;
    pub mod lease {
        norn_alias::ty! { Life = LeaseLifetime }
        pub use crate::checking::invariants::lease::*;
        pub use crate::checking::model::LeaseLifetime;
    }
    pub mod watch {
        norn_alias::ty! { Span = WatchHistory }
        pub use crate::checking::invariants::watch::*;
        pub use crate::tracing::watch_history::WatchHistory;
    }
}
pub mod options {
    pub use crate::planning::options::*;
    pub use crate::planning::profile::Profile;
}
pub mod less {
    norn_alias::ty! { Less = Reductions }
    pub use crate::planning::reduction_syntax::RATES;
    pub use crate::planning::reductions::Reductions;
}

pub mod checking {
    norn_alias::reexport! { promises = crate::checking::invariants }
    pub mod invariants {
        pub use crate::checkers::invariants::*;
        norn_alias::reexport! { refusals = crate::checking::invariants::rejections }
        norn_alias::reexport! { told = crate::checking::invariants::watch_visibility }
        norn_alias::reexport! { stories = crate::checking::invariants::workloads }
        pub mod bounds {
            pub use crate::checkers::invariants::bounds::*;
            norn_alias::constant! { ASKED_FOR = RESPONSE_SLACK: usize }
            norn_alias::constant! { ASKED_FOR_AT_ONCE = RESPONSE_SLACK_REAL: usize }
            norn_alias::function! { observe = check_limits<R: norn_node::Reader>(node: &norn_node::Node<R>, response_slack: usize) -> crate::tracing::history::CheckResult }
            norn_alias::function! { waiting = check_abandoned_calls<R: norn_node::Reader>(node: &norn_node::Node<R>, calls: impl FnOnce() -> usize) -> crate::tracing::history::CheckResult }
        }
        pub mod convergence {
            pub use crate::checkers::invariants::convergence::*;
            norn_alias::reexport! { Place = crate::checkers::invariants::convergence::MemberProgress }
            norn_alias::ty! { Standing = ClusterStatus }
        }
        pub mod disks {
            pub use crate::checkers::invariants::disks::*;
            norn_alias::ty! { Disks = DurableStateCheck }
        }
        pub mod hash {
            pub use crate::checkers::invariants::hash::*;
            norn_alias::reexport! { Hashed = crate::checkers::invariants::hash::HashPoint }
            norn_alias::reexport! { Tables = crate::checkers::invariants::hash::TableChecksums }
        }
        pub mod inspection {
            pub use crate::checkers::invariants::inspection::*;
            norn_alias::reexport! { Between = crate::checkers::invariants::inspection::AppliedRange }
        }
        pub mod lease {
            pub use crate::checkers::invariants::lease::*;
            norn_alias::ty! { Times = ApplyTimes }
            norn_alias::function! { all_gone = check_all_expired(lives: &std::collections::BTreeMap<i64, crate::checking::model::LeaseLifetime>, waited_us: u64) -> crate::tracing::history::CheckResult }
        }
        pub mod linearizable {
            pub use crate::checkers::invariants::linearizable::*;
            norn_alias::ty! { Effort = SearchStats }
        }
        pub mod permissions {
            pub use crate::checkers::invariants::permissions::*;
            norn_alias::ty! { Visit = AuthAttempt }
            norn_alias::reexport! { Wish = crate::checkers::invariants::permissions::AuthTarget }
        }
        pub mod versions {
            pub use crate::checkers::invariants::versions::*;
            norn_alias::function! { stays_behind = stale_version_failure(node: usize, cluster_version: Option<&str>) -> crate::tracing::history::Failure }
        }
    }
    pub mod model {
        pub use crate::checkers::model::*;
        norn_alias::ty! { Life = LeaseLifetime }
        pub mod users {
            pub use crate::checkers::model::users::*;
            norn_alias::reexport! { Need = crate::checkers::model::users::RequiredPermission }
            norn_alias::ty! { Users = AuthModel }
            norn_alias::function! { to_delete = needed_for_delete(r: &norn_proto::etcdserverpb::DeleteRangeRequest) -> Vec<RequiredPermission> }
            norn_alias::function! { to_put = needed_for_put(r: &norn_proto::etcdserverpb::PutRequest, attached: &std::collections::BTreeSet<bytes::Bytes>) -> Vec<RequiredPermission> }
            norn_alias::function! { to_read = needed_for_range(r: &norn_proto::etcdserverpb::RangeRequest) -> RequiredPermission }
            norn_alias::function! { to_transact = needed_for_txn(r: &norn_proto::etcdserverpb::TxnRequest, leases: &std::collections::BTreeMap<i64, std::collections::BTreeSet<bytes::Bytes>>) -> Vec<RequiredPermission> }
        }
        pub mod view {
            pub use crate::checkers::model::view::*;
            norn_alias::reexport! { Refusal = crate::checkers::model::view::Rejection }
            norn_alias::ty! { View<'a> = ModelView }
            norn_alias::function! { contains = range_contains(key: &[u8], end: &[u8], at: &[u8]) -> bool }
        }
    }
    pub mod verdict {
        pub use crate::checkers::verdict::*;
        norn_alias::ty! { Record<'a> = RunHistory }
        norn_alias::function! { judge = check_history(record: &RunHistory<'_>, effort: &mut crate::checking::invariants::linearizable::SearchStats) -> crate::tracing::history::CheckResult }
    }
}

#[cfg(not(target_family = "wasm"))]
pub mod hunting {
    pub use crate::cli::*;
    norn_alias::reexport! { ran = crate::hunting::case_result }
    pub mod case_result {
        pub use crate::cli::case_result::*;
        norn_alias::ty! { Ran = CaseResult }
    }
    pub mod command {
        pub use crate::cli::command::*;
        norn_alias::function! { commit = git_commit() -> String }
        norn_alias::function! { obey = execute(args: &crate::hunting::args::Args) -> Result<crate::tracing::report::RunStatus, String> }
        norn_alias::function! { say = print_result(ran: &crate::hunting::case_result::CaseResult) -> crate::tracing::report::RunStatus }
    }
    pub mod failure_file {
        pub use crate::cli::failure_file::*;
        norn_alias::ty! { Kept = SavedFailure }
    }
    pub mod runner {
        pub use crate::cli::runner::*;
        norn_alias::ty! { Ran = CaseResult }
        norn_alias::function! { core = run_core(case: &crate::planning::case::Case, keeps_records: bool) -> (crate::hunting::case_result::CaseResult, Option<crate::tracing::recording::Recording>) }
    }
    pub mod shrink {
        pub use crate::cli::shrink::*;
        norn_alias::ty! { Size = CaseSize }
    }
}

pub mod planning {
    pub use crate::run_plan::*;
    norn_alias::reexport! { deed = crate::planning::action }
    norn_alias::reexport! { words = crate::planning::description }
    norn_alias::reexport! { hardships = crate::planning::fault_rates }
    norn_alias::reexport! { leaving_out = crate::planning::reduction_syntax }
    norn_alias::reexport! { less = crate::planning::reductions }
    pub mod action {
        pub use crate::run_plan::action::*;
        norn_alias::reexport! { Deed = crate::run_plan::action::UserAction }
    }
    pub mod case {
        pub use crate::run_plan::case::*;
        norn_alias::function! { cases = parse_seed_file(text: &str) -> Result<Vec<Case>, String> }
        norn_alias::function! { profile = parse_profile(name: &str) -> Option<crate::planning::profile::Profile> }
    }
    pub mod description {
        pub use crate::run_plan::description::*;
        norn_alias::reexport! { Words = crate::run_plan::description::CaseDescription }
    }
    pub mod fault {
        pub use crate::run_plan::fault::*;
        norn_alias::reexport! { Way = crate::run_plan::fault::Direction }
        norn_alias::reexport! { Kind = crate::run_plan::fault::FaultKind }
        norn_alias::reexport! { Act = crate::run_plan::fault::TargetedFault }
    }
    pub mod fault_rates {
        pub use crate::run_plan::fault_rates::*;
        norn_alias::ty! { Hardships = FaultRates }
    }
    pub mod options {
        pub use crate::run_plan::options::*;
        norn_alias::reexport! { Bug = crate::run_plan::options::HarnessMutant }
    }
    pub mod reductions {
        pub use crate::run_plan::reductions::*;
        norn_alias::ty! { Less = Reductions }
    }
    pub mod setting {
        pub use crate::run_plan::setting::*;
        norn_alias::ty! { Setting = Deployment }
    }
}

pub mod running {
    pub use crate::core_tier::*;
    norn_alias::reexport! { rescue = crate::running::disaster_recovery }
    pub mod disk {
        pub use crate::core_tier::disk::*;
        norn_alias::function! { still = sealed_files(disk: &impl norn_storage::disk::DiskRead) -> Vec<norn_storage::disk::FileName> }
    }
    pub mod member {
        pub use crate::core_tier::member::*;
        norn_alias::ty! { Seen = TurnOutputs }
    }
    pub mod panics {
        pub use crate::core_tier::panics::*;
        norn_alias::function! { take = take_message() -> String }
        norn_alias::function! { watched = capture<T>(run: impl FnOnce() -> T) -> T }
    }
    pub mod run {
        pub use crate::core_tier::run::*;
        norn_alias::constant! { LEASES_END_US = LEASE_EXPIRY_TIMEOUT_US: u64 }
    }
    pub mod world {
        pub use crate::core_tier::world::*;
        norn_alias::reexport! { CallFor = crate::core_tier::world::CallPurpose }
    }
}

pub mod tracing {
    pub use crate::event_log::*;
    norn_alias::reexport! { heard = crate::tracing::api_coverage }
    norn_alias::reexport! { span = crate::tracing::watch_history }
    pub mod api_coverage {
        pub use crate::event_log::api_coverage::*;
        norn_alias::ty! { Heard = ApiCoverage }
        norn_alias::function! { listen = collect(run: impl FnOnce()) -> ApiCoverage }
    }
    pub mod history {
        pub use crate::event_log::history::*;
        norn_alias::reexport! { Verdict = crate::event_log::history::CheckResult }
        norn_alias::reexport! { Ask = crate::event_log::history::OpRequest }
        norn_alias::reexport! { Answer = crate::event_log::history::OpResponse }
    }
    pub mod page {
        pub use crate::event_log::page::*;
        norn_alias::ty! { Head = PageHeader }
        norn_alias::function! { draw = render(recording: &crate::tracing::recording::Recording, head: &PageHeader) -> String }
    }
    pub mod record {
        pub use crate::event_log::record::*;
        norn_alias::reexport! { End = crate::event_log::record::CallOutcome }
        norn_alias::ty! { Place = NodeStatus }
        norn_alias::ty! { Record = TraceRecord }
        norn_alias::reexport! { What = crate::event_log::record::EventKind }
    }
    pub mod recording {
        pub use crate::event_log::recording::*;
        norn_alias::ty! { Broken = RecordedFailure }
    }
    pub mod report {
        pub use crate::event_log::report::*;
        norn_alias::reexport! { Exit = crate::event_log::report::RunStatus }
        norn_alias::function! { exit_of = exit_status_for(failure: &crate::tracing::history::Failure) -> RunStatus }
        norn_alias::function! { failed = describe_failure(seed: u64, failure: Option<&crate::tracing::history::Failure>, text: &mut String) -> RunStatus }
        norn_alias::function! { promise_of = parse_invariant(line: &str) -> Option<&str> }
        norn_alias::function! { shorten = collapse_padding(text: &str) -> String }
    }
    pub mod tally {
        pub use crate::event_log::tally::*;
        norn_alias::ty! { Tally = EventCounts }
    }
    pub mod watch_history {
        pub use crate::event_log::watch_history::*;
        norn_alias::ty! { Span = WatchHistory }
        norn_alias::function! { contains = range_contains(key: &[u8], end: &[u8], at: &[u8]) -> bool }
        norn_alias::function! { header = header_revision(r: &norn_proto::etcdserverpb::WatchResponse) -> i64 }
    }
}
