//! Recordings of the members' flight recorders. They are real files, and are replayed after the
//! run.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use norn_harness::failure::{CheckResult, Failure};

use norn_node::{Node, NodeEvent};

use super::state::State;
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

/// Checks a member's log line. Only the repair of a damaged file may make the recorder give up.
pub(super) fn check_line(state: &State, host: usize, line: &str) -> CheckResult {
    let is_repair =
        line.contains("a repair cannot be replayed") && state.counts.borrow().flipped_bits > 0;

    if line.contains("the flight recorder has stopped") && !is_repair {
        return Err(Failure::new(INVARIANT, format!("n{}: {line}", host + 1)));
    }
    Ok(())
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
        replay(&member, Parts::All).map_err(broken)?;
        let entries = fs::read_dir(&member).expect("the directory was just read");
        let parts: BTreeSet<_> = entries.flatten().map(|entry| entry.path()).collect();
        for part in parts.iter().skip(1).step_by(2) {
            fs::remove_dir_all(part).expect("a directory of this run");
        }
        replay(&member, Parts::EverySecond)
            .map_err(|why| broken(format!("without every second part: {why}")))?;
    }
    Ok(())
}

/// The parts that a recording still has.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Parts {
    All,
    EverySecond,
}

fn replay(dir: &Path, parts: Parts) -> Result<(), String> {
    let mut member = RecordedMember::read(dir)?;
    while member.next_step_time().is_some() {
        let sent_before = entries_sent_from_wal(&member);
        let step = member.step()?;
        let events = member.take_outputs().events;

        // A part has no copy of the WAL, so it lacks the entries that a removed part has written.
        if parts == Parts::EverySecond && needs_old_entries(&member, &events) {
            return Ok(());
        }

        // A read that reaches the missing entries ends there, so its message is shorter.
        let has_read_wal = entries_sent_from_wal(&member) > sent_before;
        let differs = matches!(step, ReplayStep::Differs { .. });
        if parts == Parts::EverySecond && has_read_wal && differs {
            return Ok(());
        }

        let why = match step {
            ReplayStep::Part { agrees: Some(false) } => {
                "its state is not the recorded one".to_owned()
            }
            ReplayStep::Differs { given, recorded } => {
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

fn entries_sent_from_wal(member: &RecordedMember) -> u64 {
    member.node().map_or(0, Node::entries_sent_from_wal)
}

/// Whether a replayed leader is searching its WAL for a follower's entries, or has given that up.
fn needs_old_entries(member: &RecordedMember, events: &[NodeEvent]) -> bool {
    let Some(node) = member.node() else { return false };
    let raft = node.raft();

    let is_searching = raft.progress().any(|(id, _)| raft.wanted_from_archive(id).is_some());
    let has_given_up = events.iter().any(|event| {
        matches!(event, NodeEvent::Log { text, .. } if text.starts_with("cannot read old entries"))
    });
    is_searching || has_given_up
}
