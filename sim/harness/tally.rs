//! Counts of each kind of event. They show what a sweep actually exercised.

use std::fmt::Write as _;

use norn_raft::MessageKind;

use crate::fault::FaultKind;
use crate::record::{CallOutcome, EventKind};

const MESSAGES: usize = MessageKind::ALL.len();
const FAULTS: usize = FaultKind::ALL.len();
const ROLES: [&str; 4] = ["Follower", "PreCandidate", "Candidate", "Leader"];
const EFFECTS: [&str; 11] = [
    "message lost",
    "message duplicated",
    "message on a cut link",
    "message to a stopped member",
    "power off",
    "killed",
    "start aborted",
    "exited",
    "failed",
    "snapshot sent",
    "outcome unknown",
];
const TALLY_PREFIX: &str = "tally";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventCounts {
    /// Messages between members, by kind.
    pub messages: [u64; MESSAGES],
    /// Injected faults, by kind.
    pub faults: [u64; FAULTS],
    /// Number of times that members took each role.
    pub roles: [u64; ROLES.len()],
    /// Effects of faults and other rare events, in the order of `EFFECTS`.
    pub blows: [u64; EFFECTS.len()],
}

impl Default for EventCounts {
    fn default() -> EventCounts {
        EventCounts {
            messages: [0; MESSAGES],
            faults: [0; FAULTS],
            roles: [0; ROLES.len()],
            blows: [0; EFFECTS.len()],
        }
    }
}

impl EventCounts {
    pub fn count(&mut self, event: &EventKind) {
        let effect = match *event {
            EventKind::Send { kind, copies, .. } => {
                self.messages[usize::from(kind)] += 1;
                match copies {
                    0 => 0,
                    1 => return,
                    _ => 1,
                }
            }
            EventKind::Fault { kind, .. } => return self.faults[kind.position()] += 1,
            EventKind::Drop { is_cut, .. } => {
                if is_cut {
                    2
                } else {
                    3
                }
            }
            EventKind::Crash { power, .. } => {
                if power {
                    4
                } else {
                    5
                }
            }
            EventKind::StartCut { .. } => 6,
            EventKind::End { .. } => 7,
            EventKind::Failed { .. } => 8,
            EventKind::Snapshot { .. } => 9,
            EventKind::Answer { end: CallOutcome::Unknown, .. } => 10,
            _ => return,
        };
        self.blows[effect] += 1;
    }

    fn all(&self) -> impl Iterator<Item = &u64> {
        self.messages.iter().chain(&self.faults).chain(&self.roles).chain(&self.blows)
    }

    fn all_mut(&mut self) -> impl Iterator<Item = &mut u64> {
        let EventCounts { messages, faults, roles, blows } = self;
        messages.iter_mut().chain(faults).chain(roles).chain(blows)
    }

    pub fn add(&mut self, other: &EventCounts) {
        self.all_mut().zip(other.all()).for_each(|(sum, n)| *sum += n);
    }

    /// Formats the counts as a line for another `norn-sim` process.
    pub fn to_line(&self) -> String {
        self.all().fold(TALLY_PREFIX.to_owned(), |mut line, n| {
            let _ = write!(line, " {n}");
            line
        })
    }

    pub fn parse(line: &str) -> Option<EventCounts> {
        let mut words = line.strip_prefix(TALLY_PREFIX)?.split_whitespace();
        let mut tally = EventCounts::default();
        for n in tally.all_mut() {
            *n = words.next()?.parse().ok()?;
        }
        words.next().is_none().then_some(tally)
    }

    /// Formats the counts for humans. Kinds that this tier has but that never occurred are shown
    /// with a zero.
    pub fn summary(&self, is_cluster: bool) -> String {
        let messages = MessageKind::ALL.iter().zip(&self.messages);
        let messages = messages.filter(|(kind, n)| is_sent_between_members(**kind) || **n > 0);
        let faults = FaultKind::ALL.iter().zip(&self.faults);
        let faults = faults.filter(|(kind, n)| kind.occurs_in_tier(is_cluster) || **n > 0);
        let lines = [
            ("messages", format_counts(messages.map(|(kind, n)| (kind.name(), *n)))),
            ("faults", format_counts(faults.map(|(kind, n)| (kind.name(), *n)))),
            ("roles", format_counts(ROLES.into_iter().zip(self.roles))),
            ("effects", format_counts(EFFECTS.into_iter().zip(self.blows).filter(|(_, n)| *n > 0))),
        ];
        lines.iter().fold(String::new(), |mut text, (name, list)| {
            let _ = writeln!(text, "{name}: {list}");
            text
        })
    }

    /// The kinds of faults that have occurred, with their counts.
    pub fn injected_faults(&self) -> String {
        let counts = FaultKind::ALL.iter().zip(self.faults).filter(|(_, count)| *count > 0);

        format_counts(counts.map(|(kind, count)| (kind.name(), count)))
    }

    /// The message kinds that members send and the fault kinds of this tier that never occurred.
    pub fn missing(&self, is_cluster: bool) -> Vec<&'static str> {
        let messages = MessageKind::ALL.iter().zip(&self.messages);
        let messages = messages.filter(|(kind, n)| is_sent_between_members(**kind) && **n == 0);
        let faults = FaultKind::ALL.iter().zip(&self.faults);
        let faults = faults.filter(|(kind, n)| kind.occurs_in_tier(is_cluster) && **n == 0);
        let names = messages.map(|(kind, _)| kind.name());
        names.chain(faults.map(|(kind, _)| kind.name())).collect()
    }
}

/// Whether Norn members send each other messages of this kind. The leader itself starts leadership
/// transfers, so no member sends a request for one.
fn is_sent_between_members(kind: MessageKind) -> bool {
    !kind.is_local() && !matches!(kind, MessageKind::ForgetLeader | MessageKind::TransferLeader)
}

fn format_counts(of: impl Iterator<Item = (&'static str, u64)>) -> String {
    of.map(|(name, n)| format!("{name} {n}")).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tally_line_round_trips() {
        let mut tally = EventCounts::default();
        tally.all_mut().enumerate().for_each(|(at, n)| *n = at as u64);
        assert_eq!(EventCounts::parse(&tally.to_line()), Some(tally.clone()));
        assert_eq!(EventCounts::parse(&format!("{} 1", tally.to_line())), None);
        assert_eq!(EventCounts::parse("tally 1 2"), None);
    }
}
