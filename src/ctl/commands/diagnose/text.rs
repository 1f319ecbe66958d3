//! The report for a terminal.

use super::report::{Report, Skip};

pub(super) fn render(report: &Report) -> String {
    let mut text = String::new();

    // Findings often share a remedy, which is printed once.
    let mut findings = report.findings();
    while let Some(&(_, first)) = findings.first() {
        let mut runbooks = Vec::new();

        for (check, finding) in findings.extract_if(.., |(_, other)| other.remedy == first.remedy) {
            let severity = finding.severity.name().to_ascii_uppercase();
            text += &format!("{severity} {check}: {}\n", finding.summary);

            if !runbooks.contains(&finding.problem.runbook) {
                runbooks.push(finding.problem.runbook);
            }
        }

        text += &format!("  Remedy:  {}\n", first.remedy);
        text.extend(runbooks.iter().map(|runbook| format!("  Runbook: {runbook}\n")));
        text.push('\n');
    }

    // A member that is down is skipped by most checks.
    let mut skips: Vec<(&Skip, Vec<&str>)> = Vec::new();
    for outcome in &report.0 {
        for skip in &outcome.skips {
            match skips.iter_mut().find(|(known, _)| *known == skip) {
                Some((_, checks)) => checks.push(outcome.check),
                None => skips.push((skip, vec![outcome.check])),
            }
        }
    }
    for (skip, checks) in skips {
        text += &format!("Skipped {} ({})\n", checks.join(", "), skip.describe());
    }

    let passed = report.0.iter().filter(|outcome| outcome.status() == "passed");
    let passed: Vec<_> = passed.map(|outcome| outcome.check).collect();
    if !passed.is_empty() {
        text += &format!("Passed {}\n", passed.join(", "));
    }
    text + &report.summary() + "\n"
}

#[cfg(test)]
mod tests {
    use super::super::checks;
    use super::super::fixtures::{healthy, stop};
    use super::*;

    #[test]
    fn finding_has_its_remedy_and_no_control_characters() {
        let mut cluster = healthy();
        stop(&mut cluster, 2);
        cluster.members[2].listed.as_mut().unwrap().name = "\x1b[2J".to_owned();
        let wanted = "\
CRITICAL members: \\u{1b}[2J does not respond at http://n3:1: connection refused
  Remedy:  Read the end of its log, and start or restart it. Replace it only if its disk is lost, or the log says so: if other disks were rolled back, it has the only copy of some writes.
  Runbook: docs/operating/runbooks.md#a-member-is-down

Skipped leader, lag, versions, alarms, quota, compaction, disk, certificates, hashes, clients \
(\\u{1b}[2J: it does not respond)
Passed prefixes
Problems: 1, of which critical: 1. Of 12 checks, 1 passed, 10 skipped.
";
        assert_eq!(render(&checks::run(&cluster)), wanted);
    }
}
