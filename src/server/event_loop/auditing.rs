//! Turns the node's journal and the results of calls into records of the audit log.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use norn_node::{Credentials, JournalEvent, Node};

use super::outputs::TurnOutputs;
use crate::config::MemberConfig;
use crate::connections::threads::shared_node::SharedNode;
use crate::log::Log;
use crate::prometheus::MetricsPage;
use crate::telemetry::audit::{
    self, AuditError, AuditLog, CloseOnDrop, Field, Origin, PeerDownload, Record,
};
use crate::telemetry::metrics::RequestInfo;

/// Writes the audit log. Its methods do nothing if there is none.
#[derive(Default)]
pub(crate) struct Auditor {
    auditing: RefCell<Option<Auditing>>,
}

struct Auditing {
    log: AuditLog,
    /// The node's progress at the end of the last turn.
    progress: Progress,
}

#[derive(Clone, Copy)]
struct Progress {
    applied_index: u64,
    /// The number of entries that this process has applied.
    applied_entries: u64,
}

impl Progress {
    fn of(node: &Node) -> Progress {
        Progress {
            applied_index: node.applied(),
            applied_entries: node.counters().proposals_applied,
        }
    }
}

impl Auditor {
    /// Opens the audit log, if there is one. Call it before the first turn.
    pub(crate) fn start(
        &self,
        config: &MemberConfig,
        node: &SharedNode,
        server_log: &Log,
    ) -> Result<Option<CloseOnDrop>, AuditError> {
        let Some(config) = &config.audit_log else { return Ok(None) };

        let mut node = node.lock_for_turn();
        let (log, closer) = AuditLog::open(config, server_log, node.raft().committed().0)?;
        node.enable_journal();

        let auditing = Auditing { log, progress: Progress::of(&node) };
        self.auditing.replace(Some(auditing));
        Ok(Some(closer))
    }

    /// Writes the audit records of a turn.
    pub(super) fn record_turn(&self, node: &mut Node, outputs: &TurnOutputs) {
        let mut auditing = self.auditing.borrow_mut();
        let Some(Auditing { log, progress }) = &mut *auditing else { return };

        // A call that the journal names is either still pending, or was completed in this turn.
        let completed: BTreeMap<_, _> =
            outputs.completed.iter().map(|call| (call.call_id, &call.info)).collect();
        let info =
            |call_id| outputs.calls.info(call_id).or_else(|| completed.get(&call_id).copied());

        let mut records = Vec::new();
        let before = std::mem::replace(progress, Progress::of(node));
        if let Some(gap) = describe_gap(before, *progress) {
            records.push(gap);
        }

        let mut recorded_failures = BTreeSet::new();
        for event in node.take_journal() {
            match event {
                JournalEvent::Started { token: call_id } => {
                    if let Some(info) = info(call_id)
                        && let Some(record) = describe(node, info, "started")
                    {
                        records.push(record);
                    }
                }
                JournalEvent::Proposed { token: call_id, request_id } => {
                    let origin = info(call_id).map(|info| info.origin().clone());
                    log.remember_origin(request_id, origin.unwrap_or_default());
                }
                JournalEvent::Applied(applied) => {
                    if let Some(call_id) = applied.token
                        && applied.result.is_err()
                    {
                        recorded_failures.insert(call_id);
                    }
                    records.extend(log.describe_applied(*applied, node.members()));
                }
                JournalEvent::MemberReplaced { index, id, successor, peer_urls } => {
                    records.push(log.describe_replacement(index, id, successor, &peer_urls));
                }
            }
        }

        // Add what the journal lacks: the results of administrative calls, and the calls that
        // failed before they were applied.
        for call in &outputs.completed {
            if recorded_failures.contains(&call.call_id) {
                continue;
            }
            let record = match &call.result {
                Ok(_) if call.info.method().is_administrative() => describe(node, &call.info, "ok"),
                Ok(_) => None,
                Err(error) => describe(node, &call.info, error)
                    .map(|record| Record { is_rejected: true, ..record }),
            };
            if let Some(record) = record {
                records.push(record);
            }
        }

        log.write(records);
    }

    /// Records that a client has failed to authenticate as `user`.
    pub(crate) fn record_failed_authentication(&self, origin: &Origin, user: &str, error: &str) {
        if let Some(Auditing { log, .. }) = &*self.auditing.borrow() {
            log.write(vec![Record {
                origin: origin.clone(),
                result: error.to_owned(),
                is_rejected: true,
                ..audit::describe_authentication(user)
            }]);
        }
    }

    /// Records a request on the peer port that gives the peer keys and values, or access to them.
    pub(crate) fn record_download(&self, download: &PeerDownload, result: &str, is_rejected: bool) {
        if let Some(Auditing { log, .. }) = &*self.auditing.borrow() {
            log.write(vec![Record { result: result.to_owned(), is_rejected, ..download.record() }]);
        }
    }

    pub(super) fn write_metrics(&self, page: &mut MetricsPage) {
        if let Some(Auditing { log, .. }) = &*self.auditing.borrow() {
            page.counters(
                "norn_audit_lines_dropped_total",
                "Audit log lines that were not written.",
            )
            .sample(&[], log.dropped() as f64);
        }
    }
}

/// The record of a call, or `None` if the call is not audited.
fn describe(node: &Node, info: &RequestInfo, result: impl ToString) -> Option<Record> {
    if *info.credentials() == Credentials::Server {
        return None;
    }

    let record = audit::describe_call(info.method(), info.body())?;
    let user = node.user_name(info.credentials()).unwrap_or_default().to_owned();
    Some(Record { user, origin: info.origin().clone(), result: result.to_string(), ..record })
}

/// A record for the entries that this member has skipped, because it has installed a snapshot.
fn describe_gap(before: Progress, after: Progress) -> Option<Record> {
    let advanced = after.applied_index.saturating_sub(before.applied_index);
    let applied = after.applied_entries - before.applied_entries;
    let skipped = advanced.saturating_sub(applied);

    (skipped > 0).then(|| Record {
        operation: "SnapshotInstalled",
        fields: vec![("skipped_entries", Field::Number(skipped.cast_signed()))],
        ..Record::default()
    })
}
