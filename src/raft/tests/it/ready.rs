//! Contents of a Ready, and effects of single messages on a single node.

use crate::sim::{Sim, base_config, id};
use bytes::Bytes;
use norn_raft::{
    ConfChange, ConfChangeKind, ConfState, Config, Entry, EntryKind, Index, Message, MessageKind,
    NodeId, ProgressState, SafetyViolation, Snapshot, StepError, Term, codec,
};

fn message(kind: MessageKind, from: u64, to: u64, term: u64) -> Message {
    Message { kind, from: id(from), to: id(to), term: Term(term), ..Message::default() }
}

#[test]
fn must_sync_for_a_vote_but_not_for_a_commit_index() {
    let mut sim = Sim::with_voters(3, base_config());

    // 2 learns of term 5 without voting.
    sim.raw(2).step(message(MessageKind::Heartbeat, 1, 2, 5)).unwrap();
    let ready = sim.raw(2).ready();
    assert!(ready.must_sync, "the term has changed");
    sim.raw(2).advance();

    // It then votes in the same term.
    sim.raw(2).forget_leader();
    let index = Index(1);
    let log_term = Term(1);
    let request = message(MessageKind::Vote, 3, 2, 5);
    sim.raw(2).step(Message { index, log_term, ..request }).unwrap();
    let ready = sim.raw(2).ready();
    assert_eq!(ready.hard_state.unwrap().vote, id(3));
    assert!(ready.must_sync, "the vote has changed");
    let storage = sim.raw(2).storage_mut();
    storage.set_hard_state(ready.hard_state.unwrap());
    sim.raw(2).advance();

    let entry = Entry { index: Index(2), term: Term(5), ..Entry::default() };
    let append = Message { index, log_term, ..message(MessageKind::App, 3, 2, 5) };
    sim.raw(2).step(Message { entries: vec![entry], ..append.clone() }).unwrap();
    assert!(sim.raw(2).has_ready());
    sim.process_ready(2);

    // Only the commit index changes.
    let commit = Message { index: Index(2), log_term: Term(5), commit: Index(2), ..append };
    sim.raw(2).step(commit).unwrap();
    let ready = sim.raw(2).ready();
    assert_eq!(ready.hard_state.unwrap().commit, Index(2));
    assert!(!ready.must_sync);
}

/// The violation is detected whichever message comes first: an append with the conflicting entry,
/// one after it, one with a different previous term, or a commit index beyond the log.
#[test]
fn leader_that_lacks_committed_entries_is_rejected() {
    let entry = |index, term| Entry { index: Index(index), term: Term(term), ..Entry::default() };
    let append = |index, log_term, entries| Message {
        index: Index(index),
        log_term: Term(log_term),
        entries,
        ..message(MessageKind::App, 1, 2, 7)
    };
    let conflict = |index, own, leader_term| SafetyViolation::Conflict {
        leader: id(1),
        index: Index(index),
        own_term: Term(own),
        leader_term: Term(leader_term),
    };

    let beyond = Message { commit: Index(9), ..message(MessageKind::Heartbeat, 1, 2, 7) };
    let lost = SafetyViolation::Lost { leader: id(1), acknowledged: Index(9), last: Index(3) };
    let cases = [
        (append(1, 1, vec![entry(2, 6), entry(3, 6), entry(4, 7)]), conflict(3, 5, 6)),
        (append(3, 6, vec![]), conflict(3, 5, 6)),
        (append(2, 4, vec![]), conflict(2, 5, 4)),
        (beyond, lost),
    ];

    for (wrong, violation) in cases {
        let mut sim = Sim::with_voters(3, base_config());
        let committed = append(1, 1, vec![entry(2, 5), entry(3, 5)]);
        let committed = Message { term: Term(5), commit: Index(3), ..committed };
        sim.raw(2).step(committed.clone()).unwrap();
        sim.process_ready(2);

        // A duplicate message is not a violation.
        sim.raw(2).step(committed).unwrap();
        assert_eq!(sim.raw(2).step(wrong), Err(StepError::SafetyViolation(violation)));
    }
}

#[test]
fn apply_limit_spans_unacknowledged_batches() {
    let settings = Config { async_storage_writes: true, committed_bytes_max: 100, ..base_config() };
    let mut sim = Sim::with_voters(1, settings);
    assert!(sim.elect(1, &[1]));
    for len in [60, 60, 1] {
        sim.raw(1).propose(Bytes::from(vec![b'x'; len])).unwrap();
    }
    sim.process_ready(1);
    sim.step_append_thread(1);
    sim.process_ready(1);

    // The second entry would exceed the limit, so it has to wait until the first is applied,
    // although a batch always holds at least one entry.
    sim.process_ready(1);
    assert_eq!(sim.host(1).apply_work.len(), 1);
    assert_eq!(sim.host(1).apply_work[0].entries.len(), 1);

    sim.step_apply_thread(1);
    sim.process_ready(1);
    assert_eq!(sim.host(1).apply_work[0].entries.len(), 2);
}

#[test]
fn stale_rejection_is_ignored_in_replicate_state() {
    let mut sim = Sim::with_voters(3, base_config());
    assert!(sim.elect(1, &[1, 2, 3]));

    let term = sim.raw(1).term().0;
    let rejection = message(MessageKind::AppResp, 2, 1, term);
    sim.raw(1).step(Message { reject: true, index: Index(1), ..rejection }).unwrap();

    let (_, progress) = sim.raw(1).progress().find(|(member, _)| *member == id(2)).unwrap();
    assert_eq!(progress.state, ProgressState::Replicate);
    assert_eq!(progress.next, Index(3));
}

#[test]
fn snapshot_is_accepted_by_outgoing_voters_but_not_non_members() {
    for (outgoing, is_accepted) in [(vec![id(2), id(4)], true), (vec![id(4)], false)] {
        let mut sim = Sim::with_voters(3, base_config());
        let conf_state = ConfState {
            voters: vec![id(1), id(3)],
            voters_outgoing: outgoing,
            ..ConfState::default()
        };
        let snapshot = Snapshot {
            index: Index(9),
            term: Term(2),
            data: Bytes::from(vec![0; 8]),
            conf_state: conf_state.clone(),
        };

        let carrier = message(MessageKind::Snap, 1, 2, 2);
        sim.raw(2).step(Message { snapshot: Some(Box::new(snapshot)), ..carrier }).unwrap();
        assert_eq!(sim.raw(2).last_index() == Index(9), is_accepted);
        assert_eq!(sim.raw(2).conf_state() == conf_state, is_accepted);
    }
}

#[test]
fn invalid_messages_are_rejected_or_ignored() {
    let mut sim = Sim::with_voters(3, base_config());
    assert!(sim.elect(1, &[1, 2, 3]));
    let term = sim.raw(1).term().0;
    let before = sim.raw(2).status();

    // Local message types, responses from non-members, keep-alives, and appends with a gap.
    assert!(sim.raw(2).step(message(MessageKind::Hup, 1, 2, 0)).is_err());
    assert!(sim.raw(1).step(message(MessageKind::AppResp, 9, 1, term)).is_err());
    sim.raw(2).step(message(MessageKind::Heartbeat, 0, 0, 0)).unwrap();
    let entry = Entry { index: Index(9), term: Term(term), ..Entry::default() };
    let append = message(MessageKind::App, 1, 2, term);
    let index = Index(2);
    let log_term = Term(term);
    sim.raw(2).step(Message { index, log_term, entries: vec![entry], ..append }).unwrap();

    // The maximum term, which has no successor.
    sim.raw(2).step(message(MessageKind::Heartbeat, 1, 2, u64::MAX)).unwrap();
    assert!(!sim.raw(2).has_ready());
    assert_eq!(sim.raw(2).status(), before);

    // An acknowledgement of an entry that the leader does not have.
    let ack = message(MessageKind::AppResp, 2, 1, term);
    sim.raw(1).step(Message { index: Index(99), ..ack }).unwrap();
    assert_eq!(sim.raw(1).committed(), Index(2));
    assert_eq!(sim.raw(1).leader(), NodeId(1));
}

#[test]
fn rejected_proposal_leaves_no_conf_change_pending() {
    let mut sim = Sim::with_voters(1, base_config());
    assert!(sim.elect(1, &[1]));
    let before = sim.raw(1).pending_conf_index();

    let add = ConfChange { node_id: id(2), ..ConfChange::default() };
    let entry = |data| Entry { kind: EntryKind::ConfChange, data, ..Entry::default() };
    let entries = vec![entry(codec::encode_conf_change(&add)), entry(Bytes::from_static(b"?"))];
    let proposal = message(MessageKind::Prop, 1, 1, 0);

    assert!(sim.raw(1).step(Message { entries, ..proposal }).is_err());
    assert_eq!(sim.raw(1).pending_conf_index(), before);
}

#[test]
#[should_panic(expected = "a second Ready while one is out")]
fn second_ready_without_advance_panics() {
    let mut sim = Sim::with_voters(1, base_config());
    sim.raw(1).campaign();
    let _ = sim.raw(1).ready();
    let _ = sim.raw(1).ready();
}

/// The candidate belongs to a newer membership than this node's, or was removed. Either way, it can
/// learn the term only from this node.
#[test]
fn stale_vote_request_from_a_non_member_gets_the_current_term() {
    let mut sim = Sim::with_voters(2, base_config());
    sim.raw(2).step(message(MessageKind::Heartbeat, 1, 2, 7)).unwrap();
    sim.process_ready(2);
    let vote_request = |from| Message {
        index: Index(9),
        log_term: Term(6),
        ..message(MessageKind::Vote, from, 2, 6)
    };

    sim.raw(2).step(vote_request(1)).unwrap();
    assert!(!sim.raw(2).has_ready(), "members learn the term from vote requests");

    sim.raw(2).step(vote_request(3)).unwrap();
    let responses = sim.raw(2).ready().messages;
    sim.raw(2).advance();
    let expected = Message { reject: true, ..message(MessageKind::VoteResp, 2, 3, 7) };
    assert_eq!(responses, [expected]);
}

/// The learner may have been promoted in a newer membership than ours, and need the vote that only
/// we can give.
#[test]
fn stale_vote_request_from_a_learner_gets_the_current_term() {
    let mut sim = Sim::new(3, &[1, 2], base_config());
    assert!(sim.elect(1, &[1, 2]));
    let change = ConfChange {
        kind: ConfChangeKind::AddLearnerNode,
        node_id: id(3),
        ..ConfChange::default()
    };
    sim.raw(1).propose_conf_change(change).unwrap();
    sim.settle(&[1, 2, 3]);

    let last = sim.raw(2).last_index();
    sim.raw(2).step(message(MessageKind::Heartbeat, 1, 2, 7)).unwrap();
    sim.process_ready(2);

    let vote_request = message(MessageKind::Vote, 3, 2, 6);
    sim.raw(2).step(Message { index: last, log_term: Term(6), ..vote_request }).unwrap();
    let responses = sim.raw(2).ready().messages;
    sim.raw(2).advance();
    let expected = Message { reject: true, ..message(MessageKind::VoteResp, 2, 3, 7) };
    assert_eq!(responses, [expected]);
}

/// The leader may have been elected by a newer membership than this node's. Without check-quorum it
/// would keep leading forever without this node's vote.
#[test]
fn stale_leader_that_is_not_a_voter_gets_the_current_term() {
    for kind in [MessageKind::Heartbeat, MessageKind::App] {
        let mut sim = Sim::with_voters(2, base_config());
        sim.raw(2).step(message(MessageKind::Heartbeat, 1, 2, 7)).unwrap();
        sim.process_ready(2);

        sim.raw(2).step(message(kind, 1, 2, 6)).unwrap();
        assert!(!sim.raw(2).has_ready(), "voters learn the term from vote requests");

        sim.raw(2).step(message(kind, 3, 2, 6)).unwrap();
        let responses = sim.raw(2).ready().messages;
        sim.raw(2).advance();
        assert_eq!(responses, [message(MessageKind::AppResp, 2, 3, 7)]);
    }
}

/// The member may be a voter in a newer membership. It never campaigns, so only its responses carry
/// its term.
#[test]
fn non_voter_responds_to_stale_messages_with_its_term() {
    for kind in [ConfChangeKind::AddLearnerNode, ConfChangeKind::RemoveNode] {
        let mut sim = Sim::with_voters(3, base_config());
        let change = ConfChange { kind, node_id: id(2), ..ConfChange::default() };
        sim.raw(2).apply_conf_change(&change.to_v2()).unwrap();
        sim.raw(2).step(message(MessageKind::Heartbeat, 3, 2, 7)).unwrap();
        sim.process_ready(2);

        for kind in [MessageKind::Heartbeat, MessageKind::App, MessageKind::Vote] {
            sim.raw(2).step(message(kind, 1, 2, 6)).unwrap();
        }

        let to_leader = message(MessageKind::AppResp, 2, 1, 7);
        let to_candidate = Message { reject: true, ..message(MessageKind::VoteResp, 2, 1, 7) };
        assert_eq!(sim.raw(2).ready().messages, [to_leader.clone(), to_leader, to_candidate]);
    }
}
