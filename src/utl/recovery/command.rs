//! The steps of `recover`: it reads the copies, chooses one, and shows what is lost. Nothing
//! changes until the user confirms.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use norn_command::exit::{CommandResult, bad_args, failed};
use norn_command::flags::{CommandLine, ParseOutcome};
use norn_command::stdin::confirm;
use norn_files::DataDirPaths;

use super::arguments::{Arguments, open_earlier};
use super::contents::Contents;
use super::copies::Copies;
use super::error::RecoveryError;
use super::input::RecoveryInput;
use super::location::{Location, is_same_file};
use super::plan::{RecoveryPlan, copy_flag};
use super::selection::{self, Unordered};
use super::{next_steps, report};
use crate::cli::arguments::command_error;
use crate::cli::flag_defaults::cli_spec;
use crate::data_dir::restore_marker;
use crate::files::ownership;

/// # Errors
/// The reason why the cluster cannot be recovered. In this case no data has changed.
pub fn run(line: &CommandLine) -> CommandResult {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let target = recover(line, now, &mut |text| print!("{text}"))?;

    ownership::log_ownership(&target);
    Ok(())
}

/// Runs the command with these words at the Unix time `now`, for the simulator.
///
/// # Errors
/// As for [`run`].
pub fn run_silently(words: &[String], now: Duration) -> CommandResult {
    let words = [&["recover".to_owned()], words].concat();

    match cli_spec("nornutl").parse(&words, &[])? {
        ParseOutcome::Run(line) => recover(&line, now, &mut |_| {}).map(drop),
        ParseOutcome::Help(_) => bad_args("the words ask for help"),
    }
}

/// Gives the report to `show`. Returns where the new member is.
fn recover(
    line: &CommandLine,
    now: Duration,
    show: &mut dyn FnMut(&str),
) -> CommandResult<DataDirPaths> {
    if !line.text("data-dir").is_empty() {
        restore_marker::write(Path::new(line.text("data-dir"))).map_err(command_error)?;
    }

    if line.args.is_empty() {
        return bad_args(
            "recover needs what is left: data directories, snapshots and continuous backups",
        );
    }

    let Arguments { mut named, mut found, unusable } = Arguments::open(line)?;
    if named.is_empty() {
        return failed(RecoveryError::NoCandidates);
    }
    show(&report::table(&named));

    let inputs = named.iter_mut().chain(&mut found);
    let mut contents: Vec<&mut Contents> = inputs.map(|input| &mut input.contents).collect();
    selection::share_records(&mut contents);
    selection::mark_diverged(&mut contents);

    let index = choose(line, &named, &found, show)?;
    let mut chosen = named.remove(index);
    let database = chosen.export().map_err(command_error)?;

    let data_dir = choose_data_dir(line, &chosen, &named)?;
    restore_marker::write(&data_dir).map_err(command_error)?;

    let mut copies = Copies { chosen, named, found, unusable };
    open_earlier(line, &data_dir, &mut copies);
    selection::share_records(&mut copies.contents_mut());

    let plan = RecoveryPlan::new(line, &copies, data_dir, &database, now)?;
    show(&report::plan(&plan, &copies));
    confirm_plan(line, &plan, &copies)?;

    let is_in_place = copies.chosen.location().is_some_and(|location| {
        location.is_same_as(&Location::DataDir(plan.target.data_dir.clone()))
    });

    let kept = plan.execute(&database).map_err(command_error)?;
    if let Some(kept) = &kept {
        show(&format!("The old state is in {}.\n", kept.display()));
    }

    let copy = kept.as_ref().filter(|_| is_in_place).unwrap_or(&copies.chosen.candidate.path);
    show(&next_steps::describe(&plan, copies.members(), copy));
    Ok(plan.target)
}

/// Returns the index of the copy that the flags select, or else of the one that contains all
/// others. `timelines` are the further ones of a backup, which are never chosen.
fn choose(
    line: &CommandLine,
    inputs: &[RecoveryInput],
    timelines: &[RecoveryInput],
    show: &mut dyn FnMut(&str),
) -> CommandResult<usize> {
    let is_selected = |input: &RecoveryInput| {
        let is_used = is_same_file(&input.candidate.path, Path::new(line.text("use")));
        (is_used || !line.is_set("use")) && (input.backup().is_some() || !line.is_set("to"))
    };
    let selected: Vec<usize> = (0..inputs.len()).filter(|at| is_selected(&inputs[*at])).collect();
    let contents: Vec<&Contents> = selected.iter().map(|at| &inputs[*at].contents).collect();

    if selected.is_empty() {
        return bad_args(
            "--use must name a SOURCE of the table, and with --to a continuous backup",
        );
    }

    let (one, other) = match selection::recommend(&contents) {
        Ok(best) => {
            let chosen = &inputs[selected[best]];
            let has_chosen = ["use", "to", "timeline"].iter().any(|flag| line.is_set(flag));
            let has_more =
                |other: &&RecoveryInput| !other.contents.surplus_over(&chosen.contents).is_empty();

            // A cluster beside the real one gives up nothing.
            match timelines.iter().find(has_more) {
                Some(other) if !has_chosen && copy_flag(line).is_none() => (chosen, other),
                _ => return Ok(selected[best]),
            }
        }
        Err(Unordered(one, other)) => (&inputs[selected[one]], &inputs[selected[other]]),
    };

    show(&report::differences(one, other));
    failed(format!(
        "no copy has all the writes, so nothing was changed. Choose one with {} or {}",
        one.selecting_flags(),
        other.selecting_flags()
    ))
}

/// The data directory of the new member.
fn choose_data_dir(
    line: &CommandLine,
    chosen: &RecoveryInput,
    others: &[RecoveryInput],
) -> CommandResult<PathBuf> {
    if !line.text("data-dir").is_empty() {
        return Ok(PathBuf::from(line.text("data-dir")));
    }
    if let Some(flag) = copy_flag(line) {
        return bad_args(format!("--{flag} needs a --data-dir of its own"));
    }

    // The member may have a WAL elsewhere, which would not fit the new one.
    if chosen.lacks_wal() {
        return bad_args(format!(
            "{} has no usable WAL: --data-dir must name a directory for the new member",
            chosen.candidate.path.display()
        ));
    }

    match [chosen].into_iter().chain(others).find_map(RecoveryInput::location) {
        Some(location) => Ok(location.data_dir().to_owned()),
        None => bad_args(
            "a snapshot is the most recent copy: --data-dir must name a directory for the new member",
        ),
    }
}

/// Asks for confirmation. `--yes` confirms a loss of writes that a copy holds only if a flag has
/// chosen that loss.
fn confirm_plan(line: &CommandLine, plan: &RecoveryPlan, copies: &Copies) -> CommandResult {
    if !line.bool("yes") {
        let is_confirmed = confirm("Type yes to do this: ").map_err(command_error)?;
        return if is_confirmed { Ok(()) } else { failed("nothing was changed") };
    }

    if line.is_set("use") || line.is_set("to") {
        return Ok(());
    }

    // A cluster beside the real one gives up nothing.
    if let Some(argument) = copies.unusable.first().filter(|_| !plan.is_copy) {
        return failed(format!(
            "{argument} is not usable, and may hold later writes, so nothing was changed. Correct \
             it, or confirm with {}",
            copies.chosen.selecting_flags()
        ));
    }

    // The WAL may be in a directory of its own, and has the member's last writes.
    let mut inputs = [&copies.chosen].into_iter().chain(&copies.named);
    if let Some(input) = inputs.find(|input| input.lacks_wal() && !plan.is_copy) {
        return failed(format!(
            "{} has no WAL, which may hold later writes, so nothing was changed. Link it, or confirm \
             with {}",
            input.label(),
            copies.chosen.selecting_flags()
        ));
    }

    let chosen = &copies.chosen;
    let loses_writes = |other: &&RecoveryInput| {
        !other.contents.has_gaps && !other.contents.surplus_over(&chosen.contents).is_empty()
    };

    let replaced = copies.in_data_dir(&plan.target.data_dir).filter(|_| !plan.is_copy);
    if let Some(other) = copies.named.iter().chain(replaced).find(loses_writes) {
        return failed(format!(
            "{} has writes that {} lacks, so nothing was changed. To give them up, \
             confirm with {}",
            other.label(),
            chosen.label(),
            chosen.selecting_flags()
        ));
    }

    let is_given_up = |other: &&RecoveryInput| {
        plan.users.given_up.iter().any(|given_up| given_up.label == other.label())
    };
    match copies.named.iter().chain(replaced).find(is_given_up) {
        Some(other) if !plan.users.is_old_on_purpose => failed(format!(
            "{} has other users or roles, so nothing was changed. To give them up, confirm with {}",
            other.label(),
            chosen.selecting_flags()
        )),
        _ => Ok(()),
    }
}
