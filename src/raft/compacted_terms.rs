//! The terms of entries that are no longer in memory, which log matching still needs.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::types::{Index, Term};

/// The number of terms that are remembered. A follower that has missed more elections gets a
/// snapshot.
const TERMS_MAX: usize = 256;

/// The terms of the entries that were compacted most recently.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct CompactedTerms {
    /// The first known index of each term, ascending.
    starts: VecDeque<(Index, Term)>,
}

impl CompactedTerms {
    /// Records the term of an entry that follows all earlier ones.
    pub(crate) fn push(&mut self, index: Index, term: Term) {
        if self.starts.back().is_some_and(|(_, last)| *last == term) {
            return;
        }

        if self.starts.len() == TERMS_MAX {
            self.starts.pop_front();
        }
        self.starts.push_back((index, term));
    }

    /// The first known index with a higher term than `term`.
    pub(crate) fn first_index_after(&self, term: Term) -> Option<Index> {
        let later = self.starts.partition_point(|(_, known)| *known <= term);

        self.starts.get(later).map(|(start, _)| *start)
    }

    /// The term of a compacted entry, if it is known.
    pub(crate) fn get(&self, index: Index) -> Option<Term> {
        let later = self.starts.partition_point(|(start, _)| *start <= index);

        self.starts.get(later.checked_sub(1)?).map(|(_, term)| *term)
    }
}
