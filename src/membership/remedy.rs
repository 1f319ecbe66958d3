//! The kinds of advice.

use std::fmt;

use serde::{Deserialize, Serialize};

macro_rules! remedies {
    ($($(#[doc = $doc:literal])+ $name:ident: $code:literal, $summary:literal;)*) => {
        /// What an operator should do. Each has a process test that follows it.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
        pub enum Remedy {
            $($(#[doc = $doc])+ #[serde(rename = $code)] $name,)*
        }

        impl Remedy {
            /// Every remedy.
            pub const ALL: &[Remedy] = &[$(Remedy::$name),*];

            /// The name for scripts, which never changes.
            pub fn code(self) -> &'static str {
                match self { $(Remedy::$name => $code,)* }
            }

            /// The remedy in general terms, for a tool that cannot ask the members.
            pub const fn summary(self) -> &'static str {
                match self { $(Remedy::$name => $summary,)* }
            }
        }
    };
}

remedies! {
    /// The members need no help.
    Wait: "wait",
        "Wait. The member's log and its /readyz say for what.";
    /// Some members do not respond.
    StartMembers: "start-members",
        "Start the members that do not respond, with their data. Only if a majority has lost its \
         data for good, run `nornutl recover`.";
    /// Enough members run, but they have no leader in common.
    RepairConnections: "repair-connections",
        "Check that the members reach each other's peer URLs, and that their disks accept writes.";
    /// A peer rejects the member's requests, or a URL leads to the wrong server.
    CorrectFlags: "correct-flags",
        "Correct --initial-cluster, the token, the certificates or DNS, and restart the member.";
    /// A server runs on a directory that is older than one that it had before.
    FindDirectory: "find-directory",
        "Start the member on its newest data directory, which a mount may hide.";
    /// The member cannot go on, and its position shows no write that a running cluster lacks.
    Replace: "replace",
        "If the other members have a quorum, move the member's files aside, and replace it.";
    /// The quorum is lost, and every survivor is known.
    Recover: "recover",
        "Stop the survivors, and pass their data directories and your backup to `nornutl recover`.";
    /// Every member is empty.
    Restore: "restore",
        "Check the mounts. If all data is lost, pass your backup to `nornutl recover`.";
    /// The member's files are damaged, and no other copy is known.
    Salvage: "salvage",
        "Pass the damaged directory and your backup to `nornutl recover`.";
    /// Two clusters may each have writes that the other lacks.
    ChooseCluster: "choose-cluster",
        "Stop the members of both sides, and pass a data directory of each to `nornutl recover`, \
         which shows the writes that each lacks.";
}

/// What is wrong, and what to do about it.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Advice {
    /// The kind of advice.
    #[serde(rename = "code")]
    pub remedy: Remedy,
    /// The name of the member on whose host the commands are to run.
    pub member: String,
    /// What is known. It is a clause without a final period.
    pub finding: String,
    /// What to do, in sentences. Commands stand in backticks. Empty if there is nothing to do.
    #[serde(rename = "remedy")]
    pub instruction: String,
}

impl Advice {
    /// A state that ends by itself, or whose finding says all that is known.
    pub fn wait(member: &str, finding: impl fmt::Display) -> Advice {
        Advice {
            remedy: Remedy::Wait,
            member: member.to_owned(),
            finding: finding.to_string(),
            instruction: String::new(),
        }
    }

    /// A peer URL of the member is not known to lead to it.
    pub fn for_unproved_url(member: &str, cause: impl fmt::Display) -> Advice {
        Advice {
            remedy: Remedy::CorrectFlags,
            member: member.to_owned(),
            finding: format!("a peer URL of {member} does not lead to this server ({cause})"),
            instruction: format!(
                "Make that URL lead to this server alone: correct --initial-cluster, \
                 --listen-peer-urls or DNS, or stop the other {member}"
            ),
        }
    }
}

impl fmt::Display for Advice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.instruction.is_empty() {
            return f.write_str(&self.finding);
        }

        write!(f, "{}. {}", self.finding, self.instruction)
    }
}
