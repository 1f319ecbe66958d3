//! The copies that a recovery has read, once one of them is chosen.

use std::collections::BTreeSet;
use std::path::Path;

use norn_node::Member;

use super::contents::Contents;
use super::input::RecoveryInput;
use super::location::{Location, is_same_file};

pub(super) struct Copies {
    pub(super) chosen: RecoveryInput,
    /// The other ones among the arguments.
    pub(super) named: Vec<RecoveryInput>,
    /// Those that were found in the data directories or beside them, and earlier timelines.
    pub(super) found: Vec<RecoveryInput>,
    /// The arguments that cannot be read.
    pub(super) unusable: Vec<String>,
}

impl Copies {
    pub(super) fn others(&self) -> impl Iterator<Item = &RecoveryInput> {
        self.named.iter().chain(&self.found)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &RecoveryInput> {
        [&self.chosen].into_iter().chain(self.others())
    }

    pub(super) fn contents_mut(&mut self) -> Vec<&mut Contents> {
        let others = self.named.iter_mut().chain(&mut self.found);
        [&mut self.chosen].into_iter().chain(others).map(|input| &mut input.contents).collect()
    }

    /// The members of the chosen copy's cluster, as its latest copy knows them. A backup may have
    /// the latest writes, but only the members of its last snapshot.
    pub(super) fn members(&self) -> &[Member] {
        let chosen = &self.chosen;
        if chosen.contents.epoch.member.is_some() {
            return &chosen.candidate.members;
        }

        let is_same_epoch = |other: &&RecoveryInput| other.contents.is_same_epoch(&chosen.contents);
        let is_later = |other: &&RecoveryInput| other.candidate.index > chosen.candidate.index;

        let later = self.others().filter(is_same_epoch).filter(is_later);
        &later.max_by_key(|other| other.candidate.index).unwrap_or(chosen).candidate.members
    }

    /// The IDs of the other clusters that the named copies and timelines belong to, or have stopped
    /// for.
    pub(super) fn other_clusters(&self) -> Vec<u64> {
        let timelines = || self.found.iter().filter(|found| found.backup().is_some());
        let named = || [&self.chosen].into_iter().chain(&self.named).chain(timelines());
        let successors = named().filter_map(|copy| copy.candidate.lineage.successor.as_ref());

        let mut clusters: BTreeSet<u64> = successors.map(|successor| successor.cluster).collect();
        clusters.extend(named().filter_map(|copy| copy.contents.epoch.cluster));
        clusters.extend(self.chosen.unserved_start().iter().flat_map(|start| &start.given_up));

        clusters.into_iter().filter(|id| Some(*id) != self.chosen.contents.epoch.cluster).collect()
    }

    /// The member that a server would start on in this directory.
    pub(super) fn in_data_dir(&self, data_dir: &Path) -> Option<&RecoveryInput> {
        let wanted = Location::DataDir(data_dir.to_owned());
        self.all().find(|input| input.location().is_some_and(|own| own.is_same_as(&wanted)))
    }

    /// That member, or else one that was moved aside in the directory.
    pub(super) fn last_in_data_dir(&self, data_dir: &Path) -> Option<&RecoveryInput> {
        let is_inside = |input: &&RecoveryInput| {
            input.location().is_some_and(|own| is_same_file(own.data_dir(), data_dir))
        };

        self.in_data_dir(data_dir).or_else(|| self.all().find(is_inside))
    }
}
