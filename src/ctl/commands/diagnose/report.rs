//! The results of the checks.

use super::observed::{Member, Unavailable};
use super::problems::Problem;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Severity {
    Warning,
    Critical,
}

impl Severity {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Severity::Warning => "warning",
            Severity::Critical => "critical",
        }
    }
}

#[derive(Debug)]
pub(super) struct Finding {
    pub severity: Severity,
    pub problem: &'static Problem,
    pub summary: String,
    pub remedy: String,
}

/// A part of a check that could not run.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Skip {
    /// Empty if it is not about single members.
    pub members: Vec<String>,
    pub reason: String,
}

#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub check: &'static str,
    pub findings: Vec<Finding>,
    pub skips: Vec<Skip>,
}

impl Outcome {
    pub(crate) fn find(&mut self, severity: Severity, problem: &'static Problem, summary: String) {
        self.advise(severity, problem, &summary, problem.remedy);
    }

    /// Like [`Outcome::find`], with a remedy that fits this cluster.
    pub(crate) fn advise(
        &mut self,
        severity: Severity,
        problem: &'static Problem,
        summary: &str,
        remedy: &str,
    ) {
        let summary = printable(summary);
        let remedy = printable(remedy);
        self.findings.push(Finding { severity, problem, summary, remedy });
    }

    pub(crate) fn skip(&mut self, member: Option<&Member>, reason: &Unavailable) {
        let reason = printable(&reason.0);
        let label = member.map(|member| printable(&member.label()));
        match self.skips.iter_mut().find(|skip| skip.reason == reason) {
            Some(skip) => {
                if let Some(label) = label
                    && !skip.members.contains(&label)
                {
                    skip.members.push(label);
                }
            }
            None => self.skips.push(Skip { members: label.into_iter().collect(), reason }),
        }
    }

    /// A check has passed only if all of it ran.
    pub(crate) fn status(&self) -> &'static str {
        match self.findings.iter().map(|finding| finding.severity).max() {
            Some(severity) => severity.name(),
            None if self.skips.is_empty() => "passed",
            None => "skipped",
        }
    }
}

pub(super) struct Report(pub Vec<Outcome>);

impl Report {
    /// The findings with their checks, the most severe first.
    pub(crate) fn findings(&self) -> Vec<(&'static str, &Finding)> {
        let mut findings = Vec::new();
        for outcome in &self.0 {
            findings.extend(outcome.findings.iter().map(|finding| (outcome.check, finding)));
        }
        findings.sort_by_key(|(_, finding)| std::cmp::Reverse(finding.severity));
        findings
    }

    pub(crate) fn severity(&self) -> Option<Severity> {
        self.findings().first().map(|(_, finding)| finding.severity)
    }

    /// The result in one line.
    pub(crate) fn summary(&self) -> String {
        let findings = self.findings();
        let critical =
            findings.iter().filter(|(_, finding)| finding.severity == Severity::Critical).count();
        let count = |status| self.0.iter().filter(|outcome| outcome.status() == status).count();
        let passed = count("passed");
        let skipped = count("skipped");

        let found = match findings.len() {
            0 if passed == 0 => "The cluster could not be examined.".to_owned(),
            0 => "No problems found.".to_owned(),
            all => format!("Problems: {all}, of which critical: {critical}."),
        };
        format!("{found} Of {} checks, {passed} passed, {skipped} skipped.", self.0.len())
    }
}

impl Skip {
    /// The members and the reason.
    pub(crate) fn describe(&self) -> String {
        if self.members.is_empty() {
            self.reason.clone()
        } else {
            format!("{}: {}", self.members.join(", "), self.reason)
        }
    }
}

/// Escapes control characters. Names and messages come from servers and their clients, and a
/// terminal would interpret them.
pub(super) fn printable(text: &str) -> String {
    let escape = |c: char| if c.is_control() { c.escape_default().to_string() } else { c.into() };
    text.chars().map(escape).collect()
}
