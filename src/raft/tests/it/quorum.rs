//! Compares the quorum calculations with naive reference implementations.

use std::collections::BTreeMap;

use norn_raft::quorum::{UNBOUNDED, VoteResult, Voters};
use norn_raft::{Index, NodeId};
use proptest::prelude::*;

/// Tries every index and returns the highest that a majority has reached.
fn naive_committed(voters: &[NodeId], acked: &BTreeMap<NodeId, Index>) -> Index {
    let reached = |index| {
        voters.iter().filter(|id| acked.get(id).copied().unwrap_or_default() >= index).count()
    };
    let agreed = |index: &Index| reached(*index) * 2 > voters.len();
    if voters.is_empty() {
        return UNBOUNDED;
    }
    (0..=30).rev().map(Index).find(agreed).unwrap_or_default()
}

/// Enumerates all possible votes of the missing voters.
fn naive_vote(voters: &[NodeId], votes: &BTreeMap<NodeId, bool>) -> VoteResult {
    let missing: Vec<_> = voters.iter().filter(|id| !votes.contains_key(id)).collect();

    let mut outcomes = Vec::new();
    for ballot in 0..1u32 << missing.len() {
        let yes = voters.iter().filter(|id| votes.get(id) == Some(&true)).count()
            + ballot.count_ones() as usize;
        outcomes.push(voters.is_empty() || yes * 2 > voters.len());
    }

    match (outcomes.contains(&true), outcomes.contains(&false)) {
        (true, false) => VoteResult::Won,
        (false, true) => VoteResult::Lost,
        _ => VoteResult::Pending,
    }
}

fn arb_ids(max: usize) -> impl Strategy<Value = Vec<NodeId>> {
    prop::collection::btree_set(1u64..14, 0..=max)
        .prop_map(|ids| ids.into_iter().map(NodeId).collect())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn committed_index_matches_naive_count(
        incoming in arb_ids(12),
        outgoing in arb_ids(9),
        acked in prop::collection::btree_map((1u64..14).prop_map(NodeId), (0u64..30).prop_map(Index), 0..14),
    ) {
        let expected = naive_committed(&incoming, &acked).min(naive_committed(&outgoing, &acked));
        let voters = Voters { incoming, outgoing };
        prop_assert_eq!(voters.committed(|id| acked.get(&id).copied()), expected);
    }

    #[test]
    fn vote_result_matches_enumeration_of_missing_votes(
        incoming in arb_ids(7),
        outgoing in arb_ids(7),
        votes in prop::collection::btree_map((1u64..14).prop_map(NodeId), any::<bool>(), 0..14),
    ) {
        use VoteResult::*;
        let halves = (naive_vote(&incoming, &votes), naive_vote(&outgoing, &votes));
        let expected = match halves {
            (Won, Won) => Won,
            (Lost, _) | (_, Lost) => Lost,
            _ => Pending,
        };
        let voters = Voters { incoming, outgoing };
        prop_assert_eq!(voters.vote(|id| votes.get(&id).copied()), expected);
    }
}
