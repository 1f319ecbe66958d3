//! Asynchronous storage writes, which can be overtaken by writes that replace them.

use crate::sim::{Sim, base_config, id};
use norn_raft::{Config, Entry, Index, Message, MessageKind, Snapshot, Term};

fn follower() -> Sim {
    Sim::with_voters(5, Config { async_storage_writes: true, ..base_config() })
}

/// Steps an append from `from` into host 3: after (`prev`, `prev_term`), entries of the given
/// terms.
fn append(sim: &mut Sim, from: u64, term: u64, prev: (u64, u64), terms: &[u64]) {
    let entries = (prev.0 + 1..)
        .zip(terms)
        .map(|(index, &term)| Entry { index: Index(index), term: Term(term), ..Entry::default() })
        .collect();
    let message = Message {
        kind: MessageKind::App,
        to: id(3),
        from: id(from),
        term: Term(term),
        index: Index(prev.0),
        log_term: Term(prev.1),
        entries,
        ..Message::default()
    };
    sim.raw(3).step(message).unwrap();
    sim.process_ready(3);
}

/// The index and term of each entry in the append task at `position`.
fn queued_entries(sim: &mut Sim, position: usize) -> Vec<(u64, u64)> {
    let task = &sim.host(3).append_work[position];
    task.entries.iter().map(|entry| (entry.index.0, entry.term.0)).collect()
}

#[test]
fn entries_that_replace_an_in_flight_write_are_written() {
    let mut sim = follower();
    append(&mut sim, 1, 2, (1, 1), &[2, 2]);
    append(&mut sim, 2, 3, (2, 2), &[3]);
    assert_eq!(queued_entries(&mut sim, 0), [(2, 2), (3, 2)]);
    assert_eq!(queued_entries(&mut sim, 1), [(3, 3)]);

    sim.step_append_thread(3);
    sim.step_append_thread(3);
    let stored = sim.raw(3).storage().term(Index(3));
    assert_eq!(stored, Ok(Term(3)));
}

#[test]
fn stale_write_completion_does_not_stabilize_an_identical_entry() {
    let mut sim = follower();

    // 1. Leader 1 sends an entry of term 2.
    // 2. Leader 2 replaces it with an entry of term 3.
    // 3. Leader 1, back in term 4, puts its old entry there again. All three writes are in flight.
    append(&mut sim, 1, 2, (1, 1), &[2]);
    append(&mut sim, 2, 3, (1, 1), &[3]);
    append(&mut sim, 1, 4, (1, 1), &[2, 4]);

    // 4. The first write completes. Its entry has the index and term of the one now in the log, but
    //    the second write, with another entry, is still pending.
    sim.step_append_thread(3);
    sim.step_append_thread(3);
    assert_eq!(sim.raw(3).storage().term(Index(2)), Ok(Term(3)), "the second write is on disk");
    assert_eq!(sim.raw(3).term_at(Index(2)), Some(Term(2)), "and the log must not show it");

    sim.step_append_thread(3);
    assert_eq!(sim.terms(3), [2, 4]);
    assert_eq!(sim.raw(3).storage().term(Index(2)), Ok(Term(2)));
}

#[test]
fn entries_are_not_applied_before_they_are_stored_locally() {
    let mut sim = follower();
    append(&mut sim, 1, 2, (1, 1), &[2]);

    let commit = Message {
        kind: MessageKind::App,
        to: id(3),
        from: id(1),
        term: Term(2),
        index: Index(2),
        log_term: Term(2),
        commit: Index(2),
        ..Message::default()
    };
    sim.raw(3).step(commit).unwrap();
    sim.process_ready(3);
    assert_eq!(sim.raw(3).committed(), Index(2));
    assert!(sim.host(3).apply_work.is_empty());

    sim.step_append_thread(3);
    sim.process_ready(3);
    assert_eq!(sim.host(3).apply_work.len(), 1);
}

#[test]
fn entries_before_a_pending_snapshot_are_not_returned() {
    let mut sim = follower();
    append(&mut sim, 1, 2, (1, 1), &[2, 2, 2]);
    sim.step_append_thread(3);
    assert!(sim.raw(3).entry(Index(2)).is_some());

    // The snapshot is of another history, and ends among the stored entries.
    let conf_state = sim.raw(3).storage().snapshot().unwrap().conf_state.clone();
    let snapshot = Snapshot { index: Index(3), term: Term(3), conf_state, ..Snapshot::default() };
    let message = Message {
        from: id(2),
        term: Term(3),
        snapshot: Some(Box::new(snapshot)),
        ..Message::new(MessageKind::Snap, id(3))
    };
    sim.raw(3).step(message).unwrap();

    for index in 2..=4 {
        assert_eq!(sim.raw(3).entry(Index(index)), None, "entry {index}");
    }
}
