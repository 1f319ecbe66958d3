//! A member of a cluster, and the end of its log.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The last entry of a log. As in an election, a higher term outranks a longer log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub struct Position {
    /// The term of the entry.
    pub term: u64,
    /// The index of the entry.
    pub index: u64,
}

impl Position {
    /// The position of this entry.
    pub fn new(term: u64, index: u64) -> Position {
        Position { term, index }
    }

    /// Whether a bootstrap or a restore has written the entry. Every leader has a higher term.
    pub fn is_before_first_leader(self) -> bool {
        self.term <= 1
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "term {}, index {}", self.term, self.index)
    }
}

/// What a member is for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// It counts towards the quorum.
    #[default]
    Voter,
    /// A learner that has asked to join, and votes once it has caught up.
    Joiner,
    /// A learner that an operator has added, and that stays one.
    Standby,
}

/// An entry of a cluster's membership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Member {
    /// The member ID.
    pub id: u64,
    /// Empty if it was added, and has never started.
    pub name: String,
    /// The URLs at which the other members dial it.
    pub peer_urls: Vec<String>,
    /// Whether it votes.
    pub role: Role,
    /// Whether it has published its client URLs, which it does at its first start.
    pub has_run: bool,
}

impl Member {
    /// Whether it is registered with one of these peer URLs.
    pub fn is_at(&self, urls: &[String]) -> bool {
        self.peer_urls.iter().any(|url| urls.contains(url))
    }
}
