//! The report for scripts.

use serde_json::{Value, json};

use super::observed::Cluster;
use super::report::{Report, Severity, printable};

pub(super) fn render(cluster: &Cluster, report: &Report) -> Value {
    // IDs are strings, because many JSON parsers round 64-bit numbers.
    let hex = |id: Option<u64>| id.map(|id| format!("{id:x}"));
    let members = cluster.members.iter().map(|member| {
        json!({
            "id": hex(member.id()),
            "name": printable(&member.label()),
            "endpoint": printable(&member.endpoint),
            "role": member.role(),
        })
    });
    let findings = report.findings().into_iter().map(|(check, finding)| {
        json!({
            "check": check,
            "code": finding.problem.code,
            "severity": finding.severity.name(),
            "summary": finding.summary,
            "remedy": finding.remedy,
            "runbook": finding.problem.runbook,
        })
    });
    let checks = report.0.iter().map(|outcome| {
        let skips = outcome
            .skips
            .iter()
            .map(|skip| json!({ "members": skip.members, "reason": skip.reason }));
        let skips = Value::from_iter(skips);
        json!({ "name": outcome.check, "status": outcome.status(), "skipped": skips })
    });
    json!({
        "time": norn_go::timestamp(cluster.time),
        "cluster_id": hex(cluster.id()),
        "severity": report.severity().map(Severity::name),
        "members": Value::from_iter(members),
        "findings": Value::from_iter(findings),
        "checks": Value::from_iter(checks),
    })
}
