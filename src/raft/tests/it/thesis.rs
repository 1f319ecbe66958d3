//! One test for each guarantee in the Raft thesis (Ongaro, 2014), by section.

use crate::sim::{Sim, base_config, id};
use norn_raft::{
    ConfChange, ConfChangeKind, ConfChangeSingle, ConfChangeTransition, ConfChangeV2, Config,
    Entry, HardState, Index, MemStorage, Message, MessageKind, NodeId, RawNode, Role, Snapshot,
    Term,
};

fn conf_change(kind: ConfChangeKind, n: u64) -> ConfChange {
    ConfChange { kind, node_id: id(n), ..ConfChange::default() }
}

#[test]
fn section_3_4_elections_are_won_by_majorities_and_randomised_timeouts_end_splits() {
    let mut sim = Sim::with_voters(5, base_config());
    assert!(!sim.elect(1, &[1, 2]), "two of five are not a majority");
    assert!(sim.elect(3, &[3, 4, 5]), "three of five are");

    // With no leader and all nodes ticking at the same rate, one soon wins because the timeouts
    // differ. A fixed timeout would split the vote forever.
    let mut sim = Sim::with_voters(5, base_config());
    let all = sim.all_ids();
    for _ in 0..100 {
        for &n in &all {
            sim.tick(n, 1);
        }
        sim.settle(&all);
        if sim.hosts.iter().any(|host| host.raw.is_leader()) {
            return;
        }
    }
    panic!("no leader after ten election timeouts");
}

#[test]
fn section_3_4_a_vote_is_cast_once_per_term_and_survives_a_crash() {
    let mut sim = Sim::with_voters(3, base_config());
    sim.raw(1).campaign();
    sim.process_ready(1);
    let to_2 = sim.network.iter().position(|message| message.to == id(2)).unwrap();
    sim.deliver(to_2);
    sim.process_ready(2);
    sim.network.clear();

    sim.crash(2);
    assert_eq!(sim.raw(2).status().hard_state.vote, id(1));

    // 3 asks for the same term.
    sim.raw(3).campaign();
    sim.process_ready(3);
    let to_2 = sim.network.iter().position(|message| message.to == id(2)).unwrap();
    sim.deliver(to_2);
    sim.process_ready(2);
    let response =
        sim.network.iter().find(|message| message.kind == MessageKind::VoteResp).unwrap();
    assert!(response.reject);
}

#[test]
fn section_3_5_a_diverged_log_is_repaired_to_the_leaders() {
    let mut sim = Sim::with_voters(3, base_config());
    assert!(sim.elect(1, &[1, 2, 3]));

    // 1 continues alone, then 2 and 3 continue without it.
    for text in ["lost-a", "lost-b", "lost-c"] {
        assert!(sim.propose(1, text));
    }
    sim.settle(&[1]);
    assert!(sim.elect(2, &[2, 3]));
    assert!(sim.propose(2, "kept"));
    sim.settle(&[2, 3]);
    assert_eq!(sim.terms(1).len(), 4);

    // A heartbeat is enough to find out.
    sim.tick(2, 1);
    sim.settle(&[1, 2, 3]);
    assert_eq!(sim.terms(1), sim.terms(2));
    assert_eq!(sim.payloads(1), ["kept"]);
    sim.check_log_matching();
}

#[test]
fn section_3_6_1_only_a_complete_log_wins() {
    let mut sim = Sim::with_voters(3, base_config());
    assert!(sim.elect(1, &[1, 2, 3]));
    assert!(sim.propose(1, "committed"));
    sim.settle(&[1, 2]);

    assert!(!sim.elect(3, &[1, 2, 3]), "3 lacks a committed entry");
    assert!(sim.elect(2, &[2, 3]), "2 has it");
    assert_eq!(sim.payloads(3), ["committed"]);
}

#[test]
fn section_3_6_2_entries_of_older_terms_are_not_committed_by_counting() {
    // The five servers of figure 3.7, one entry per message.
    let mut sim = Sim::with_voters(5, Config { message_bytes_max: 0, ..base_config() });
    let old = Index(2);

    // (a) S1 leads term 2 and gets its entry to S2 only.
    sim.raw(1).campaign();
    sim.process_ready(1);
    sim.settle_votes(1, &[2, 3]);
    assert!(sim.raw(1).is_leader());
    sim.process_ready(1);
    sim.deliver_only(2);
    sim.process_ready(2);
    sim.network.clear();

    // (b) S5 leads term 3 by the votes of S3 and S4, and gets its entry to no other server.
    for _ in 0..2 {
        sim.raw(5).campaign();
        sim.process_ready(5);
        sim.settle_votes(5, &[3, 4]);
    }
    assert!(sim.raw(5).is_leader());
    sim.process_ready(5);
    sim.network.clear();
    assert_eq!(sim.raw(5).term_at(old), Some(Term(3)));

    // (c) S1 restarts, leads term 4, and brings its old entry onto a majority: S1, S2, S3.
    sim.crash(1);
    sim.crash(5);
    for _ in 0..2 {
        sim.raw(1).campaign();
        sim.process_ready(1);
        sim.settle_votes(1, &[2, 3]);
    }
    assert!(sim.raw(1).is_leader());
    sim.process_ready(1);
    for _ in 0..2 {
        // The probe is refused; then the old entry goes out alone, and is acknowledged.
        sim.deliver_only(3);
        sim.process_ready(3);
        sim.deliver_only(1);
        sim.process_ready(1);
    }
    assert_eq!(sim.raw(3).term_at(old), Some(Term(2)));

    // S2 has had the old entry since (a). Its acknowledgement completes the majority.
    let term = sim.raw(1).term();
    sim.raw(1)
        .step(Message {
            kind: MessageKind::AppResp,
            to: id(1),
            from: id(2),
            term,
            index: old,
            ..Message::default()
        })
        .unwrap();
    let matched = sim.raw(1).progress().filter(|(_, progress)| progress.matched >= old).count();
    assert_eq!(matched, 3, "the old entry is on a majority");
    assert!(sim.raw(1).committed() < old, "and must not be committed by counting that");

    // (d) S5 can still be elected, and overwrite the entry.
    sim.network.clear();
    for _ in 0..2 {
        sim.elect(5, &[2, 3, 4, 5]);
    }
    assert!(sim.raw(5).is_leader());
    sim.tick(5, 1);
    sim.settle(&[1, 2, 3, 4, 5]);
    for n in 1..=5 {
        assert_eq!(sim.raw(n).term_at(old), Some(Term(3)));
        assert!(sim.raw(n).committed() >= old);
    }
    sim.check_log_matching();
}

#[test]
fn section_3_10_leadership_moves_to_a_follower_that_lags_after_it_caught_up() {
    let mut sim = Sim::with_voters(3, base_config());
    assert!(sim.elect(1, &[1, 2, 3]));
    assert!(sim.propose(1, "missed by 3"));
    sim.settle(&[1, 2]);

    sim.raw(1).transfer_leader(id(3));
    assert!(!sim.propose(1, "refused"), "no proposals during a leadership transfer");
    sim.tick(1, 1);
    sim.settle(&[1, 2, 3]);
    assert!(sim.raw(3).is_leader());
    assert_eq!(sim.payloads(3), ["missed by 3"]);

    // A target that is gone does not block proposals for longer than an election timeout.
    sim.raw(3).transfer_leader(id(2));
    sim.settle(&[1, 3]);
    assert!(!sim.propose(3, "refused"));
    sim.tick(3, 10);
    assert!(sim.propose(3, "accepted"));
}

#[test]
fn section_3_8_a_crash_loses_no_acknowledged_entry() {
    for async_storage_writes in [false, true] {
        let mut sim = Sim::with_voters(3, Config { async_storage_writes, ..base_config() });
        assert!(sim.elect(1, &[1, 2, 3]));
        assert!(sim.propose(1, "kept"));
        sim.settle(&[1, 2, 3]);

        for n in 1..=3 {
            sim.crash(n);
        }

        assert!(sim.elect(3, &[2, 3]));
        assert_eq!(sim.payloads(2), ["kept"]);
        assert_eq!(sim.payloads(3), ["kept"]);
    }
}

#[test]
fn a_leader_does_not_count_itself_before_its_own_write_is_durable() {
    let mut sim = Sim::with_voters(1, Config { async_storage_writes: true, ..base_config() });
    assert!(sim.elect(1, &[1]));
    let committed = sim.raw(1).committed();

    assert!(sim.propose(1, "x"));
    sim.process_ready(1);
    assert_eq!(sim.raw(1).committed(), committed, "committed before it is durable");

    sim.step_append_thread(1);
    assert_eq!(sim.raw(1).committed(), committed.next());
}

#[test]
fn section_4_1_members_are_added_and_removed_one_at_a_time() {
    let mut sim = Sim::new(4, &[1, 2, 3], base_config());
    assert!(sim.elect(1, &[1, 2, 3]));
    let all = sim.all_ids();

    sim.raw(1).propose_conf_change(conf_change(ConfChangeKind::AddNode, 4)).unwrap();
    // A second one before the first is applied becomes an empty entry.
    sim.raw(1).propose_conf_change(conf_change(ConfChangeKind::RemoveNode, 2)).unwrap();
    sim.settle(&all);
    let voters = sim.raw(4).conf_state().voters;
    assert_eq!(voters, [1, 2, 3, 4].map(NodeId));

    // A commit takes three members now: 1 and 4 alone commit nothing.
    assert!(sim.propose(1, "x"));
    let before = sim.raw(1).committed();
    sim.settle(&[1, 4]);
    assert_eq!(sim.raw(1).committed(), before);
    sim.tick(1, 1);
    sim.settle(&all);
    assert!(sim.raw(1).committed() > before);

    sim.raw(1).propose_conf_change(conf_change(ConfChangeKind::RemoveNode, 2)).unwrap();
    sim.settle(&all);
    assert_eq!(sim.raw(4).conf_state().voters, [1, 3, 4].map(NodeId));
    assert!(!sim.elect(2, &all), "a removed member that knows it does not campaign");
}

#[test]
fn section_4_2_1_a_learner_catches_up_without_counting() {
    let mut sim = Sim::new(2, &[1], base_config());
    assert!(sim.elect(1, &[1]));
    sim.raw(1).propose_conf_change(conf_change(ConfChangeKind::AddLearnerNode, 2)).unwrap();
    sim.settle(&[1]);

    assert!(sim.propose(1, "alone"));
    sim.settle(&[1]);
    assert_eq!(sim.payloads(1), ["alone"], "a learner does not hold up the commit");

    sim.tick(1, 1);
    sim.settle(&[1, 2]);
    assert!(sim.raw(2).is_learner());
    let committed = sim.raw(1).committed();
    assert_eq!(sim.host(2).applied, committed);

    assert!(!sim.elect(2, &[1, 2]), "a learner does not campaign");
    assert!(sim.raw(1).is_leader());
}

#[test]
fn section_4_2_2_a_removed_leader_steps_down_only_if_configured() {
    for step_down_on_removal in [false, true] {
        let mut sim = Sim::with_voters(3, Config { step_down_on_removal, ..base_config() });
        assert!(sim.elect(1, &[1, 2, 3]));
        sim.raw(1).propose_conf_change(conf_change(ConfChangeKind::RemoveNode, 1)).unwrap();
        sim.settle(&[1, 2, 3]);

        assert_eq!(sim.raw(1).is_leader(), !step_down_on_removal);
        assert!(!sim.propose(1, "x"), "a removed leader accepts nothing");
        assert!(sim.elect(2, &[2, 3]));
    }
}

#[test]
fn section_4_2_2_last_voter_learns_of_the_committed_removal_from_a_vote_rejection() {
    for kind in [ConfChangeKind::RemoveNode, ConfChangeKind::AddLearnerNode] {
        let mut sim = Sim::with_voters(2, base_config());
        assert!(sim.elect(1, &[1, 2]));
        sim.raw(1).propose_conf_change(conf_change(kind, 1)).unwrap();
        sim.process_ready(1);
        assert!(sim.propose(1, "never committed"));
        sim.process_ready(1);

        // Member 2 receives the change and nothing after it. Member 1 learns that 2 has the change,
        // but member 2 does not learn that it is committed.
        sim.network.truncate(1);
        sim.deliver(0);
        sim.process_ready(2);
        sim.deliver(0);
        sim.settle(&[1]);
        assert_eq!(sim.raw(1).conf_state().voters, [id(2)]);
        assert!(sim.raw(1).last_index() > sim.raw(2).last_index());

        // Member 2 does not know that the change is committed, and asks 1 for its vote.
        sim.network.clear();
        assert!(!sim.elect(2, &[1, 2]), "a vote requires an up-to-date log");
        assert!(sim.elect(2, &[1, 2]), "the rejection carried the commit index");
        assert_eq!(sim.raw(2).conf_state().voters, [id(2)]);
        assert!(sim.propose(2, "alone"));
        sim.settle(&[2]);
        assert_eq!(sim.payloads(2), ["alone"]);
    }
}

/// Member 1 does not know that 4 is a voter, and requests votes from 2 and 3, which were removed.
/// Member 4 needs the vote of 1, but does not learn of its terms.
#[test]
fn section_4_2_3_voter_with_outdated_membership_does_not_block_elections() {
    for seed in 0..20 {
        let mut sim = Sim::new(4, &[1, 2, 3], Config { seed, ..base_config() });
        assert!(sim.elect(3, &[1, 2, 3]));
        sim.raw(3).propose_conf_change(conf_change(ConfChangeKind::AddLearnerNode, 4)).unwrap();
        sim.settle(&[1, 2, 3, 4]);
        for (kind, n) in [
            (ConfChangeKind::AddNode, 4),
            (ConfChangeKind::RemoveNode, 2),
            (ConfChangeKind::RemoveNode, 3),
        ] {
            sim.raw(3).propose_conf_change(conf_change(kind, n)).unwrap();
            sim.settle(&[2, 3, 4]);
        }
        assert_eq!(sim.raw(4).conf_state().voters, [id(1), id(4)]);

        // 1 has tried alone for a while, and those that were removed are gone.
        for _ in 0..9 {
            assert!(!sim.elect(1, &[1]));
        }

        let mut ticks = 0;
        while !sim.raw(4).is_leader() {
            ticks += 1;
            assert!(ticks < 100, "no leader after five of the longest timeouts (seed {seed})");
            sim.tick(1, 1);
            sim.tick(4, 1);
            sim.settle(&[1, 4]);
        }
    }
}

#[test]
fn section_4_3_a_joint_configuration_needs_both_majorities() {
    let mut sim = Sim::new(5, &[1, 2, 3], base_config());
    assert!(sim.elect(1, &[1, 2, 3]));
    let all = sim.all_ids();

    let single = |kind, n| ConfChangeSingle { kind, node_id: id(n) };
    let swap = ConfChangeV2 {
        transition: ConfChangeTransition::JointExplicit,
        changes: vec![
            single(ConfChangeKind::RemoveNode, 2),
            single(ConfChangeKind::RemoveNode, 3),
            single(ConfChangeKind::AddNode, 4),
            single(ConfChangeKind::AddNode, 5),
        ],
        ..ConfChangeV2::default()
    };
    sim.raw(1).propose_conf_change(swap).unwrap();
    sim.settle(&all);
    assert!(sim.raw(1).membership().voters.is_joint());

    for (side, others) in [([1, 2, 3], "new"), ([1, 4, 5], "old")] {
        let before = sim.raw(1).committed();
        assert!(sim.propose(1, "x"));
        sim.settle(&side);
        assert_eq!(sim.raw(1).committed(), before, "without the {others} majority");
        sim.tick(1, 1);
        sim.settle(&all);
        assert!(sim.raw(1).committed() > before);
    }

    sim.raw(1).propose_conf_change(ConfChangeV2::default()).unwrap();
    sim.settle(&all);
    assert_eq!(sim.raw(5).conf_state().voters, [1, 4, 5].map(NodeId));
    assert!(!sim.raw(5).membership().voters.is_joint());
}

#[test]
fn section_5_a_follower_behind_the_log_gets_a_snapshot() {
    for async_storage_writes in [false, true] {
        let mut sim = Sim::with_voters(3, Config { async_storage_writes, ..base_config() });
        assert!(sim.elect(1, &[1, 2, 3]));
        for n in 0..20 {
            assert!(sim.propose(1, &format!("entry {n}")));
            sim.settle(&[1, 2]);
        }
        sim.host(1).compact();

        sim.tick(1, 1);
        sim.settle(&[1, 2, 3]);
        let [first, _, third] = &sim.hosts[..] else { panic!("three hosts") };
        assert_eq!((first.applied, first.digest), (third.applied, third.digest));
        assert!(sim.payloads(3).len() < 20, "it came as a snapshot, not as entries");

        // Replication resumes from there.
        assert!(sim.propose(1, "after"));
        sim.settle(&[1, 3]);
        assert_eq!(sim.payloads(3).last().unwrap(), "after");
    }
}

#[test]
fn section_6_2_followers_of_a_live_leader_do_not_vote_and_a_cut_off_leader_steps_down() {
    let mut sim = Sim::with_voters(3, Config { check_quorum: true, ..base_config() });
    assert!(sim.elect(1, &[1, 2, 3]));
    let term = sim.raw(1).term();

    assert!(!sim.elect(2, &[2, 3]), "3 has heard from its leader");
    assert_eq!(sim.raw(3).term(), term);

    sim.tick(1, 20);
    assert_eq!(sim.raw(1).role(), Role::Follower, "no response for two election timeouts");
}

#[test]
fn section_6_4_a_deposed_leader_answers_no_reads() {
    let mut sim = Sim::with_voters(3, base_config());
    assert!(sim.elect(1, &[1, 2, 3]));
    assert!(sim.elect(2, &[2, 3]));
    assert!(sim.propose(2, "newer"));
    sim.settle(&[2, 3]);
    assert!(sim.raw(1).is_leader(), "it does not know yet");

    sim.read(1, "stale");
    sim.settle(&[1]);
    assert!(sim.host(1).reads.is_empty());
    sim.tick(1, 1);
    sim.settle(&[1, 2, 3]);
    assert!(sim.host(1).reads.is_empty(), "lost with the leadership");

    // A new read is forwarded to the new leader, and is current.
    sim.tick(2, 1);
    sim.settle(&[1, 2, 3]);
    sim.read(1, "current");
    sim.settle(&[1, 2, 3]);
    let committed = sim.raw(2).committed();
    assert_eq!(sim.host(1).reads, [("current".into(), committed)]);
}

#[test]
fn section_6_4_a_new_leader_answers_reads_only_after_its_first_commit() {
    // A single member waits, too: its commit index on disk may trail what it acknowledged before a
    // crash.
    let mut sim = Sim::with_voters(1, base_config());
    assert!(sim.elect(1, &[1]));
    assert!(sim.propose(1, "acknowledged"));
    sim.settle(&[1]);
    let acknowledged = sim.raw(1).committed();

    let mut hard = sim.raw(1).storage().hard_state();
    hard.commit = Index(1);
    sim.raw(1).storage_mut().set_hard_state(hard);
    sim.crash(1);

    sim.raw(1).campaign();
    sim.process_ready(1);
    assert!(sim.raw(1).is_leader());
    sim.raw(1).read_index("read".into());
    sim.settle(&[1]);
    let [(_, index)] = sim.host(1).reads[..] else { panic!("expected one read state") };
    assert!(index >= acknowledged, "a read at {index} misses what was acknowledged");
}

#[test]
fn late_heartbeat_response_does_not_confirm_a_newer_read_with_the_same_context() {
    let mut sim = Sim::with_voters(3, base_config());
    assert!(sim.elect(1, &[1, 2, 3]));
    sim.raw(1).read_index("same".into());
    sim.process_ready(1);

    // Both followers respond, but only 2's response is delivered. The other one is held back.
    let echoes: Vec<_> = std::mem::take(&mut sim.network);
    for message in echoes {
        let to = message.to.0;
        sim.raw(to).step(message).unwrap();
        sim.process_ready(to);
    }
    let late = sim.network.pop().unwrap();
    let again = sim.network[0].clone();
    sim.deliver(0);
    sim.process_ready(1);
    assert_eq!(sim.host(1).reads.len(), 1);

    sim.raw(1).read_index("same".into());
    for echo in [late, again.clone(), again] {
        sim.raw(1).step(echo).unwrap();
    }
    sim.process_ready(1);
    assert_eq!(sim.host(1).reads.len(), 1, "the echo is older than the read");
}

#[test]
fn section_9_6_pre_votes_keep_a_returning_server_from_disturbing() {
    let mut sim = Sim::with_voters(3, Config { pre_vote: true, ..base_config() });
    assert!(sim.elect(1, &[1, 2, 3]));
    let term = sim.raw(1).term();
    assert!(sim.propose(1, "news"));
    sim.settle(&[1, 2]);

    for _ in 0..5 {
        sim.tick(3, 20);
        sim.settle(&[3]);
    }
    assert_eq!(sim.raw(3).term(), term, "its term does not grow while it is alone");

    sim.raw(3).campaign();
    sim.settle(&[1, 2, 3]);
    assert!(sim.raw(1).is_leader());
    assert_eq!(sim.raw(1).term(), term);

    // Without a leader, a pre-vote still leads to an election.
    assert!(sim.elect(2, &[2, 3]));
    assert_eq!(sim.raw(2).term(), Term(term.0 + 1));
}

#[test]
fn initial_commit_and_applied_indexes_come_from_storage() {
    let snapshot = Snapshot { index: Index(5), term: Term(1), ..Snapshot::default() };
    let start = |commit, applied| {
        let hard = HardState { term: Term(1), commit: Index(commit), ..HardState::default() };
        let entry = Entry { index: Index(6), term: Term(1), ..Entry::default() };
        let storage = MemStorage::recovered(snapshot.clone(), hard, vec![entry]);
        RawNode::new(Config { applied: Index(applied), ..base_config() }, storage)
            .map(|raw| (raw.committed(), raw.applied()))
            .ok()
    };

    assert_eq!(start(5, 0), Some((Index(5), Index(5))));
    assert_eq!(start(6, 0), Some((Index(6), Index(5))));
    assert_eq!(start(6, 6), Some((Index(6), Index(6))));

    // A commit index that is not synced may trail; what was saved or applied was committed.
    assert_eq!(start(4, 0), Some((Index(5), Index(5))));
    assert_eq!(start(5, 6), Some((Index(6), Index(6))));

    // But nothing may be beyond the log.
    assert_eq!(start(7, 0), None);
    assert_eq!(start(6, 7), None);
    assert_eq!(start(6, 4), None);
}

#[test]
fn same_seed_same_elections() {
    let run = || {
        let mut sim = Sim::with_voters(3, base_config());
        let all = sim.all_ids();
        let mut trace = Vec::new();
        for _ in 0..60 {
            for &n in &all {
                sim.tick(n, 1);
            }
            sim.settle(&all);
            trace.extend(sim.hosts.iter().map(|host| (host.raw.term(), host.raw.role())));
        }
        trace
    };
    assert_eq!(run(), run());
}

impl Sim {
    /// Delivers the messages for `n` and drops the rest.
    fn deliver_only(&mut self, n: u64) {
        self.network.retain(|message| message.to == id(n));
        while !self.network.is_empty() {
            self.deliver(0);
        }
    }

    /// Delivers only vote requests to, and votes from, `voters`.
    fn settle_votes(&mut self, candidate: u64, voters: &[u64]) {
        self.network
            .retain(|message| message.from == id(candidate) && voters.contains(&message.to.0));
        while !self.network.is_empty() {
            self.deliver(0);
        }

        for &n in voters {
            self.process_ready(n);
        }
        self.network
            .retain(|message| message.to == id(candidate) && message.kind == MessageKind::VoteResp);
        while !self.network.is_empty() {
            self.deliver(0);
        }
    }
}
