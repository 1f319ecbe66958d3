//! The startup decision: a pure function from the findings on disk to a plan or a refusal.
//! `docs/internals/data-safety.md` shows it as a table.
//!
//! The WAL holds votes and acknowledgements that only this member knows, so nothing can replace it.
//! The store holds results that every member has, so any state that the WAL continues can replace
//! it.

use norn_knobs::sometimes;
use norn_storage::FileName;
use norn_storage::wal::{WalMark, WalPosition};

/// What startup found on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Findings {
    pub(super) wal: WalFinding,
    /// A data file in a location that startup does not read.
    pub(super) misplaced: Option<FileName>,
    pub(super) states: CandidateStates,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum WalFinding {
    /// There is no segment. `evidence` is a file that only a member with a WAL writes.
    Absent { evidence: Option<FileName> },
    /// A required record is corrupt. The message names the file and offset.
    Damaged(String),
    /// A leader has proved that acknowledged entries are missing.
    LostEntries,
    /// The store was written with the WAL of another member, or of another cluster.
    OfOtherMember { wal: Owner, store: Owner },
    /// The WAL lacks a record that was synced when the store was last written.
    Shortened(WalMark),
    /// `base` is the index of the newest snapshot, and `last` that of the last entry.
    Intact { base: u64, last: u64 },
}

/// Ids of a member and its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Owner {
    pub(super) member: u64,
    pub(super) cluster: u64,
}

/// The candidate states that a member could resume from. They are only read if the WAL is intact.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct CandidateStates {
    /// The revision log.
    pub(super) store: CandidateState,
    /// `snap/db`, unless it is the placeholder.
    pub(super) database: CandidateState,
    /// The database that a leader sent with the WAL's newest snapshot.
    pub(super) received: CandidateState,
    /// The database that was fetched from a peer for a repair.
    pub(super) fetched: CandidateState,
    /// The empty state, if the WAL is known to contain the member's entire history.
    pub(super) empty: CandidateState,
    /// Whether Norn or etcd has left anything beside the WAL.
    pub(super) is_data_dir_used: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum CandidateState {
    #[default]
    Absent,
    /// An import that was interrupted. It holds nothing that its source does not.
    Unfinished,
    /// The message names the file and the corruption.
    Damaged(String),
    /// A database whose cluster does not have this member, or that was written with another WAL.
    Foreign,
    /// `index` is the last entry that the state has applied.
    Intact { index: u64, fit: WalFit },
}

/// How a state relates to the WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WalFit {
    /// The WAL has all later entries. Its replay begins at this snapshot.
    Continues(WalPosition),
    /// The WAL does not have the entry that the state has applied last.
    Ahead,
    /// The entries that follow the state are purged.
    TooOld,
}

/// Where the state of a member comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StateSource {
    Store,
    Database,
    Received,
    Fetched,
    Empty,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum BootPlan {
    /// The first start of a member.
    Bootstrap,
    /// Take this state, and replay the WAL from the snapshot `start`.
    Resume { source: StateSource, start: WalPosition },
    /// Take the fetched state, which supersedes all entries of the WAL.
    SkipToFetched,
    /// The WAL is intact, and no state fits it. A peer must provide one.
    Fetch,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum BootRefusal {
    NoWal { evidence: FileName },
    Misplaced(FileName),
    DamagedWal(String),
    LostEntries,
    OtherMember { wal: Owner, store: Owner },
    ShortenedWal(WalMark),
    AheadOfWal { source: StateSource, index: u64, last: u64 },
    ForeignDatabase,
    OnlyWal,
}

/// Decides how a member starts. `is_forced` is true with `--force-new-cluster`.
pub(super) fn decide(findings: &Findings, is_forced: bool) -> Result<BootPlan, BootRefusal> {
    let Findings { wal, misplaced, states } = findings;
    if let Some(file) = misplaced {
        return Err(BootRefusal::Misplaced(file.clone()));
    }

    match wal.clone() {
        WalFinding::Absent { evidence: Some(evidence) } => {
            sometimes!("a start finds a used data directory without a WAL");
            Err(BootRefusal::NoWal { evidence })
        }
        WalFinding::Absent { evidence: None } => Ok(BootPlan::Bootstrap),
        WalFinding::Damaged(what) => Err(BootRefusal::DamagedWal(what)),
        WalFinding::LostEntries => {
            sometimes!("a start finds the marker of lost entries");
            Err(BootRefusal::LostEntries)
        }
        WalFinding::OfOtherMember { wal, store } => {
            sometimes!("a start finds the WAL of another member");
            Err(BootRefusal::OtherMember { wal, store })
        }
        WalFinding::Shortened(mark) => {
            sometimes!("a start finds a WAL without its last synced record");
            Err(BootRefusal::ShortenedWal(mark))
        }
        WalFinding::Intact { base, last } => choose_state(states, base, last, is_forced),
    }
}

/// Chooses the state to resume from, given an intact WAL whose newest snapshot is at `base` and
/// whose last entry is `last`. `is_forced` is true with `--force-new-cluster`.
fn choose_state(
    states: &CandidateStates,
    base: u64,
    last: u64,
    is_forced: bool,
) -> Result<BootPlan, BootRefusal> {
    let CandidateStates { store, database, received, fetched, empty, is_data_dir_used } = states;

    // The WAL is written before the state, so a state that is ahead of it proves that acknowledged
    // entries were lost.
    for (source, state) in [(StateSource::Store, store), (StateSource::Database, database)] {
        if let CandidateState::Intact { index, fit: WalFit::Ahead } = *state {
            sometimes!("a start finds a state that is ahead of the WAL");
            return Err(BootRefusal::AheadOfWal { source, index, last });
        }
    }
    if *database == CandidateState::Foreign {
        return Err(BootRefusal::ForeignDatabase);
    }

    // A store that has reached the WAL's newest snapshot needs no repair.
    let is_current = matches!(*store, CandidateState::Intact { index, .. } if index >= base);
    let can_skip = matches!(fetched, CandidateState::Intact { fit: WalFit::Ahead, .. });
    if can_skip && !is_current && !is_forced {
        return Ok(BootPlan::SkipToFetched);
    }

    let mut candidates = vec![(StateSource::Store, store), (StateSource::Database, database)];
    if !is_current {
        candidates.extend([(StateSource::Received, received), (StateSource::Fetched, fetched)]);
        candidates.push((StateSource::Empty, empty));
    }
    let usable = candidates.into_iter().filter_map(|(source, state)| match *state {
        CandidateState::Intact { index, fit: WalFit::Continues(start) } => {
            Some((index, source, start))
        }
        _ => None,
    });

    // Pick the newest state. On a tie the first wins, because the store needs no import.
    // `max_by_key` returns the last of equal elements, hence the reversal.
    match usable.rev().max_by_key(|(index, ..)| *index) {
        Some((_, source, start)) => Ok(BootPlan::Resume { source, start }),
        None if *is_data_dir_used => Ok(BootPlan::Fetch),
        None => Err(BootRefusal::OnlyWal),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BASE: u64 = 10;
    const START: WalPosition = WalPosition { index: 0, term: 0 };

    fn continued(index: u64) -> CandidateState {
        CandidateState::Intact { index, fit: WalFit::Continues(START) }
    }

    /// Every combination of states beside an intact WAL.
    fn combinations() -> Vec<CandidateStates> {
        let kinds = [
            CandidateState::Absent,
            CandidateState::Unfinished,
            CandidateState::Damaged("damage".into()),
            CandidateState::Intact { index: 3, fit: WalFit::TooOld },
            continued(5),
            continued(BASE),
            continued(15),
            CandidateState::Intact { index: 30, fit: WalFit::Ahead },
        ];

        let pick = |number: usize, digit: u32| {
            kinds[number / kinds.len().pow(digit) % kinds.len()].clone()
        };
        let states = |number| CandidateStates {
            store: pick(number, 0),
            database: pick(number, 1),
            received: pick(number, 2),
            fetched: pick(number, 3),
            empty: if number / kinds.len().pow(4) == 0 {
                CandidateState::Absent
            } else {
                continued(0)
            },
            is_data_dir_used: true,
        };
        (0..2 * kinds.len().pow(4)).map(states).collect()
    }

    fn plan_for(wal: WalFinding, states: &CandidateStates) -> Result<BootPlan, BootRefusal> {
        decide(&Findings { wal, misplaced: None, states: states.clone() }, false)
    }

    #[test]
    fn no_state_makes_up_for_a_bad_wal() {
        let evidence = Some(FileName::new("member/rev/checkpoint"));
        let wals = [
            WalFinding::Absent { evidence },
            WalFinding::Damaged("damage".into()),
            WalFinding::LostEntries,
            WalFinding::Shortened(WalMark::default()),
        ];

        for states in combinations() {
            assert!(wals.iter().all(|wal| plan_for(wal.clone(), &states).is_err()), "{states:?}");
        }
    }

    #[test]
    fn plan_never_picks_a_state_older_than_an_intact_store() {
        for states in combinations() {
            let Ok(plan) = plan_for(WalFinding::Intact { base: BASE, last: 20 }, &states) else {
                let is_ahead =
                    |state| matches!(state, &CandidateState::Intact { fit: WalFit::Ahead, .. });
                assert!(is_ahead(&states.store) || is_ahead(&states.database), "{states:?}");
                continue;
            };

            let usable = |state: &CandidateState| match *state {
                CandidateState::Intact { index, fit: WalFit::Continues(_) } => Some(index),
                _ => None,
            };
            let CandidateStates { store, database, received, fetched, empty, .. } = &states;
            match plan {
                BootPlan::Bootstrap => panic!("a member with a WAL is bootstrapped: {states:?}"),
                BootPlan::Resume { source, .. } => {
                    let index = usable(match source {
                        StateSource::Store => store,
                        StateSource::Database => database,
                        StateSource::Received => received,
                        StateSource::Fetched => fetched,
                        StateSource::Empty => empty,
                    });
                    assert!(index.is_some() && index >= usable(store), "{states:?}");
                    assert!(source == StateSource::Store || index > usable(store), "{states:?}");
                }
                BootPlan::SkipToFetched => assert!(usable(store) < Some(BASE), "{states:?}"),
                BootPlan::Fetch => {
                    let all = [store, database, received, fetched, empty];
                    assert_eq!(all.map(usable), [None; 5], "{states:?}");
                }
            }
        }
    }
}
