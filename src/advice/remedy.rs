//! The kinds of advice.

use std::fmt;

use serde::{Deserialize, Serialize};

macro_rules! remedies {
    ($($(#[doc = $doc:literal])+ $name:ident: $code:literal, $summary:literal;)*) => {
        /// What an operator should do. Each has a process test that follows it.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
        #[non_exhaustive]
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
         data for good, stop the others, and pass all their directories to `nornutl recover`.";
    /// Enough members run, but they have no leader in common.
    RepairConnections: "repair-connections",
        "Check that the members reach each other's peer URLs, and that their disks accept writes.";
    /// A peer rejects the member's requests, or a URL leads to the wrong server.
    CorrectFlags: "correct-flags",
        "Correct --initial-cluster, the token, the certificates or DNS, and restart the member.";
    /// A server runs on a directory that is older than one that it had before.
    FindDirectory: "find-directory",
        "Start the member on its newest data directory, which a mount may hide.";
    /// A running cluster has everything that the member has.
    Replace: "replace",
        "If the other members have a quorum, move the member's files aside, and replace it.";
    /// The quorum is lost, and every survivor is known.
    Recover: "recover",
        "Stop the survivors, and pass all their data directories to `nornutl recover`.";
    /// Every member is empty.
    Restore: "restore",
        "Check the mounts. If all data is lost, restore a backup on one member.";
    /// The member's files are damaged, and no other copy is known.
    Salvage: "salvage",
        "Keep the directory. Restore a backup, or save what is readable with `nornutl salvage`.";
    /// Two clusters may each have writes that the other lacks.
    ChooseCluster: "choose-cluster",
        "Save a snapshot of each cluster, choose the one to keep, and stop the other.";
}

/// What is wrong, and what to do about it.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[non_exhaustive]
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
                "Give each member its own name and URL in --initial-cluster, and check DNS and \
                 --listen-peer-urls. If this server is a copy of {member}, stop it. If the network \
                 only keeps it from dialling itself, start it once with {}",
                crate::instructions::OVERRIDE_FLAG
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
