//! Turns the node's journal and the results of calls into records of the audit log.

use std::collections::{BTreeMap, BTreeSet};

use norn_node::{Credentials, JournalEvent, Node};

use super::Core;
use super::outputs::TurnOutputs;
use crate::config::MemberConfig;
use crate::formats::prometheus::MetricsPage;
use crate::platform::runtime::disk::Reader;
use crate::telemetry::audit::{
    self, AuditError, AuditLog, CloseOnDrop, Field, Origin, PeerDownload, Record,
};
use crate::telemetry::metrics::RequestInfo;

pub(super) struct Auditing {
    log: AuditLog,
    /// The applied index and the number of applied entries after the last turn.
    progress: (u64, u64),
}

fn progress(node: &Node<Reader>) -> (u64, u64) {
    (node.applied(), node.counters().proposals_applied)
}

impl Core {
    /// Opens the audit log, if there is one. Call it before the first turn.
    pub(crate) fn start_audit_log(
        &self,
        config: &MemberConfig,
    ) -> Result<Option<CloseOnDrop>, AuditError> {
        let Some(config) = &config.audit_log else { return Ok(None) };
        let mut node = self.event_loop.node.lock_for_turn();
        let (log, closer) = AuditLog::open(config, &self.log, node.raft().committed().0)?;
        node.enable_journal();
        self.diagnostics.auditing.replace(Some(Auditing { log, progress: progress(&node) }));
        Ok(Some(closer))
    }

    pub(super) fn audit_turn(&self, node: &mut Node<Reader>, outputs: &TurnOutputs) {
        let mut auditing = self.diagnostics.auditing.borrow_mut();
        let Some(Auditing { log, progress: before }) = &mut *auditing else { return };
        let completed: BTreeMap<_, _> =
            outputs.completed.iter().map(|call| (call.call_id, &call.info)).collect();
        let info =
            |call_id| outputs.calls.info(call_id).or_else(|| completed.get(&call_id).copied());
        let mut records = Vec::new();
        records.extend(describe_gap(std::mem::replace(before, progress(node)), progress(node)));
        // The calls whose failure already has a record.
        let mut recorded = BTreeSet::new();
        for event in node.take_journal() {
            match event {
                JournalEvent::Started { token: call_id } => {
                    records.extend(info(call_id).and_then(|info| describe(node, info, "started")));
                }
                JournalEvent::Proposed { token: call_id, request_id } => {
                    let origin = info(call_id).map(|info| info.origin().clone());
                    log.remember_origin(request_id, origin.unwrap_or_default());
                }
                JournalEvent::Applied(applied) => {
                    recorded.extend(applied.token.filter(|_| applied.result.is_err()));
                    records.extend(log.describe_applied(*applied, node.members()));
                }
                JournalEvent::MemberReplaced { index, id, successor, peer_urls } => {
                    records.push(log.describe_replacement(index, (id, successor), &peer_urls));
                }
                _ => {}
            }
        }
        for call in outputs.completed.iter().filter(|call| !recorded.contains(&call.call_id)) {
            records.extend(match &call.result {
                Ok(_) if call.info.method().is_administrative() => describe(node, &call.info, "ok"),
                Ok(_) => None,
                Err(error) => describe(node, &call.info, error)
                    .map(|record| Record { is_rejected: true, ..record }),
            });
        }
        log.write(records);
    }

    /// Records that a client has failed to authenticate as `user`.
    pub(crate) fn audit_failed_authentication(&self, origin: &Origin, user: &str, error: &str) {
        if let Some(Auditing { log, .. }) = &*self.diagnostics.auditing.borrow() {
            log.write(vec![Record {
                origin: origin.clone(),
                result: error.to_owned(),
                is_rejected: true,
                ..audit::describe_authentication(user)
            }]);
        }
    }

    /// Records a request on the peer port that gives out keys and values, or leads to that.
    pub(crate) fn audit_download(&self, download: &PeerDownload, result: &str, is_rejected: bool) {
        if let Some(Auditing { log, .. }) = &*self.diagnostics.auditing.borrow() {
            log.write(vec![Record { result: result.to_owned(), is_rejected, ..download.record() }]);
        }
    }

    pub(super) fn write_audit_metrics(&self, page: &mut MetricsPage) {
        if let Some(Auditing { log, .. }) = &*self.diagnostics.auditing.borrow() {
            page.counters(
                "norn_audit_lines_dropped_total",
                "Audit log lines that were not written.",
            )
            .sample(&[], log.dropped() as f64);
        }
    }
}

fn describe(node: &Node<Reader>, info: &RequestInfo, result: impl ToString) -> Option<Record> {
    if *info.credentials() == Credentials::Server {
        return None;
    }
    let record = audit::describe_call(info.method(), info.body())?;
    let user = node.user_name(info.credentials()).unwrap_or_default().to_owned();
    Some(Record { user, origin: info.origin().clone(), result: result.to_string(), ..record })
}

/// A record for the entries that this member has skipped, because it has installed a snapshot.
fn describe_gap(before: (u64, u64), after: (u64, u64)) -> Option<Record> {
    let skipped = after.0.saturating_sub(before.0).saturating_sub(after.1 - before.1);
    (skipped > 0).then(|| Record {
        operation: "SnapshotInstalled",
        fields: vec![("skipped_entries", Field::Number(skipped.cast_signed()))],
        ..Record::default()
    })
}
