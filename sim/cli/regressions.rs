//! `norn-sim mutants FILE`: keeps the regression cases of a seed file valid.
//!
//! A change to the generator turns a seed into another run. So a case names the mutant that
//! restores its bug. If it no longer fails with that mutant, another one is searched for and
//! shrunk.

use crate::cli::args::Args;
use crate::cli::runner::Runner;
use crate::cli::shrink::{Budget, Shrinker};
use crate::event_log::report::RunStatus;
use crate::run_plan::case::{Case, parse_seed_file};
use crate::run_plan::reductions::Reductions;

pub(crate) fn refresh(args: &Args, file: &str) -> Result<RunStatus, String> {
    let with_path = |error: std::io::Error| format!("{file}: {error}");
    let text = norn_text::read_text_file(file).map_err(with_path)?;
    let only = args.cases.first().and_then(|case| case.plant);
    let is_wanted = |case: &Case| case.plant.is_some() && (only.is_none() || only == case.plant);
    let cases: Vec<Case> = parse_seed_file(&text)?.into_iter().filter(is_wanted).collect();
    if cases.is_empty() {
        return Err(format!("{file}: no case has such a mutant; add @plant=NAME after a seed"));
    }
    let runner = Runner::new(&cases)?;
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    let mut caught = 0;
    for at in 0..lines.len() {
        let Some(case) = parse_seed_file(&lines[at])?.pop().filter(is_wanted) else { continue };
        let Some(found) = find(&runner, &case, args)? else {
            println!("NOT FOUND within {} CPU seconds: {}", args.budget_s, case.command_line());
            continue;
        };
        caught += 1;
        println!("{}: {}", if found == case { "still fails" } else { "replaced" }, found.name());
        if found != case {
            lines[at] = with_case(&lines[at], &found);
            std::fs::write(file, lines.join("\n") + "\n").map_err(with_path)?;
        }
    }
    println!("caught {caught} of {}", cases.len());
    Ok(if caught == cases.len() { RunStatus::Pass } else { RunStatus::Harness })
}

/// Returns a shrunk case that fails with the mutant of `case`: that case itself, if possible.
fn find(runner: &Runner, case: &Case, args: &Args) -> Result<Option<Case>, String> {
    let plain = (0..).map(|seed| Case { seed, less: Reductions::default(), ..case.clone() });
    let mut cpu_us = 0;
    for candidate in std::iter::once(case.clone()).chain(plain) {
        let ran = runner.run(&candidate)?;
        cpu_us += ran.stats.cpu_us;
        match ran.promise {
            Some(_) if candidate.less != Reductions::default() => return Ok(Some(candidate)),
            Some(_) => {
                let budget = Budget::new(args.runs, args.time);
                return Shrinker::new(&candidate, budget, |case| runner.run(case))?
                    .shrink()
                    .map(Some);
            }
            None if cpu_us >= args.budget_s.saturating_mul(1_000_000) => break,
            None => {}
        }
    }
    Ok(None)
}

/// Replaces the seed and the reductions in a line of a seed file.
fn with_case(line: &str, case: &Case) -> String {
    let mut words = line.split_whitespace().skip(1).peekable();
    let mut new = vec![case.seed.to_string()];
    while let Some(tag) = words.next_if(|word| word.starts_with('@')) {
        new.extend((!tag.starts_with("@less=")).then(|| tag.to_owned()));
    }
    new.extend((case.less != Reductions::default()).then(|| format!("@less={}", case.less)));
    new.extend(words.map(str::to_owned));
    new.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaced_line_keeps_its_tags_and_description() {
        let old = "7 @less=ops=1 @storm @plant=VoteTwice two votes @once";
        let less = Reductions::parse("nodes=3:faults=1,2").unwrap();
        let case = Case { seed: 9, less, ..parse_seed_file(old).unwrap().remove(0) };
        let new = with_case(old, &case);
        assert_eq!(new, "9 @storm @plant=VoteTwice @less=nodes=3:faults=1,2 two votes @once");
        assert_eq!(parse_seed_file(&new).unwrap(), [case]);
    }
}
