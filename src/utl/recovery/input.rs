//! The inputs of `recover`: snapshots, intact data directories, and damaged ones, which are
//! salvaged.

use std::path::Path;
use std::time::Duration;

use norn_node::Member;

use super::candidate::{self, Candidate, DataLoss};
use super::error::RecoveryError;
use crate::data_dir::offline_member::EntryScope;
use crate::data_dir::placeholder;
use crate::data_dir::source::SourceDatabase;
use crate::layered_disk::DataDirPaths;
use crate::layered_disk::lock::DirectoryLock;
use crate::salvage::{AuthLossPolicy, SalvageError, SalvagedData};

/// Why an input is not usable, or none can be chosen.
#[derive(Debug, thiserror::Error)]
pub(super) enum InputError {
    #[error(transparent)]
    Recovery(#[from] RecoveryError),
    #[error(transparent)]
    Salvage(#[from] SalvageError),
}

pub(super) struct RecoveryInput {
    pub(super) candidate: Candidate,
    /// Set if the directory is damaged.
    pub(super) salvaged: Option<SalvagedData>,
    /// Keeps a server from starting on the directory while the operator decides.
    _lock: Option<DirectoryLock>,
}

impl RecoveryInput {
    pub(super) fn open(path: &Path, timeout: Duration) -> Result<RecoveryInput, InputError> {
        let path = &placeholder::resolve(path).map_err(RecoveryError::Member)?;
        if !path.is_dir() {
            return Ok(RecoveryInput {
                candidate: Candidate::from_snapshot(path)?,
                salvaged: None,
                _lock: None,
            });
        }

        let lock = DirectoryLock::for_tool(&DataDirPaths::new(path), timeout)
            .map_err(RecoveryError::Lock)?;
        match Candidate::from_locked_dir(path) {
            Ok(candidate) => Ok(RecoveryInput { candidate, salvaged: None, _lock: Some(lock) }),
            Err(reason) => RecoveryInput::salvage(path, reason, Some(lock)),
        }
    }

    /// `reason` is why the directory cannot be read as a member.
    fn salvage(
        path: &Path,
        reason: RecoveryError,
        lock: Option<DirectoryLock>,
    ) -> Result<RecoveryInput, InputError> {
        let salvaged = match SalvagedData::read(&DataDirPaths::new(path), AuthLossPolicy::Refuse) {
            Err(SalvageError::NothingReadable { .. }) => return Err(reason.into()),
            other => other?,
        };

        let source = salvaged.to_source()?;
        let candidate = Candidate::from_snapshot(&source.path)?;
        let candidate = Candidate { path: path.to_owned(), member: salvaged.identity, ..candidate };
        Ok(RecoveryInput { candidate, salvaged: Some(salvaged), _lock: lock })
    }

    /// The member whose directory this is.
    pub(super) fn own_member(&self) -> Option<&Member> {
        match &self.salvaged {
            Some(salvaged) => salvaged.own_member(),
            None => {
                let own = self.candidate.member?;
                self.candidate.members.iter().find(|member| member.id == own.id)
            }
        }
    }

    /// Whether this is a directory whose WAL is lost, or elsewhere.
    pub(super) fn lacks_wal(&self) -> bool {
        self.salvaged.is_some() && self.candidate.member.is_none()
    }

    /// Whose data this is, for the table.
    pub(super) fn owner(&self) -> String {
        match (&self.salvaged, self.own_member()) {
            (None, _) => self.candidate.owner(),
            (Some(_), Some(own)) => format!("{} (damaged)", own.name),
            (Some(_), None) => "a damaged member".to_owned(),
        }
    }

    /// Whether this input is damaged and the intact `other` is preferable: it is at least as new,
    /// or it is a member's directory and this one has gaps.
    fn is_superseded_by(&self, other: &RecoveryInput) -> bool {
        let (Some(salvaged), None) = (&self.salvaged, &other.salvaged) else { return false };
        let own = &self.candidate;
        let other = &other.candidate;
        (other.term, other.index) >= (own.term, own.index)
            || (salvaged.report.has_gaps && other.member.is_some())
    }
}

/// Chooses the input that loses the fewest writes and reads all its data. Returns its index, what
/// may be lost, and the database.
pub(super) fn choose(
    inputs: &mut Vec<RecoveryInput>,
    timeout: Duration,
) -> Result<(usize, DataLoss, SourceDatabase), InputError> {
    // Each round salvages or drops one input, and a salvaged one ends the loop if it is chosen.
    loop {
        let (best, loss) = rank(inputs)?;
        let path = inputs[best].candidate.path.clone();
        let source = match &inputs[best].salvaged {
            Some(salvaged) => salvaged.to_source()?,
            None if !path.is_dir() => SourceDatabase::from_path(&path, EntryScope::All, timeout)
                .map_err(RecoveryError::Member)?,
            None => {
                match SourceDatabase::from_locked_dir(&DataDirPaths::new(&path), EntryScope::All) {
                    Ok(source) => source,
                    // Opening a member does not read every value, so damage may show only now.
                    Err(reason) => {
                        match RecoveryInput::salvage(
                            &path,
                            reason.into(),
                            inputs.remove(best)._lock,
                        ) {
                            Ok(input) => inputs.insert(best, input),
                            Err(reason) => println!("not usable: {reason}"),
                        }
                        continue;
                    }
                }
            }
        };
        return Ok((best, loss, source));
    }
}

fn rank(inputs: &[RecoveryInput]) -> Result<(usize, DataLoss), RecoveryError> {
    let candidates_of = |is_chosen: &dyn Fn(&RecoveryInput) -> bool| -> Vec<Candidate> {
        inputs
            .iter()
            .filter(|input| is_chosen(input))
            .map(|input| input.candidate.clone())
            .collect()
    };
    // Damaged directories are checked too, although their revision may be too low to be compared.
    candidate::check_same_cluster(&candidates_of(&|_| true))?;

    let eligible =
        candidates_of(&|input| !inputs.iter().any(|other| input.is_superseded_by(other)));
    let (best, loss) = candidate::choose(&eligible)?;
    let at = inputs
        .iter()
        .position(|input| input.candidate.path == best.path)
        .expect("one of the inputs");

    // Intact members that overlap every quorum have all that their cluster has committed.
    let members =
        candidates_of(&|input| input.salvaged.is_none() && input.candidate.member.is_some());
    if let (None, Ok((member, DataLoss::Nothing))) = (best.member, candidate::choose(&members)) {
        return Err(RecoveryError::NotComparable {
            paths: [best, member].map(|candidate| candidate.path.clone()),
        });
    }

    // A damaged directory may have lost acknowledged entries, so it never proves that none is lost.
    let loss = match &inputs[at].salvaged {
        None => candidate::choose(&candidates_of(&|input| input.salvaged.is_none()))?.1,
        Some(_) if loss == DataLoss::Nothing => DataLoss::SinceSnapshot,
        Some(_) => loss,
    };
    Ok((at, loss))
}
