//! Finds and reads the copies: those that the arguments name, and earlier ones beside them.

use std::io::ErrorKind;
use std::path::Path;

use norn_command::exit::{CommandResult, bad_args};
use norn_command::flags::CommandLine;

use super::backup::{self, Timeline};
use super::copies::Copies;
use super::error::RecoveryError;
use super::input::{InputError, RecoveryInput};
use super::location::{self, Location};
use crate::cli::arguments::{command_error, lock_timeout};
use crate::data_dir::placeholder;

/// Maximum number of earlier directories that are compared without being named. Each takes as long
/// as an export, and the oldest hardly matter.
const EARLIER_DIRECTORIES_MAX: usize = 3;
/// The same for the timelines of a backup that a later one has replaced. Each is a whole download.
const EARLIER_TIMELINES_MAX: usize = 1;

/// The copies behind the arguments.
#[derive(Default)]
pub(super) struct Arguments {
    /// Those that may be chosen.
    pub(super) named: Vec<RecoveryInput>,
    /// Those that are only compared.
    pub(super) found: Vec<RecoveryInput>,
    /// The arguments that cannot be read, or not completely.
    pub(super) unusable: Vec<String>,
}

impl Arguments {
    /// Reads the copies, and reports those that are not usable.
    pub(super) fn open(line: &CommandLine) -> CommandResult<Arguments> {
        check_usage(line)?;

        let mut arguments = Arguments::default();
        for argument in &line.args {
            if backup::is_backup(argument) {
                arguments.open_backup(line, argument)?;
            } else if let Err(reason) = arguments.open_path(line, Path::new(argument)) {
                println!("not usable: {reason}");
                arguments.unusable.push(argument.clone());
            }
        }
        Ok(arguments)
    }

    /// Each timeline of a backup is a copy, unless the flags select one point.
    fn open_backup(&mut self, line: &CommandLine, target: &str) -> CommandResult {
        let timelines = backup::list(target, line).map_err(command_error)?;
        let open = |timeline: Option<i64>, point: &str| {
            let (restored, file) =
                backup::restore(target, timeline, point, line).map_err(command_error)?;
            RecoveryInput::from_backup(target, restored, file).map_err(command_error)
        };
        let open_last =
            |timeline: &Timeline| open(Some(timeline.number.into()), &timeline.last_point());

        if line.is_set("to") || line.is_set("timeline") {
            let number = line.is_set("timeline").then(|| line.int("timeline"));
            let listed = timelines.iter().find(|listed| Some(listed.number.into()) == number);

            let mut input = match listed {
                _ if line.is_set("to") => open(number, line.text("to"))?,
                Some(timeline) => open_last(timeline)?,
                None => open(number, backup::LATEST)?,
            };
            input.note_later_revisions(&timelines);
            let chosen = input.backup().map(|restored| restored.timeline);
            self.named.push(input);

            for other in timelines.iter().filter(|other| Some(other.number) != chosen) {
                self.compare(target, other, other.is_current.then(|| open_last(other)));
            }
            return Ok(());
        }

        let mut is_complete = !timelines.iter().any(|timeline| timeline.is_backup_damaged);
        let (mut current, mut earlier): (Vec<Timeline>, _) =
            timelines.into_iter().partition(|timeline| timeline.is_current);

        // A new timeline is not listed until it has its first snapshot.
        if current.is_empty() {
            current.extend(earlier.pop());
            is_complete = false;
        }

        // Some damage shows only in a restore, which then prints what can be restored.
        for timeline in current {
            match open_last(&timeline) {
                Ok(input) => self.named.push(input),
                Err(_) => {
                    println!("not usable: the end of timeline {} of {target}", timeline.number);
                    is_complete = false;
                }
            }
        }

        if !is_complete {
            self.unusable.push(format!("a part of {target}"));
        }

        for (age, timeline) in earlier.into_iter().rev().enumerate() {
            let opened = (age < EARLIER_TIMELINES_MAX).then(|| open_last(&timeline));
            self.compare(target, &timeline, opened);
        }
        Ok(())
    }

    /// Adds a timeline that is never chosen, or says that it has not been read.
    fn compare(
        &mut self,
        target: &str,
        timeline: &Timeline,
        opened: Option<CommandResult<RecoveryInput>>,
    ) {
        let Timeline { number, revision, .. } = timeline;

        match opened {
            Some(Ok(input)) => self.found.push(input),
            _ => println!(
                "not compared: timeline {number} of {target}, which ends at revision {revision}. To \
                 read it, pass --timeline {number}"
            ),
        }
    }

    fn open_path(&mut self, line: &CommandLine, path: &Path) -> Result<(), InputError> {
        let path = placeholder::resolve(path).map_err(RecoveryError::Member)?;
        if !path.is_dir() {
            self.named.push(RecoveryInput::from_snapshot(&path, lock_timeout(line))?);
            return Ok(());
        }

        // A directory that a remedy has emptied stands for what was moved aside.
        let own = Location::of(&path);
        let earlier = if own.has_data() { Vec::new() } else { location::find_earlier(&path) };
        let locations = if earlier.is_empty() { vec![own] } else { earlier };

        for location in locations {
            let mut open = self.named.iter().filter_map(RecoveryInput::location);
            if open.any(|open| open.is_same_as(&location)) {
                continue;
            }

            // Only the last export is kept, so that many directories need no more space than one.
            self.named.iter_mut().for_each(RecoveryInput::drop_export);
            self.named.push(RecoveryInput::from_directory(location, lock_timeout(line))?);
        }
        Ok(())
    }
}

/// Refuses the words that would be ignored.
fn check_usage(line: &CommandLine) -> CommandResult {
    // Such a word may be the rest of a time, and its first word a valid revision or local time.
    let names_nothing = |argument: &&String| {
        let error = Path::new(argument).symlink_metadata().err();
        !backup::is_backup(argument)
            && error.is_some_and(|error| error.kind() == ErrorKind::NotFound)
    };
    if let Some(argument) = line.args.iter().find(names_nothing) {
        return bad_args(format!(
            "{argument:?} does not exist, so nothing was changed. Correct or remove it. A time with \
             spaces needs quotes, as in --to '10m ago'"
        ));
    }

    if let Some(timeline) =
        line.args.iter().find(|argument| backup::is_timeline(Path::new(argument)))
    {
        return bad_args(format!(
            "{timeline} is one timeline of a continuous backup. Name the directory that contains it, \
             and choose the timeline with --timeline"
        ));
    }

    let has_backup = line.args.iter().any(|argument| backup::is_backup(argument));
    let needs_backup = |flag: &&str| line.is_set(flag) && !has_backup;
    if let Some(flag) = ["to", "timeline", backup::KEY_FLAG].into_iter().find(needs_backup) {
        return bad_args(format!("--{flag} needs a continuous backup among the arguments"));
    }

    // An unset shell variable must not make the command replace a member.
    if line.is_set("data-dir") && line.text("data-dir").is_empty() {
        return bad_args("--data-dir is empty: name a directory, or remove the flag");
    }
    Ok(())
}

/// Reads the member that the new one replaces, and those that were moved aside in its directory or
/// in a named one. They are never chosen, but the operator learns what they hold.
pub(super) fn open_earlier(line: &CommandLine, data_dir: &Path, copies: &mut Copies) {
    let mut earlier = location::find_earlier(data_dir);
    for named in copies.all().filter_map(RecoveryInput::location) {
        earlier.extend(location::find_earlier(named.data_dir()));
    }

    let replaced = Some(Location::DataDir(data_dir.to_owned())).filter(Location::has_data);
    let mut seen: Vec<Location> =
        copies.all().filter_map(RecoveryInput::location).cloned().collect();

    for location in replaced.into_iter().chain(earlier) {
        if seen.iter().any(|other| other.is_same_as(&location)) {
            continue;
        }
        seen.push(location.clone());

        // The replaced member comes first, and may be one more.
        let path = location.path().display().to_string();
        let compared = copies.found.iter().filter_map(RecoveryInput::location).count();
        if compared > EARLIER_DIRECTORIES_MAX {
            println!("not compared: {path} is older. To compare it, add it to the arguments");
            continue;
        }

        match RecoveryInput::from_directory(location, lock_timeout(line)) {
            Ok(mut input) => {
                input.drop_export();
                copies.found.push(input);
            }
            Err(reason) => println!("not compared: {path}: {reason}"),
        }
    }
}
