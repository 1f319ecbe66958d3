//! The results of seeds in the forms that programs read: JSON and JUnit XML.

use norn_harness::case_result::CaseResult;
use norn_harness::report::RunStatus;
use serde::Serialize;

use crate::cli::built_commit;
use crate::run_plan::case::{Case, profile_name};

/// The result of one seed. `docs/internals/simulator.md` describes the fields.
#[derive(Serialize)]
pub(crate) struct SeedResult {
    seed: u64,
    tier: &'static str,
    profile: &'static str,
    result: &'static str,
    invariant: Option<String>,
    report: Option<String>,
    command: String,
    commit: &'static str,
    trace: String,
    cpu_seconds: f64,
    #[serde(skip)]
    name: String,
}

impl SeedResult {
    pub(crate) fn new(case: &Case, ran: &CaseResult) -> SeedResult {
        let result = match ran.exit {
            RunStatus::Pass => "passed",
            RunStatus::Safety => "safety",
            RunStatus::Liveness => "liveness",
            RunStatus::Panic => "panic",
            RunStatus::Difference => "not-deterministic",
            RunStatus::Harness => "simulator-error",
        };

        SeedResult {
            seed: case.seed,
            tier: case.tier.name(),
            profile: profile_name(case.profile),
            result,
            invariant: ran.invariant.clone(),
            report: (ran.exit != RunStatus::Pass).then(|| ran.text.clone()),
            command: case.command_line(),
            commit: built_commit(),
            trace: format!("{:016x}", ran.stats.hash),
            cpu_seconds: ran.stats.cpu_us as f64 / 1e6,
            name: case.name(),
        }
    }

    pub(crate) fn to_json(&self) -> String {
        serde_json::to_string(self).expect("plain data has a JSON form")
    }
}

#[derive(Serialize)]
#[serde(rename = "testsuite")]
struct TestSuite<'a> {
    #[serde(rename = "@name")]
    name: &'static str,
    #[serde(rename = "@tests")]
    tests: usize,
    #[serde(rename = "@failures")]
    failures: usize,
    testcase: Vec<TestCase<'a>>,
}

#[derive(Serialize)]
struct TestCase<'a> {
    #[serde(rename = "@classname")]
    tier: &'static str,
    #[serde(rename = "@name")]
    name: &'a str,
    #[serde(rename = "@time")]
    seconds: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    failure: Option<TestFailure<'a>>,
    #[serde(rename = "system-out")]
    command: &'a str,
}

#[derive(Serialize)]
struct TestFailure<'a> {
    #[serde(rename = "@type")]
    kind: &'static str,
    #[serde(rename = "@message")]
    message: &'a str,
    #[serde(rename = "$text")]
    report: String,
}

/// An `error` of the sweep itself becomes one more failed case, so that the report is not green.
pub(crate) fn to_junit(results: &[SeedResult], error: Option<&str>) -> String {
    // XML cannot hold most control characters, not even escaped.
    let is_forbidden = |letter: char| letter.is_control() && letter != '\n';

    let cases = results.iter().map(|seed| TestCase {
        tier: seed.tier,
        name: &seed.name,
        seconds: seed.cpu_seconds,
        failure: seed.report.as_ref().map(|report| TestFailure {
            kind: seed.result,
            message: seed.invariant.as_deref().unwrap_or(seed.result),
            report: format!("{}replay: {}", report.replace(is_forbidden, "\u{fffd}"), seed.command),
        }),
        command: &seed.command,
    });

    let sweep = error.map(|error| TestCase {
        tier: "sweep",
        name: "sweep",
        seconds: 0.0,
        failure: Some(TestFailure {
            kind: "simulator-error",
            message: "the sweep is incomplete",
            report: error.replace(is_forbidden, "\u{fffd}"),
        }),
        command: "",
    });
    let testcase: Vec<TestCase<'_>> = cases.chain(sweep).collect();

    let suite = TestSuite {
        name: "norn-sim",
        tests: testcase.len(),
        failures: testcase.iter().filter(|case| case.failure.is_some()).count(),
        testcase,
    };
    quick_xml::se::to_string(&suite).expect("plain data has an XML form")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_of_an_unfinished_sweep_has_a_failure() {
        let report = to_junit(&[], Some("killed"));

        assert!(report.contains(r#"tests="1" failures="1""#), "{report}");
        assert!(to_junit(&[], None).contains(r#"failures="0""#));
    }
}
