//! Generates the durable state of a group after several leaders, each of which has failed early.
//!
//! A naive Raft without messages elects the leaders and copies their entries. So every state is one
//! that a real group can reach, but only after a long series of faults.

use bytes::Bytes;
use norn_harness::rng::Rng;
use norn_raft::{
    ConfChangeKind, ConfChangeSingle, ConfChangeV2, Entry, EntryKind, HardState, Index, NodeId,
    Term, codec,
};

/// All replicas begin with a snapshot of the entry with this index, and with this term.
pub(super) const FIRST: u64 = 1;

#[derive(Clone, Debug)]
pub(crate) struct DurableLog {
    pub(crate) state: HardState,
    /// The entries after the first snapshot.
    pub(super) entries: Vec<Entry>,
}

impl Default for DurableLog {
    fn default() -> DurableLog {
        let state = HardState { term: Term(FIRST), vote: NodeId::NONE, commit: Index(FIRST) };
        DurableLog { state, entries: Vec::new() }
    }
}

impl DurableLog {
    pub(crate) fn last(&self) -> (Term, Index) {
        let first = (Term(FIRST), Index(FIRST));
        self.entries.last().map_or(first, |entry| (entry.term, entry.index))
    }

    /// The index of its membership change.
    fn change_index(&self) -> Option<Index> {
        self.entries.iter().find(|entry| entry.kind != EntryKind::Normal).map(|entry| entry.index)
    }

    fn enter_term(&mut self, term: Term) {
        if self.state.term < term {
            self.state = HardState { term, vote: NodeId::NONE, ..self.state };
        }
    }

    /// Takes a prefix of the leader's log. Its own entries stay unless one of them conflicts.
    fn follow(&mut self, prefix: &[Entry]) {
        if !self.entries.starts_with(prefix) {
            self.entries = prefix.to_vec();
        }
    }
}

struct NaiveGroup<'a> {
    rng: &'a mut Rng,
    logs: Vec<DurableLog>,
    /// The voter that the leaders try to remove or to demote, and the entry that does so.
    leaving: Option<(usize, Entry)>,
}

pub(crate) fn draw_logs(rng: &mut Rng, voters: usize) -> Vec<DurableLog> {
    let leaving = (voters > 2 && rng.chance_permille(500)).then(|| draw_leaving(rng, voters));
    let last_term = FIRST + rng.between(2, 9);
    let mut group = NaiveGroup { rng, logs: vec![DurableLog::default(); voters], leaving };

    for term in (FIRST + 1..=last_term).map(Term) {
        let candidate = group.rng.below(voters as u64) as usize;
        let may_have_left =
            group.is_leaving(candidate) && group.logs[candidate].change_index().is_some();

        if !may_have_left && group.campaign(candidate, term) {
            group.append(candidate);
            group.replicate(candidate);
        }
    }
    group.logs
}

fn draw_leaving(rng: &mut Rng, voters: usize) -> (usize, Entry) {
    let at = rng.below(voters as u64) as usize;
    let kind = *rng.pick(&[ConfChangeKind::RemoveNode, ConfChangeKind::AddLearnerNode]);
    let changes = vec![ConfChangeSingle { kind, node_id: NodeId(at as u64 + 1) }];

    let mut data = Vec::new();
    codec::encode_conf_change_v2_into(&ConfChangeV2 { changes, ..Default::default() }, &mut data);
    (at, Entry { kind: EntryKind::ConfChangeV2, ..Entry::proposal(data.into()) })
}

impl NaiveGroup<'_> {
    fn is_leaving(&self, at: usize) -> bool {
        self.leaving.as_ref().is_some_and(|(leaving, _)| *leaving == at)
    }

    /// Whether these replicas are a majority. After the change, they must be one both with and
    /// without the replica that is leaving, because it is not known who has applied the change.
    fn is_quorum(&self, is_after_change: bool, includes: impl Fn(usize) -> bool) -> bool {
        let all: Vec<usize> = (0..self.logs.len()).collect();
        let mut staying = all.clone();
        staying.retain(|at| !(is_after_change && self.is_leaving(*at)));

        [all, staying].iter().all(|voters| {
            let count = voters.iter().filter(|at| includes(**at)).count();
            count > voters.len() / 2
        })
    }

    /// Returns whether the candidate has won.
    fn campaign(&mut self, candidate: usize, term: Term) -> bool {
        let last = self.logs[candidate].last();
        let id = NodeId(candidate as u64 + 1);

        for (at, log) in self.logs.iter_mut().enumerate() {
            if at == candidate || self.rng.chance_permille(800) {
                log.enter_term(term);
                log.state.vote = if log.last() <= last { id } else { NodeId::NONE };
            }
        }

        let has_voted =
            |at: usize| (self.logs[at].state.term, self.logs[at].state.vote) == (term, id);
        self.is_quorum(self.logs[candidate].change_index().is_some(), has_voted)
    }

    fn append(&mut self, leader: usize) {
        let log = &mut self.logs[leader];

        for number in 0..self.rng.between(1, 5) {
            // A leader's first entry is never a change, and a log has that change only once.
            let has_change = log.change_index().is_some();
            let may_change = number > 0 && !has_change && self.rng.chance_permille(500);

            let entry = match &self.leaving {
                Some((_, change)) if may_change => change.clone(),
                _ => Entry::proposal(Bytes::copy_from_slice(&self.rng.next().to_le_bytes())),
            };
            let (_, last) = log.last();
            log.entries.push(Entry { term: log.state.term, index: last.next(), ..entry });
        }
    }

    /// Copies a prefix of the leader's log to some followers. Some also learn what is committed.
    fn replicate(&mut self, leader: usize) {
        let DurableLog { state, entries } = self.logs[leader].clone();
        let share = *self.rng.pick(&[100, 500, 800]);

        // The last index that each replica has acknowledged.
        let mut matched = vec![Index(FIRST); self.logs.len()];
        for (at, log) in self.logs.iter_mut().enumerate() {
            if at != leader && !self.rng.chance_permille(share) {
                continue;
            }

            let missing = if at == leader { 0 } else { self.rng.below(3) as usize };
            let prefix = &entries[..entries.len().saturating_sub(missing)];
            log.enter_term(state.term);
            log.follow(prefix);
            matched[at] = Index(FIRST).plus(prefix.len());
        }

        // A leader counts replicas only for an entry of its own term.
        let change_index = self.logs[leader].change_index();
        let is_committed = |entry: &&Entry| {
            let is_after_change = change_index.is_some_and(|change| change < entry.index);
            entry.term == state.term
                && self.is_quorum(is_after_change, |at| matched[at] >= entry.index)
        };
        let commit = entries.iter().rfind(is_committed).map_or(state.commit, |entry| entry.index);

        for (log, matched) in self.logs.iter_mut().zip(matched) {
            if self.rng.chance_permille(700) {
                log.state.commit = log.state.commit.max(commit.min(matched));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_often_conflict_but_never_in_committed_entries() {
        let mut conflict_count = 0;

        for seed in 0..200 {
            let logs = draw_logs(&mut Rng::new(seed), 3);
            let mut has_conflict = false;

            for (one, other) in [(&logs[0], &logs[1]), (&logs[0], &logs[2]), (&logs[1], &logs[2])] {
                let mut pairs = one.entries.iter().zip(&other.entries);
                if let Some((conflict, _)) = pairs.find(|(own, theirs)| own != theirs) {
                    assert!(conflict.index > one.state.commit.min(other.state.commit), "{logs:?}");
                    has_conflict = true;
                }
            }
            conflict_count += u32::from(has_conflict);
        }
        assert!(conflict_count > 20, "{conflict_count}");
    }
}
