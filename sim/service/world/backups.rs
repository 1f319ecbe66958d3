//! Backups under faults, and recoveries from them and from a survivor's directory.

use norn_harness::failure::{CheckResult, Failure};
use norn_raft::NodeId;
use norn_replica::Error;
use norn_replica::member::{Identity, Peer, Saved};
use norn_storage::MemDisk;

use super::World;

const HAS_ALL_WRITES: &str = "A backup or a directory has every write that was completed before.";
const RECOVERS_WHOLE: &str =
    "A recovery gives its source's state, or a member that does not start.";

impl World<'_> {
    /// Checks what has been read from a source that must have reached `oldest_position`.
    pub(super) fn check_saved(
        &self,
        saved: Result<Saved, Error>,
        oldest_position: u64,
    ) -> Result<Saved, Failure> {
        let saved = saved.map_err(|error| Failure::new(HAS_ALL_WRITES, error.to_string()))?;
        let position = saved.position();

        if let Some(difference) = &saved.difference {
            return Err(Failure::new(HAS_ALL_WRITES, difference.to_string()));
        }
        if position < oldest_position {
            let detail = format!("it is at position {position}, and not at {oldest_position}");
            return Err(Failure::new(HAS_ALL_WRITES, detail));
        }

        // A directory also has entries that are not committed yet.
        if position <= self.model.position() {
            self.model.check_state(saved.service(), position)?;
        }
        Ok(saved)
    }

    /// Recovers a group from a copy of a member's disk, with a power loss at each sync in turn.
    pub(super) fn check_recovery_from(&self, node: usize, oldest_position: u64) -> CheckResult {
        let program = &self.releases.programs[self.releases.newest()];
        let settings = &self.plan.settings;

        let mut source = self.machines[node].disk.snapshot_image();
        source.crash(self.plan.seed);
        let read = || self.check_saved(Saved::from_directory(program, &source), oldest_position);

        let original = read()?;
        let subject = &self.releases.subjects[self.releases.with_version(original.version())];
        let identity = Identity::of_new_group(Peer { id: NodeId(999), address: "new".into() }, 0);

        for syncs in 1.. {
            let mut disk = MemDisk::new();
            disk.freeze_at_sync(syncs);

            let is_complete = read()?.install(&mut disk, &identity, settings, 0).is_ok();
            disk.crash(self.plan.seed ^ syncs);

            let problem = match &self.open_copy(&mut disk) {
                Ok(member) if member.raft().term() <= self.last_term() => {
                    Some("its term is that of the earlier group".to_owned())
                }
                Ok(member) => {
                    let (state, _) = member.service().expect("it has no job");
                    subject.compare(state, original.service())
                }
                Err(error) => is_complete.then(|| error.to_string()),
            };

            if let Some(problem) = problem {
                return Err(Failure::new(
                    RECOVERS_WHOLE,
                    format!("after {syncs} syncs: {problem}"),
                ));
            }
            if is_complete {
                break;
            }
        }
        Ok(())
    }
}
