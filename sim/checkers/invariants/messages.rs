//! Raft's rules for the messages that a member sends. Breaking one of them costs availability or
//! memory, so no safety check would notice.

use std::collections::BTreeSet;

use norn_node::Config;
use norn_raft::{Message, MessageKind};

use crate::event_log::history::{CheckResult, Failure};

/// Both sets hold (member, term).
#[derive(Default)]
pub(crate) struct MessageCheck {
    pre_votes: BTreeSet<(u64, u64)>,
    /// Terms for which a leader has told the member to campaign.
    transfers: BTreeSet<(u64, u64)>,
}

impl MessageCheck {
    /// `config`: that of the sender.
    pub(crate) fn observe(&mut self, message: &Message, config: &Config) -> CheckResult {
        let campaign = (message.from.0, message.term.0);
        let is_transfer = !message.context.is_empty();
        let invariant = match message.kind {
            MessageKind::PreVote => {
                self.pre_votes.insert(campaign);
                return Ok(());
            }
            MessageKind::TimeoutNow => {
                self.transfers.insert((message.to.0, message.term.0 + 1));
                return Ok(());
            }
            MessageKind::Vote if is_transfer && !self.transfers.contains(&campaign) => {
                "Only the target of a transfer may depose a healthy leader."
            }
            MessageKind::Vote
                if !is_transfer && config.pre_vote && !self.pre_votes.contains(&campaign) =>
            {
                "With --pre-vote, a pre-vote precedes every election."
            }
            MessageKind::App if !is_contiguous(message) => "An append has consecutive entries.",
            MessageKind::App if is_too_large(message, config.message_bytes_max) => {
                "An append of several entries stays within the size limit."
            }
            _ => return Ok(()),
        };
        Err(Failure::new(invariant, format!("{message:?}")))
    }
}

fn is_contiguous(append: &Message) -> bool {
    append.entries.iter().zip(append.index.0 + 1..).all(|(entry, index)| entry.index.0 == index)
}

fn is_too_large(append: &Message, bytes_max: u64) -> bool {
    let bytes: usize = append.entries.iter().map(|entry| entry.data.len()).sum();
    append.entries.len() > 1 && bytes as u64 > bytes_max
}
