//! Deprecated names from earlier releases.

#[deprecated(note = "renamed to `HarnessMutant`")]
pub use crate::HarnessMutant as Bug;

pub(crate) mod in_checking {
    #[deprecated(note = "renamed to `invariants`")]
    pub use crate::checking::invariants as promises;
}

pub(crate) mod in_checking_invariants {
    #[deprecated(note = "renamed to `rejections`")]
    pub use crate::checking::invariants::rejections as refusals;
    #[deprecated(note = "renamed to `watch_visibility`")]
    pub use crate::checking::invariants::watch_visibility as told;
    #[deprecated(note = "renamed to `workloads`")]
    pub use crate::checking::invariants::workloads as stories;
}

pub(crate) mod in_checking_invariants_bounds {
    #[deprecated(note = "renamed to `RESPONSE_SLACK`")]
    pub const ASKED_FOR: usize = crate::checking::invariants::bounds::RESPONSE_SLACK;
    #[deprecated(note = "renamed to `RESPONSE_SLACK_REAL`")]
    pub const ASKED_FOR_AT_ONCE: usize = crate::checking::invariants::bounds::RESPONSE_SLACK_REAL;
    #[deprecated(note = "renamed to `check_limits`")]
    pub fn observe<R: norn_node::Reader>(
        node: &norn_node::Node<R>,
        response_slack: usize,
    ) -> crate::tracing::history::CheckResult {
        crate::checking::invariants::bounds::check_limits(node, response_slack)
    }
    #[deprecated(note = "renamed to `check_abandoned_calls`")]
    pub fn waiting<R: norn_node::Reader>(
        node: &norn_node::Node<R>,
        calls: impl FnOnce() -> usize,
    ) -> crate::tracing::history::CheckResult {
        crate::checking::invariants::bounds::check_abandoned_calls(node, calls)
    }
}

pub(crate) mod in_checking_invariants_convergence {
    #[deprecated(note = "renamed to `MemberProgress`")]
    pub use crate::checking::invariants::convergence::MemberProgress as Place;
    #[deprecated(note = "renamed to `ClusterStatus`")]
    pub type Standing = crate::checking::invariants::convergence::ClusterStatus;
}

pub(crate) mod in_checking_invariants_disks {
    #[deprecated(note = "renamed to `DurableStateCheck`")]
    pub type Disks = crate::checking::invariants::disks::DurableStateCheck;
}

pub(crate) mod in_checking_invariants_hash {
    #[deprecated(note = "renamed to `HashPoint`")]
    pub use crate::checking::invariants::hash::HashPoint as Hashed;
    #[deprecated(note = "renamed to `TableChecksums`")]
    pub use crate::checking::invariants::hash::TableChecksums as Tables;
}

pub(crate) mod in_checking_invariants_inspection {
    #[deprecated(note = "renamed to `AppliedRange`")]
    pub use crate::checking::invariants::inspection::AppliedRange as Between;
}

pub(crate) mod in_checking_invariants_lease {
    #[deprecated(note = "renamed to `ApplyTimes`")]
    pub type Times = crate::checking::invariants::lease::ApplyTimes;
    #[deprecated(note = "renamed to `check_all_expired`")]
    pub fn all_gone(
        lives: &std::collections::BTreeMap<i64, crate::checking::model::LeaseLifetime>,
        waited_us: u64,
    ) -> crate::tracing::history::CheckResult {
        crate::checking::invariants::lease::check_all_expired(lives, waited_us)
    }
}

pub(crate) mod in_checking_invariants_linearizable {
    #[deprecated(note = "renamed to `SearchStats`")]
    pub type Effort = crate::checking::invariants::linearizable::SearchStats;
}

pub(crate) mod in_checking_invariants_permissions {
    #[deprecated(note = "renamed to `AuthAttempt`")]
    pub type Visit = crate::checking::invariants::permissions::AuthAttempt;
    #[deprecated(note = "renamed to `AuthTarget`")]
    pub use crate::checking::invariants::permissions::AuthTarget as Wish;
}

pub(crate) mod in_checking_invariants_versions {
    #[deprecated(note = "renamed to `stale_version_failure`")]
    pub fn stays_behind(
        node: usize,
        cluster_version: Option<&str>,
    ) -> crate::tracing::history::Failure {
        crate::checking::invariants::versions::stale_version_failure(node, cluster_version)
    }
}

pub(crate) mod in_checking_model {
    #[deprecated(note = "renamed to `LeaseLifetime`")]
    pub type Life = crate::checking::model::LeaseLifetime;
}

pub(crate) mod in_checking_model_users {
    #[deprecated(note = "renamed to `RequiredPermission`")]
    pub use crate::checking::model::users::RequiredPermission as Need;
    #[deprecated(note = "renamed to `AuthModel`")]
    pub type Users = crate::checking::model::users::AuthModel;
    #[deprecated(note = "renamed to `needed_for_delete`")]
    pub fn to_delete(
        r: &norn_proto::etcdserverpb::DeleteRangeRequest,
    ) -> Vec<crate::checking::model::users::RequiredPermission> {
        crate::checking::model::users::needed_for_delete(r)
    }
    #[deprecated(note = "renamed to `needed_for_put`")]
    pub fn to_put(
        r: &norn_proto::etcdserverpb::PutRequest,
        attached: &std::collections::BTreeSet<bytes::Bytes>,
    ) -> Vec<crate::checking::model::users::RequiredPermission> {
        crate::checking::model::users::needed_for_put(r, attached)
    }
    #[deprecated(note = "renamed to `needed_for_range`")]
    pub fn to_read(
        r: &norn_proto::etcdserverpb::RangeRequest,
    ) -> crate::checking::model::users::RequiredPermission {
        crate::checking::model::users::needed_for_range(r)
    }
    #[deprecated(note = "renamed to `needed_for_txn`")]
    pub fn to_transact(
        r: &norn_proto::etcdserverpb::TxnRequest,
        leases: &std::collections::BTreeMap<i64, std::collections::BTreeSet<bytes::Bytes>>,
    ) -> Vec<crate::checking::model::users::RequiredPermission> {
        crate::checking::model::users::needed_for_txn(r, leases)
    }
}

pub(crate) mod in_checking_model_view {
    #[deprecated(note = "renamed to `Rejection`")]
    pub use crate::checking::model::view::Rejection as Refusal;
    #[deprecated(note = "renamed to `ModelView`")]
    pub type View<'a> = crate::checking::model::view::ModelView<'a>;
    #[deprecated(note = "renamed to `range_contains`")]
    pub fn contains(key: &[u8], end: &[u8], at: &[u8]) -> bool {
        crate::checking::model::view::range_contains(key, end, at)
    }
}

pub(crate) mod in_checking_verdict {
    #[deprecated(note = "renamed to `RunHistory`")]
    pub type Record<'a> = crate::checking::verdict::RunHistory<'a>;
    #[deprecated(note = "renamed to `check_history`")]
    pub fn judge(
        record: &crate::checking::verdict::RunHistory<'_>,
        effort: &mut crate::checking::invariants::linearizable::SearchStats,
    ) -> crate::tracing::history::CheckResult {
        crate::checking::verdict::check_history(record, effort)
    }
}

#[cfg(not(target_family = "wasm"))]
pub(crate) mod in_flight {
    #[deprecated(note = "renamed to `TimeWindow`")]
    pub type Window = crate::flight::TimeWindow;
}

#[cfg(not(target_family = "wasm"))]
pub(crate) mod in_hunting {
    #[deprecated(note = "renamed to `case_result`")]
    pub use crate::hunting::case_result as ran;
}

#[cfg(not(target_family = "wasm"))]
pub(crate) mod in_hunting_case_result {
    #[deprecated(note = "renamed to `CaseResult`")]
    pub type Ran = crate::hunting::case_result::CaseResult;
}

#[cfg(not(target_family = "wasm"))]
pub(crate) mod in_hunting_command {
    #[deprecated(note = "renamed to `git_commit`")]
    pub fn commit() -> String {
        crate::hunting::command::git_commit()
    }
    #[deprecated(note = "renamed to `execute`")]
    pub fn obey(
        args: &crate::hunting::args::Args,
    ) -> Result<crate::tracing::report::RunStatus, String> {
        crate::hunting::command::execute(args)
    }
    #[deprecated(note = "renamed to `print_result`")]
    pub fn say(ran: &crate::hunting::case_result::CaseResult) -> crate::tracing::report::RunStatus {
        crate::hunting::command::print_result(ran)
    }
}

#[cfg(not(target_family = "wasm"))]
pub(crate) mod in_hunting_failure_file {
    #[deprecated(note = "renamed to `SavedFailure`")]
    pub type Kept = crate::hunting::failure_file::SavedFailure;
}

#[cfg(not(target_family = "wasm"))]
pub(crate) mod in_hunting_runner {
    #[deprecated(note = "renamed to `CaseResult`")]
    pub type Ran = crate::hunting::runner::CaseResult;
    #[deprecated(note = "renamed to `run_core`")]
    pub fn core(
        case: &crate::planning::case::Case,
        keeps_records: bool,
    ) -> (crate::hunting::case_result::CaseResult, Option<crate::tracing::recording::Recording>)
    {
        crate::hunting::runner::run_core(case, keeps_records)
    }
}

#[cfg(not(target_family = "wasm"))]
pub(crate) mod in_hunting_shrink {
    #[deprecated(note = "renamed to `CaseSize`")]
    pub type Size = crate::hunting::shrink::CaseSize;
}

pub(crate) mod in_planning {
    #[deprecated(note = "renamed to `action`")]
    pub use crate::planning::action as deed;
    #[deprecated(note = "renamed to `description`")]
    pub use crate::planning::description as words;
    #[deprecated(note = "renamed to `fault_rates`")]
    pub use crate::planning::fault_rates as hardships;
    #[deprecated(note = "renamed to `reduction_syntax`")]
    pub use crate::planning::reduction_syntax as leaving_out;
    #[deprecated(note = "renamed to `reductions`")]
    pub use crate::planning::reductions as less;
}

pub(crate) mod in_planning_action {
    #[deprecated(note = "renamed to `UserAction`")]
    pub use crate::planning::action::UserAction as Deed;
}

pub(crate) mod in_planning_case {
    #[deprecated(note = "renamed to `parse_seed_file`")]
    pub fn cases(text: &str) -> Result<Vec<crate::planning::case::Case>, String> {
        crate::planning::case::parse_seed_file(text)
    }
    #[deprecated(note = "renamed to `parse_profile`")]
    pub fn profile(name: &str) -> Option<crate::planning::profile::Profile> {
        crate::planning::case::parse_profile(name)
    }
}

pub(crate) mod in_planning_description {
    #[deprecated(note = "renamed to `CaseDescription`")]
    pub use crate::planning::description::CaseDescription as Words;
}

pub(crate) mod in_planning_fault {
    #[deprecated(note = "renamed to `Direction`")]
    pub use crate::planning::fault::Direction as Way;
    #[deprecated(note = "renamed to `FaultKind`")]
    pub use crate::planning::fault::FaultKind as Kind;
    #[deprecated(note = "renamed to `TargetedFault`")]
    pub use crate::planning::fault::TargetedFault as Act;
}

pub(crate) mod in_planning_fault_rates {
    #[deprecated(note = "renamed to `FaultRates`")]
    pub type Hardships = crate::planning::fault_rates::FaultRates;
}

pub(crate) mod in_planning_options {
    #[deprecated(note = "renamed to `HarnessMutant`")]
    pub use crate::planning::options::HarnessMutant as Bug;
}

pub(crate) mod in_planning_reductions {
    #[deprecated(note = "renamed to `Reductions`")]
    pub type Less = crate::planning::reductions::Reductions;
}

pub(crate) mod in_planning_setting {
    #[deprecated(note = "renamed to `Deployment`")]
    pub type Setting = crate::planning::setting::Deployment;
}

pub(crate) mod in_running {
    #[deprecated(note = "renamed to `disaster_recovery`")]
    pub use crate::running::disaster_recovery as rescue;
}

pub(crate) mod in_running_disk {
    #[deprecated(note = "renamed to `sealed_files`")]
    pub fn still(disk: &impl norn_storage::disk::DiskRead) -> Vec<norn_storage::disk::FileName> {
        crate::running::disk::sealed_files(disk)
    }
}

pub(crate) mod in_running_member {
    #[deprecated(note = "renamed to `TurnOutputs`")]
    pub type Seen = crate::running::member::TurnOutputs;
}

pub(crate) mod in_running_panics {
    #[deprecated(note = "renamed to `take_message`")]
    pub fn take() -> String {
        crate::running::panics::take_message()
    }
    #[deprecated(note = "renamed to `capture`")]
    pub fn watched<T>(run: impl FnOnce() -> T) -> T {
        crate::running::panics::capture(run)
    }
}

pub(crate) mod in_running_run {
    #[deprecated(note = "renamed to `LEASE_EXPIRY_TIMEOUT_US`")]
    pub const LEASES_END_US: u64 = crate::running::run::LEASE_EXPIRY_TIMEOUT_US;
}

pub(crate) mod in_running_world {
    #[deprecated(note = "renamed to `CallPurpose`")]
    pub use crate::running::world::CallPurpose as CallFor;
}

pub(crate) mod in_tracing {
    #[deprecated(note = "renamed to `api_coverage`")]
    pub use crate::tracing::api_coverage as heard;
    #[deprecated(note = "renamed to `watch_history`")]
    pub use crate::tracing::watch_history as span;
}

pub(crate) mod in_tracing_api_coverage {
    #[deprecated(note = "renamed to `ApiCoverage`")]
    pub type Heard = crate::tracing::api_coverage::ApiCoverage;
    #[deprecated(note = "renamed to `collect`")]
    pub fn listen(run: impl FnOnce()) -> crate::tracing::api_coverage::ApiCoverage {
        crate::tracing::api_coverage::collect(run)
    }
}

pub(crate) mod in_tracing_history {
    #[deprecated(note = "renamed to `CheckResult`")]
    pub use crate::tracing::history::CheckResult as Verdict;
    #[deprecated(note = "renamed to `OpRequest`")]
    pub use crate::tracing::history::OpRequest as Ask;
    #[deprecated(note = "renamed to `OpResponse`")]
    pub use crate::tracing::history::OpResponse as Answer;
}

pub(crate) mod in_tracing_page {
    #[deprecated(note = "renamed to `PageHeader`")]
    pub type Head = crate::tracing::page::PageHeader;
    #[deprecated(note = "renamed to `render`")]
    pub fn draw(
        recording: &crate::tracing::recording::Recording,
        head: &crate::tracing::page::PageHeader,
    ) -> String {
        crate::tracing::page::render(recording, head)
    }
}

pub(crate) mod in_tracing_record {
    #[deprecated(note = "renamed to `CallOutcome`")]
    pub use crate::tracing::record::CallOutcome as End;
    #[deprecated(note = "renamed to `NodeStatus`")]
    pub type Place = crate::tracing::record::NodeStatus;
    #[deprecated(note = "renamed to `TraceRecord`")]
    pub type Record = crate::tracing::record::TraceRecord;
    #[deprecated(note = "renamed to `EventKind`")]
    pub use crate::tracing::record::EventKind as What;
}

pub(crate) mod in_tracing_recording {
    #[deprecated(note = "renamed to `RecordedFailure`")]
    pub type Broken = crate::tracing::recording::RecordedFailure;
}

pub(crate) mod in_tracing_report {
    #[deprecated(note = "renamed to `RunStatus`")]
    pub use crate::tracing::report::RunStatus as Exit;
    #[deprecated(note = "renamed to `exit_status_for`")]
    pub fn exit_of(
        failure: &crate::tracing::history::Failure,
    ) -> crate::tracing::report::RunStatus {
        crate::tracing::report::exit_status_for(failure)
    }
    #[deprecated(note = "renamed to `describe_failure`")]
    pub fn failed(
        seed: u64,
        failure: Option<&crate::tracing::history::Failure>,
        text: &mut String,
    ) -> crate::tracing::report::RunStatus {
        crate::tracing::report::describe_failure(seed, failure, text)
    }
    #[deprecated(note = "renamed to `parse_invariant`")]
    pub fn promise_of(line: &str) -> Option<&str> {
        crate::tracing::report::parse_invariant(line)
    }
    #[deprecated(note = "renamed to `collapse_padding`")]
    pub fn shorten(text: &str) -> String {
        crate::tracing::report::collapse_padding(text)
    }
}

pub(crate) mod in_tracing_tally {
    #[deprecated(note = "renamed to `EventCounts`")]
    pub type Tally = crate::tracing::tally::EventCounts;
}

pub(crate) mod in_tracing_watch_history {
    #[deprecated(note = "renamed to `WatchHistory`")]
    pub type Span = crate::tracing::watch_history::WatchHistory;
    #[deprecated(note = "renamed to `range_contains`")]
    pub fn contains(key: &[u8], end: &[u8], at: &[u8]) -> bool {
        crate::tracing::watch_history::range_contains(key, end, at)
    }
    #[deprecated(note = "renamed to `header_revision`")]
    pub fn header(r: &norn_proto::etcdserverpb::WatchResponse) -> i64 {
        crate::tracing::watch_history::header_revision(r)
    }
}

#[doc(hidden)]
impl crate::checking::model::users::AuthModel {
    #[deprecated(note = "renamed to `is_permitted`")]
    pub fn allow(
        &self,
        name: &str,
        arg2: &crate::checking::model::users::RequiredPermission,
    ) -> bool {
        self.is_permitted(name, arg2)
    }
    #[deprecated(note = "renamed to `may_apply`")]
    pub fn admit(
        &self,
        name: &str,
        revision: u64,
        needs: &[crate::checking::model::users::RequiredPermission],
    ) -> bool {
        self.may_apply(name, revision, needs)
    }
    #[deprecated(note = "renamed to `may_revoke`")]
    pub fn admit_revoke(
        &self,
        name: &str,
        revision: u64,
        keys: &std::collections::BTreeSet<bytes::Bytes>,
    ) -> bool {
        self.may_revoke(name, revision, keys)
    }
}

#[doc(hidden)]
impl crate::checking::model::Model {
    #[deprecated(note = "renamed to `apply_entry`")]
    pub fn take(&mut self, index: u64, entry: &norn_raft::Entry) {
        self.apply_entry(index, entry);
    }
}

#[doc(hidden)]
impl crate::checking::invariants::disks::DurableStateCheck {
    #[deprecated(note = "renamed to `mark_unobserved`")]
    pub fn overlook(&mut self, id: u64) {
        self.mark_unobserved(id);
    }
    #[deprecated(note = "renamed to `on_restart`")]
    pub fn restarted(&mut self, id: u64) {
        self.on_restart(id);
    }
}

#[doc(hidden)]
impl crate::checking::invariants::hash::HashCheck {
    #[deprecated(note = "renamed to `check_hash`")]
    pub fn hash(
        &mut self,
        node: usize,
        hashed: crate::checking::invariants::hash::HashPoint,
        hash: u32,
    ) -> crate::tracing::history::CheckResult {
        self.check_hash(node, hashed, hash)
    }
    #[deprecated(note = "renamed to `check_tables`")]
    pub fn tables(
        &mut self,
        node: usize,
        arg2: (u64, crate::checking::invariants::hash::TableChecksums),
    ) -> crate::tracing::history::CheckResult {
        self.check_tables(node, arg2)
    }
    #[deprecated(note = "renamed to `check_content`")]
    pub fn content(
        node: usize,
        revision: i64,
        kvs: &[norn_proto::mvccpb::KeyValue],
        model: &crate::checking::model::Model,
    ) -> crate::tracing::history::CheckResult {
        Self::check_content(node, revision, kvs, model)
    }
}

#[doc(hidden)]
impl crate::checking::invariants::lease::ApplyTimes {
    #[deprecated(note = "renamed to `applied_index_at`")]
    pub fn known(&self, at_us: u64) -> u64 {
        self.applied_index_at(at_us)
    }
}

#[doc(hidden)]
impl crate::tracing::history::Failure {
    #[deprecated(note = "renamed to `with_ops`")]
    pub fn shown_by(
        self,
        ops: &[&crate::tracing::history::Op],
    ) -> crate::tracing::history::Failure {
        self.with_ops(ops)
    }
}

#[doc(hidden)]
impl crate::checking::invariants::raft::RaftCheck {
    #[deprecated(note = "renamed to `for_real_members`")]
    pub fn of_real() -> crate::checking::invariants::raft::RaftCheck {
        Self::for_real_members()
    }
    #[deprecated(note = "renamed to `mark_unobserved`")]
    pub fn overlook(&mut self, id: u64) {
        self.mark_unobserved(id);
    }
    #[deprecated(note = "renamed to `observe_initial_state`")]
    pub fn take_state<R: norn_node::Reader>(&mut self, node: &norn_node::Node<R>) {
        self.observe_initial_state(node);
    }
    #[deprecated(note = "renamed to `on_restart`")]
    pub fn restarted(&mut self, id: u64) {
        self.on_restart(id);
    }
    #[deprecated(note = "renamed to `on_host_restart`")]
    pub fn host_restarted(&mut self, host: usize) {
        self.on_host_restart(host);
    }
    #[deprecated(note = "renamed to `set_host`")]
    pub fn lives_on(&mut self, id: u64, host: usize) {
        self.set_host(id, host);
    }
    #[deprecated(note = "renamed to `common_prefix_with`")]
    pub fn common_with<R: norn_node::Reader>(&self, node: &norn_node::Node<R>) -> u64 {
        self.common_prefix_with(node)
    }
}

#[doc(hidden)]
impl crate::tracing::watch_history::WatchHistory {
    #[deprecated(note = "renamed to `record`")]
    pub fn tell(&mut self, moment: (u64, u64), response: norn_proto::etcdserverpb::WatchResponse) {
        self.record(moment, response);
    }
    #[deprecated(note = "renamed to `resume_revision`")]
    pub fn next(&self) -> i64 {
        self.resume_revision()
    }
    #[deprecated(note = "renamed to `matches`")]
    pub fn wants(&self, kv: &norn_proto::mvccpb::KeyValue) -> bool {
        self.matches(kv)
    }
    #[deprecated(note = "renamed to `is_canceled`")]
    pub fn is_over(&self) -> bool {
        self.is_canceled()
    }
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
impl crate::tracing::record::NodeStatus {
    #[deprecated(note = "renamed to `from_node`")]
    pub fn of<R: norn_node::Reader>(
        node: &norn_node::Node<R>,
    ) -> crate::tracing::record::NodeStatus {
        Self::from_node(node)
    }
}

#[doc(hidden)]
impl crate::planning::case::Case {
    #[deprecated(note = "renamed to `apply_flag`")]
    pub fn take(
        &mut self,
        flag: &str,
        value: impl FnOnce() -> Result<String, String>,
    ) -> Result<bool, String> {
        self.apply_flag(flag, value)
    }
    #[deprecated(note = "renamed to `command_line`")]
    pub fn line(&self) -> String {
        self.command_line()
    }
}

#[doc(hidden)]
impl crate::tracing::report::RunStatus {
    #[deprecated(note = "renamed to `from_code`")]
    pub fn of(code: i32) -> crate::tracing::report::RunStatus {
        Self::from_code(code)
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
impl crate::tracing::report::Stats {
    #[deprecated(note = "renamed to `to_line`")]
    pub fn line(&self) -> String {
        self.to_line()
    }
}

#[doc(hidden)]
impl crate::tracing::tally::EventCounts {
    #[deprecated(note = "renamed to `to_line`")]
    pub fn line(&self) -> String {
        self.to_line()
    }
    #[deprecated(note = "renamed to `summary`")]
    pub fn show(&self, is_cluster: bool) -> String {
        self.summary(is_cluster)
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

#[doc(hidden)]
impl crate::planning::profile::Profile {
    #[deprecated(note = "renamed to `is_fault_free`")]
    pub fn is_calm(self) -> bool {
        self.is_fault_free()
    }
    #[deprecated(note = "renamed to `has_all_faults`")]
    pub fn is_stormy(self) -> bool {
        self.has_all_faults()
    }
}

#[doc(hidden)]
impl crate::planning::reductions::Reductions {
    #[deprecated(note = "renamed to `filter_faults`")]
    pub fn kept<F>(
        options: &crate::planning::options::Options,
        drawn: Vec<(u64, F)>,
        node: impl Fn(&F) -> Option<usize>,
    ) -> Vec<(u64, F)> {
        Self::filter_faults(options, drawn, node)
    }
    #[deprecated(note = "renamed to `has_reached_op_limit`")]
    pub fn is_enough(&self, drawn: usize) -> bool {
        self.has_reached_op_limit(drawn)
    }
    #[deprecated(note = "renamed to `keeps_op`")]
    pub fn keeps_ask(&self, ask: usize) -> bool {
        self.keeps_op(ask)
    }
}

#[doc(hidden)]
impl crate::planning::options::Options {
    #[deprecated(note = "renamed to `has_snapshot_catch_up`")]
    pub fn misses_much(&self) -> bool {
        self.has_snapshot_catch_up()
    }
    #[deprecated(note = "renamed to `for_playground`")]
    pub fn watched(seed: u64, nodes: usize) -> crate::planning::options::Options {
        Self::for_playground(seed, nodes)
    }
    #[deprecated(note = "renamed to `unreduced`")]
    pub fn drawn(&self) -> crate::planning::options::Options {
        self.unreduced()
    }
    #[deprecated(note = "renamed to `replay_command`")]
    pub fn replay(&self) -> String {
        self.replay_command()
    }
}

#[doc(hidden)]
impl crate::planning::fault::FaultKind {
    #[deprecated(note = "renamed to `occurs_in_tier`")]
    pub fn is_of(self, is_cluster: bool) -> bool {
        self.occurs_in_tier(is_cluster)
    }
}

#[doc(hidden)]
impl crate::playground::Playground {
    #[deprecated(note = "renamed to `apply_action`")]
    pub fn suffer(&mut self, action: crate::planning::action::UserAction) {
        self.apply_action(action);
    }
}

#[doc(hidden)]
impl crate::running::disk::SimDisk {
    #[deprecated(note = "renamed to `wrapping`")]
    pub fn holding(inner: norn_storage::mem_disk::MemDisk) -> crate::running::disk::SimDisk {
        Self::wrapping(inner)
    }
    #[deprecated(note = "renamed to `store_snapshot`")]
    pub fn store(&mut self, number: u64, file: &norn_storage::disk::FileName, data: bytes::Bytes) {
        self.store_snapshot(number, file, data);
    }
    #[deprecated(note = "renamed to `take_snapshot_completions`")]
    pub fn stored(&self) -> Vec<(u64, Result<(), norn_storage::disk::DiskError>)> {
        self.take_snapshot_completions()
    }
    #[deprecated(note = "renamed to `clear_sim_batches`")]
    pub fn forget_foreign(&mut self) {
        self.clear_sim_batches();
    }
}

#[doc(hidden)]
impl crate::running::member::Clock {
    #[deprecated(note = "renamed to `time_at`")]
    pub fn at(self, now_us: u64) -> norn_node::Time {
        self.time_at(now_us)
    }
    #[deprecated(note = "renamed to `sim_time_of`")]
    pub fn when(self, time: norn_node::Time) -> u64 {
        self.sim_time_of(time)
    }
}

#[doc(hidden)]
impl crate::running::network::Network {
    #[deprecated(note = "renamed to `restore_link`")]
    pub fn mend_link(&mut self, one: usize, other: usize) {
        self.restore_link(one, other);
    }
    #[deprecated(note = "renamed to `restore_links`")]
    pub fn mend(&mut self) {
        self.restore_links();
    }
}

#[doc(hidden)]
impl crate::tracing::trace::Trace {
    #[deprecated(note = "renamed to `record`")]
    pub fn note(&mut self, at: u64, kind: crate::tracing::record::EventKind) {
        self.record(at, kind);
    }
    #[deprecated(note = "renamed to `record_with_detail`")]
    pub fn tell(
        &mut self,
        at: u64,
        kind: crate::tracing::record::EventKind,
        detail: impl FnOnce() -> String,
    ) {
        self.record_with_detail(at, kind, detail);
    }
    #[deprecated(note = "renamed to `record_status`")]
    pub fn place(&mut self, at: u64, node: usize, place: crate::tracing::record::NodeStatus) {
        self.record_status(at, node, place);
    }
}

#[doc(hidden)]
impl crate::running::world::World {
    #[deprecated(note = "renamed to `check_all_responded`")]
    pub fn all_answered(&self, until: u64) -> crate::tracing::history::CheckResult {
        self.check_all_responded(until)
    }
    #[deprecated(note = "renamed to `compare_members`")]
    pub fn compare(&mut self) {
        self.compare_members();
    }
    #[deprecated(note = "renamed to `apply_action`")]
    pub fn suffer(&mut self, action: crate::planning::action::UserAction) {
        self.apply_action(action);
    }
    #[deprecated(note = "renamed to `run_drills`")]
    pub fn drill(&mut self) {
        self.run_drills();
    }
    #[deprecated(note = "renamed to `final_leader_pause`")]
    pub fn pause_leader_at_last(&mut self) {
        self.final_leader_pause();
    }
    #[deprecated(note = "renamed to `auth_attempts`")]
    pub fn visits(&self) -> &[crate::checking::invariants::permissions::AuthAttempt] {
        self.auth_attempts()
    }
    #[deprecated(note = "renamed to `check_version_recovers`")]
    pub fn versions_return(&mut self) {
        self.check_version_recovers();
    }
    #[deprecated(note = "renamed to `open_watches`")]
    pub fn open_spans(&self) -> Vec<usize> {
        self.open_watches()
    }
    #[deprecated(note = "renamed to `current_members`")]
    pub fn counted(&self) -> impl Iterator<Item = (usize, bool)> {
        self.current_members()
    }
    #[deprecated(note = "renamed to `check_disaster_recovery`")]
    pub fn rescue(&self) -> crate::tracing::history::CheckResult {
        self.check_disaster_recovery()
    }
}

#[doc(hidden)]
impl crate::tracing::record::EventKind {
    #[deprecated(note = "renamed to `hash_words`")]
    pub fn words(&self) -> [u64; 4] {
        self.hash_words()
    }
}

#[cfg(madsim)]
pub(crate) mod in_application {
    #[deprecated(note = "renamed to `run_seeds`")]
    pub fn seeds(
        seeds: std::ops::Range<u64>,
        members: usize,
        application: impl std::ops::AsyncFn(crate::application::Cluster) + Send + Sync,
    ) {
        crate::application::run_seeds(seeds, members, application);
    }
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
