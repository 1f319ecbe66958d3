//! Elects a copy of the follower, because only a leader reads its stable and unstable entries as
//! one log. It must send exactly the entries of the model.

use norn_raft::{Entry, Index, Message, MessageKind, NodeId, RawNode, codec};

use super::{Follower, LEADER, RIVAL, SELF};

/// The number of probes at the end of the log, where the unstable entries are.
const LAST_PROBES_MAX: usize = 10;

pub(super) fn check_as_leader(follower: &Follower) {
    let mut raw = follower.raw.clone();
    let mut log = follower.model.log.clone();

    raw.campaign();
    respond(&mut raw, Message::new(MessageKind::VoteResp, SELF), &[LEADER, RIVAL]);

    let has_unwritten_snapshot = log.base > follower.disk.base;
    assert_eq!(raw.is_leader(), !has_unwritten_snapshot, "only a snapshot delays a campaign");
    if has_unwritten_snapshot {
        return;
    }

    let old_last = log.last();
    log.append(&[Entry { term: raw.term(), index: Index(old_last + 1), ..Entry::default() }]);

    let mut probes: Vec<u64> = (log.base..old_last).rev().take(LAST_PROBES_MAX).collect();
    if probes.last().is_some_and(|lowest| *lowest > log.base) {
        probes.push(log.base);
    }

    let mut rejected = old_last;
    for prev in probes {
        let append = reject(&mut raw, rejected, prev);
        let entries = log.range(prev + 1, log.last());

        assert_eq!((append.index.0, Some(append.log_term.0)), (prev, log.term(prev)));
        assert_eq!(append.entries, limit(entries, raw.config().message_bytes_max), "after {prev}");
        rejected = prev;
    }

    let sent = reject(&mut raw, rejected, log.base - 1).snapshot;
    let position = sent.map(|snapshot| (snapshot.index.0, snapshot.term.0));
    assert_eq!(position, Some((log.base, log.base_term)), "compacted entries need a snapshot");

    acknowledge(&mut raw, old_last);
    assert_eq!(raw.committed().0, follower.model.committed, "an earlier term's entry is counted");

    acknowledge(&mut raw, log.last());
    assert_eq!(raw.committed().0, log.last(), "the leader's own entry is not committed");
}

/// Has the rival reject the append after `rejected`, and returns the next message to it.
fn reject(raw: &mut RawNode, rejected: u64, hint: u64) -> Message {
    let rejection = Message {
        index: Index(rejected),
        reject: true,
        reject_hint: Index(hint),
        ..Message::new(MessageKind::AppResp, SELF)
    };
    respond(raw, rejection, &[RIVAL]);

    let sent = raw.ready().messages.into_iter().rfind(|message| message.to == RIVAL);
    sent.expect("a rejection is followed by another probe")
}

fn acknowledge(raw: &mut RawNode, index: u64) {
    let ack = Message { index: Index(index), ..Message::new(MessageKind::AppResp, SELF) };

    respond(raw, ack, &[LEADER, RIVAL]);
}

fn respond(raw: &mut RawNode, response: Message, senders: &[NodeId]) {
    for &from in senders {
        let response = Message { from, term: raw.term(), ..response.clone() };
        raw.step(response).expect("a member's response");
    }
}

/// The first entry, and as many more as fit into `bytes_max` with it.
fn limit(mut entries: Vec<Entry>, bytes_max: u64) -> Vec<Entry> {
    let mut bytes = 0;
    let fitting = entries.iter().take_while(|entry| {
        bytes += codec::entry_len(entry) as u64;
        bytes <= bytes_max
    });

    entries.truncate(fitting.count().max(1));
    entries
}
