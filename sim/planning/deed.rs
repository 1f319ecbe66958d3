//! A playground user's actions on a running cluster. Their effects last until another action ends
//! them.

use std::fmt;
use std::str::FromStr;

/// An action on members, which are numbered from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deed {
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

impl fmt::Display for Deed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Deed::Kill(member) => write!(f, "kill-{member}"),
            Deed::Start(member) => write!(f, "start-{member}"),
            Deed::Pause(member) => write!(f, "pause-{member}"),
            Deed::Resume(member) => write!(f, "resume-{member}"),
            Deed::Fill(member) => write!(f, "fill-{member}"),
            Deed::Clear(member) => write!(f, "clear-{member}"),
            Deed::Cut(one, other) => write!(f, "cut-{one}-{other}"),
            Deed::Mend(one, other) => write!(f, "mend-{one}-{other}"),
        }
    }
}

impl FromStr for Deed {
    type Err = String;

    fn from_str(text: &str) -> Result<Deed, String> {
        let wrong = || format!("{text}: unknown action");
        let mut words = text.split('-');
        let name = words.next().unwrap_or_default();
        let mut member = || words.next().and_then(|word| word.parse().ok()).ok_or_else(wrong);
        let deed = match name {
            "kill" => Deed::Kill(member()?),
            "start" => Deed::Start(member()?),
            "pause" => Deed::Pause(member()?),
            "resume" => Deed::Resume(member()?),
            "fill" => Deed::Fill(member()?),
            "clear" => Deed::Clear(member()?),
            "cut" => Deed::Cut(member()?, member()?),
            "mend" => Deed::Mend(member()?, member()?),
            _ => return Err(wrong()),
        };
        if words.next().is_some() { Err(wrong()) } else { Ok(deed) }
    }
}
