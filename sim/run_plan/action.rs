//! A playground user's actions on a running cluster. Their effects last until another action ends
//! them.

use std::fmt;

/// An action on members, which are numbered from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UserAction {
    Kill(usize),
    Start(usize),
    Pause(usize),
    Resume(usize),
    /// Leaves no space on the member's disk.
    Fill(usize),
    Clear(usize),
    /// Cuts the link between two members, in both directions.
    Cut(usize, usize),
    Mend(usize, usize),
}

impl fmt::Display for UserAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            UserAction::Kill(member) => write!(f, "kill-{member}"),
            UserAction::Start(member) => write!(f, "start-{member}"),
            UserAction::Pause(member) => write!(f, "pause-{member}"),
            UserAction::Resume(member) => write!(f, "resume-{member}"),
            UserAction::Fill(member) => write!(f, "fill-{member}"),
            UserAction::Clear(member) => write!(f, "clear-{member}"),
            UserAction::Cut(one, other) => write!(f, "cut-{one}-{other}"),
            UserAction::Mend(one, other) => write!(f, "reconnect-{one}-{other}"),
        }
    }
}
