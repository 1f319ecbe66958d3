//! The report of a failure, and its diagram.

use std::fmt;
use std::path::{Path, PathBuf};

use norn_harness::failure::Failure;
use norn_harness::page::{self, PageHeader};
use norn_harness::record::{EventKind, TraceRecord};
use norn_harness::recording::Recording;
use norn_harness::{causes, report};

/// The variable that names other seeds than the test does.
pub(crate) const SEEDS_VARIABLE: &str = "NORN_SEEDS";
/// The lines of a case that are shown. The diagram has all.
const CASE_LINES_MAX: usize = 40;

/// A violated invariant, with the seed and the smallest case that show it.
pub struct Report {
    seed: u64,
    invariant: &'static str,
    text: String,
    diagram: Option<PathBuf>,
}

impl Report {
    /// Writes the diagram, if the failure has a `recording`. `service` is the name of its type.
    pub(crate) fn new(
        service: &str,
        seed: u64,
        failure: &Failure,
        recording: Option<&Recording>,
    ) -> Report {
        let recorded = recording.and_then(|recording| recording.failure.as_ref());
        let detail = recorded.map_or(&failure.detail, |recorded| &recorded.detail);

        let mut text = format!("FAILED seed {seed}: {}\n", failure.invariant);
        report::write_lines(detail, &mut text);

        let command = format!("{SEEDS_VARIABLE}={seed} cargo test");
        let mut diagram = None;

        if let Some(recording) = recording {
            text += &describe_case(recording);

            match write_diagram(service, seed, recording, &command) {
                Ok(file) => text += &format!("\ndiagram: {}\n", diagram.insert(file).display()),
                Err(error) => text += &format!("\ncannot write the diagram: {error}\n"),
            }
        } else {
            text += "\nThe seed has passed when it ran again, so the service or a generator depends \
                     on a clock, on random numbers or on the order of a hash map.\n";
        }

        text += &format!("repeat:  {command}");
        Report { seed, invariant: failure.invariant, text, diagram }
    }

    /// The seed that has failed.
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// The sentence that was violated.
    pub fn invariant(&self) -> &str {
        self.invariant
    }

    /// The HTML page that shows the smallest case.
    pub fn diagram(&self) -> Option<&Path> {
        self.diagram.as_deref()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// `unwrap` prints this form.
impl fmt::Debug for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for Report {}

fn describe_case(recording: &Recording) -> String {
    let is_step = |record: &&TraceRecord| {
        use EventKind::*;
        matches!(
            record.what,
            Ask { .. } | Answer { .. } | Fault { .. } | Crash { .. } | Retire { .. }
        )
    };
    let steps: Vec<&TraceRecord> = recording.records.iter().filter(is_step).collect();
    let omitted = steps.len().saturating_sub(CASE_LINES_MAX);

    let mut text = format!("\nsmallest case ({}):\n", recording.setup.options);
    if omitted > 0 {
        text += &format!("  {omitted} earlier lines are in the diagram\n");
    }
    for step in &steps[omitted..] {
        report::write_lines(step.to_string().trim_end(), &mut text);
    }

    // If one member alone fails, its messages explain nothing.
    if recording.records.iter().any(|record| matches!(record.what, EventKind::Send { .. })) {
        text += "\n";
        text += &causes::explain(recording);
    }
    text
}

/// The page goes beside the test's program, which is in cargo's `target`.
fn write_diagram(
    service: &str,
    seed: u64,
    recording: &Recording,
    command: &str,
) -> std::io::Result<PathBuf> {
    let name = service.replace(|letter: char| !letter.is_ascii_alphanumeric(), "_");
    let file = std::env::current_exe()?.with_file_name(format!("{name}-seed-{seed}.html"));

    let header = PageHeader {
        title: format!("{name}, seed {seed}"),
        commit: format!("Norn {}", env!("CARGO_PKG_VERSION")),
        replay: command.to_owned(),
    };

    std::fs::write(&file, page::render(recording, &header))?;
    Ok(file)
}
