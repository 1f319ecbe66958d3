//! The leader's decision on which digest is right. It goes into the log, and a member that has
//! another one stops when it applies that entry, now or after any restart.

/// What one voter says about a result or a state.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Vote<D> {
    For(D),
    /// Its state may be a copy of another member's, so this digest can only show a dispute.
    Unconfirmed(D),
    /// It will have no digest.
    Abstains,
    Pending,
    Down,
}

#[derive(Debug, PartialEq)]
pub(super) enum Tally<D> {
    Decided(D),
    Open,
    /// Members differ, and the votes do not show which is right.
    Disputed,
}

/// `own` is the leader's digest, which is also among the `votes`. Without a majority, a digest wins
/// if nobody contradicts it, or if every voter has a vote that counts. A tie goes to the leader.
pub(super) fn decide<D: Copy + PartialEq>(own: D, votes: &[Vote<D>], is_overdue: bool) -> Tally<D> {
    let count = |vote: Vote<D>| votes.iter().filter(|other| **other == vote).count();
    let is_majority = |count: usize| 2 * count > votes.len();

    if is_majority(count(Vote::For(own))) {
        return Tally::Decided(own);
    }

    let digests = votes.iter().filter_map(|vote| match vote {
        Vote::For(digest) | Vote::Unconfirmed(digest) => Some(*digest),
        _ => None,
    });
    let is_unanimous = digests.clone().all(|digest| digest == own);
    let best = digests.chain([own]).max_by_key(|digest| count(Vote::For(*digest))).unwrap_or(own);

    let have_all_voted = votes.iter().all(|vote| matches!(vote, Vote::For(_)));
    let has_quorum = is_majority(votes.len() - count(Vote::Pending) - count(Vote::Down));

    if have_all_voted || is_majority(count(Vote::For(best))) {
        Tally::Decided(best)
    } else if count(Vote::Pending) > 0 && !is_overdue {
        Tally::Open
    } else if !is_unanimous {
        Tally::Disputed
    } else if has_quorum {
        Tally::Decided(own)
    } else {
        Tally::Open
    }
}

#[cfg(test)]
mod tests {
    use super::Tally::*;
    use super::Vote::*;
    use super::*;

    #[test]
    fn majority_outvotes_the_leader() {
        assert_eq!(decide(1, &[For(1), For(2), For(2)], false), Decided(2));
        assert_eq!(decide(1, &[For(1), For(1), Pending], false), Decided(1));
    }

    #[test]
    fn leader_wins_a_tie_only_if_all_have_voted() {
        assert_eq!(decide(1, &[For(1), For(2), Pending], false), Open);
        assert_eq!(decide(1, &[For(1), For(2), Pending], true), Disputed);
        assert_eq!(decide(1, &[For(1), For(2), Down], false), Disputed);
        assert_eq!(decide(1, &[For(1), For(2), For(3)], false), Decided(1));
    }

    #[test]
    fn copy_is_no_second_witness_but_is_not_overruled_either() {
        assert_eq!(decide(1, &[For(1), For(2), Unconfirmed(1)], false), Disputed);
        assert_eq!(decide(1, &[For(1), Unconfirmed(2), Down], false), Disputed);
        assert_eq!(decide(1, &[For(1), Unconfirmed(1), Down], false), Decided(1));
    }

    #[test]
    fn leader_decides_nothing_without_a_quorum() {
        assert_eq!(decide(1, &[For(1), Abstains, Pending], true), Decided(1));
        assert_eq!(decide(1, &[For(1), Down, Pending], true), Open);
    }
}
