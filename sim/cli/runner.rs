//! Runner: runs cases of both tiers, in this process or in others.

use std::path::Path;

use norn_harness::case_result::CaseResult;
use norn_harness::causes;
use norn_harness::failure::Failure;
use norn_harness::panics;
use norn_harness::recording::Recording;
use norn_harness::report::{RunStatus, Stats};
use norn_harness::small_runs::RecordedRun;
use rustix::time::ClockId::ThreadCPUTime;

use crate::cli::launch::{Launcher, cpu_us};
use crate::cli::mutant_list;
use crate::core_tier::run::{Report, run};
use crate::event_log::verdict::describe_failure;
use crate::run_plan::case::{Case, Tier};

/// The programs that run cases.
#[derive(Default)]
pub struct Runner {
    /// Program of the core tier with mutants.
    mutated_core: Option<Launcher>,
    cluster: Option<Launcher>,
}

impl Runner {
    /// Builds the programs that the cases need.
    ///
    /// # Errors
    /// A program cannot be built, or a case is impossible.
    pub fn new<'a>(cases: impl IntoIterator<Item = &'a Case>) -> Result<Runner, String> {
        let mut needs_cluster = false;
        let mut cluster_has_mutant = false;
        let mut core_has_mutant = false;
        for case in cases {
            // A typo should not cost a build. All cases of a sweep have the same mutant.
            let has_mutant = case.mutant.is_some();
            if let Some(name) =
                case.mutant.as_ref().filter(|_| !cluster_has_mutant && !core_has_mutant)
            {
                mutant_list::find(name)?;
            }

            let is_cluster = case.tier == Tier::Cluster;
            if is_cluster && case.bug.is_some() {
                return Err("--bug is for the core tier, --plant for both".into());
            }

            needs_cluster |= is_cluster;
            cluster_has_mutant |= is_cluster && has_mutant;
            core_has_mutant |= !is_cluster && has_mutant;
        }

        let cluster = needs_cluster.then(|| Launcher::build(cluster_has_mutant)).transpose()?;
        let mutated_core = core_has_mutant.then(Launcher::build_planted_core).transpose()?;
        Ok(Runner { mutated_core, cluster })
    }

    pub fn run(&self, case: &Case) -> Result<CaseResult, String> {
        if self.runs_in_process(case) {
            Ok(run_core(case, false).0)
        } else {
            self.run_in_subprocess(case)
        }
    }

    /// Like [`Runner::run`]. A failing case is run again, to add the events that have led there.
    pub(crate) fn run_and_explain(&self, case: &Case) -> Result<CaseResult, String> {
        let mut ran = self.run(case)?;

        // The events of a run that does not end would not fit into memory.
        if ran.invariant.as_ref().is_some_and(|invariant| invariant != "Every run terminates.") {
            ran.text = self.record(case)?.0.text;
        }
        Ok(ran)
    }

    /// Like [`Runner::run`], for shrinking. A small simulation of the cluster tier has its exact
    /// number of events only if it runs alone, or if the whole seed is recorded.
    pub(crate) fn run_and_count(&self, case: &Case) -> Result<CaseResult, String> {
        let ran = self.run(case)?;

        let is_in_seed = ran.stats.small_run.is_some() && case.less.small_run.is_none();
        if is_in_seed && case.tier == Tier::Cluster { Ok(self.record(case)?.0) } else { Ok(ran) }
    }

    /// Runs a case in another process, whatever its tier.
    pub(crate) fn run_in_subprocess(&self, case: &Case) -> Result<CaseResult, String> {
        self.launch(case, None)
    }

    /// Runs a case and records all its events.
    pub fn record(&self, case: &Case) -> Result<(CaseResult, Recording), String> {
        let (mut ran, recording) = if self.runs_in_process(case)
            && let (ran, Some(recording)) = run_core(case, true)
        {
            (ran, recording)
        } else {
            let file = tempfile::NamedTempFile::new().map_err(|error| error.to_string())?;
            (self.launch(case, Some(file.path()))?, Recording::read(file.path())?)
        };

        ran.text += &causes::explain(&recording);
        Ok((ran, recording))
    }

    fn runs_in_process(&self, case: &Case) -> bool {
        case.tier == Tier::Core && case.mutant.is_none()
    }

    fn launch(&self, case: &Case, recording: Option<&Path>) -> Result<CaseResult, String> {
        let launcher = match case.tier {
            Tier::Cluster => self.cluster.as_ref().ok_or("the cluster tier was not built")?,
            Tier::Core if case.mutant.is_some() => {
                self.mutated_core.as_ref().ok_or("the core tier was not built with mutants")?
            }
            Tier::Core => &Launcher::own()?,
        };

        launcher.run(case, recording)
    }
}

/// Runs a case of the core tier in this thread.
pub fn run_core(case: &Case, keeps_records: bool) -> (CaseResult, Option<Recording>) {
    let started = cpu_us(ThreadCPUTime);
    let mut report = match panics::catch(|| run(case.options(), keeps_records)) {
        Ok(report) => report,
        Err(message) => return (panic_result(case.seed, &message), None),
    };

    let mut ran = summarize(&report);
    if let Some(small_run) = &report.small_run {
        ran = summarize_small_run(case.seed, small_run, report.failure.as_ref(), ran);
    }
    ran.stats.cpu_us = cpu_us(ThreadCPUTime) - started;

    let hash = report.trace_hash;
    let failure = report.failure.as_ref();
    let recording = report.records.take().map(|records| match report.small_run {
        Some(small_run) => small_run.into_recording(hash, failure),
        None => Recording::new(report.options.setup(), hash, failure, records),
    });
    (ran, recording)
}

/// Replaces what `ran` says about the cluster, which has passed or has not run.
pub(super) fn summarize_small_run(
    seed: u64,
    run: &RecordedRun,
    failure: Option<&Failure>,
    ran: CaseResult,
) -> CaseResult {
    let events = run.records.len() as u64;

    let mut text = format!(
        "seed {seed}: trace {:016x}, small simulation {} ({}), {events} events\n",
        ran.stats.hash, run.number, run.name
    );
    describe_failure(seed, failure, &mut text);

    let stats = Stats { events, drawn: run.steps as u64, small_run: Some(run.number), ..ran.stats };
    CaseResult { stats, text, ..ran }
}

fn panic_result(seed: u64, message: &str) -> CaseResult {
    CaseResult {
        exit: RunStatus::Harness,
        stats: Stats::default(),
        tally: Default::default(),
        invariant: None,
        text: format!("FAILED seed {seed}: the simulator panicked\n{message}\n"),
    }
}

fn summarize(report: &Report) -> CaseResult {
    let seed = report.options.seed;
    let given_up = match report.effort.given_up {
        0 => String::new(),
        count => format!(", {count} of {} keys given up", report.effort.keys),
    };
    let unfollowed = match report.lost_at {
        None => String::new(),
        Some(index) => format!(", log not followed from index {index}"),
    };

    let mut text = format!(
        "seed {seed}: trace {:016x}, {} members, {:.0} s, {} operations ({} unknown), revision {}, {} terms, {}, \
         {} hashes compared{}{}\n",
        report.trace_hash,
        report.options.nodes,
        report.simulated_us as f64 / 1e6,
        report.ops,
        report.unknown,
        report.revision,
        report.terms,
        report.counts,
        report.hashes_compared,
        given_up,
        unfollowed,
    );
    let exit = describe_failure(seed, report.failure.as_ref(), &mut text);

    let stats = Stats {
        hash: report.trace_hash,
        simulated_us: report.simulated_us,
        ops: report.ops as u64,
        events: report.counts.events,
        unsearched: report.effort.given_up as u64,
        unfollowed: report.lost_at.is_some().into(),
        faults: report.counts.faults as u64,
        drawn: report.drawn as u64,
        cpu_us: 0,
        small_run: None,
    };

    let invariant = report.failure.as_ref().map(|failure| failure.invariant.to_owned());
    CaseResult { exit, stats, tally: report.tally.clone(), invariant, text }
}
