//! The inputs of `recover`: snapshots, intact data directories, and damaged ones, which are
//! salvaged.

use std::path::Path;
use std::time::Duration;

use norn_node::Member;

use crate::layered_disk::Place;
use crate::layered_disk::lock::DirectoryLock;
use crate::offline_member::Entries;
use crate::placeholder;
use crate::recover::{self, Loss, Remains};
use crate::salvage::{AuthLoss, SalvageError, Salvaged};
use crate::source::Source;

pub(crate) struct Input {
    pub(crate) remains: Remains,
    /// Set if the directory is damaged.
    pub(crate) salvaged: Option<Salvaged>,
    /// Keeps a server from starting on the directory while the operator decides.
    _lock: Option<DirectoryLock>,
}

impl Input {
    pub(crate) fn open(path: &Path, timeout: Duration) -> Result<Input, String> {
        let path = &placeholder::resolve(path)?;
        if !path.is_dir() {
            return Ok(Input { remains: Remains::of_snapshot(path)?, salvaged: None, _lock: None });
        }
        let lock = DirectoryLock::of_tool(&Place::new(path), timeout)?;
        match Remains::of_locked(path) {
            Ok(remains) => Ok(Input { remains, salvaged: None, _lock: Some(lock) }),
            Err(reason) => Input::salvage(path, reason, Some(lock)),
        }
    }

    /// `reason` is why the directory cannot be read as a member.
    fn salvage(path: &Path, reason: String, lock: Option<DirectoryLock>) -> Result<Input, String> {
        let salvaged = match Salvaged::read(&Place::new(path), AuthLoss::Refuse) {
            Err(SalvageError::NothingReadable { .. }) => return Err(reason),
            other => other.map_err(|error| error.to_string())?,
        };
        let source = salvaged.to_source().map_err(|error| error.to_string())?;
        let remains = Remains::of_snapshot(&source.path)?;
        let remains = Remains { path: path.to_owned(), member: salvaged.identity, ..remains };
        Ok(Input { remains, salvaged: Some(salvaged), _lock: lock })
    }

    /// The member whose directory this is.
    pub(crate) fn own_member(&self) -> Option<&Member> {
        match &self.salvaged {
            Some(salvaged) => salvaged.own_member(),
            None => {
                let own = self.remains.member?;
                self.remains.members.iter().find(|member| member.id == own.id)
            }
        }
    }

    /// Whose data this is, for the table.
    pub(crate) fn owner(&self) -> String {
        match (&self.salvaged, self.own_member()) {
            (None, _) => self.remains.owner(),
            (Some(_), Some(own)) => format!("{} (damaged)", own.name),
            (Some(_), None) => "a damaged member".to_owned(),
        }
    }

    /// Whether this input is damaged and the intact `other` is preferable: it is at least as new,
    /// or it is a member's directory and this one has gaps.
    fn yields_to(&self, other: &Input) -> bool {
        let (Some(salvaged), None) = (&self.salvaged, &other.salvaged) else { return false };
        let (own, other) = (&self.remains, &other.remains);
        (other.term, other.index) >= (own.term, own.index)
            || (salvaged.report.has_gaps && other.member.is_some())
    }
}

/// Chooses the input that loses the fewest writes and reads all its data. Returns its index, what
/// may be lost, and the database.
pub(crate) fn choose(
    all: &mut Vec<Input>,
    timeout: Duration,
) -> Result<(usize, Loss, Source), String> {
    // Each round salvages or drops one input, and a salvaged one ends the loop if it is chosen.
    loop {
        let (best, loss) = rank(all)?;
        let path = all[best].remains.path.clone();
        let source = match &all[best].salvaged {
            Some(salvaged) => salvaged.to_source().map_err(|error| error.to_string())?,
            None if !path.is_dir() => Source::open(&path, Entries::All, timeout)?,
            None => match Source::of_locked(&Place::new(&path), Entries::All) {
                Ok(source) => source,
                // Opening a member does not read every value, so damage may show only now.
                Err(reason) => {
                    match Input::salvage(&path, reason, all.remove(best)._lock) {
                        Ok(input) => all.insert(best, input),
                        Err(reason) => println!("not usable: {reason}"),
                    }
                    continue;
                }
            },
        };
        return Ok((best, loss, source));
    }
}

fn rank(all: &[Input]) -> Result<(usize, Loss), String> {
    let remains_of = |is_chosen: &dyn Fn(&Input) -> bool| -> Vec<Remains> {
        all.iter().filter(|one| is_chosen(one)).map(|one| one.remains.clone()).collect()
    };
    // This refuses directories of different clusters, damaged or not.
    recover::choose(&remains_of(&|_| true))?;
    let eligible = remains_of(&|one| !all.iter().any(|other| one.yields_to(other)));
    let (best, loss) = recover::choose(&eligible)?;
    let at = all.iter().position(|one| one.remains.path == best.path).expect("one of the inputs");
    // A damaged directory may have lost acknowledged entries, so it never proves that none is lost.
    let loss = match &all[at].salvaged {
        None => recover::choose(&remains_of(&|one| one.salvaged.is_none()))?.1,
        Some(_) if loss == Loss::Nothing => Loss::SinceSnapshot,
        Some(_) => loss,
    };
    Ok((at, loss))
}
