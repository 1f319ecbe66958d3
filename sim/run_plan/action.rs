//! A playground user's actions on a running cluster. Their effects last until another action ends
//! them.

use std::fmt;
use std::str::FromStr;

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

impl FromStr for UserAction {
    type Err = String;

    fn from_str(text: &str) -> Result<UserAction, String> {
        let wrong = || format!("{text}: unknown action");
        let mut words = text.split('-');
        let name = words.next().unwrap_or_default();
        let mut member = || words.next().and_then(|word| word.parse().ok()).ok_or_else(wrong);
        let action = match name {
            "kill" => UserAction::Kill(member()?),
            "start" => UserAction::Start(member()?),
            "pause" => UserAction::Pause(member()?),
            "resume" => UserAction::Resume(member()?),
            "fill" => UserAction::Fill(member()?),
            "clear" => UserAction::Clear(member()?),
            "cut" => UserAction::Cut(member()?, member()?),
            // `mend` is the earlier spelling.
            "reconnect" | "mend" => UserAction::Mend(member()?, member()?),
            _ => return Err(wrong()),
        };
        if words.next().is_some() { Err(wrong()) } else { Ok(action) }
    }
}
