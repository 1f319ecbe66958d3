//! `norn-sim mutants FILE`: keeps the regression cases of a seed file valid.
//!
//! A change to the generator turns a seed into another run. So a case names the mutant that
//! restores its bug. If it no longer fails with that mutant, another one is searched for and
//! shrunk.

use norn_harness::report::RunStatus;
use norn_harness::shrink::{Budget, Search};

use crate::cli::args::Args;
use crate::cli::mutant_list;
use crate::cli::runner::Runner;
use crate::cli::shrink::shrink;
use crate::run_plan::case::{Case, parse_seed_line};
use crate::run_plan::reductions::Reductions;

/// Checks the cases of `file`, or only those of one mutant or tier, and replaces the stale ones.
pub(crate) fn refresh(args: &Args, file: &str) -> Result<RunStatus, String> {
    let with_path = |error: std::io::Error| format!("{file}: {error}");
    let text = norn_go::text::read_file(file).map_err(with_path)?;
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();

    // Each is the index of a line, and its case.
    let mut wanted = Vec::new();
    for (at, line) in lines.iter().enumerate() {
        if let Some(case) = parse_seed_line(line)?
            && let Some(mutant) = &case.mutant
            && args.mutant().is_none_or(|only| only == mutant)
            && args.selects_tier_of(&case)
        {
            wanted.push((at, case));
        }
    }
    if wanted.is_empty() {
        return Err(format!("{file}: no case has such a mutant; add @plant=NAME after a seed"));
    }

    // The simulator includes `sim/seeds.txt`, so it would be built again after each replaced line.
    let runner = Runner::new(wanted.iter().map(|(_, case)| case))?;

    let mut caught = 0;
    for (at, case) in &wanted {
        let Some(found) = find(&runner, case, args)? else {
            let command = case.command_line();
            println!("NOT FOUND within {} CPU seconds: {command}", args.budget_s);
            continue;
        };

        caught += 1;
        if found == *case {
            println!("still fails: {}", case.name());
        } else {
            println!("replaced: {}", found.name());
            lines[*at] = with_case(&lines[*at], &found);
            std::fs::write(file, lines.join("\n") + "\n").map_err(with_path)?;
        }
    }

    println!("caught {caught} of {}", wanted.len());
    Ok(if caught == wanted.len() { RunStatus::Pass } else { RunStatus::Harness })
}

/// Returns a shrunk case that fails with the mutant of `case`: that case itself, if possible.
fn find(runner: &Runner, case: &Case, args: &Args) -> Result<Option<Case>, String> {
    let mutant = mutant_list::find(case.mutant.as_deref().ok_or("no mutant")?)?;
    let less = mutant.case(0)?.less;
    let unshrunk = (0..).map(|seed| Case { seed, less: less.clone(), ..case.clone() });

    let mut cpu_us = 0;
    for candidate in std::iter::once(case.clone()).chain(unshrunk) {
        let ran = runner.run(&candidate)?;
        if ran.invariant.is_some() {
            if candidate.less != less {
                return Ok(Some(candidate));
            }

            let budget = Budget::new(args.runs, args.time);
            let mut search =
                Search::begin(&candidate, budget, |case: &Case| runner.run_and_count(case))?;
            search.iter_mut().try_for_each(shrink)?;
            return Ok(search.map(|search| search.best));
        }

        cpu_us += ran.stats.cpu_us;
        if cpu_us >= args.budget_s.saturating_mul(1_000_000) {
            break;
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
        let parse = |line: &str| parse_seed_line(line).unwrap().unwrap();
        let case = Case { seed: 9, less, ..parse(old) };

        let new = with_case(old, &case);
        assert_eq!(new, "9 @storm @plant=VoteTwice @less=nodes=3:faults=1,2 two votes @once");
        assert_eq!(parse(&new), case);
    }
}
