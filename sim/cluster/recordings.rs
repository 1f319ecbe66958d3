//! Recordings of the members' flight recorders. They are real files, and are replayed after the
//! run.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use norn_node::NodeEvent;

use super::state::State;
use crate::event_log::history::{CheckResult, Failure};
use crate::flight::member::{RecordedMember, ReplayStep};

/// Size limit of a member's recording. A part is a 64th of it, so most incarnations have several
/// parts.
const BYTES_MAX: u64 = 8 << 20;
const INVARIANT: &str = "Replaying a recording reproduces the member's output.";

fn folder(state: &State) -> PathBuf {
    state.folder().join("flight")
}

pub(super) fn flags(state: &State) -> [String; 2] {
    [
        format!("--flight-recorder={}", folder(state).display()),
        format!("--flight-recorder-max-bytes={BYTES_MAX}"),
    ]
}

/// Checks a member's log line. Nothing in a run may make the recorder give up.
pub(super) fn check_line(host: usize, line: &str) -> CheckResult {
    match line.contains("the flight recorder has stopped") {
        true => Err(Failure::new(INVARIANT, format!("n{}: {line}", host + 1))),
        false => Ok(()),
    }
}

/// Replays each member from its first start. Then removes every second part and replays again, so
/// that the remaining parts must stand alone.
pub(super) fn check(state: &State) -> CheckResult {
    if !state.options.setting.has_recorder {
        return Ok(());
    }
    let root = folder(state);
    let broken = |why: String| Failure::new(INVARIANT, why.replace(&*root.to_string_lossy(), ""));
    for member in norn_flight::find_members(&root).map_err(|error| broken(error.to_string()))? {
        replay(&member).map_err(broken)?;
        let entries = fs::read_dir(&member).expect("the directory was just read");
        let parts: BTreeSet<_> = entries.flatten().map(|entry| entry.path()).collect();
        for part in parts.iter().skip(1).step_by(2) {
            fs::remove_dir_all(part).expect("a directory of this run");
        }
        replay(&member).map_err(|why| broken(format!("{why}, without every second part")))?;
    }
    Ok(())
}

fn replay(dir: &Path) -> Result<(), String> {
    let mut member = RecordedMember::read(dir)?;
    while member.next_step_time().is_some() {
        member.take_outputs();
        let why = match member.step()? {
            ReplayStep::Part { agrees: Some(false) } => {
                "its state is not the recorded one".to_owned()
            }
            ReplayStep::Differs { given, recorded } => {
                let events = member.take_outputs().events;
                // A recording does not have the disk's errors while a snapshot is installed.
                let installs =
                    |event: &_| matches!(event, NodeEvent::Log { text: "applied snapshot", .. });
                if recorded.has_failed && events.iter().any(installs) {
                    continue;
                }
                format!("{given:?} led to {recorded:?}, and now to {events:?}")
            }
            ReplayStep::Panicked(text) => text,
            _ => continue,
        };
        return Err(format!(
            "{}, life {}, turn {}: {why}",
            dir.display(),
            member.life,
            member.turns
        ));
    }
    Ok(())
}
